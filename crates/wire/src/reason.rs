//! The table of error reasons, with each one's gRPC code, retry rule and advice.

use tonic::Code;

use crate::pb::error::v1::Reason as PbReason;

/// Why a call was refused or failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the variants are documented in kindred/error/v1/error.proto")]
pub enum Reason {
    SignedOut,
    TicketNotFound,
    NewTicket,
    TicketExpired,
    TicketCancelled,
    TicketLocked,
    EpochChanged,
    RequestIdReused,
    TicketAlreadyUsed,
    TicketDenied,
    ApprovalInvalid,
    StepUpRequired,
    CodeMismatch,
    CompanionLimitReached,
    DeviceKeyAlreadyLinked,
    SetVersionConflict,
    WouldDropSiblings,
    QuarantinedActor,
    IncidentFrozen,
    ClientOutdated,
    RateLimited,
    Overloaded,
    ShardUnavailable,
    DiskFull,
    OutcomeUnknown,
    ConnectionReplaced,
    ProofInvalid,
    NonceStale,
    CallerNotAllowed,
    AccountExists,
    AccountLocked,
    SessionPinned,
    AccountNotFound,
    SessionUnknown,
    InvalidRequest,
    TicketNotReady,
    TooFewNodes,
    AccountMoving,
}

/// Whether and how a caller should retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The same call will be refused again.
    Never,
    /// The session has ended. Link the device again.
    Relink,
    /// Retry with a new ticket.
    NewTicket,
    /// Scan again, then sign again.
    ScanAgain,
    /// Read the current state, then decide and sign again.
    ReadAgain,
    /// Retry after the action that [`Reason::advice`] describes.
    AfterAct,
    /// Retry after the delay in `RetryInfo`. The call had no effect, so the request id may be reused.
    After,
    /// Retry with the same request id after the delay in `RetryInfo`, to learn the outcome.
    SameRequestId,
}

struct Row(&'static str, PbReason, Code, Retry, &'static str);

impl Reason {
    /// Every reason.
    pub const ALL: [Self; 38] = [
        Self::SignedOut,
        Self::TicketNotFound,
        Self::NewTicket,
        Self::TicketExpired,
        Self::TicketCancelled,
        Self::TicketLocked,
        Self::EpochChanged,
        Self::RequestIdReused,
        Self::TicketAlreadyUsed,
        Self::TicketDenied,
        Self::ApprovalInvalid,
        Self::StepUpRequired,
        Self::CodeMismatch,
        Self::CompanionLimitReached,
        Self::DeviceKeyAlreadyLinked,
        Self::SetVersionConflict,
        Self::WouldDropSiblings,
        Self::QuarantinedActor,
        Self::IncidentFrozen,
        Self::ClientOutdated,
        Self::RateLimited,
        Self::Overloaded,
        Self::ShardUnavailable,
        Self::DiskFull,
        Self::OutcomeUnknown,
        Self::ConnectionReplaced,
        Self::ProofInvalid,
        Self::NonceStale,
        Self::CallerNotAllowed,
        Self::AccountExists,
        Self::AccountLocked,
        Self::SessionPinned,
        Self::AccountNotFound,
        Self::SessionUnknown,
        Self::InvalidRequest,
        Self::TicketNotReady,
        Self::TooFewNodes,
        Self::AccountMoving,
    ];

