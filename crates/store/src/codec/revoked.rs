//! Entries of the revocation feed.

use kindred_core::model::Revoked;

use super::Malformed;
use super::convert::{each, part, parts};
use crate::proto::shard::v1 as shard_pb;
use crate::proto::storage::v1 as pb;

impl From<&Revoked> for pb::Revoked {
    fn from(revoked: &Revoked) -> Self {
        let Revoked { previous, at_ms, sessions, places, notices } = revoked;
        Self {
            previous: *previous,
            at_ms: *at_ms,
            sessions: each(sessions),
            places: places.clone(),
            notices: each(notices),
        }
    }
}

impl TryFrom<pb::Revoked> for Revoked {
    type Error = Malformed;
    fn try_from(revoked: pb::Revoked) -> Result<Self, Malformed> {
        let pb::Revoked { previous, at_ms, sessions, places, notices } = revoked;
        Ok(Self { previous, at_ms, sessions: parts(sessions)?, places, notices: parts(notices)? })
    }
}

pub(super) fn answer_to((last, places): (u64, u64), entries: &[(u64, Revoked)]) -> shard_pb::RevokedAnswer {
    let entry = |(log_index, revoked): &(u64, Revoked)| shard_pb::RevokedEntry {
        log_index: *log_index,
        revoked: Some(revoked.into()),
    };
    shard_pb::RevokedAnswer { last, places, entries: entries.iter().map(entry).collect() }
}

pub(super) fn entries_from(entries: Vec<shard_pb::RevokedEntry>) -> Result<Vec<(u64, Revoked)>, Malformed> {
    entries.into_iter().map(|entry| Ok((entry.log_index, part(entry.revoked, "revocations of an entry")?))).collect()
}
