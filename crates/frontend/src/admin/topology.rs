//! Operator RPCs for nodes and shard placement (see [`kindred_core::cluster::registry`]). The desired state is
//! committed to the metadata shard, and each shard's leader converges on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kindred_core::cluster::membership::{LEADER_LAG_MAX, Member, ShardStatus};
use kindred_core::cluster::registry::{DesiredState, NodeState, Policy, Registry, RegistryStep, Survival};
use kindred_core::cluster::shard_map::{ShardMap, SlotMigration};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{RegionIndex, RequestId, ShardId};
use kindred_core::limits::{NODE_NAME_BYTES_MAX, VOTERS_DEFAULT, VOTERS_MAX};
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::model::Rejection;
use kindred_core::state_machine::command::{Command, Principal};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::expected::one_of;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;
use tokio::time::{Instant, sleep, timeout};

use super::placement::{assignment_to_proto, balance};
use crate::context::{ServiceContext, invalid, operator_submission, trusted_submission, unexpected};

/// How many shard leaders are asked for their status concurrently.
const STATUS_CONCURRENCY: usize = 64;
/// How long a leadership transfer may leave a shard without a leader.
const TRANSFER_PAUSE: Duration = Duration::from_millis(500);

impl ServiceContext {
    pub(crate) async fn topology(&self) -> Result<pb::GetTopologyReply, Failure> {
        let (registry, map) = (self.registry().await?, self.authoritative_map().await?);
        Ok(self.describe_topology(&registry, &map, &BTreeMap::new()).await)
    }

    pub(crate) async fn registry(&self) -> Result<Registry, Failure> {
        match self.query(self.directory_shard()?, Query::Registry, Consistency::Linearizable).await?.answer {
            Answer::Registry(registry) => Ok(registry),
            _ => Err(unexpected()),
        }
    }

    /// Asks every shard's leader for its status. A shard without a leader is listed with its members in `last_known`.
    pub(super) async fn describe_topology(
        &self,
        registry: &Registry,
        map: &ShardMap,
        last_known: &BTreeMap<ShardId, Vec<Member>>,
    ) -> pb::GetTopologyReply {
        let reports = map.hosted().into_iter().map(|(shard, home)| self.shard_report(shard, home, last_known));
        let started = Instant::now();
        let mut reports: Vec<_> = futures::stream::iter(reports).buffered(STATUS_CONCURRENCY).collect().await;
        if !registry.assignments.is_empty() && started.elapsed() < 2 * TRANSFER_PAUSE {
            self.ask_leaderless_again(&mut reports).await;
        }
        let led = reports.iter().filter_map(|(shard, _, status)| Some((*shard, status.clone()?)));
        let led = led.filter(|(_, status)| !status.leader.is_empty()).collect();
        pb::GetTopologyReply {
            nodes: self.nodes_to_proto(registry, &reports),
            shards: reports.iter().map(|status| self.shard_to_proto(registry, map, status)).collect(),
            regions: self.regions_to_proto(registry),
            version: registry.version,
            map_epoch: map.epoch,
            balance: balance(registry, map, &led, &self.shards().local_view()),
            transfer: map.transfer.map(|transfer| pb::SlotTransfer {
                from: transfer.from.0,
                to: transfer.to.0,
                slots: transfer.slots.count(),
                moved: transfer.slots.without(&map.remaining_slots()).count(),
                is_founding: map.bootstrapping().is_some(),
            }),
        }
    }

    /// The balancer transfers leadership routinely, and a transfer must not be reported as a lost quorum.
    async fn ask_leaderless_again(&self, reports: &mut [ShardReport]) {
        let leaderless =
            reports.iter_mut().filter(|(.., status)| status.as_ref().is_none_or(|it| it.leader.is_empty()));
        let mut retries = Vec::new();
        for (shard, _, status) in leaderless.take(STATUS_CONCURRENCY) {
            retries.push(async move {
                sleep(TRANSFER_PAUSE).await;
                if let Ok(Some(current)) = timeout(TRANSFER_PAUSE, self.shards().shard_status(*shard)).await {
                    *status = Some(current);
                }
            });
        }
        futures::future::join_all(retries).await;
    }

