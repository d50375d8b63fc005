//! Test clients that record every call in a history, for the demo, the chaos runs and the simulator.
//!
//! ```text
//!  TestAccount ─► RecordingClient ─call─► kindred_client ─► any node
//!                  └─ before the call and after the reply ─► kindred_check::Recorder
//! ```
//!
//! [`RecordingClient`] makes one attempt at an operation and records it. [`driver`] adds retries, the choice of node
//! and test accounts. Which operations a workload runs, and when, is up to the caller.
//!
//! **Invariant:** a call is recorded as refused only if it certainly had no effect. A cancelled attempt remains a call
//! without a return.
//!
//! Start with [`RecordingClient`] and [`record`]. [`RecordingGateway`] and [`FeedFollower`] record what gateways see.

mod calls;
pub mod driver;
mod gateway;
mod handoff;
mod linking;
mod manage;
mod pairing;
pub mod record;
mod tokens;
mod watch;

use kindred_check::{Outcome, Refusal, Throttle};
use kindred_client::Error;
use kindred_wire::reason::{Reason, Retry};
use kindred_wire::status::{LOST_REGION, POLICY_VERSION, SCOPE, WHY, metadata, retry_after, tombstone};

pub use calls::RecordingClient;
pub use gateway::{FeedFollower, RecordingGateway};
pub use handoff::HandoffWatcher;
pub use pairing::{DisplayedTicket, PreparedApproval};
pub use tokens::Token;
pub use watch::{Watcher, watch_event};

/// Converts an error that certainly had no effect. Returns `None` if the call may have taken effect or still may, as
/// after a broken connection, a timeout or any UNAVAILABLE.
pub fn refusal(error: &Error) -> Option<Refusal> {
    let reason = error.reason()?;
    // The outcome of a ticket is unknown while its region is unreachable.
    let is_region_unreachable = error.status().is_some_and(|status| metadata(status).contains_key(LOST_REGION));
    if is_region_unreachable || matches!(reason.retry(), Retry::After | Retry::SameRequestId) {
        return None;
    }
    let tombstone = error.status().and_then(tombstone).map(|t| record::tombstone(&t));
    Some(Refusal { reason: reason.name().to_owned(), tombstone, policy_version: error.number(POLICY_VERSION) })
}

/// Converts a refusal by a rate limit or a full queue.
pub fn throttle(error: &Error) -> Option<Throttle> {
    let reason = error.reason().filter(|reason| matches!(reason, Reason::RateLimited | Reason::Overloaded))?;
    let status = error.status()?;
    Some(Throttle {
        reason: reason.name().to_owned(),
        scope: metadata(status).get(SCOPE).cloned(),
        retry_after_ms: retry_after(status).and_then(|delay| u64::try_from(delay.as_millis()).ok()),
        wrong_codes: metadata(status).get(WHY).is_some_and(|why| why.contains("wrong codes")),
    })
}

/// How the history records a failed call.
fn failure(error: &Error) -> Outcome {
    let throttled = || throttle(error).map_or(Outcome::Unknown, Outcome::Throttled);
    refusal(error).map_or_else(throttled, Outcome::Refused)
}

#[cfg(test)]
mod tests {
    use kindred_wire::status::Failure;

    use super::*;

    #[test]
    fn only_errors_without_effect_are_refusals() {
        let refusal_of = |failure: Failure| refusal(&Error::from(tonic::Status::from(failure)));
        assert_eq!(refusal_of(Failure::new(Reason::OutcomeUnknown)), None);
        assert_eq!(refusal_of(Failure::new(Reason::ShardUnavailable)), None);
        assert_eq!(refusal(&Error::from(tonic::Status::unavailable("broken pipe"))), None);
        assert_eq!(refusal_of(Failure::new(Reason::TicketExpired)).unwrap().reason, "TICKET_EXPIRED");
    }

    #[test]
    fn throttle_keeps_its_scope_and_delay() {
        let outcome = |it: Failure| failure(&Error::from(tonic::Status::from(it)));
        let expected = Throttle {
            reason: "RATE_LIMITED".into(),
            scope: Some("device".into()),
            retry_after_ms: Some(70),
            wrong_codes: false,
        };
        let limited = Failure::new(Reason::RateLimited).with(SCOPE, "device").after(70);
        assert_eq!(outcome(limited), Outcome::Throttled(expected));
        assert_eq!(outcome(Failure::new(Reason::ShardUnavailable)), Outcome::Unknown);
    }
}
