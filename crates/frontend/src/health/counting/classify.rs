//! Decides what a refusal means for pairing health.

use kindred_health::snapshot::Stage;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, SCOPE};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::health) enum Class {
    Failed,
    /// A failure, unless a retry overcomes it.
    Retryable,
    /// The user, the account's state or the caller's own rate limit ended the attempt.
    Declined,
}

/// Returns `None` if the refusal does not end an attempt.
pub(super) fn classify(stage: Stage, failure: &Failure) -> Option<Class> {
    use Reason as R;
    Some(match (failure.reason, failure.metadata.get(SCOPE).map(String::as_str)) {
        (_, Some("policy")) => Class::Failed,
        // Otherwise one flooding client could make the service report an outage.
        (R::RateLimited | R::Overloaded, Some("account" | "device" | "address")) => Class::Declined,
        // A step of the protocol, or a second caller for a ticket whose own attempt goes on.
        (R::NonceStale | R::TicketAlreadyUsed | R::TicketNotReady, _) => return None,
        // For OpenTicket it is the policy that does not allow the method.
        (R::CallerNotAllowed, _) if stage != Stage::Open => Class::Declined,
        (R::TicketDenied | R::TicketCancelled | R::TicketLocked | R::CodeMismatch, _) => Class::Declined,
        (R::AccountLocked | R::CompanionLimitReached | R::DeviceKeyAlreadyLinked | R::EpochChanged, _) => {
            Class::Declined
        }
        (R::SignedOut | R::SessionUnknown | R::SessionPinned | R::QuarantinedActor | R::AccountNotFound, _) => {
            Class::Declined
        }
        _ if failure.retry_after_ms.is_some() => Class::Retryable,
        _ => Class::Failed,
    })
}
