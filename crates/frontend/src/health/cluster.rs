//! Merges the counts and the facts of all nodes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, join, join_all, join3};
use kindred_core::env::Env;
use kindred_health::analysis::Analysis;
use kindred_health::facts::Table;
use kindred_health::faults::{self, Fault, FaultState};
use kindred_health::guardrail::{ArmCounts, TrialCounts};
use kindred_health::history;
use kindred_health::limits::{FACT_HOLD_MS, RECENT_WINDOWS, WINDOW_SECONDS_MAX};
use kindred_health::merge::{merge, merge_baselines};
use kindred_health::recorder::Windows;
use kindred_health::snapshot::{Anomaly, Baseline, IncidentNotice, Marker, Snapshot};
use kindred_health::sources::Sources;
use kindred_health::summary::Summary;
use kindred_wire::gateways::clock_offset_ms;
use kindred_wire::routing::health::{Arm, ArmTotals, HealthRequest, Period, TicketNote};
use parking_lot::Mutex;

use super::history::off_worker;
use super::monitor::{Monitor, Replies};
use crate::routing::ShardRouter;

/// How long public calls share one fetch. It exceeds a peer's timeout, so only one fetch is in flight.
const RECENT_CACHED_MS: u64 = 2_000;
const BASELINE_CACHED_MS: u64 = 20_000;

/// How long a fault stays among the present's after its end.
const LISTED_MS: u64 = 1_000 * WINDOW_SECONDS_MAX as u64;

type Fetch<T> = Shared<BoxFuture<'static, Arc<T>>>;

/// The latest fetch of something, after the time at which it expires.
type Cache<T> = Mutex<Option<(u64, Fetch<T>)>>;

/// The [`RECENT_WINDOWS`], and what follows from them.
#[derive(Default)]
pub(crate) struct Recent {
    windows: Vec<Analysis>,
    pub(crate) anomalies: Vec<Anomaly>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) summary: Summary,
}

impl Recent {
    pub(crate) fn windows(&self) -> Vec<&Analysis> {
        self.windows.iter().collect()
    }

    pub(crate) fn longest(&self) -> Option<&Snapshot> {
        self.windows.last().map(|window| &window.snapshot)
    }
}

pub(crate) struct ClusterHealth {
    env: Env,
    router: Arc<ShardRouter>,
    pub(super) monitor: Arc<Monitor>,
    recent: Cache<Recent>,
    baseline: Cache<Baseline>,
}

impl ClusterHealth {
    pub(crate) fn new(env: &Env, router: &Arc<ShardRouter>, monitor: &Arc<Monitor>) -> Self {
        let (recent, baseline) = Default::default();
        Self { env: env.clone(), router: router.clone(), monitor: monitor.clone(), recent, baseline }
    }

    /// The counts of a window, with the baseline and the anomalies of the present.
    pub(crate) async fn full_snapshot(self: &Arc<Self>, window_seconds: u32) -> Snapshot {
        let (snapshot, recent) = join(self.snapshot(window_seconds), self.recent()).await;
        let longest = recent.longest().map(|it| (it.baseline.clone(), it.incidents.clone()));
        let (baseline, incidents) = longest.unwrap_or_default();
        let (anomalies, faults) = (recent.anomalies.clone(), recent.faults.clone());
        Snapshot { baseline, incidents, anomalies, faults, journeys: recent.summary.journeys.clone(), ..snapshot }
            .with_funnel(Windows::interval_seconds(window_seconds))
    }

    async fn snapshot(&self, window_seconds: u32) -> Snapshot {
        let (replies, nodes_missing) =
            self.monitor.ask_all(HealthRequest { window_seconds, ..Default::default() }).await;
        let nodes_reporting = replies.keys().cloned().collect();
        let parts: Vec<_> = replies.into_values().filter_map(|reply| reply.snapshot).map(Snapshot::from).collect();
        // The median, so that one wrong clock neither ends a fault nor keeps it open.
        let mut clocks: Vec<_> = parts.iter().map(|part| part.taken_at_ms).filter(|ms| *ms > 0).collect();
        clocks.sort_unstable();
        let taken_at_ms = clocks.get(clocks.len() / 2).copied().unwrap_or_else(|| self.env.clock.wall_ms());
        let counts = merge(parts.into_iter().map(|part| part.on_clock(taken_at_ms)));
        Snapshot { taken_at_ms, window_seconds, nodes_reporting, nodes_missing, ..counts }
    }

