//! Merges the counts of all nodes. A node that does not answer in time is named as missing, and never fails a call.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, join, join_all, join3};
use kindred_core::env::Env;
use kindred_core::id::RegionIndex;
use kindred_health::analysis::Analysis;
use kindred_health::anomalies::{self, Finding};
use kindred_health::faults::{self, Fault, FaultState};
use kindred_health::guardrail::{ArmCounts, TrialCounts};
use kindred_health::history;
use kindred_health::limits::RECENT_WINDOWS;
use kindred_health::merge::{merge, merge_baselines};
use kindred_health::snapshot::{Anomaly, Baseline, IncidentNotice, Snapshot};
use kindred_health::sources::Sources;
use kindred_wire::routing::health::{
    Arm, ArmTotals, HealthObserver as _, HealthReply, HealthRequest, Period, TicketNote,
};
use parking_lot::Mutex;

use super::history::off_worker;
use super::monitor::Monitor;
use crate::routing::ShardRouter;

/// How long public calls share one fetch. It exceeds a peer's timeout, so only one fetch is in flight.
const RECENT_CACHED_MS: u64 = 2_000;
const BASELINE_CACHED_MS: u64 = 20_000;

type Fetch<T> = Shared<BoxFuture<'static, Arc<T>>>;

/// The latest fetch of something, after the time at which it expires.
type Cache<T> = Mutex<Option<(u64, Fetch<T>)>>;

/// The [`RECENT_WINDOWS`], and what follows from them.
#[derive(Default)]
pub(crate) struct Recent {
    windows: Vec<Analysis>,
    pub(crate) anomalies: Vec<Anomaly>,
    pub(crate) faults: Vec<Fault>,
}

impl Recent {
    pub(crate) fn windows(&self) -> Vec<&Analysis> {
        self.windows.iter().collect()
    }
}

pub(crate) struct ClusterHealth {
    env: Env,
    router: Arc<ShardRouter>,
    pub(super) monitor: Arc<Monitor>,
    recent: Cache<Recent>,
    /// With the renewals of the last hour.
    baseline: Cache<(Baseline, u64)>,
}

impl ClusterHealth {
    pub(crate) fn new(env: &Env, router: &Arc<ShardRouter>, monitor: &Arc<Monitor>) -> Self {
        let (recent, baseline) = Default::default();
        Self { env: env.clone(), router: router.clone(), monitor: monitor.clone(), recent, baseline }
    }

    /// The counts of a window, with the baseline and the anomalies of the present.
    pub(crate) async fn full_snapshot(self: &Arc<Self>, window_seconds: u32) -> Snapshot {
        let (snapshot, recent) = join(self.snapshot(window_seconds), self.recent()).await;
        let baseline = recent.windows.first().map(|window| window.snapshot.baseline.clone()).unwrap_or_default();
        Snapshot { baseline, anomalies: recent.anomalies.clone(), faults: recent.faults.clone(), ..snapshot }
    }

