//! Deliberate bugs, which the simulator must find. See `kindred_core::mutants`.

use kindred_core::id::SessionId;
use kindred_core::model::{EndReason, Stub};
use kindred_core::mutants;
use kindred_core::state_machine::query::{Answer, SessionStatus};

use crate::codec::QueryResult;
use crate::engine::Durability;

/// Decodes a suspended session as ended, like a version that does not know that status.
pub(crate) fn read_suspended_as_ended(mut result: QueryResult) -> QueryResult {
    if let Answer::Session { status, .. } = &mut result.answer
        && let SessionStatus::Suspended { session, .. } = status
        && mutants::is("suspended-read-as-ended")
    {
        let seq = session.seq;
        let status_index = session.status_index;
        let reason = EndReason::AdminRevoked;
        *status = SessionStatus::Stub(Stub { session: session.id, seq, reason, log_index: 1, status_index });
    }
    result
}

/// Acknowledges log writes that are not on disk yet.
pub(crate) fn skip_sync(durability: Durability) -> Durability {
    if mutants::is("ack-before-sync") { Durability::Buffered } else { durability }
}

/// Keeps only four bits, so that keys collide among the ten or so sessions that a simulated account ends.
pub(crate) fn truncate_tombstone_key(session: &SessionId) -> SessionId {
    if !mutants::is("tombstone-key-truncated") {
        return *session;
    }
    let mut head = [0; SessionId::LEN];
    head[0] = session.0[0] & 0xF0;
    SessionId(head)
}
