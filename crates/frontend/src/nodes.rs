//! Operator RPCs for nodes and shard placement (see [`kindred_core::registry`]). The desired state is committed to the
//! directory shard, and each shard's leader converges on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use kindred_core::command::{Answer, Command, Envelope, Proven, Query};
use kindred_core::id::{RegionIndex, RequestId, ShardId};
use kindred_core::limits::{NODE_NAME_BYTES_MAX, VOTERS_MAX};
use kindred_core::map::ShardMap;
use kindred_core::membership::{LEADER_BEHIND_MAX, Standing};
use kindred_core::model::Rejection;
use kindred_core::registry::{NodeState, Policy, Registry, RegistryStep, Survival, Wish};
use kindred_core::transfer::{Transfer, TransferStep};
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use crate::admin::by_operator;
use crate::front::{Front, POLICY_VERSION, by_cluster, invalid, unexpected};

/// Shard leaders that are queried concurrently.
const ASKED_AT_ONCE: usize = 64;

impl Front {
    pub(crate) async fn topology(&self) -> Result<pb::GetTopologyReply, Failure> {
        let observed = self.query(self.directory_shard()?, Query::Registry, Consistency::Linearizable).await?;
        let Answer::Registry(registry) = observed.answer else { return Err(unexpected()) };
        let map = self.decided_map().await?;
        let standings = map.hosted().into_iter().map(|(shard, home)| self.stands(shard, home));
        let standings: Vec<_> = futures::stream::iter(standings).buffered(ASKED_AT_ONCE).collect().await;
        Ok(pb::GetTopologyReply {
            nodes: self.nodes_told(&registry, &standings),
            shards: standings.iter().map(|standing| self.shard_told(&registry, &map, standing)).collect(),
            regions: self.regions_told(&registry),
            version: registry.version,
            map_epoch: map.epoch,
            transfer: map.transfer.map(|transfer| pb::SlotTransfer {
                from: transfer.from.0,
                to: transfer.to.0,
                slots: transfer.slots.count(),
                moved: transfer.slots.without(&map.to_go()).count(),
                is_founding: map.founding().is_some(),
            }),
        })
    }

    async fn stands(&self, shard: ShardId, home: Option<RegionIndex>) -> Stands {
        (shard, home, self.shards().standing(shard).await)
    }

    pub(crate) async fn set_state(&self, operator: &str, request: pb::SetNodeStateRequest) -> Result<(), Failure> {
        let wish = match request.state() {
            pb::NodeState::Active => Wish::Stay,
            pb::NodeState::Draining => Wish::Drain,
            pb::NodeState::Leaving => Wish::Leave,
            pb::NodeState::Unspecified | pb::NodeState::Gone => return Err(invalid("state")),
        };
        self.register(operator, RegistryStep::Wish { name: named(request.node, "node")?, wish }).await
    }

    pub(crate) async fn place(&self, operator: &str, request: pb::MoveShardRequest) -> Result<(), Failure> {
        let shard = self.shard_named(request.shard)?;
        if request.voters.len() > usize::from(VOTERS_MAX) {
            return Err(invalid("voters"));
        }
        let voters = request.voters.into_iter().map(|name| named(name, "voters")).collect::<Result<_, _>>()?;
        self.register(operator, RegistryStep::Place { shard, voters }).await
    }

    pub(crate) async fn set_policy(&self, operator: &str, request: pb::SetRegionPolicyRequest) -> Result<(), Failure> {
        let region = self.shards().map().region(&request.region).ok_or_else(|| invalid("region"))?;
        let survives = match request.survives() {
            pb::Survival::Region => Survival::Region,
            pb::Survival::Zone => Survival::Zone,
            pb::Survival::Unspecified => return Err(invalid("survives")),
        };
        let voters = u8::try_from(request.voters).map_err(|_| invalid("voters"))?;
        self.register(operator, RegistryStep::Policy { region, policy: Policy { survives, voters } }).await
    }

