//! Entries of the revocation feed.

use kindred_core::model::RevocationBatch;

use crate::codec::Malformed;
use crate::codec::convert::{decode_all, decode_required, encode_all};
use crate::proto::shard::v1 as shard_pb;
use crate::proto::storage::v1 as pb;

impl From<&RevocationBatch> for pb::Revoked {
    fn from(revoked: &RevocationBatch) -> Self {
        let RevocationBatch { previous, at_ms, sessions, status_indexes, notices } = revoked;
        Self {
            previous: *previous,
            at_ms: *at_ms,
            sessions: encode_all(sessions),
            places: status_indexes.clone(),
            notices: encode_all(notices),
        }
    }
}

impl TryFrom<pb::Revoked> for RevocationBatch {
    type Error = Malformed;
    fn try_from(revoked: pb::Revoked) -> Result<Self, Malformed> {
        let pb::Revoked { previous, at_ms, sessions, places: status_indexes, notices } = revoked;
        Ok(Self { previous, at_ms, sessions: decode_all(sessions)?, status_indexes, notices: decode_all(notices)? })
    }
}

pub(crate) fn answer_to_proto(
    (last, places): (u64, u64),
    entries: &[(u64, RevocationBatch)],
) -> shard_pb::RevokedAnswer {
    let entry = |(log_index, revoked): &(u64, RevocationBatch)| shard_pb::RevokedEntry {
        log_index: *log_index,
        revoked: Some(revoked.into()),
    };
    shard_pb::RevokedAnswer { last, places, entries: entries.iter().map(entry).collect() }
}

pub(crate) fn entries_from_proto(
    entries: Vec<shard_pb::RevokedEntry>,
) -> Result<Vec<(u64, RevocationBatch)>, Malformed> {
    entries
        .into_iter()
        .map(|entry| Ok((entry.log_index, decode_required(entry.revoked, "revocations of an entry")?)))
        .collect()
}
