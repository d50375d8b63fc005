//! Converts failures to gRPC statuses with error details, and reads those details back.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use kindred_core::id::SessionId;
use kindred_core::model::Rejection;
use prost::Message as _;
use prost_types::Any;
use tonic::Status;
use tonic_types::pb;

use crate::convert::{self, Invalid};
use crate::expected;
use crate::pb::error::v1::Refusal;
use crate::pb::session::v1::Tombstone;
use crate::reason::{Reason, Retry};
use crate::shards::ShardError;

/// The `domain` of every `ErrorInfo`.
pub const DOMAIN: &str = "kindred";
/// The default retry delay.
pub const RETRY_AFTER_MS: u64 = 250;
/// The metadata key that names the unreachable region in a NEW_TICKET error. The old ticket's outcome is then unknown.
pub const LOST_REGION: &str = "lost_region";

/// The metadata key that names the invalid field in INVALID_REQUEST.
pub const FIELD: &str = "field";
/// The metadata key that gives the limit or the valid values of [`FIELD`].
pub const EXPECTED: &str = "expected";
/// The metadata key for an explanation that replaces the reason's general advice.
pub const WHY: &str = "why";
/// The metadata key that is `true` if the call failed because its account was deleted.
pub const DELETED: &str = "deleted";
/// The metadata key for the value of `accounts.join` that refused a Join.
pub const JOIN: &str = "join";
/// The metadata key that names the limit or queue that refused the call.
pub const SCOPE: &str = "scope";
/// The metadata key for the version of the linking policy that applied to the call.
pub const POLICY_VERSION: &str = "policy_version";
/// The metadata key for the id of the open incident that affects the call.
pub const INCIDENT: &str = "incident";
/// The metadata key for that incident's message.
pub const INCIDENT_MESSAGE: &str = "incident_message";

/// The `ErrorInfo` metadata key for the fresh nonce in a NONCE_STALE error. The value is base64url without padding.
pub(crate) const NONCE: &str = "nonce";

const ERROR_INFO: &str = "type.googleapis.com/google.rpc.ErrorInfo";
const RETRY_INFO: &str = "type.googleapis.com/google.rpc.RetryInfo";
const TOMBSTONE: &str = "type.googleapis.com/kindred.session.v1.Tombstone";

/// A refusal or failure to return to the caller.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// Why the call failed. Determines the status code, message and retry rule.
    pub reason: Reason,
    /// Machine-readable details, sent in `ErrorInfo`.
    pub metadata: BTreeMap<String, String>,
    /// The retry delay. Set if and only if waiting can help.
    pub retry_after_ms: Option<u64>,
    /// The record of how the caller's session ended. Set if and only if the reason is SIGNED_OUT.
    pub tombstone: Option<Box<Tombstone>>,
}

impl Failure {
    /// Creates a failure without metadata, except that OVERLOADED has the scope `node` until another is set. For
    /// SIGNED_OUT use [`Self::signed_out`], which attaches the tombstone.
    pub fn new(reason: Reason) -> Self {
        let is_retryable = matches!(reason.retry(), Retry::After | Retry::SameRequestId);
        let scope = (reason == Reason::Overloaded).then(|| (SCOPE.to_owned(), "node".to_owned()));
        Self {
            reason,
            metadata: scope.into_iter().collect(),
            retry_after_ms: is_retryable.then_some(RETRY_AFTER_MS),
            tombstone: None,
        }
    }

    /// Reports that the caller's own session has ended.
    pub fn signed_out(tombstone: Tombstone) -> Self {
        Self { tombstone: Some(Box::new(tombstone)), ..Self::new(Reason::SignedOut) }
    }

