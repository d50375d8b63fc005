//! The rules of [`Mode::Strict`](super::Mode::Strict), which the packages for Node and Python also follow.

pub(super) mod floors;
pub(super) mod pauses;

use std::sync::Arc;

use kindred_wire::reason::Reason;
use kindred_wire::status::root_cause;
use kindred_wire::tls::TlsFailure;
use tonic::Status;

use self::pauses::Pauses;
use super::state::GatewayState;
use crate::revocations::{Feed, FeedEvent};

/// How long after its last contact a gateway that the cluster refuses accepts sessions.
const REFUSED_TRUST_MS: i64 = 5_000;
/// A shard that has not reported this long after the last part of any snapshot counts as down.
const SHARD_DOWN_MS: i64 = 3_000;

pub(super) struct StrictRules {
    pauses: Arc<Pauses>,
    nodes: usize,
    /// The end of the last pause after which the feed was reopened.
    resumed_ms: Option<i64>,
    /// Failures since the last contact or pause, and whether one of them was a refusal.
    failures: usize,
    is_refused: bool,
    last_snapshot_ms: Option<i64>,
}

impl StrictRules {
    pub(super) fn new(pauses: Arc<Pauses>, nodes: usize) -> Self {
        Self { pauses, nodes, resumed_ms: None, failures: 0, is_refused: false, last_snapshot_ms: None }
    }

    /// Sees each event, or `None` for a failure, before the state does. Returns the event if it should be applied.
    pub(super) fn observe(
        &mut self,
        event: Option<FeedEvent>,
        feed: &mut Feed,
        state: &GatewayState,
    ) -> Option<FeedEvent> {
        let now_ms = state.now_ms();
        let details = feed.details.get_or_insert_default();
        let resumed_ms = self.pauses.detect(state);
        if std::mem::replace(&mut self.resumed_ms, resumed_ms) != resumed_ms {
            self.failures = 0;
            // The heartbeats that were buffered during the pause would pass for current.
            feed.fail_over(Status::aborted("this process was paused"));
            return event.filter(|event| !matches!(event, FeedEvent::Alive { .. }));
        }
        match &event {
            None => self.on_failure(&feed.failed_address(), feed.last_error()?, state),
            Some(FeedEvent::Snapshot { .. }) => self.last_snapshot_ms = Some(now_ms),
            Some(FeedEvent::Alive { .. }) => {
                if std::mem::take(&mut self.failures) > self.nodes {
                    tracing::info!("getting revocations again");
                }
                self.is_refused = false;
                state.limit_trust(i64::MAX);
                if details.wall_ms > 0 {
                    state.set_clock(details.wall_ms);
                }
                if now_ms - *self.last_snapshot_ms.get_or_insert(now_ms) >= SHARD_DOWN_MS && state.age_ms().is_none() {
                    state.update_revocations(|revoked, _| revoked.regions.clone_from(&details.regions));
                }
            }
            Some(_) => {}
        }
        event
    }

    /// Once every node has failed, decides between an outage and a refusal.
    fn on_failure(&mut self, node: &str, status: &Status, state: &GatewayState) {
        let is_refusal = TlsFailure::of(status).is_some_and(TlsFailure::is_distrust)
            || Reason::of(status) == Some(Reason::CallerNotAllowed);
        if is_refusal && !std::mem::replace(&mut self.is_refused, true) {
            tracing::warn!(
                node,
                cause = root_cause(status),
                "a node and this gateway do not trust each other; check the certificate, CA and role"
            );
        }
        self.failures += 1;
        // Streams also end in normal operation, so only each node's second failure in a row is logged.
        if self.failures.div_ceil(self.nodes) == 2 {
            tracing::warn!(node, cause = status.message(), "cannot get revocations; check the node and its address");
        }
        if self.failures >= self.nodes {
            if self.is_refused {
                state.limit_trust(if self.resumed_ms >= Some(state.sync_ms().1) { 0 } else { REFUSED_TRUST_MS });
            }
            self.pauses.give_up_soon(state);
            state.backlog.set_idle();
        }
    }
}