    async fn shard_report(
        &self,
        shard: ShardId,
        home: Option<RegionIndex>,
        last_known: &BTreeMap<ShardId, Vec<Member>>,
    ) -> ShardReport {
        let leaderless = || Some(ShardStatus { members: last_known.get(&shard)?.clone(), ..ShardStatus::default() });
        (shard, home, self.shards().shard_status(shard).await.or_else(leaderless))
    }

    pub(crate) async fn set_state(&self, operator: &str, request: pb::SetNodeStateRequest) -> Result<(), Failure> {
        let desired = match request.state() {
            pb::NodeState::Active => DesiredState::Active,
            pb::NodeState::Draining => DesiredState::Drain,
            pb::NodeState::Leaving => DesiredState::Decommission,
            pb::NodeState::Unspecified | pb::NodeState::Gone => return Err(invalid("state")),
        };
        let step = RegistryStep::SetState { name: valid_node_name(request.node, "node")?, desired };
        match self.submit_directory(operator, Command::Registry(step)).await {
            Err(failure) if failure.is_invalid("node") => {
                Err(failure.expecting(self.node_names(|state| state != NodeState::Gone).await?))
            }
            result => result,
        }
    }

    /// Lists the nodes in the given states, as the valid values of a field.
    async fn node_names(&self, is_valid: fn(NodeState) -> bool) -> Result<String, Failure> {
        let nodes = self.registry().await?.nodes;
        Ok(one_of(nodes.iter().filter(|(_, record)| is_valid(record.state)).map(|(name, _)| name)))
    }

    pub(crate) async fn place_shard(&self, operator: &str, request: pb::MoveShardRequest) -> Result<(), Failure> {
        let shard = self.known_shard(request.shard)?;
        if request.voters.len() > usize::from(VOTERS_MAX) {
            return Err(invalid("voters"));
        }
        let voters =
            request.voters.into_iter().map(|name| valid_node_name(name, "voters")).collect::<Result<_, _>>()?;
        match self.submit_directory(operator, Command::Registry(RegistryStep::Place { shard, voters })).await {
            Err(failure) if failure.is_invalid("voters") => {
                let active = self.node_names(|state| state == NodeState::Active).await?;
                Err(failure.expecting(format!("different active nodes, each {active}")))
            }
            result => result,
        }
    }

    pub(crate) async fn set_policy(&self, operator: &str, request: pb::SetRegionPolicyRequest) -> Result<(), Failure> {
        let region = self.known_region(&request.region, "region")?;
        let survives = match request.survives() {
            pb::Survival::Region => Survival::Region,
            pb::Survival::Zone => Survival::Zone,
            pb::Survival::Unspecified => return Err(invalid("survives")),
        };
        let counts = [VOTERS_DEFAULT, VOTERS_MAX];
        let voters = counts.into_iter().find(|count| u32::from(*count) == request.voters);
        let voters = voters.ok_or_else(|| invalid("voters").expecting(one_of(counts)))?;
        let step = RegistryStep::Policy { region, policy: Policy { survives, voters } };
        self.submit_directory(operator, Command::Registry(step)).await
    }

    /// Transfers a shard's leadership to the requested node. Refuses a node that is not eligible to lead the shard.
    pub(crate) async fn request_leader_transfer(&self, request: pb::TransferLeaderRequest) -> Result<(), Failure> {
        let (shard, node) = (self.known_shard(request.shard)?, valid_node_name(request.node, "node")?);
        let unavailable = || Failure::new(Reason::ShardUnavailable);
        let status = self.shards().shard_status(shard).await.ok_or_else(unavailable)?;
        if status.leader == node {
            return Ok(());
        }
        if !status.may_lead.contains(&node) {
            let failure = invalid("node").with("why", ineligibility_reason(&status, &node));
            return Err(if status.may_lead.is_empty() { failure } else { failure.expecting(one_of(&status.may_lead)) });
        }
        if self.shards().transfer_leader(shard, node).await { Ok(()) } else { Err(unavailable()) }
    }

