//! The state file, which lets a gateway restart while no node is reachable.
//!
//! The file is a SHA-256 checksum followed by one [`StateFile`] message.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use kindred_core::canonical::sha256;
use kindred_core::id::{Digest, SessionId};
use kindred_wire::convert::raw;
use kindred_wire::pb::edge::v1::{GetKeysReply, Revocation, SuspensionNotice};
use kindred_wire::pb::session::v1 as pb;
use prost::Message as _;

use super::knowledge::Knowledge;
use super::revoked::SLICES;
use crate::revocations::{Ended, Suspended};

/// The wall clock may step back by this much before it is distrusted.
const CLOCK_STEP_MS: u64 = 60_000;

/// A stored format: never reuse a field number.
#[derive(Clone, PartialEq, prost::Message)]
struct Stored {
    /// The gateway's wall clock at the time of writing, which is the only measure of its downtime.
    #[prost(uint64, tag = "1")]
    wall_ms: u64,
    #[prost(message, optional, tag = "2")]
    keys: Option<GetKeysReply>,
    #[prost(message, repeated, tag = "3")]
    shards: Vec<StoredShard>,
    /// How far that clock was ahead of the nodes'.
    #[prost(sint64, tag = "5")]
    clock_ahead_ms: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoredShard {
    #[prost(uint32, tag = "1")]
    shard: u32,
    #[prost(message, optional, tag = "2")]
    position: Option<pb::Position>,
    /// Time since the shard's revocations were last complete.
    #[prost(uint64, optional, tag = "3")]
    age_ms: Option<u64>,
    #[prost(message, repeated, tag = "4")]
    revocations: Vec<Revocation>,
    #[prost(message, repeated, tag = "5")]
    suspensions: Vec<SuspensionNotice>,
}

/// Writes the state to a temporary file and renames it into place. Blocking.
pub(crate) fn write(knowledge: &Knowledge, path: &Path) -> io::Result<()> {
    let (keys, wall_ms, clock_ahead_ms) =
        (Some(knowledge.keys().told.clone()), knowledge.wall_ms(), knowledge.clock_ahead_ms());
    let stored = Stored { wall_ms, keys, shards: shards(knowledge), clock_ahead_ms }.encode_to_vec();
    let mut beside = path.as_os_str().to_owned();
    beside.push(".new");
    // Owner-only, because the file reveals which sessions ended and why.
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside)?;
    file.write_all(sha256(&[&stored]).as_bytes())?;
    file.write_all(&stored)?;
    file.sync_all()?;
    std::fs::rename(&beside, path)
}

fn shards(knowledge: &Knowledge) -> Vec<StoredShard> {
    let now_ms = knowledge.now_ms();
    // Read the positions first. A revocation that arrives during the copy is then at worst delivered twice.
    let revoked = knowledge.revoked();
    let known = revoked.shards().iter().map(|(shard, complete_ms)| {
        let age_ms = complete_ms.map(|at_ms| u64::try_from(now_ms.saturating_sub(at_ms)).unwrap_or_default());
        let position = revoked.owed.get(shard).or_else(|| revoked.positions.get(shard)).copied();
        (*shard, StoredShard { shard: *shard, position, age_ms, ..StoredShard::default() })
    });
    let mut shards: BTreeMap<_, _> = known.collect();
    for (shard, suspended) in revoked.told_suspended(now_ms) {
        let of = shards.entry(shard).or_insert_with(|| StoredShard { shard, ..StoredShard::default() });
        of.suspensions.push(notice(suspended));
    }
    drop(revoked);
    for slice in 0..SLICES {
        for (shard, ended) in knowledge.revoked().told(slice, now_ms) {
            let of = shards.entry(shard).or_insert_with(|| StoredShard { shard, ..StoredShard::default() });
            of.revocations.push(revocation(ended));
        }
    }
    shards.into_values().collect()
}

/// Loads the file if it exists. A corrupt file fails with `InvalidData`.
pub(crate) fn read(knowledge: &Knowledge, path: &Path) -> io::Result<()> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read?,
    };
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the gateway state file is corrupt");
    let (digest, stored) = bytes.split_at_checked(Digest::LEN).ok_or_else(damaged)?;
    if sha256(&[stored]).as_bytes() != digest {
        return Err(damaged());
    }
    let Stored { wall_ms, keys, shards, clock_ahead_ms } = Stored::decode(stored).map_err(|_| damaged())?;
    // The wall clock measures the downtime; if it went backwards, the age of the state is unknown. Downtime does not
    // count against a revocation's retention, so a wrong clock cannot drop one.
    let wall_now_ms = knowledge.wall_ms();
    let is_told = wall_now_ms.saturating_add(CLOCK_STEP_MS) >= wall_ms;
    let since_ms = wall_now_ms.saturating_sub(wall_ms);
    if is_told {
        knowledge.set_clock(wall_now_ms.saturating_add_signed(clock_ahead_ms.saturating_neg()));
    }
    knowledge.replace_keys(keys.unwrap_or_default());
    let too_old_ms = knowledge.since_ms();
    knowledge.change(|revoked, now_ms| {
        for StoredShard { shard, position, age_ms, revocations, suspensions } in shards {
            let complete_ms = age_ms
                .filter(|_| is_told)
                .map(|age_ms| now_ms.saturating_sub_unsigned(age_ms.saturating_add(since_ms)));
            let sessions = revocations.into_iter().filter_map(ended).collect();
            revoked.restore(shard, complete_ms, sessions, now_ms);
            // Downtime does count against a suspension, so that none outlasts its limit.
            let passed_ms = if is_told { since_ms } else { 0 };
            let suspended = suspensions.into_iter().filter_map(|told| suspended(&told, passed_ms)).collect();
            revoked.suspend(shard, suspended, now_ms);
            revoked.positions.extend(position.map(|position| (shard, position)));
        }
        revoked.restored(too_old_ms);
    });
    Ok(())
}

pub(crate) fn revocation(ended: Ended) -> Revocation {
    let Ended { session, seq, reason, log_index, keep_ms } = ended;
    Revocation { session: raw(session.as_bytes()), seq, reason: reason.into(), log_index, keep_ms }
}

fn ended(told: Revocation) -> Option<Ended> {
    let session = SessionId::from_slice(&told.session)?;
    let (reason, log_index) = (told.reason(), told.log_index);
    Some(Ended { session, seq: told.seq, reason, log_index, keep_ms: told.keep_ms })
}

fn notice(suspended: Suspended) -> SuspensionNotice {
    let Suspended { session, since_ms, keep_ms } = suspended;
    SuspensionNotice { session: raw(session.as_bytes()), since_ms, keep_ms }
}

fn suspended(told: &SuspensionNotice, passed_ms: u64) -> Option<Suspended> {
    let (session, keep_ms) = (SessionId::from_slice(&told.session)?, told.keep_ms.saturating_sub(passed_ms));
    Some(Suspended { session, since_ms: told.since_ms.saturating_add(passed_ms), keep_ms })
}
