//! Clients whose every attempt is written down: for the demo, the kill loops on real processes, and the simulations.
//!
//! ```text
//!   household ─► Ask ─call─► kindred_client ─► any node
//!                 └─ before it is sent, and after its answer was seen ─► kindred_check::Recorder
//! ```
//!
//! [`Ask`] makes one attempt at an operation and records it. [`driver`] adds retries, the choice of node and test
//! accounts. Which operations a workload runs, and when, is up to the caller.
//!
//! **Invariant:** only what certainly had no effect is recorded as refused; an attempt that is dropped half-way stays a call
//! without a return.
//!
//! Reading order: [`Ask`], [`record`]; [`Edge`] and [`Follower`] are gateways, which ask nobody.

mod ask;
pub mod driver;
mod gateway;
mod life;
mod pairing;
pub mod record;
mod tokens;
mod watch;

use kindred_check::Refusal;
use kindred_client::Error;
use kindred_wire::reason::Retry;
use kindred_wire::status::{LOST_REGION, metadata, tombstone};

pub use ask::Ask;
pub use gateway::{Edge, Follower};
pub use pairing::{Asked, Shown, told_end};
pub use tokens::Token;
pub use watch::Watcher;

/// The refusal that `error` is for certain. Whatever may have had an effect, now or later, is none: a broken connection,
/// a deadline, any UNAVAILABLE.
pub fn refusal(error: &Error) -> Option<Refusal> {
    let reason = error.reason()?;
    // What becomes of the ticket of a lost region nobody has said.
    let is_lost = error.status().is_some_and(|status| metadata(status).contains_key(LOST_REGION));
    if is_lost || matches!(reason.retry(), Retry::After | Retry::SameRequestId) {
        return None;
    }
    let tombstone = error.status().and_then(tombstone).map(|t| record::tombstone(&t));
    Some(Refusal { reason: reason.name().to_owned(), tombstone })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use kindred_wire::reason::Reason;
    use kindred_wire::status::Failure;

    use super::*;

    #[test]
    fn only_a_refusal_without_any_effect_is_recorded_as_one() {
        let of = |failure: Failure| refusal(&Error::from(tonic::Status::from(failure)));
        assert_eq!(of(Failure::new(Reason::OutcomeUnknown)), None);
        assert_eq!(of(Failure::new(Reason::ShardUnavailable)), None);
        assert_eq!(refusal(&Error::from(tonic::Status::unavailable("broken pipe"))), None);
        assert_eq!(of(Failure::new(Reason::TicketExpired)).unwrap().reason, "TICKET_EXPIRED");
    }
}