    /// Transfers leadership, but only to an eligible node: any other leader would give it away again.
    pub(crate) async fn transfer(&self, request: pb::TransferLeaderRequest) -> Result<(), Failure> {
        let (shard, node) = (self.shard_named(request.shard)?, named(request.node, "node")?);
        let unavailable = || Failure::new(Reason::ShardUnavailable);
        let standing = self.shards().standing(shard).await.ok_or_else(unavailable)?;
        if standing.leader == node {
            return Ok(());
        }
        if !standing.may_lead.contains(&node) {
            return Err(invalid("node").with("why", why_not(&standing, &node)));
        }
        if self.shards().transfer_leader(shard, node).await { Ok(()) } else { Err(unavailable()) }
    }

    pub(crate) async fn begin_transfer(&self, operator: &str, request: pb::MoveSlotsRequest) -> Result<(), Failure> {
        let (map, from, into) = (self.decided_map().await?, ShardId(request.shard), ShardId(request.into));
        let changed = || invalid("map_epoch").with("why", "the shard map has changed; read the topology again");
        if request.map_epoch != map.epoch {
            let is_it = |transfer: Transfer| {
                let is_split = transfer.slots != transfer.slots.with(&map.slots(from));
                transfer.since > request.map_epoch
                    && transfer.from == from
                    && if is_split { into.0 == 0 } else { into == transfer.to }
            };
            return if map.transfer.is_some_and(is_it) { Ok(()) } else { Err(changed()) };
        }
        let next = if into.0 == 0 { map.split(from) } else { map.merge(from, into) };
        let next = next.map_err(|why| invalid("shard").with("why", why.to_string()))?;
        tracing::info!(operator, shard = from.0, into = into.0, "starting slot migration");
        let command = Command::Transfer(TransferStep::Decide(Box::new(next)));
        let envelope =
            Envelope { request: RequestId([0; 16]), policy_version: POLICY_VERSION, proven: Proven::Cluster, command };
        match self.submit(self.directory_shard()?, by_cluster(envelope)).await?.reply {
            Ok(_) => Ok(()),
            Err(Rejection::WrongShard) => Err(changed()),
            Err(rejection) => Err(Failure::from(&rejection).with("why", "slots cannot migrate within 49 h of a recovery")),
        }
    }

    /// The directory shard's map, which is authoritative.
    async fn decided_map(&self) -> Result<Arc<ShardMap>, Failure> {
        Ok(self.map_at(self.directory_shard()?).await?.map_or_else(|| self.shards().map(), Arc::from))
    }

    /// The latest shard map in a shard's log.
    pub(crate) async fn map_at(&self, shard: ShardId) -> Result<Option<Box<ShardMap>>, Failure> {
        match self.query(shard, Query::Map, Consistency::Linearizable).await?.answer {
            Answer::Map(map) => Ok(map),
            _ => Err(unexpected()),
        }
    }

    fn directory_shard(&self) -> Result<ShardId, Failure> {
        self.shards().map().directory.first().copied().ok_or_else(|| Failure::new(Reason::ShardUnavailable))
    }

    fn shard_named(&self, shard: u32) -> Result<ShardId, Failure> {
        let all = self.shards().map().shards();
        all.into_iter().map(|(id, _)| id).find(|id| id.0 == shard).ok_or_else(|| invalid("shard"))
    }

    /// Each step states the desired result, so it is idempotent without a request id.
    async fn register(&self, operator: &str, step: RegistryStep) -> Result<(), Failure> {
        let submission = by_operator(RequestId([0; 16]), operator, Command::Registry(step));
        let committed = self.submit(self.directory_shard()?, submission).await?;
        committed.reply.map(drop).map_err(|rejection| Failure::from(&rejection))
    }