    /// Adds a metadata entry.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl ToString) -> Self {
        self.metadata.insert(key.to_owned(), value.to_string());
        self
    }

    /// Replaces the general description of the invalid field's valid values.
    #[must_use]
    pub fn expecting(self, valid: impl ToString) -> Self {
        self.with(EXPECTED, valid)
    }

    /// Whether this is INVALID_REQUEST for `field`.
    pub fn is_invalid(&self, field: &str) -> bool {
        self.metadata.get(FIELD).is_some_and(|name| name == field)
    }

    /// Marks the failure as caused by the deletion of its account. The reason stays, because clients match on it.
    #[must_use]
    pub fn deleted(self) -> Self {
        self.with(DELETED, true).with(WHY, "the account was deleted, and its sessions have ended")
    }

    /// The status message: the most specific explanation available.
    pub fn message(&self) -> String {
        match [WHY, FIELD, EXPECTED].map(|key| self.metadata.get(key)) {
            [Some(why), _, Some(expected)] if expected.starts_with(expected::ONE_OF) => {
                format!("{why}; expected {expected}")
            }
            [Some(why), ..] => why.clone(),
            [None, Some(field), Some(expected)] => format!("invalid {field}: expected {expected}"),
            _ => self.reason.advice().to_owned(),
        }
    }

    /// Sets the retry delay. Does nothing if the reason has no delay.
    #[must_use]
    pub fn after(mut self, retry_after_ms: u64) -> Self {
        self.retry_after_ms = self.retry_after_ms.map(|_| retry_after_ms);
        self
    }

    /// Converts a rejection for `caller`. Only the end of the caller's own session becomes SIGNED_OUT: the end of
    /// another session must never make this device discard its credentials.
    pub fn rejected(rejection: &Rejection, caller: Option<&SessionId>) -> Self {
        match rejection {
            Rejection::TicketNotFound => Self::new(Reason::TicketNotFound),
            Rejection::TicketExpired => Self::new(Reason::TicketExpired),
            Rejection::TicketCancelled => Self::new(Reason::TicketCancelled),
            Rejection::TicketDenied => Self::new(Reason::TicketDenied),
            Rejection::TicketAlreadyUsed => Self::new(Reason::TicketAlreadyUsed),
            Rejection::TicketNotReady => Self::new(Reason::TicketNotReady),
            Rejection::ApprovalInvalid => Self::new(Reason::ApprovalInvalid),
            Rejection::EpochChanged { auth_epoch } => Self::new(Reason::EpochChanged).with("auth_epoch", auth_epoch),
            Rejection::CompanionLimitReached { now, max } => {
                Self::new(Reason::CompanionLimitReached).with("now", now).with("max", max)
            }
            Rejection::PolicyLimitReached { now, max } => {
                let why = format!(
                    "the linking policy allows {max} linked devices and the account has {now}; unlink one first"
                );
                Self::new(Reason::CompanionLimitReached)
                    .with("now", now)
                    .with("max", max)
                    .with(SCOPE, "policy")
                    .with(WHY, why)
            }
            Rejection::DeviceKeyAlreadyLinked { session } => {
                Self::new(Reason::DeviceKeyAlreadyLinked).with("session", session)
            }
            Rejection::QuarantinedActor { until_ms } => Self::new(Reason::QuarantinedActor).with("until_ms", until_ms),
            Rejection::CallerNotAllowed => Self::new(Reason::CallerNotAllowed),
            Rejection::ProofInvalid => Self::new(Reason::ProofInvalid),
            Rejection::RequestIdReused => Self::new(Reason::RequestIdReused),
            Rejection::AccountExists => Self::new(Reason::AccountExists),
            Rejection::AccountNotFound => Self::new(Reason::AccountNotFound),
            Rejection::SessionUnknown => Self::new(Reason::SessionUnknown),
            Rejection::SessionEnded(tombstone) if caller == Some(&tombstone.session.id) => {
                Self::signed_out(convert::tombstone(tombstone))
            }
            Rejection::SessionEnded(tombstone) => {
                Self::new(Reason::CallerNotAllowed).with("ended_session", tombstone.session.id)
            }
            Rejection::SetVersionConflict { current } => Self::new(Reason::SetVersionConflict).with("current", current),
            Rejection::InvalidRequest(field) => Self::from(Invalid(field)),
            Rejection::NonceStale { nonce } => Self::new(Reason::NonceStale).with(NONCE, URL_SAFE_NO_PAD.encode(nonce)),
            Rejection::AccountLocked => Self::new(Reason::AccountLocked),
            Rejection::SessionPinned { session } => Self::new(Reason::SessionPinned).with("session", session),
            Rejection::TicketLocked => Self::new(Reason::TicketLocked),
            Rejection::CodeMismatch { left } => Self::new(Reason::CodeMismatch).with("left", left),
            Rejection::StepUpRequired => Self::new(Reason::StepUpRequired),
            Rejection::ConnectionReplaced(by) => Self::new(Reason::ConnectionReplaced)
                .with("gateway", &by.gateway)
                .with("number", by.number)
                .with("since_wall_ms", by.since_wall_ms),
            Rejection::TooFewNodes { left, needed } => {
                Self::new(Reason::TooFewNodes).with("left", left).with("needed", needed)
            }
            Rejection::AccountElsewhere(_) => Self::new(Reason::AccountMoving),
            Rejection::WrongShard => Self::new(Reason::ShardUnavailable),
        }
    }

    /// Converts the failure to a message that can be embedded in a reply.
    pub fn refusal(&self) -> Refusal {
        Refusal { reason: self.reason.proto().into(), metadata: self.metadata.clone(), advice: self.message() }
    }
}

