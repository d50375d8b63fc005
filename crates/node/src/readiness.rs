//! Whether a node can serve, for `/readyz`, gRPC health, the metrics and the log. There are two answers: the strict one
//! needs every shard, and the other allows degraded shards (docs/how-to/deploy.md).

use std::sync::Arc;
use std::time::Duration;

use kindred_replica::{Availability, Replicas};
use kindred_wire::net::Net;
use tokio::sync::watch;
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
/// Age at which an unavailable node sends GOAWAY on a client's connection. A load balancer only steers new ones.
const UNAVAILABLE_CONNECTION_AGE: Duration = Duration::from_secs(1);
/// The same for an isolated node. Longer, because it may be the only node left, and all clients then come back to it.
const ISOLATED_CONNECTION_AGE: Duration = Duration::from_secs(5);
/// The gRPC health service name of the answer that allows degraded shards.
pub const ALLOW_DEGRADED: &str = "allow-degraded";

/// Whether a process can usefully answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// Why it cannot; empty if it can.
    pub why: Vec<String>,
    /// What does not work, but is no reason to keep traffic away.
    pub degraded: Vec<String>,
}

impl Answer {
    /// The reasons of the strict answer.
    pub fn into_strict(self) -> Vec<String> {
        [self.why, self.degraded].concat()
    }
}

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
        self.own_reasons(self.replicas.unready_reasons())
    }

    fn own_reasons(&self, of_replicas: Vec<String>) -> Vec<String> {
        if self.shutting_down.is_cancelled() {
            return vec!["this node is stopping".to_owned()];
        }
        self.net.unready_reason().into_iter().chain(of_replicas).collect()
    }

    pub(crate) fn answer(&self) -> Answer {
        let Availability { why, degraded, .. } = self.replicas.availability();
        Answer { why: self.own_reasons(why), degraded }
    }

    /// Reports each change to the gRPC health service and the log, until shutdown begins. Sets `connection_age` while
    /// clients would be better off on another node.
    pub(crate) async fn report(self, reporter: HealthReporter, connection_age: watch::Sender<Option<Duration>>) {
        let mut log = ReadinessLog::default();
        let mut last_ready = None;
        let mut last_available = None;
        let status = |is_serving| if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        while !self.shutting_down.is_cancelled() {
            let reasons = self.unready_reasons();
            log.record(&reasons);
            let ready = reasons.is_empty();
            let Availability { why, has_served, is_isolated, .. } = self.replicas.availability();
            // With an expired certificate, the open connections are the only ones that still work.
            let can_reconnect = self.net.unready_reason().is_none();
            let available = why.is_empty() && can_reconnect;
            if last_ready.replace(ready) != Some(ready) {
                reporter.set_service_status("", status(ready)).await;
            }
            if last_available.replace(available) != Some(available) {
                reporter.set_service_status(ALLOW_DEGRADED, status(available)).await;
            }
            let age = match available {
                true => is_isolated.then_some(ISOLATED_CONNECTION_AGE),
                false => (has_served && can_reconnect).then_some(UNAVAILABLE_CONNECTION_AGE),
            };
            if connection_age.send_if_modified(|current| std::mem::replace(current, age) != age) && age.is_some() {
                tracing::info!(available, "asking clients to reconnect, so that they can reach another node");
            }
            let pause = if ready && available { POLL_READY } else { POLL_UNREADY };
            let _ = timeout(pause, self.shutting_down.cancelled()).await;
        }
        connection_age.send_replace(Some(UNAVAILABLE_CONNECTION_AGE));
        for service in ["", ALLOW_DEGRADED] {
            reporter.set_service_status(service, ServingStatus::NotServing).await;
        }
    }
}

/// Logs every change between ready and not ready, new causes at a decreasing rate, and a lasting one every minute.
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
            _ if self.last.as_ref().is_some_and(|line| line.pause == LOG_PAUSE_MAX) => {
                tracing::warn!(%cause, "still not ready");
            }
            _ => tracing::info!(%cause, "not ready yet"),
        }
    }

    fn should_log(&mut self, cause: &str, now: Instant) -> bool {
        let causes = cause.replace(|character: char| character.is_ascii_digit(), "");
        let pause = match &self.last {
            Some(last) if !causes.is_empty() && last.causes == causes && now >= last.at + LOG_PAUSE_MAX => {
                LOG_PAUSE_MAX
            }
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
        let mut log = ReadinessLog::default();
        let start = Instant::now();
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
            (901, "no leader", true),
            (960, "no leader", false),
            (961, "no leader", true),
        ] {
            assert_eq!(log.should_log(cause, start + Duration::from_secs(at_s)), expected, "{at_s} s: {cause}");
        }
    }
}
