//! The parts of replies and failures that all services use.

use kindred_core::disaster_recovery::incarnation;
use kindred_core::outcome::CommitResult;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::{Position, ShardPosition, Undetermined, ValidateReply};
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, RETRY_AFTER_MS};
use kindred_wire::{convert, nonce};
use tonic::{Response, Status};

/// A reply and the nonce for the caller's next proof.
pub(crate) type NonceResult<T> = Result<(T, Vec<u8>), Failure>;

pub(crate) fn reply<T>(answer: NonceResult<T>) -> Result<Response<T>, Status> {
    let (message, next) = answer?;
    Ok(nonce::reply(message, &next))
}

pub(crate) fn invalid(field: &'static str) -> Failure {
    Failure::from(convert::Invalid(field))
}

/// Logs and reports a shard reply of the wrong type, as a node of another version might send.
pub(crate) fn unexpected() -> Failure {
    // Log filters name this target, so it does not follow the module path.
    tracing::error!(target: "kindred_frontend::context", "shard reply has an unexpected type for the request");
    Failure::new(Reason::OutcomeUnknown)
}

pub(crate) fn position_to_proto(log_index: u64) -> Position {
    Position { incarnation: incarnation::of(log_index), log_index, ..Position::default() }
}

/// The position of a committed command in the revocation feed.
pub(crate) fn feed_position(committed: &CommitResult) -> Option<ShardPosition> {
    Some(ShardPosition { shard: committed.shard?.0, position: Some(position_to_proto(committed.log_index)) })
}

pub(crate) fn saturating_u32(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

pub(crate) fn no_verdict(reason: Reason, retry_after_ms: Option<u64>) -> Verdict {
    let retry_after_ms = retry_after_ms.unwrap_or(RETRY_AFTER_MS);
    Verdict::Undetermined(Undetermined { retry_after_ms, reason: reason.proto().into() })
}

pub(crate) fn undetermined(reason: Reason, retry_after_ms: Option<u64>) -> ValidateReply {
    ValidateReply { verdict: Some(no_verdict(reason, retry_after_ms)), ..ValidateReply::default() }
}
