//! Whether a node can serve: one answer for `/readyz`, gRPC health, the metric and the log.

use std::sync::Arc;
use std::time::Duration;

use kindred_replica::Replicas;
use kindred_wire::net::Net;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// Poll interval while the node is not serving. Short, so that readiness is reported promptly.
const POLL_UNREADY: Duration = Duration::from_millis(50);
/// Poll interval while the node is serving. Losing contact with a leader takes seconds anyway.
const POLL_READY: Duration = Duration::from_millis(500);
/// Bounds of the pause between two log lines about changing causes. It doubles with each line.
const LOG_PAUSE_MIN: Duration = Duration::from_secs(1);
const LOG_PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct Readiness {
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) net: Arc<dyn Net>,
    /// Cancelled when shutdown begins.
    pub(crate) shutting_down: CancellationToken,
}

impl Readiness {
    /// Empty while the node is ready.
    pub(crate) fn unready_reasons(&self) -> Vec<String> {
        if self.shutting_down.is_cancelled() {
            return vec!["this node is stopping".to_owned()];
        }
        self.net.unready_reason().into_iter().chain(self.replicas.unready_reasons()).collect()
    }

    /// Reports each change to the gRPC health service and the log, until shutdown begins.
    pub(crate) async fn report(self, reporter: HealthReporter) {
        let (mut log, mut last_ready) = (ReadinessLog::default(), None);
        while !self.shutting_down.is_cancelled() {
            let reasons = self.unready_reasons();
            log.record(&reasons);
            let ready = reasons.is_empty();
            if last_ready.replace(ready) != Some(ready) {
                let status = if ready { ServingStatus::Serving } else { ServingStatus::NotServing };
                reporter.set_service_status("", status).await;
            }
            let _ = timeout(if ready { POLL_READY } else { POLL_UNREADY }, self.shutting_down.cancelled()).await;
        }
        reporter.set_service_status("", ServingStatus::NotServing).await;
    }
}

/// Logs every change between ready and not ready, and new causes at a decreasing rate.
#[derive(Default)]
pub struct ReadinessLog {
    last: Option<Line>,
    has_been_ready: bool,
}

struct Line {
    /// The reasons without their digits, which hold ages and counts. Empty for "ready".
    causes: String,
    at: Instant,
    pause: Duration,
}

impl ReadinessLog {
    /// Takes the current reasons for not being ready.
    pub fn record(&mut self, reasons: &[String]) {
        let cause = reasons.join("; ");
        if !self.should_log(&cause, Instant::now()) {
            return;
        }
        self.has_been_ready |= reasons.is_empty();
        match reasons {
            [] => tracing::info!("ready"),
            _ if self.has_been_ready => tracing::warn!(%cause, "not ready"),
            _ => tracing::info!(%cause, "not ready yet"),
        }
    }

    fn should_log(&mut self, cause: &str, now: Instant) -> bool {
        let causes = cause.replace(|character: char| character.is_ascii_digit(), "");
        let pause = match &self.last {
            Some(last) if last.causes.is_empty() == causes.is_empty() => {
                if last.causes == causes || now < last.at + last.pause {
                    return false;
                }
                (last.pause * 2).min(LOG_PAUSE_MAX)
            }
            _ => LOG_PAUSE_MIN,
        };
        self.last = Some(Line { causes, at: now, pause });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_transition_is_logged_but_changing_details_are_not() {
        let (mut log, start) = (ReadinessLog::default(), Instant::now());
        for (at_s, cause, expected) in [
            (0, "no contact for 9 ms", true),
            (5, "no contact for 5009 ms", false),
            (5, "no leader", true),
            (6, "no contact for 1 ms", false),
            (7, "no contact for 1001 ms", true),
            (7, "", true),
            (7, "no leader", true),
            (7, "", true),
            (900, "", false),
        ] {
            assert_eq!(log.should_log(cause, start + Duration::from_secs(at_s)), expected, "{at_s} s: {cause}");
        }
    }
}
