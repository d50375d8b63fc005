//! Finds an account's session by the start of its id, which is all that a user or a page may give.

use kindred_core::id::SessionId;
use kindred_wire::pasted;
use kindred_wire::pb::session::v1 as pb;

use crate::timeline::Timeline;

/// The part of a session's id that pages show, and the shortest that a lookup accepts.
pub const SESSION_START_BYTES: usize = 4;

/// Parses a session's id or its start, which may end in an ellipsis.
pub fn id_start(text: &str) -> Option<Vec<u8>> {
    let start = pasted::hex_bytes(text.trim().trim_end_matches(['…', '.']))?;
    (SESSION_START_BYTES..=SessionId::LEN).contains(&start.len()).then_some(start)
}

/// The live sessions, and the ended ones that the timeline still has.
pub fn known_sessions<'a>(
    listed: Option<&'a pb::ListSessionsReply>,
    timeline: Option<&'a Timeline>,
) -> impl Iterator<Item = &'a pb::SessionRecord> {
    let changes = timeline.into_iter().flat_map(|timeline| &timeline.changes);
    let ended = changes.flat_map(|change| &change.ended).filter_map(|tombstone| tombstone.session.as_ref());
    ended.chain(listed.into_iter().flat_map(|listed| &listed.sessions))
}