    pub(crate) async fn start_slot_migration(&self, request: pb::MoveSlotsRequest) -> Result<(), Failure> {
        let (map, from, into) = (self.authoritative_map().await?, ShardId(request.shard), ShardId(request.into));
        let changed = || invalid("map_epoch").with("why", "the shard map has changed; read the topology again");
        if request.map_epoch != map.epoch {
            let is_same_request = |transfer: SlotMigration| {
                let is_split = map.is_metadata(from) || transfer.slots != transfer.slots.with(&map.slots(from));
                transfer.start_epoch > request.map_epoch
                    && transfer.from == from
                    && if is_split { into.0 == 0 } else { into == transfer.to }
            };
            return if map.transfer.is_some_and(is_same_request) { Ok(()) } else { Err(changed()) };
        }
        let next = if into.0 == 0 { map.split(from) } else { map.merge(from, into) };
        let next = next.map_err(|error| {
            let shards = map.shards().into_iter().map(|(id, _)| id).filter(|id| !map.slots(*id).is_empty());
            invalid("shard").with("why", error.to_string()).expecting(one_of(shards))
        })?;
        if next.is_directory_partitioned() {
            self.require_version(ClusterVersion::PARTITIONED_DIRECTORY, "a split of the account directory").await?;
        }
        let command = Command::Transfer(SlotMigrationStep::Decide(Box::new(next)));
        let submission = trusted_submission(RequestId([0; 16]), Principal::Cluster, command);
        match self.submit(self.directory_shard()?, submission).await?.reply {
            Ok(_) => Ok(()),
            Err(Rejection::WrongShard) => Err(changed()),
            Err(rejection) => {
                Err(Failure::from(&rejection).with("why", "slots cannot migrate within 49 h of a recovery"))
            }
        }
    }

    /// The metadata shard's map, which is authoritative.
    pub(super) async fn authoritative_map(&self) -> Result<Arc<ShardMap>, Failure> {
        Ok(self.map_at(self.directory_shard()?).await?.map_or_else(|| self.shards().map(), Arc::from))
    }

    /// The latest shard map in a shard's log.
    pub(crate) async fn map_at(&self, shard: ShardId) -> Result<Option<Box<ShardMap>>, Failure> {
        match self.query(shard, Query::Map, Consistency::Linearizable).await?.answer {
            Answer::Map(map) => Ok(map),
            _ => Err(unexpected()),
        }
    }

    pub(crate) fn directory_shard(&self) -> Result<ShardId, Failure> {
        self.shards().map().directory.first().copied().ok_or_else(|| Failure::new(Reason::ShardUnavailable))
    }

    fn known_shard(&self, shard: u32) -> Result<ShardId, Failure> {
        let all: Vec<_> = self.shards().map().shards().into_iter().map(|(id, _)| id).collect();
        all.iter().copied().find(|id| id.0 == shard).ok_or_else(|| invalid("shard").expecting(one_of(all)))
    }

    /// Submits an operator's command to the metadata shard. The command must be idempotent: it gets no request id.
    pub(crate) async fn submit_directory(&self, operator: &str, command: Command) -> Result<(), Failure> {
        let submission = operator_submission(RequestId([0; 16]), operator, command);
        let committed = self.submit(self.directory_shard()?, submission).await?;
        committed.reply.map(drop).map_err(|rejection| Failure::from(&rejection))
    }

    fn nodes_to_proto(&self, registry: &Registry, reports: &[ShardReport]) -> Vec<pb::NodeStanding> {
        let mut counts = BTreeMap::<&str, (u32, u32, u32, u64, bool)>::new();
        for (shard, status) in reports.iter().filter_map(|(shard, _, status)| Some((*shard, status.as_ref()?))) {
            let shard_bytes = self.shards().shard_bytes(shard).unwrap_or_default();
            for member in &status.members {
                let (replicas, votes, leads, bytes, is_reachable) = counts.entry(&member.node).or_default();
                *replicas += 1;
                *votes += u32::from(member.is_voter);
                *leads += u32::from(status.leader == member.node);
                *bytes = bytes.saturating_add(shard_bytes);
                *is_reachable |= member.is_reachable;
            }
        }
        let encoded = registry.nodes.iter().map(|(name, entry)| {
            let (replicas, votes, leads, bytes, is_reachable) = counts.get(name.as_str()).copied().unwrap_or_default();
            let state = match entry.state {
                NodeState::Active => pb::NodeState::Active,
                NodeState::Draining => pb::NodeState::Draining,
                NodeState::Leaving => pb::NodeState::Leaving,
                NodeState::Gone => pb::NodeState::Gone,
            };
            pb::NodeStanding {
                name: name.clone(),
                address: entry.node.address.clone(),
                region: self.region_name(entry.node.site.region),
                zone: entry.node.site.zone.clone(),
                state: state.into(),
                replicas,
                votes,
                leads,
                is_heard: is_reachable,
                bytes,
            }
        });
        encoded.collect()
    }

