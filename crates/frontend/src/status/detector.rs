//! The task that looks for anomalies while nobody asks, for the alerts, the log and the health history.

use std::sync::Arc;
use std::time::Duration;

use kindred_health::outcome::Outcome;
use kindred_health::snapshot::Anomaly;

use crate::health::cluster::ClusterHealth;
use crate::health::monitor::Monitor;
use crate::metrics;
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

const INTERVAL: Duration = Duration::from_secs(10);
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
        let mut known = Vec::<Anomaly>::new();
        loop {
            export(&known);
            tokio::time::sleep(INTERVAL).await;
            let own = self.router.shards().node_name();
            let peers = self.router.shards().health_peers();
            if peers.iter().filter(|(name, can_answer)| **can_answer && **name < own).count() >= DETECTORS {
                known.clear();
                continue;
            }
            let current = self.health.recent().await.anomalies().to_vec();
            for anomaly in current.iter().filter(|anomaly| !known.iter().any(|it| it.is_same(anomaly))) {
                tracing::warn!(outcome = anomaly.outcome.name(), anomaly = anomaly.to_string(), "anomaly began");
            }
            for anomaly in known.iter().filter(|anomaly| !current.iter().any(|it| it.is_same(anomaly))) {
                tracing::info!(outcome = anomaly.outcome.name(), users = anomaly.group(), "anomaly ended");
            }
            current.iter().for_each(|anomaly| self.monitor.counts.record_anomaly(anomaly));
            known = current;
        }
    }
}

/// A policy may be meant to refuse, and the guardrail has its own alert, so its failures are left out.
fn export(anomalies: &[Anomaly]) {
    let is_guarded = |it: &Anomaly| it.outcome == Outcome::LinkFailed && it.dimension == "policy_version";
    for outcome in Outcome::OF_PAIRINGS.into_iter().chain(Outcome::OF_SESSIONS) {
        let count = anomalies.iter().filter(|anomaly| anomaly.outcome == outcome && !is_guarded(anomaly)).count();
        ::metrics::gauge!(metrics::ANOMALIES, "outcome" => outcome.name()).set(count as f64);
    }
}