    fn nodes_told(&self, registry: &Registry, standings: &[Stands]) -> Vec<pb::NodeStanding> {
        let mut counts = BTreeMap::<&str, (u32, u32, u32, bool)>::new();
        for standing in standings.iter().filter_map(|(_, _, standing)| standing.as_ref()) {
            for member in &standing.members {
                let (replicas, votes, leads, is_heard) = counts.entry(&member.node).or_default();
                *replicas += 1;
                *votes += u32::from(member.votes);
                *leads += u32::from(standing.leader == member.node);
                *is_heard |= member.is_heard;
            }
        }
        let told = registry.nodes.iter().map(|(name, known)| {
            let (replicas, votes, leads, is_heard) = counts.get(name.as_str()).copied().unwrap_or_default();
            let state = match known.state {
                NodeState::Active => pb::NodeState::Active,
                NodeState::Draining => pb::NodeState::Draining,
                NodeState::Leaving => pb::NodeState::Leaving,
                NodeState::Gone => pb::NodeState::Gone,
            };
            pb::NodeStanding {
                name: name.clone(),
                address: known.node.address.clone(),
                region: self.region_name(known.node.site.region),
                zone: known.node.site.zone.clone(),
                state: state.into(),
                replicas,
                votes,
                leads,
                is_heard,
            }
        });
        told.collect()
    }

    fn shard_told(&self, registry: &Registry, map: &ShardMap, (shard, home, standing): &Stands) -> pb::ShardStanding {
        let placed = registry.placed.get(shard).cloned().unwrap_or_default();
        let region = home.map(|home| self.region_name(home)).unwrap_or_default();
        let told = pb::ShardStanding {
            shard: shard.0,
            region,
            placed,
            slots: map.slots(*shard).count(),
            ..pb::ShardStanding::default()
        };
        let Some(standing) = standing else { return told };
        let members = standing.members.iter().map(|member| pb::MemberStanding {
            node: member.node.clone(),
            votes: member.votes,
            is_heard: member.is_heard,
            behind: member.behind,
            lacks_keys: member.lacks_keys,
        });
        pb::ShardStanding {
            leader: standing.leader.clone(),
            members: members.collect(),
            wanted: standing.wanted.clone(),
            waits: standing.waits.clone(),
            version: standing.version,
            ..told
        }
    }

    fn regions_told(&self, registry: &Registry) -> Vec<pb::RegionStanding> {
        let all = (0..).map(RegionIndex).zip(self.shards().map().regions.clone());
        let told = all.map(|(index, region)| {
            let Policy { survives, voters } = registry.policy(Some(index));
            let survives = match survives {
                Survival::Region => pb::Survival::Region,
                Survival::Zone => pb::Survival::Zone,
            };
            pb::RegionStanding { region: region.name, survives: survives.into(), voters: voters.into() }
        });
        told.collect()
    }
}

/// Explains in one line why `node` cannot become or stay the shard's leader.
fn why_not(standing: &Standing, node: &str) -> String {
    match standing.members.iter().find(|member| member.node == node && member.votes) {
        None => "the node is not a voter in this shard".to_owned(),
        Some(member) if member.lacks_keys => "the node lacks the keys of the shard's region".to_owned(),
        Some(member) if !member.is_heard => "the node is unreachable".to_owned(),
        Some(member) if member.behind > LEADER_BEHIND_MAX => format!("the node lags by {} log entries", member.behind),
        Some(_) if standing.may_lead.is_empty() => "no node is currently eligible to lead this shard".to_owned(),
        Some(_) => format!("the node would immediately transfer leadership to one of: {}", standing.may_lead.join(" ")),
    }
}

/// A shard, its region, and the status from its leader.
type Stands = (ShardId, Option<RegionIndex>, Option<Standing>);

/// Checks the length of a node name.
fn named(name: String, field: &'static str) -> Result<String, Failure> {
    if (1..=NODE_NAME_BYTES_MAX).contains(&name.len()) { Ok(name) } else { Err(invalid(field)) }
}