impl From<&Rejection> for Failure {
    /// Converts a rejection for a caller without a session. See [`Failure::rejected`].
    fn from(rejection: &Rejection) -> Self {
        Self::rejected(rejection, None)
    }
}

impl From<ShardError> for Failure {
    fn from(error: ShardError) -> Self {
        match error {
            ShardError::Unavailable { retry_after_ms } => Self::new(Reason::ShardUnavailable).after(retry_after_ms),
            ShardError::Overloaded { retry_after_ms } => {
                Self::new(Reason::Overloaded).with(SCOPE, "shard").after(retry_after_ms)
            }
            ShardError::OutcomeUnknown => Self::new(Reason::OutcomeUnknown),
            ShardError::DiskFull => Self::new(Reason::DiskFull).after(5_000),
        }
    }
}

impl From<Invalid> for Failure {
    fn from(Invalid(field): Invalid) -> Self {
        let failure = Self::new(Reason::InvalidRequest).with(FIELD, field);
        match expected::for_field(field) {
            Some(valid) => failure.expecting(valid),
            None => failure,
        }
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        let code = failure.reason.code();
        let message = failure.message();
        let details = details(&failure, code, &message);
        Status::with_details(code, message, details)
    }
}

/// Returns a copy of `status` with the same message, the gRPC code `code` and the error details for `reason`.
pub fn with_reason(status: &Status, code: tonic::Code, reason: Reason) -> Status {
    Status::with_details(code, status.message(), details(&Failure::new(reason), code, status.message()))
}

/// Rebuilds a status from its encoded details, which include the code and message. Invalid details give UNKNOWN.
pub fn from_details(details: Bytes) -> Status {
    match pb::Status::decode(details.clone()) {
        Ok(status) if status.code != 0 => Status::with_details(status.code.into(), status.message, details),
        _ => Status::unknown("cannot decode the status details"),
    }
}

/// `google.rpc.ErrorInfo` with an ordered map, so that equal failures encode to equal bytes in every process.
#[derive(Clone, PartialEq, prost::Message)]
struct OrderedInfo {
    #[prost(string, tag = "1")]
    reason: String,
    #[prost(string, tag = "2")]
    domain: String,
    #[prost(btree_map = "string, string", tag = "3")]
    metadata: BTreeMap<String, String>,
}

fn details(failure: &Failure, code: tonic::Code, message: &str) -> Bytes {
    let info = OrderedInfo {
        reason: failure.reason.name().to_owned(),
        domain: DOMAIN.to_owned(),
        metadata: failure.metadata.clone(),
    };
    let mut details = vec![any(ERROR_INFO, &info)];
    if let Some(ms) = failure.retry_after_ms {
        let delay = Duration::from_millis(ms.min(3_600_000));
        details.push(any(RETRY_INFO, &pb::RetryInfo { retry_delay: prost_types::Duration::try_from(delay).ok() }));
    }
    if let Some(tombstone) = &failure.tombstone {
        details.push(any(TOMBSTONE, tombstone.as_ref()));
    }
    pb::Status { code: code as i32, message: message.to_owned(), details }.encode_to_vec().into()
}

