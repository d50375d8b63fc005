//! The tasks that observe facts and look for faults while nobody asks, for the alerts, the log and the health history.

use std::sync::Arc;
use std::time::Duration;

use kindred_health::facts::{Fact, FactKind};
use kindred_health::faults::{Fault, FaultState, Severity};
use kindred_health::limits::WINDOW_SECONDS_DEFAULT;
use kindred_health::outcome::Outcome;
use kindred_health::snapshot::{Marker, Snapshot};
use kindred_health::steps::{Journey, Success, totals};
use kindred_health::summary::has_succeeded_during;
use kindred_wire::pb::status::v1::ListGatewaysReply;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::health::cluster::{ClusterHealth, Recent};
use crate::health::monitor::{Monitor, RELEASE};
use crate::health::{facts, gateways};
use crate::metrics;
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

const OBSERVATION_INTERVAL: Duration = Duration::from_secs(1);
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(2);
/// The counts are analysed at every this many exchanges.
const ANALYSIS_EVERY: u64 = 5;
/// The connected nodes that look, by the order of their names. Each one asks all the others.
const DETECTORS: usize = 2;

pub(crate) struct Detector {
    router: Arc<ShardRouter>,
    monitor: Arc<Monitor>,
    health: Arc<ClusterHealth>,
    /// From the latest exchange.
    gateway_facts: Mutex<Vec<Fact>>,
}

impl Detector {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        let Subsystems { router, monitor, health, .. } = shared;
        Self {
            router: router.clone(),
            monitor: monitor.clone(),
            health: health.clone(),
            gateway_facts: Mutex::default(),
        }
    }

    pub(crate) async fn run(self) {
        let Monitor { counts, node, .. } = &*self.monitor;
        let start = Marker::new(counts.now_ms(), format!("node {node}"), format!("started with release {RELEASE}"));
        counts.record_events(Snapshot { markers: vec![start], ..Snapshot::default() });
        futures::future::join(self.observe(), self.detect()).await;
    }

    /// It waits for no other node, so a gap in the log shows that this one has not run.
    async fn observe(&self) {
        loop {
            sleep(OBSERVATION_INTERVAL).await;
            self.monitor.counts.count_due();
            self.monitor.gateways.tick();
            self.write_facts();
        }
    }

    fn write_facts(&self) {
        let present = facts::observe(self.router.shards()).map(|own| [own, self.gateway_facts.lock().clone()].concat());
        let (now_ms, log) = (self.monitor.counts.now_ms(), &mut self.monitor.facts.lock().own);
        match present {
            Some(present) => log.observe(now_ms, &present),
            None => log.resume(now_ms),
        }
    }

    async fn detect(&self) {
        let mut recent = Arc::<Recent>::default();
        let mut known = Vec::new();
        let mut list = ListGatewaysReply::default();
        for round in 1_u64.. {
            export(&known, &recent);
            gateways::export(&list);
            sleep(EXCHANGE_INTERVAL).await;
            let is_due = round.is_multiple_of(ANALYSIS_EVERY);
            if !self.is_detector() {
                (recent, known, list) = Default::default();
                self.gateway_facts.lock().clear();
                // Every node keeps copies of the facts, and its baseline leaves out the time of a fault.
                let faults = if is_due { self.health.faults().await } else { Vec::new() };
                faults.iter().filter(|fault| fault.is_open()).for_each(|it| self.record(it));
                continue;
            }
            if is_due {
                recent = self.health.recent().await;
                if !recent.anomalies.is_empty() {
                    self.monitor
                        .counts
                        .record_events(Snapshot { anomalies: recent.anomalies.clone(), ..Snapshot::default() });
                }
            }
            let (current, listed) = futures::future::join(self.health.faults(), self.monitor.gateways.list()).await;
            *self.gateway_facts.lock() = gateways::facts(&listed, lacks_gateways(&current, &recent));
            for fault in &current {
                let before = known.iter().find(|it: &&Fault| it.id == fault.id);
                if fault.is_open() || before.is_some_and(Fault::is_open) {
                    self.record(fault);
                    log_change(before, fault);
                }
            }
            (known, list) = (current, listed);
        }
    }

    fn is_detector(&self) -> bool {
        let own = self.router.shards().node_name();
        let peers = self.router.shards().health_peers();
        peers.iter().filter(|(name, can_answer)| **can_answer && **name < own).count() < DETECTORS
    }

    fn record(&self, fault: &Fault) {
        if !fault.is_fact() || !fault.journeys.is_empty() {
            self.monitor.counts.record_events(Snapshot { faults: vec![fault.clone()], ..Snapshot::default() });
        }
    }
}

/// Whether the last gateway has gone, and users have found no other way since.
fn lacks_gateways(faults: &[Fault], recent: &Recent) -> bool {
    let mut own = faults.iter().filter(|it| it.kind() == Some(FactKind::NoGateway) && it.state != FaultState::Ended);
    own.any(|fault| recent.longest().is_none_or(|it| !has_succeeded_during(it, fault, Journey::StayingConnected)))
}

fn log_change(before: Option<&Fault>, fault: &Fault) {
    let Fault { id, cause, next_step, state, fact, .. } = fault;
    let outcome = fault.symptoms.first().map(|anomaly| anomaly.outcome.name());
    match before {
        None => tracing::warn!(fault = id, fact, outcome, cause, next_step, "fault began"),
        Some(_) if !fault.is_open() => tracing::info!(fault = id, fact, outcome, cause, "fault ended"),
        Some(before) if (before.state, &before.cause) != (*state, cause) => {
            tracing::info!(fault = id, state = state.name(), cause, "fault changed");
        }
        Some(_) => {}
    }
}

fn export(faults: &[Fault], recent: &Recent) {
    let active = || faults.iter().filter(|fault| fault.state == FaultState::Active);
    for outcome in Outcome::OF_PAIRINGS.into_iter().chain(Outcome::OF_SESSIONS).chain([Outcome::Other]) {
        let has_outcome =
            |fault: &&Fault| fault.symptoms.iter().any(|it| it.outcome == outcome && it.severity >= Severity::Critical);
        ::metrics::gauge!(metrics::ANOMALIES, "outcome" => outcome.name())
            .set(active().filter(has_outcome).count() as f64);
    }
    for severity in Severity::ALL {
        let count = active().filter(|fault| fault.severity == severity).count();
        ::metrics::gauge!(metrics::FAULTS, "severity" => severity.name()).set(count as f64);
    }
    for &kind in FactKind::ALL {
        for pages in [false, true] {
            let own = active().filter(|it| it.kind() == Some(kind) && (it.severity >= Severity::Critical) == pages);
            let labels = [("kind", kind.name()), ("critical", if pages { "true" } else { "false" })];
            ::metrics::gauge!(metrics::FACTS, &labels).set(own.count() as f64);
        }
    }
    let window = recent.windows().into_iter().find(|it| it.snapshot.window_seconds == WINDOW_SECONDS_DEFAULT);
    let counts = window.map(|it| (Success::new(&it.snapshot), totals(&it.snapshot.groups)));
    for journey in Journey::ALL {
        let share = counts.as_ref().and_then(|(success, steps)| success.share(journey, steps));
        ::metrics::gauge!(metrics::SUCCESS_RATIO, "journey" => journey.name()).set(share.unwrap_or(f64::NAN));
    }
}