    /// The open incidents, and the latest notice while a fact from before it is open.
    fn incidents(&self, facts: &Table, faults: &[Fault]) -> Vec<IncidentNotice> {
        let registry = self.router.shards().registry();
        let incidents = registry.linking.open_incidents().map(|incident| IncidentNotice {
            id: incident.id,
            region: incident.region.map(|region| self.router.region_name(region)).unwrap_or_default(),
            message: incident.message.clone(),
        });
        let open = || faults.iter().filter(|it| it.is_open() && it.is_fact() && !it.journeys.is_empty());
        // An operator can see that a leader is gone before the fact begins.
        let is_current = |ms: u64| open().any(|it| it.started_ms <= ms.saturating_add(FACT_HOLD_MS));
        let notice = facts.notices().pop().filter(|notice| is_current(notice.wall_ms) && !notice.message.is_empty());
        incidents.chain(notice.map(|it| IncidentNotice { id: 0, region: String::new(), message: it.message })).collect()
    }

    /// All clients ask at once during an outage, so they share the result.
    pub(crate) fn recent(self: &Arc<Self>) -> Fetch<Recent> {
        let health = self.clone();
        self.cached(&self.recent, RECENT_CACHED_MS, async move {
            let snapshots = join_all(RECENT_WINDOWS.map(|window_seconds| health.snapshot(window_seconds)));
            let (snapshots, baseline, (inferred, _)) =
                join3(snapshots, health.baseline(), health.exchange_records(HealthRequest::default())).await;
            off_worker(|| health.analyse(snapshots, &baseline, inferred))
        })
    }

    /// Also updates this node's copy of the inferred records.
    fn analyse(&self, snapshots: Vec<Snapshot>, baseline: &Baseline, mut faults: Vec<Fault>) -> Recent {
        let now_ms = snapshots.first().map_or(0, |snapshot| snapshot.taken_at_ms);
        // After a restart of all nodes, only the history has the records.
        let stored = snapshots.last().into_iter().flat_map(|longest| &longest.faults);
        stored.filter(|it| !it.is_fact()).for_each(|it| faults::add(&mut faults, it));
        let table = self.facts_at(now_ms);
        let facts = table.faults(now_ms.saturating_sub(LISTED_MS), now_ms);
        let windows = snapshots.into_iter().map(|it| Analysis::new(Snapshot { baseline: baseline.clone(), ..it }));
        let mut windows: Vec<_> = windows.collect();
        let mut anomalies = faults::update(&mut faults, &facts, &Vec::from_iter(&windows), now_ms);
        self.monitor.faults.lock().clone_from(&faults);
        let symptoms = || faults.iter().filter(|it| it.state == FaultState::Active).flat_map(|it| &it.symptoms);
        anomalies.retain(|it| symptoms().any(|known| known.is_same(it)));
        let faults = joined(faults, facts);
        let incidents = self.incidents(&table, &faults);
        windows.iter_mut().for_each(|window| window.snapshot.incidents.clone_from(&incidents));
        let summary = windows.last().map(|longest| Summary::new(&longest.snapshot, &faults)).unwrap_or_default();
        Recent { windows, anomalies, faults, summary }
    }

    /// This node's logs of facts, on a clock that shows `now_ms`.
    fn facts_at(&self, now_ms: u64) -> Table {
        self.monitor.facts.lock().clone().shifted(now_ms.wrapping_sub(self.monitor.counts.now_ms()).cast_signed())
    }

    /// The records of the last hour. The inferred ones are as the nodes last updated them.
    pub(crate) async fn faults(&self) -> Vec<Fault> {
        let (inferred, _) = self.exchange_records(HealthRequest::default()).await;
        let now_ms = self.env.clock.wall_ms();
        joined(inferred, self.facts_at(now_ms).faults(now_ms.saturating_sub(LISTED_MS), now_ms))
    }

    /// Sends `request` to all nodes, and takes their logs of facts. Returns their inferred records and their replies.
    async fn exchange_records(&self, request: HealthRequest) -> (Vec<Fault>, Replies) {
        let known_facts = self.monitor.facts.lock().sequences();
        let sent_ms = self.monitor.counts.now_ms();
        let (mut replies, missing) =
            self.monitor.ask_all(HealthRequest { wants_faults: true, known_facts, ..request }).await;
        let now_ms = self.monitor.counts.now_ms();
        let mut inferred = Vec::new();
        for reply in replies.values_mut() {
            reply.faults.drain(..).for_each(|copy| faults::add(&mut inferred, &copy.into()));
            let theirs = reply.facts.take().unwrap_or_default();
            let offset_ms = clock_offset_ms(theirs.now_ms, sent_ms, now_ms).saturating_neg();
            self.monitor.facts.lock().merge(theirs.logs, offset_ms, now_ms);
        }
        (inferred, (replies, missing))
    }

