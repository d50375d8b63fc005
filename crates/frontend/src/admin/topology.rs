//! `GetTopology`: describes the nodes, shards and regions, from the registry and each shard's leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kindred_core::cluster::membership::{Member, ShardStatus};
use kindred_core::cluster::registry::{NodeState, Policy, Registry, Survival};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::status::Failure;
use tokio::time::{Instant, sleep, timeout};

use super::placement::{assignment_to_proto, balance};
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

/// How many shard leaders are asked for their status concurrently.
const STATUS_CONCURRENCY: usize = 64;
/// How long a leadership transfer may leave a shard without a leader.
const TRANSFER_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Topology {
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
}

impl Topology {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), metadata: shared.metadata.clone() }
    }

    pub(super) async fn current(&self) -> Result<pb::GetTopologyReply, Failure> {
        let registry = self.metadata.registry().await?;
        let map = self.metadata.map().await?;
        Ok(self.describe(&registry, &map, &BTreeMap::new()).await)
    }

    /// Asks every shard's leader for its status. A shard without a leader is listed with its members in `last_known`.
    pub(super) async fn describe(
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
            balance: balance(registry, map, &led, &self.router.shards().local_view()),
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
                if let Ok(Some(current)) = timeout(TRANSFER_PAUSE, self.router.shards().shard_status(*shard)).await {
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
        (shard, home, self.router.shards().shard_status(shard).await.or_else(leaderless))
    }

    fn nodes_to_proto(&self, registry: &Registry, reports: &[ShardReport]) -> Vec<pb::NodeStanding> {
        let mut counts = BTreeMap::<&str, (u32, u32, u32, u64, bool)>::new();
        for (shard, status) in reports.iter().filter_map(|(shard, _, status)| Some((*shard, status.as_ref()?))) {
            let shard_bytes = self.router.shards().shard_bytes(shard).unwrap_or_default();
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
                region: self.router.region_name(entry.node.site.region),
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
        let region = home.map(|home| self.router.region_name(home)).unwrap_or_default();
        let kind = match home {
            Some(_) => pb::ShardKind::Accounts,
            None if map.is_metadata(*shard) => pb::ShardKind::Metadata,
            None => pb::ShardKind::Directory,
        };
        let encoded = pb::ShardStanding {
            kind: kind.into(),
            assignment: registry.assignments.get(shard).map(assignment_to_proto),
            bytes: self.router.shards().shard_bytes(*shard).unwrap_or_default(),
            shard: shard.0,
            region,
            placed,
            slots: map.slots(*shard).count(),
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
        let all = (0..).map(RegionIndex).zip(self.router.shards().map().regions.clone());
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

/// A shard, its region, and the status from its leader.
type ShardReport = (ShardId, Option<RegionIndex>, Option<ShardStatus>);
