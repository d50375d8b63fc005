//! The records of the state file. Its layout is in `docs/reference/file-formats.md`.

use std::collections::BTreeSet;

use bytes::Bytes;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{ClusterId, Digest};
use kindred_wire::convert::raw;
use kindred_wire::pb::edge::v1::{GetKeysReply, KeyFloor, Revocation, SuspensionNotice, TokenFloor};
use kindred_wire::pb::session::v1 as pb;
use prost::Message as _;

use super::legacy;
use crate::gateway::revocation_set::SLICES;
use crate::gateway::state::GatewayState;
use crate::revocations::{EndedSession, SuspendedSession};

pub(crate) const PREAMBLE: &[u8] = b"kindred-gateway-state\n";
/// The wall clock may step back by this much before it is distrusted.
const CLOCK_STEP_TOLERANCE_MS: u64 = 60_000;

/// The removals of all records add up. Of the other fields, the last record's apply. This format is stored on disk, so
/// never reuse a field number.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Record {
    /// The gateway's wall clock at the time of writing, which is the only measure of its downtime.
    #[prost(uint64, tag = "1")]
    wall_ms: u64,
    #[prost(message, optional, tag = "2")]
    keys: Option<GetKeysReply>,
    #[prost(message, repeated, tag = "3")]
    shards: Vec<StoredShard>,
    /// How far the gateway's wall clock was ahead of the nodes' at the time of writing.
    #[prost(sint64, tag = "5")]
    clock_ahead_ms: i64,
    #[prost(message, repeated, tag = "6")]
    pub(super) floors: Vec<TokenFloor>,
    #[prost(bytes = "bytes", repeated, tag = "7")]
    nonce_secrets: Vec<Bytes>,
    #[prost(message, repeated, tag = "8")]
    pub(super) key_floors: Vec<KeyFloor>,
    /// The gateway's monotonic clock. One process writes all records of a file.
    #[prost(sint64, tag = "9")]
    uptime_ms: i64,
    /// The cluster's id. Empty until a node has answered.
    #[prost(bytes = "bytes", tag = "10")]
    cluster: Bytes,
    /// The nodes' addresses.
    #[prost(string, repeated, tag = "11")]
    pub(super) nodes: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoredShard {
    #[prost(uint32, tag = "1")]
    shard: u32,
    #[prost(message, optional, tag = "2")]
    position: Option<pb::Position>,
    /// Time since the shard's revocations were last complete. Set only if the shard is sealed.
    #[prost(uint64, optional, tag = "3")]
    age_ms: Option<u64>,
    #[prost(message, repeated, tag = "4")]
    revocations: Vec<Revocation>,
    #[prost(message, repeated, tag = "5")]
    suspensions: Vec<SuspensionNotice>,
    /// The entry only holds removals. Their shard has another entry, or no longer exists.
    #[prost(bool, tag = "6")]
    has_only_removals: bool,
}

impl Record {
    /// Everything but the removals. Read those afterwards, so that the positions cover no missing one.
    pub(super) fn header(state: &GatewayState, nodes: &[String], sealed: &BTreeSet<u32>) -> Self {
        let cluster = state.cluster().map(|id| raw(id.as_bytes())).unwrap_or_default();
        let now_ms = state.now_ms();
        let revoked = state.revoked();
        let shards = revoked.shards().iter().map(|(shard, complete_ms)| {
            let complete_ms = complete_ms.filter(|_| sealed.contains(shard));
            let age_ms = complete_ms.map(|at_ms| u64::try_from(now_ms.saturating_sub(at_ms)).unwrap_or_default());
            let position = revoked.replay_positions.get(shard).or_else(|| revoked.positions.get(shard)).copied();
            StoredShard { shard: *shard, position, age_ms, ..StoredShard::default() }
        });
        let shards = shards.collect();
        Self {
            wall_ms: state.wall_ms(),
            keys: Some(state.keys().reply.clone()),
            shards,
            clock_ahead_ms: state.clock_ahead_ms(),
            floors: Vec::new(),
            nonce_secrets: state.nonce_secrets.load().to_vec(),
            key_floors: Vec::new(),
            uptime_ms: now_ms,
            cluster,
            nodes: nodes.to_vec(),
        }
    }

    /// All removals of the state.
    pub(super) fn removals(state: &GatewayState) -> Self {
        let now_ms = state.now_ms();
        let floors = state.floors.export(now_ms);
        let key_floors = state.floors.export_keys(now_ms);
        let mut record = Self { floors, key_floors, ..Self::default() };
        for (shard, suspended) in state.revoked().export_suspensions(now_ms) {
            record.add_suspension(shard, suspended);
        }
        for slice in 0..SLICES {
            for (shard, ended) in state.revoked().export_slice(slice, now_ms) {
                record.add_revocation(shard, ended);
            }
        }
        record
    }

    pub(super) fn add_revocation(&mut self, shard: u32, ended: EndedSession) {
        self.removals_of(shard).revocations.push(revocation(ended));
    }

    pub(super) fn add_suspension(&mut self, shard: u32, suspended: SuspendedSession) {
        let SuspendedSession { session, since_ms, keep_ms } = suspended;
        let notice = SuspensionNotice { session: raw(session.as_bytes()), since_ms, keep_ms };
        self.removals_of(shard).suspensions.push(notice);
    }

