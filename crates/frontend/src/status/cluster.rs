//! Merges the counts of all nodes. A node that does not answer in time is named as missing, and never fails a call.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, join_all};
use kindred_core::env::Env;
use kindred_core::id::RegionIndex;
use kindred_health::limits::WINDOW_SECONDS_DEFAULT;
use kindred_health::merge::merge;
use kindred_health::snapshot::{IncidentNotice, Snapshot};
use kindred_health::trials::{ArmCounts, TrialCounts};
use kindred_wire::routing::health::{Arm, ArmTotals, HealthObserver as _, HealthReply, HealthRequest};
use parking_lot::Mutex;

use super::monitor::Monitor;
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

/// The windows that public calls use, shortest first.
pub(super) const PUBLIC_WINDOWS: [u32; 4] = [10, 60, WINDOW_SECONDS_DEFAULT, 900];
/// How long public calls share one fetch. It exceeds a peer's timeout, so each window has one fetch in flight.
const CACHED_MS: u64 = 2_000;

type Fetch = Shared<BoxFuture<'static, Arc<Snapshot>>>;

pub(crate) struct ClusterHealth {
    env: Env,
    router: Arc<ShardRouter>,
    monitor: Arc<Monitor>,
    /// The latest fetch of each window, after the time at which it began.
    cache: Mutex<BTreeMap<u32, (u64, Fetch)>>,
}

impl ClusterHealth {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            monitor: shared.monitor.clone(),
            cache: Mutex::default(),
        }
    }

    pub(super) async fn snapshot(&self, window_seconds: u32) -> Snapshot {
        let (replies, nodes_missing) = self.ask_all(HealthRequest { window_seconds, ..Default::default() }).await;
        let nodes_reporting = replies.keys().cloned().collect();
        let counts = merge(replies.into_values().filter_map(|reply| reply.snapshot).map(Snapshot::from));
        let registry = self.router.shards().registry();
        let incidents = registry.linking.open_incidents().map(|incident| IncidentNotice {
            id: incident.id,
            region: incident.region.map(|region| self.router.region_name(region)).unwrap_or_default(),
            message: incident.message.clone(),
        });
        Snapshot {
            taken_at_ms: self.env.clock.wall_ms(),
            window_seconds,
            nodes_reporting,
            nodes_missing,
            incidents: incidents.collect(),
            unavailable_regions: self
                .leaderless_regions()
                .into_iter()
                .map(|region| self.router.region_name(region))
                .collect(),
            ..counts
        }
    }

    /// A recent snapshot of one of the [`PUBLIC_WINDOWS`]. All clients ask at once during an outage.
    pub(super) fn cached_snapshot(self: &Arc<Self>, window_seconds: u32) -> Fetch {
        let (now_ms, mut cache) = (self.monitor.counts.now_ms(), self.cache.lock());
        if let Some((_, fetch)) = cache.get(&window_seconds).filter(|(since_ms, _)| now_ms < since_ms + CACHED_MS) {
            return fetch.clone();
        }
        // In a task, so that the fetch completes even if its first caller leaves.
        let health = self.clone();
        let task = tokio::spawn(async move { Arc::new(health.snapshot(window_seconds).await) });
        let fetch = task.map(Result::unwrap_or_default).boxed().shared();
        cache.insert(window_seconds, (now_ms, fetch.clone()));
        fetch
    }

    /// Returns the outcomes of a rollout stage since it began.
    pub(crate) async fn trial_counts(&self, rollout: u64, stage: u8) -> TrialCounts {
        let arms = [true, false].map(|is_candidate| Arm { rollout, stage: stage.into(), is_candidate }).to_vec();
        let (replies, nodes_missing) = self.ask_all(HealthRequest { arms, ..Default::default() }).await;
        let mut counts = TrialCounts { nodes_missing, ..TrialCounts::default() };
        for reply in replies.into_values() {
            for (sum, totals) in [&mut counts.candidate, &mut counts.control].into_iter().zip(reply.arms) {
                let ArmTotals { linked, failures } = totals;
                sum.add(&ArmCounts { linked, failures });
            }
        }
        counts
    }

    /// Returns the replies by node, including this one's, and the names of the nodes that gave none.
    async fn ask_all(&self, request: HealthRequest) -> (BTreeMap<String, HealthReply>, Vec<String>) {
        let peers: Vec<String> = self.router.shards().health_peers().into_keys().collect();
        let asks: Vec<_> =
            peers.iter().map(|peer| self.router.shards().peer_health(peer.clone(), request.clone())).collect();
        let answers = join_all(asks).await;
        let mut replies = BTreeMap::from([(self.router.shards().node_name(), self.monitor.answer(request))]);
        let mut missing = Vec::new();
        for (peer, answer) in peers.into_iter().zip(answers) {
            match answer {
                Some(reply) => drop(replies.insert(peer, reply)),
                None => missing.push(peer),
            }
        }
        (replies, missing)
    }

    fn leaderless_regions(&self) -> BTreeSet<RegionIndex> {
        let shards = self.router.shards().map().shards().into_iter();
        shards
            .filter(|(shard, _)| self.router.shards().leader(*shard).is_none())
            .filter_map(|(_, region)| region)
            .collect()
    }
}