fn any(type_url: &str, message: &impl prost::Message) -> Any {
    Any { type_url: type_url.to_owned(), value: message.encode_to_vec() }
}

fn read<M: prost::Message + Default>(status: &Status, type_url: &str) -> Option<M> {
    let details = pb::Status::decode(status.details()).ok()?.details;
    let any = details.into_iter().find(|any| any.type_url == type_url)?;
    M::decode(any.value.as_slice()).ok()
}

fn info(status: &Status) -> Option<OrderedInfo> {
    read::<OrderedInfo>(status, ERROR_INFO).filter(|info| info.domain == DOMAIN)
}

impl Reason {
    /// Reads the reason from the details of `status`. Returns `None` if Kindred did not produce the status, as with a
    /// broken connection, or if a SIGNED_OUT lacks its tombstone.
    pub fn of(status: &Status) -> Option<Self> {
        let reason = Self::from_name(&info(status)?.reason)?;
        (reason.keep_credentials() || tombstone(status).is_some()).then_some(reason)
    }
}

/// Returns the `ErrorInfo` metadata.
pub fn metadata(status: &Status) -> BTreeMap<String, String> {
    info(status).map(|info| info.metadata).unwrap_or_default()
}

/// Returns the `RetryInfo` delay.
pub fn retry_after(status: &Status) -> Option<Duration> {
    read::<pb::RetryInfo>(status, RETRY_INFO)?.retry_delay?.try_into().ok()
}

/// Returns the tombstone attached to SIGNED_OUT.
pub fn tombstone(status: &Status) -> Option<Tombstone> {
    read(status, TOMBSTONE)
}

/// The transport's errors behind `status`, outermost first. A status that a server sent has none.
pub fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |error| (*error).source())
}

/// The innermost message, such as that of a failed TLS handshake.
pub fn root_cause(status: &Status) -> String {
    causes(status).last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_round_trips_through_headers() {
        for reason in Reason::ALL {
            let failure = match reason {
                Reason::SignedOut => Failure::signed_out(Tombstone { set_version: 7, ..Tombstone::default() }),
                _ => Failure::new(reason),
            };
            let status = Status::from(failure.with("now", 4).after(1_500));
            let mut headers = http::HeaderMap::new();
            status.add_header(&mut headers).unwrap();
            let status = Status::from_header_map(&headers).unwrap();
            assert_eq!((Reason::of(&status), status.code()), (Some(reason), reason.code()));
            assert_eq!(metadata(&status).get("now").map(String::as_str), Some("4"));
            let is_retryable = matches!(reason.retry(), Retry::After | Retry::SameRequestId);
            assert_eq!(retry_after(&status), is_retryable.then(|| Duration::from_millis(1_500)), "{reason:?}");
            assert_eq!(tombstone(&status).is_some(), reason == Reason::SignedOut);
        }
    }

    #[test]
    fn every_overload_has_a_scope() {
        let scope = |status: Status| metadata(&status)[SCOPE].clone();
        assert_eq!(scope(Failure::from(ShardError::Overloaded { retry_after_ms: 3 }).into()), "shard");
        assert_eq!(scope(with_reason(&Status::unavailable(""), tonic::Code::Unavailable, Reason::Overloaded)), "node");
    }

    #[test]
    fn signed_out_without_tombstone_is_ignored() {
        let status = Status::from(Failure::new(Reason::SignedOut));
        assert_eq!(Reason::of(&status), None);
        assert_eq!(Reason::of(&Status::unauthenticated("from some proxy")), None);
    }

    #[test]
    fn shard_errors_are_retryable_and_keep_credentials() {
        for error in [
            ShardError::Unavailable { retry_after_ms: 3 },
            ShardError::Overloaded { retry_after_ms: 3 },
            ShardError::OutcomeUnknown,
            ShardError::DiskFull,
        ] {
            let failure = Failure::from(error);
            assert_eq!(failure.reason.code(), tonic::Code::Unavailable);
            assert!(failure.reason.keep_credentials() && failure.retry_after_ms.is_some());
        }
    }
}