    /// Only for a record without a header, whose entries are in the order of their shards.
    fn removals_of(&mut self, shard: u32) -> &mut StoredShard {
        let index = self.shards.binary_search_by_key(&shard, |entry| entry.shard).unwrap_or_else(|index| {
            self.shards.insert(index, StoredShard { shard, has_only_removals: true, ..StoredShard::default() });
            index
        });
        &mut self.shards[index]
    }

    /// The bytes of this header with the `removals`.
    pub(super) fn frame(mut self, removals: Self) -> Vec<u8> {
        self.shards.extend(removals.shards);
        self.floors = removals.floors;
        self.key_floors = removals.key_floors;
        let message = self.encode_to_vec();
        let length = (message.len() as u64).to_be_bytes();
        [&length[..], &sha256(&[&message]).0[..], &message[..]].concat()
    }

    /// Decodes a checksum and the message that follows it.
    pub(super) fn verify(bytes: &[u8]) -> Option<Self> {
        let (digest, message) = bytes.split_at_checked(Digest::LEN)?;
        (sha256(&[message]).0[..] == *digest).then(|| Self::decode(message).ok())?
    }
}

/// The records up to the first that is damaged or incomplete, and whether they are the whole file.
fn parse(bytes: &[u8]) -> (Vec<Record>, bool) {
    let Some(mut rest) = bytes.strip_prefix(PREAMBLE) else { return (legacy::parse(bytes), true) };
    let mut records = Vec::new();
    while let Some((record, after)) = split_frame(rest) {
        records.push(record);
        rest = after;
    }
    (records, rest.is_empty())
}

fn split_frame(bytes: &[u8]) -> Option<(Record, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let length = usize::try_from(u64::from_be_bytes(*length)).ok()?.checked_add(Digest::LEN)?;
    let (frame, rest) = rest.split_at_checked(length)?;
    Some((Record::verify(frame)?, rest))
}

/// Adds a file's contents to the state of a gateway that calls `nodes`. Returns false if it has no readable record.
pub(crate) fn load(state: &GatewayState, bytes: &[u8], nodes: &[String]) -> bool {
    let (records, is_whole) = parse(bytes);
    let Some(last) = records.last() else { return false };
    // The wall clock measures the downtime; if it went backwards, the age of the state is unknown.
    let wall_now_ms = state.wall_ms();
    let is_clock_trusted = wall_now_ms.saturating_add(CLOCK_STEP_TOLERANCE_MS) >= last.wall_ms;
    let passed_ms = |record: &Record| if is_clock_trusted { wall_now_ms.saturating_sub(record.wall_ms) } else { 0 };
    if is_clock_trusted {
        state.set_clock(wall_now_ms.saturating_add_signed(last.clock_ahead_ms.saturating_neg()));
    }
    if let Some(cluster) = ClusterId::from_slice(&last.cluster) {
        state.set_cluster(cluster);
    }
    state.replace_keys(last.keys.clone().unwrap_or_default());
    state.nonce_secrets.store(last.nonce_secrets.clone().into());
    for record in &records {
        // Downtime does not count against the retention of a revocation or floor, so a wrong clock cannot drop one.
        let written_ms = state.now_ms().saturating_sub(last.uptime_ms.saturating_sub(record.uptime_ms).max(0));
        load_removals(state, record, written_ms, passed_ms(record));
    }
    // While no node answers, only their addresses show that the file is from this cluster.
    let is_own = legacy::lacks_nodes(last) || last.nodes.iter().any(|node| nodes.contains(node));
    let is_trusted = is_whole && is_clock_trusted && is_own;
    let too_old_ms = state.window_start_ms();
    state.update_revocations(|revoked, now_ms| {
        for stored in last.shards.iter().filter(|stored| !stored.has_only_removals) {
            let age_ms = stored.age_ms.filter(|_| is_trusted).map(|age_ms| age_ms.saturating_add(passed_ms(last)));
            revoked.restore(stored.shard, age_ms.map(|age_ms| now_ms.saturating_sub_unsigned(age_ms)));
            revoked.positions.extend(stored.position.map(|position| (stored.shard, position)));
        }
        revoked.distrust_until(too_old_ms);
    });
    true
}

/// `passed_ms` includes the downtime. It counts against a suspension, so that none outlasts its limit.
fn load_removals(state: &GatewayState, record: &Record, written_ms: i64, passed_ms: u64) {
    record.floors.iter().for_each(|floor| state.floors.raise(floor, written_ms));
    record.key_floors.iter().for_each(|floor| state.floors.raise_key(floor, written_ms));
    state.update_revocations(|revoked, now_ms| {
        for StoredShard { shard, revocations, suspensions, .. } in &record.shards {
            revoked.add(*shard, revocations.iter().filter_map(EndedSession::decode).collect(), written_ms);
            let suspended = suspensions.iter().filter_map(|notice| SuspendedSession::decode(notice, passed_ms));
            revoked.suspend(*shard, suspended.collect(), now_ms);
        }
    });
}

pub(crate) fn revocation(ended: EndedSession) -> Revocation {
    let EndedSession { session, seq, reason, expired, log_index, keep_ms } = ended;
    Revocation { session: raw(session.as_bytes()), seq, reason: reason.into(), expired, log_index, keep_ms }
}
