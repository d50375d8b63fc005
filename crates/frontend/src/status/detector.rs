//! The task that looks for faults while nobody asks, for the alerts, the log and the health history.

use std::sync::Arc;
use std::time::Duration;

use kindred_health::faults::{Fault, Severity};
use kindred_health::limits::WINDOW_SECONDS_DEFAULT;
use kindred_health::outcome::Outcome;
use kindred_health::steps::{Journey, Success, totals};

use crate::health::cluster::{ClusterHealth, Recent};
use crate::health::monitor::Monitor;
use crate::metrics;
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

const INTERVAL: Duration = Duration::from_secs(10);
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A timer that is this late shows that the process has not run.
const PAUSE_MIN: Duration = Duration::from_secs(3);
/// The connected nodes that look, by the order of their names. Each one asks all the others.
const DETECTORS: usize = 2;

pub(crate) struct Detector {
    router: Arc<ShardRouter>,
    monitor: Arc<Monitor>,
    health: Arc<ClusterHealth>,
}

impl Detector {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), monitor: shared.monitor.clone(), health: shared.health.clone() }
    }

    pub(crate) async fn run(self) {
        self.monitor.record_start();
        futures::future::join(self.watch_for_pauses(), self.detect()).await;
    }

    async fn watch_for_pauses(&self) {
        loop {
            let due = tokio::time::Instant::now() + PAUSE_CHECK_INTERVAL;
            tokio::time::sleep_until(due).await;
            if due.elapsed() >= PAUSE_MIN {
                self.monitor.record_pause(due.elapsed());
            }
        }
    }

    async fn detect(&self) {
        let mut known = Arc::<Recent>::default();
        loop {
            export(&known);
            tokio::time::sleep(INTERVAL).await;
            let own = self.router.shards().node_name();
            let peers = self.router.shards().health_peers();
            if peers.iter().filter(|(name, can_answer)| **can_answer && **name < own).count() >= DETECTORS {
                // Every node's baseline leaves out the time of a fault.
                let faults = self.health.faults().await;
                faults.iter().filter(|fault| fault.is_open()).for_each(|it| self.monitor.counts.record_fault(it));
                known = Arc::default();
                continue;
            }
            let current = self.health.recent().await;
            current.anomalies.iter().for_each(|anomaly| self.monitor.counts.record_anomaly(anomaly));
            for fault in &current.faults {
                let before = known.faults.iter().find(|it| it.id == fault.id);
                if fault.is_open() || before.is_some_and(Fault::is_open) {
                    self.monitor.counts.record_fault(fault);
                    log_change(before, fault);
                }
            }
            known = current;
        }
    }
}

fn log_change(before: Option<&Fault>, fault: &Fault) {
    let Fault { id, cause, next_step, state, symptoms, .. } = fault;
    let Some(anomaly) = symptoms.first() else { return };
    let outcome = anomaly.outcome.name();
    match before {
        None => tracing::warn!(fault = id, outcome, anomaly = anomaly.to_string(), cause, next_step, "anomaly began"),
        Some(_) if !fault.is_open() => tracing::info!(fault = id, outcome, users = anomaly.group(), "anomaly ended"),
        Some(before) if (before.state, &before.cause) != (*state, cause) => {
            tracing::info!(fault = id, state = state.name(), cause, "anomaly changed");
        }
        Some(_) => {}
    }
}

fn export(recent: &Recent) {
    let open = || recent.faults.iter().filter(|fault| fault.is_open());
    for outcome in Outcome::OF_PAIRINGS.into_iter().chain(Outcome::OF_SESSIONS).chain([Outcome::Other]) {
        // The alerts of all other outcomes may page.
        let least = if outcome == Outcome::RenewalStopped { Severity::Notice } else { Severity::Critical };
        let faults =
            open().filter(|fault| fault.symptoms.iter().any(|it| it.outcome == outcome && it.severity >= least));
        ::metrics::gauge!(metrics::ANOMALIES, "outcome" => outcome.name()).set(faults.count() as f64);
    }
    for severity in Severity::ALL {
        let count = open().filter(|fault| fault.severity == severity).count();
        ::metrics::gauge!(metrics::FAULTS, "severity" => severity.name()).set(count as f64);
    }
    let window = recent.windows().into_iter().find(|it| it.snapshot.window_seconds == WINDOW_SECONDS_DEFAULT);
    let counts = window.map(|it| (Success::new(&it.snapshot), totals(&it.snapshot.groups)));
    for journey in Journey::ALL {
        let share = counts.as_ref().and_then(|(success, steps)| success.share(journey, steps));
        ::metrics::gauge!(metrics::SUCCESS_RATIO, "journey" => journey.name()).set(share.unwrap_or(f64::NAN));
    }
}