    async fn snapshot(&self, window_seconds: u32) -> Snapshot {
        let (replies, nodes_missing) = self.ask_all(HealthRequest { window_seconds, ..Default::default() }).await;
        let nodes_reporting = replies.keys().cloned().collect();
        let parts: Vec<_> = replies.into_values().filter_map(|reply| reply.snapshot).map(Snapshot::from).collect();
        // The median, so that one wrong clock neither ends a fault nor keeps it open.
        let mut clocks: Vec<_> = parts.iter().map(|part| part.taken_at_ms).filter(|ms| *ms > 0).collect();
        clocks.sort_unstable();
        let taken_at_ms = clocks.get(clocks.len() / 2).copied().unwrap_or_else(|| self.env.clock.wall_ms());
        let counts = merge(parts.into_iter().map(|part| part.on_clock(taken_at_ms)));
        let registry = self.router.shards().registry();
        let incidents = registry.linking.open_incidents().map(|incident| IncidentNotice {
            id: incident.id,
            region: incident.region.map(|region| self.router.region_name(region)).unwrap_or_default(),
            message: incident.message.clone(),
        });
        Snapshot {
            taken_at_ms,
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

    /// All clients ask at once during an outage, so they share the result.
    pub(crate) fn recent(self: &Arc<Self>) -> Fetch<Recent> {
        let health = self.clone();
        self.cached(&self.recent, RECENT_CACHED_MS, async move {
            let snapshots = join_all(RECENT_WINDOWS.map(|window_seconds| health.snapshot(window_seconds)));
            let others = join3(health.baseline(), health.faults(), health.missing_gateways());
            let (snapshots, (baseline, faults, missing)) = join(snapshots, others).await;
            off_worker(|| health.analyse(snapshots, &baseline, faults, missing))
        })
    }

    /// Also updates this node's copy of the records.
    fn analyse(
        &self,
        snapshots: Vec<Snapshot>,
        (baseline, hourly_renewals): &(Baseline, u64),
        mut faults: Vec<Fault>,
        missing_gateways: Vec<Finding>,
    ) -> Recent {
        let now_ms = snapshots.first().map_or(0, |snapshot| snapshot.taken_at_ms);
        // After a restart of all nodes, only the history has the records.
        snapshots.last().into_iter().flat_map(|longest| &longest.faults).for_each(|it| faults::add(&mut faults, it));
        let windows = snapshots.into_iter().map(|it| Analysis::new(Snapshot { baseline: baseline.clone(), ..it }));
        let windows: Vec<_> = windows.map(|window| window.with_hourly_renewals(*hourly_renewals)).collect();
        let mut findings = anomalies::find(&Vec::from_iter(&windows));
        let anomalies = findings.iter().map(|finding| finding.anomaly.clone()).collect();
        findings.extend(missing_gateways);
        faults::update(&mut faults, &findings, now_ms);
        self.monitor.faults.lock().clone_from(&faults);
        Recent { windows, anomalies, faults }
    }

    /// The records of all nodes, as they last updated them.
    pub(crate) async fn faults(&self) -> Vec<Fault> {
        merge_faults(self.ask_all(HealthRequest { wants_faults: true, ..Default::default() }).await.0.values_mut())
    }

    fn baseline(self: &Arc<Self>) -> Fetch<(Baseline, u64)> {
        let health = self.clone();
        self.cached(&self.baseline, BASELINE_CACHED_MS, async move {
            let (replies, _) = health.ask_all(HealthRequest { wants_baseline: true, ..Default::default() }).await;
            let hourly_renewals = replies.values().map(|reply| reply.hourly_renewals).fold(0, u64::saturating_add);
            let parts = replies.into_values().filter_map(|reply| reply.baseline).map(Baseline::from);
            (merge_baselines(parts), hourly_renewals)
        })
    }

    fn cached<T: Default + Send + Sync + 'static>(
        &self,
        cache: &Cache<T>,
        for_ms: u64,
        fetch: impl Future<Output = T> + Send + 'static,
    ) -> Fetch<T> {
        let now_ms = self.monitor.counts.now_ms();
        let mut cache = cache.lock();
        if let Some((_, fetch)) = cache.as_ref().filter(|(expires_ms, _)| now_ms < *expires_ms) {
            return fetch.clone();
        }
        // In a task, so that the fetch completes even if its first caller leaves.
        let fetch = tokio::spawn(fetch.map(Arc::new)).map(Result::unwrap_or_default).boxed().shared();
        cache.insert((now_ms + for_ms, fetch)).1.clone()
    }

    /// The counts of a past period, including those of lost nodes of which a copy is left.
    pub(crate) async fn history(&self, period: Range<u64>) -> Snapshot {
        let period = history::align(period, self.monitor.counts.now_ms());
        let asked = Some(Period { from_ms: period.start, to_ms: period.end });
        let request = HealthRequest { period: asked, wants_baseline: true, wants_faults: true, ..Default::default() };
        let (mut replies, mut nodes_missing) = self.ask_all(request).await;
        let mut nodes: BTreeSet<_> = replies.keys().cloned().collect();
        let baseline = merge_baselines(replies.values_mut().filter_map(|it| it.baseline.take()).map(Baseline::from));
        let current = merge_faults(replies.values_mut());
        let mut counts = history::combine(replies.into_values().flat_map(|it| it.history).map(Snapshot::from), &period);
        nodes.extend(counts.nodes_reporting.iter().cloned());
        nodes_missing.retain(|node| !nodes.contains(node));
        // A record may have been open when the period ended, or when all nodes stopped.
        for fault in counts.faults.iter_mut().filter(|fault| fault.is_open()) {
            fault.state = FaultState::Ended;
            fault.ended_ms = fault.last_loss_ms;
        }
        counts.faults.retain(|stored| current.iter().all(|fault| fault.id != stored.id));
        let is_in_period =
            |it: &&Fault| it.started_ms < period.end && (it.is_open() || it.last_seen_ms >= period.start);
        current.iter().filter(is_in_period).for_each(|fault| faults::add(&mut counts.faults, fault));
        Snapshot { nodes_reporting: nodes.into_iter().collect(), nodes_missing, baseline, ..counts }
    }

    /// What each node remembers of a ticket, or of an account's latest tickets. Either id may be empty.
    pub(crate) async fn ticket_notes(&self, ticket: &[u8], account: &[u8]) -> Vec<TicketNote> {
        let request = HealthRequest { ticket: ticket.to_vec(), account: account.to_vec(), ..Default::default() };
        self.ask_all(request).await.0.into_values().flat_map(|reply| reply.tickets).collect()
    }

    /// Returns the outcomes of a rollout stage since it began.
    pub(crate) async fn trial_counts(&self, rollout: u64, stage: u8) -> TrialCounts {
        let arms = [true, false].map(|is_candidate| Arm { rollout, stage: stage.into(), is_candidate }).to_vec();
        let (replies, nodes_missing) = self.ask_all(HealthRequest { arms, ..Default::default() }).await;
        let mut counts = TrialCounts { nodes_missing, ..TrialCounts::default() };
        for reply in replies.into_values() {
            for (sum, totals) in [&mut counts.candidate, &mut counts.control].into_iter().zip(reply.arms) {
                sum.add(&arm_counts(totals));
            }
        }
        counts
    }

    /// Returns the replies by node, including this one's, and the names of the nodes that gave none.
    pub(super) async fn ask_all(&self, request: HealthRequest) -> (BTreeMap<String, HealthReply>, Vec<String>) {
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

fn merge_faults<'a>(replies: impl Iterator<Item = &'a mut HealthReply>) -> Vec<Fault> {
    let mut merged = Vec::new();
    replies.flat_map(|reply| reply.faults.drain(..)).for_each(|copy| faults::add(&mut merged, &copy.into()));
    merged
}

fn arm_counts(ArmTotals { counts, link_sources, platforms }: ArmTotals) -> ArmCounts {
    let counts = counts.unwrap_or_default().into();
    let platforms = platforms.into_iter().map(|(name, counts)| (name, counts.into())).collect();
    ArmCounts { counts, link_sources: Sources(link_sources), platforms }
}