    fn shard_to_proto(
        &self,
        registry: &Registry,
        map: &ShardMap,
        (shard, home, status): &ShardReport,
    ) -> pb::ShardStanding {
        let placed = registry.placed.get(shard).cloned().unwrap_or_default();
        let region = home.map(|home| self.region_name(home)).unwrap_or_default();
        let kind = match home {
            Some(_) => pb::ShardKind::Accounts,
            None if map.is_metadata(*shard) => pb::ShardKind::Metadata,
            None => pb::ShardKind::Directory,
        };
        let encoded = pb::ShardStanding {
            kind: kind.into(),
            assignment: registry.assignments.get(shard).map(assignment_to_proto),
            bytes: self.shards().shard_bytes(*shard).unwrap_or_default(),
            shard: shard.0,
            region,
            placed,
            // The first release's clients recognize the only metadata shard by its lack of slots.
            slots: if map.directory == [*shard] { 0 } else { map.slots(*shard).count() },
            ..pb::ShardStanding::default()
        };
        let Some(status) = status else { return encoded };
        let members = status.members.iter().map(|member| pb::MemberStanding {
            node: member.node.clone(),
            votes: member.is_voter,
            is_heard: member.is_reachable,
            behind: member.lag,
            lacks_keys: member.lacks_keys,
        });
        pb::ShardStanding {
            leader: status.leader.clone(),
            members: members.collect(),
            wanted: status.desired_voters.clone(),
            waits: status.blocked_reason.clone(),
            version: status.version,
            ..encoded
        }
    }

    fn regions_to_proto(&self, registry: &Registry) -> Vec<pb::RegionStanding> {
        let all = (0..).map(RegionIndex).zip(self.shards().map().regions.clone());
        let encoded = all.map(|(index, region)| {
            let Policy { survives, voters } = registry.policy(Some(index));
            let replicas = registry.replica_policy(Some(index));
            let survives = match survives {
                Survival::Region => pb::Survival::Region,
                Survival::Zone => pb::Survival::Zone,
            };
            pb::RegionStanding {
                region: region.name,
                survives: survives.into(),
                voters: voters.into(),
                learners: replicas.learners.map(u32::from),
                is_confined: replicas.is_confined,
            }
        });
        encoded.collect()
    }
}

fn ineligibility_reason(status: &ShardStatus, node: &str) -> String {
    match status.members.iter().find(|member| member.node == node && member.is_voter) {
        None => "the node is not a voter in this shard".to_owned(),
        Some(member) if member.lacks_keys => "the node lacks the keys of the shard's region".to_owned(),
        Some(member) if !member.is_reachable => "the node is unreachable".to_owned(),
        Some(member) if member.lag > LEADER_LAG_MAX => format!("the node lags by {} log entries", member.lag),
        Some(_) if status.may_lead.is_empty() => "no node is currently eligible to lead this shard".to_owned(),
        Some(_) => format!("the node would immediately transfer leadership to one of: {}", status.may_lead.join(" ")),
    }
}

/// A shard, its region, and the status from its leader.
type ShardReport = (ShardId, Option<RegionIndex>, Option<ShardStatus>);

fn valid_node_name(name: String, field: &'static str) -> Result<String, Failure> {
    if (1..=NODE_NAME_BYTES_MAX).contains(&name.len()) { Ok(name) } else { Err(invalid(field)) }
}