    /// The name used in `ErrorInfo`, such as `TICKET_EXPIRED`.
    pub fn name(self) -> &'static str {
        self.row().0
    }

    /// The protobuf enum value.
    pub fn proto(self) -> PbReason {
        self.row().1
    }

    /// The gRPC status code.
    pub fn code(self) -> Code {
        self.row().2
    }

    /// Whether and how the caller should retry.
    pub fn retry(self) -> Retry {
        self.row().3
    }

    /// One line that gives the cause and the next step. Used as the status message.
    pub fn advice(self) -> &'static str {
        self.row().4
    }

    /// Returns true if the call may have taken effect despite the error.
    pub fn side_effects_possible(self) -> bool {
        self == Self::OutcomeUnknown
    }

    /// Returns true if the device must keep its credentials, which holds for every reason except SIGNED_OUT.
    pub fn keep_credentials(self) -> bool {
        self != Self::SignedOut
    }

    /// Parses a name returned by [`Self::name`].
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.name() == name)
    }

    #[rustfmt::skip]
    fn row(self) -> Row {
        use {Code as C, PbReason as P, Retry as R};
        match self {
            Self::SignedOut => Row("SIGNED_OUT", P::SignedOut, C::Unauthenticated, R::Relink, "this session has ended (see the tombstone); discard its credentials and link again"),
            Self::TicketNotFound => Row("TICKET_NOT_FOUND", P::TicketNotFound, C::NotFound, R::NewTicket, "no such ticket; open a new one"),
            Self::NewTicket => Row("NEW_TICKET", P::NewTicket, C::FailedPrecondition, R::NewTicket, "the ticket's region is unreachable or its key is no longer available; open a new ticket"),
            Self::TicketExpired => Row("TICKET_EXPIRED", P::TicketExpired, C::FailedPrecondition, R::NewTicket, "the ticket has expired; open a new one"),
            Self::TicketCancelled => Row("TICKET_CANCELLED", P::TicketCancelled, C::FailedPrecondition, R::NewTicket, "the companion cancelled the ticket; open a new one"),
            Self::TicketLocked => Row("TICKET_LOCKED", P::TicketLocked, C::FailedPrecondition, R::NewTicket, "too many wrong codes; open a new ticket"),
            Self::EpochChanged => Row("EPOCH_CHANGED", P::EpochChanged, C::FailedPrecondition, R::ScanAgain, "auth_epoch has changed; scan and sign again with the epoch returned"),
            Self::RequestIdReused => Row("REQUEST_ID_REUSED", P::RequestIdReused, C::InvalidArgument, R::Never, "the request id was already used with different arguments; use a new id"),
            Self::TicketAlreadyUsed => Row("TICKET_ALREADY_USED", P::TicketAlreadyUsed, C::AlreadyExists, R::Never, "the ticket is already used or bound to another account; the companion must open a new one"),
            Self::TicketDenied => Row("TICKET_DENIED", P::TicketDenied, C::PermissionDenied, R::Never, "the account owner denied the link request"),
            Self::ApprovalInvalid => Row("APPROVAL_INVALID", P::ApprovalInvalid, C::PermissionDenied, R::Never, "the approval has an invalid signature or does not match this ticket"),
            Self::StepUpRequired => Row("STEP_UP_REQUIRED", P::StepUpRequired, C::FailedPrecondition, R::AfterAct, "have the owner compare the number on both screens, then approve with it"),
            Self::CodeMismatch => Row("CODE_MISMATCH", P::CodeMismatch, C::InvalidArgument, R::AfterAct, "the code is wrong; type the one on the companion's screen"),
            Self::CompanionLimitReached => Row("COMPANION_LIMIT_REACHED", P::CompanionLimitReached, C::FailedPrecondition, R::AfterAct, "the account has reached its companion limit; unlink a companion, then open a new ticket"),
            Self::DeviceKeyAlreadyLinked => Row("DEVICE_KEY_ALREADY_LINKED", P::DeviceKeyAlreadyLinked, C::AlreadyExists, R::Never, "this device key already has a session in the account"),
            Self::SetVersionConflict => Row("SET_VERSION_CONFLICT", P::SetVersionConflict, C::Aborted, R::ReadAgain, "the session set has changed; read it again and retry with a new request id"),
            Self::WouldDropSiblings => Row("WOULD_DROP_SIBLINGS", P::WouldDropSiblings, C::FailedPrecondition, R::ReadAgain, "the signed session list is out of date; sign the current one"),
            Self::QuarantinedActor => Row("QUARANTINED_ACTOR", P::QuarantinedActor, C::PermissionDenied, R::AfterAct, "a newly linked companion may end only its own session; use the primary or wait"),
            Self::IncidentFrozen => Row("INCIDENT_FROZEN", P::IncidentFrozen, C::FailedPrecondition, R::AfterAct, "removals are frozen during an incident; wait, or ask an operator to force it"),
            Self::ClientOutdated => Row("CLIENT_OUTDATED", P::ClientOutdated, C::FailedPrecondition, R::AfterAct, "this app version is too old; update the app"),
            Self::RateLimited => Row("RATE_LIMITED", P::RateLimited, C::ResourceExhausted, R::After, "too many attempts; try again later"),
            Self::Overloaded => Row("OVERLOADED", P::Overloaded, C::Unavailable, R::After, "the server is overloaded; the request had no effect; try again"),
            Self::ShardUnavailable => Row("SHARD_UNAVAILABLE", P::ShardUnavailable, C::Unavailable, R::After, "the shard has no reachable leader; the request had no effect; try again"),
            Self::DiskFull => Row("DISK_FULL", P::DiskFull, C::Unavailable, R::After, "the server's disk is full; the request had no effect; try again later"),
            Self::OutcomeUnknown => Row("OUTCOME_UNKNOWN", P::OutcomeUnknown, C::Unavailable, R::SameRequestId, "the request may have taken effect; retry with the same request id"),
            Self::ConnectionReplaced => Row("CONNECTION_REPLACED", P::ConnectionReplaced, C::FailedPrecondition, R::Never, "another gateway holds this session's connection; do not reconnect automatically"),
            Self::ProofInvalid => Row("PROOF_INVALID", P::ProofInvalid, C::PermissionDenied, R::Never, "the device proof is invalid"),
            Self::NonceStale => Row("NONCE_STALE", P::NonceStale, C::FailedPrecondition, R::AfterAct, "the nonce is stale; sign again with the nonce returned"),
            Self::CallerNotAllowed => Row("CALLER_NOT_ALLOWED", P::CallerNotAllowed, C::PermissionDenied, R::Never, "this caller is not allowed to perform this operation"),
            Self::AccountExists => Row("ACCOUNT_EXISTS", P::AccountExists, C::AlreadyExists, R::Never, "the account is already registered"),
            Self::AccountLocked => Row("ACCOUNT_LOCKED", P::AccountLocked, C::FailedPrecondition, R::Never, "the account is locked"),
            Self::SessionPinned => Row("SESSION_PINNED", P::SessionPinned, C::FailedPrecondition, R::Never, "the session is pinned"),
            Self::AccountNotFound => Row("ACCOUNT_NOT_FOUND", P::AccountNotFound, C::NotFound, R::Never, "no such account"),
            Self::SessionUnknown => Row("SESSION_UNKNOWN", P::SessionUnknown, C::NotFound, R::Never, "the account never had such a session; this is not a sign-out"),
            Self::InvalidRequest => Row("INVALID_REQUEST", P::InvalidRequest, C::InvalidArgument, R::Never, "a field is missing or out of bounds"),
            Self::TicketNotReady => Row("TICKET_NOT_READY", P::TicketNotReady, C::FailedPrecondition, R::Never, "the ticket's current state does not allow this step"),
            Self::TooFewNodes => Row("TOO_FEW_NODES", P::TooFewNodes, C::FailedPrecondition, R::AfterAct, "too few voting nodes would remain; add a node first"),
            Self::AccountMoving => Row("ACCOUNT_MOVING", P::AccountMoving, C::Unavailable, R::After, "the account is migrating to another region; the request had no effect; try again"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_proto_reason_has_one_row() {
        for (reason, number) in Reason::ALL.into_iter().zip(1..) {
            assert_eq!(reason.proto() as i32, number, "{reason:?}");
            assert_eq!(reason.proto().as_str_name(), reason.name());
            assert_eq!(Reason::from_name(reason.name()), Some(reason));
            assert!(!reason.advice().is_empty() && reason.code() != Code::Ok);
        }
        assert!(PbReason::try_from(39).is_err(), "a new reason needs a row");
    }

    #[test]
    fn only_signed_out_discards_credentials() {
        for reason in Reason::ALL {
            assert_eq!(reason.keep_credentials(), reason != Reason::SignedOut);
            assert_eq!(reason.code() == Code::Unauthenticated, reason == Reason::SignedOut);
            assert_eq!(reason.side_effects_possible(), reason.retry() == Retry::SameRequestId);
        }
    }

    #[test]
    fn retryable_reasons_use_retryable_codes() {
        for reason in Reason::ALL {
            let is_retryable = matches!(reason.retry(), Retry::After | Retry::SameRequestId);
            assert_eq!(
                is_retryable,
                matches!(reason.code(), Code::Unavailable | Code::ResourceExhausted),
                "{reason:?}"
            );
        }
    }
}