    fn baseline(self: &Arc<Self>) -> Fetch<Baseline> {
        let health = self.clone();
        self.cached(&self.baseline, BASELINE_CACHED_MS, async move {
            let (replies, _) =
                health.monitor.ask_all(HealthRequest { wants_baseline: true, ..Default::default() }).await;
            merge_baselines(replies.into_values().filter_map(|reply| reply.baseline).map(Baseline::from))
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
        let request = HealthRequest { period: asked, wants_baseline: true, ..Default::default() };
        let (current, (mut replies, mut nodes_missing)) = self.exchange_records(request).await;
        let mut nodes: BTreeSet<_> = replies.keys().cloned().collect();
        let baseline = merge_baselines(replies.values_mut().filter_map(|it| it.baseline.take()).map(Baseline::from));

        let mut counts = history::combine(replies.into_values().flat_map(|it| it.history).map(Snapshot::from), &period);
        nodes.extend(counts.nodes_reporting.iter().cloned());
        nodes_missing.retain(|node| !nodes.contains(node));
        // The history has facts only for the baseline.
        counts.faults.retain(|stored| !stored.is_fact());
        // A record may have been open when the period ended, or when all nodes stopped.
        for fault in counts.faults.iter_mut().filter(|fault| fault.is_open()) {
            fault.state = FaultState::Ended;
            fault.ended_ms = fault.last_loss_ms;
        }
        counts.faults.retain(|stored| current.iter().all(|fault| fault.id != stored.id));
        let is_in_period =
            |it: &&Fault| it.started_ms < period.end && (it.is_open() || it.last_seen_ms >= period.start);
        current.iter().filter(is_in_period).for_each(|fault| faults::add(&mut counts.faults, fault));
        let now_ms = self.env.clock.wall_ms();
        let table = self.facts_at(now_ms);
        let mut facts = table.faults(period.start, now_ms);
        facts.retain(|fault| fault.started_ms < period.end && fault.last_loss_ms >= period.start);
        for notice in table.notices().into_iter().filter(|notice| period.contains(&notice.wall_ms)) {
            let change = match notice.message.as_str() {
                "" => "withdrew the notice".to_owned(),
                message => format!("told users: {message}"),
            };
            counts.markers.push(Marker::new(notice.wall_ms, "an operator".to_owned(), change));
        }
        let faults = joined(std::mem::take(&mut counts.faults), facts);
        let nodes_reporting = nodes.into_iter().collect();
        let whole = Snapshot { nodes_reporting, nodes_missing, baseline, faults, ..counts };
        history::cut_at(whole.with_funnel(history::step_seconds(&period)), now_ms)
    }

    /// What each node remembers of the tickets that `request` selects.
    pub(crate) async fn ticket_notes(&self, request: HealthRequest) -> Vec<TicketNote> {
        self.monitor.ask_all(request).await.0.into_values().flat_map(|reply| reply.tickets).collect()
    }

    /// Returns the outcomes of a rollout stage since it began.
    pub(crate) async fn trial_counts(&self, rollout: u64, stage: u8) -> TrialCounts {
        let arms = [true, false].map(|is_candidate| Arm { rollout, stage: stage.into(), is_candidate }).to_vec();
        let (replies, nodes_missing) = self.monitor.ask_all(HealthRequest { arms, ..Default::default() }).await;
        let mut counts = TrialCounts { nodes_missing, ..TrialCounts::default() };
        for reply in replies.into_values() {
            for (sum, totals) in [&mut counts.candidate, &mut counts.control].into_iter().zip(reply.arms) {
                sum.add(&arm_counts(totals));
            }
        }
        counts
    }
}

fn joined(mut inferred: Vec<Fault>, facts: Vec<Fault>) -> Vec<Fault> {
    inferred.extend(facts);
    inferred.sort_by_key(|fault| fault.detected_ms);
    inferred
}

fn arm_counts(ArmTotals { counts, link_sources, platforms }: ArmTotals) -> ArmCounts {
    let counts = counts.unwrap_or_default().into();
    let platforms = platforms.into_iter().map(|(name, counts)| (name, counts.into())).collect();
    ArmCounts { counts, link_sources: Sources(link_sources), platforms }
}
