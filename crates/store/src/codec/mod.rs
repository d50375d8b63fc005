//! Encodes domain types: as checksummed records on disk, and as plain protobuf between nodes.
//!
//! ```text
//!   record = format version (1) ‖ kind (1) ‖ payload ‖ crc32c of all preceding bytes (4, big-endian)
//! ```
//!
//! The payload of a state record is a `kindred.storage.v1` message; `kindred-replica` defines those of log and meta
//! records. An entry has no checksum of its own, because its log record has one. `kindred.shard.v1` messages travel in
//! the peer protocol, which has its own framing.
//!
//! Decoding never panics: any input yields a value or [`Malformed`]. An unknown enum value, oneof variant or id width
//! is an error, never a default. No message is recursive, so nesting depth is bounded.

mod account;
mod cluster;
mod convert;
mod entry;
mod forwarding;
mod pairing;
mod reply;

use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use kindred_core::id::SessionId;
use kindred_core::limits::ENTRY_COMMANDS_MAX;
use kindred_core::state_machine::command::{Entry, Submission};
use kindred_core::state_machine::outcome::CommitResult;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_core::state_machine::state::{Key, Record, Timer};
use prost::Message;

use crate::engine;
use crate::proto::shard::v1 as shard_pb;
use crate::proto::storage::v1 as pb;

/// The record format that this version writes. Later versions must read all earlier formats.
pub const FORMAT: u8 = 1;
/// The format of a node identity that starts with its cluster version. The first release rejects it, and therefore
/// refuses a data directory whose upgrade has been finalized.
pub const VERSIONED_IDENTITY_FORMAT: u8 = 2;

const HEADER_BYTES: usize = 2;
const CHECKSUM_BYTES: usize = 4;
/// A little less than an encoded Open or Scan.
const COMMAND_BYTES_TYPICAL: usize = 192;

/// A record's type, stored so that a value under the wrong key is detected. Never change or reuse a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// A Raft log record.
    Entry = 1,
    Replica = 2,
    Vote = 3,
    Purged = 4,
    Committed = 5,
    Applied = 6,
    Diverged = 7,
    NodeIdentity = 10,
    /// A snapshot chunk in transit.
    Chunk = 11,
    Stub = 40,
    Deleted = 41,
    Shard = 64,
    Directory = 65,
    Account = 66,
    Tombstone = 67,
    Change = 68,
    Outcome = 69,
    Ticket = 70,
    Reply = 71,
    Timer = 72,
    Outbox = 73,
    Codes = 76,
    CodeIndex = 77,
    KeyIndex = 96,
    Removals = 100,
    RegionKeys = 130,
    Revoked = 140,
    Registry = 180,
    StagedPayload = 200,
    Moved = 201,
    Suspensions = 230,
    Handoff = 235,
    Map = 240,
}

/// A decoding error. Names the part that is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed: {0}")]
pub struct Malformed(pub &'static str);

impl Malformed {
    const CHECKSUM: Self = Self("checksum of a record");
    const TOO_SHORT: Self = Self("record too short");

    /// Whether the bytes are corrupt. Otherwise they are intact but unknown, possibly from a newer version, and must
    /// not be discarded.
    pub fn is_corruption(&self) -> bool {
        [Self::CHECKSUM, Self::TOO_SHORT].contains(self)
    }
}

impl From<Malformed> for engine::Error {
    fn from(malformed: Malformed) -> Self {
        if malformed.is_corruption() { Self::Corrupt(malformed.0.into()) } else { Self::Io(malformed.to_string()) }
    }
}

pub fn wrap_record(kind: Kind, payload: &[u8]) -> Bytes {
    wrap_record_as(FORMAT, kind, payload)
}

pub fn wrap_record_as(format: u8, kind: Kind, payload: &[u8]) -> Bytes {
    let mut out = begin_record(format, kind, payload.len());
    out.extend_from_slice(payload);
    finish_record(out)
}

/// Verifies a record and returns its payload without copying.
pub fn unwrap_record(kind: Kind, record: &Bytes) -> Result<Bytes, Malformed> {
    unwrap_record_as(FORMAT, kind, record)
}

pub fn unwrap_record_as(format: u8, kind: Kind, record: &Bytes) -> Result<Bytes, Malformed> {
    verify_checksum(record)?;
    if record[0] != format {
        return Err(Malformed("format version of a record"));
    }
    if record[1] != kind as u8 {
        return Err(Malformed("kind of a record"));
    }
    Ok(record.slice(HEADER_BYTES..record.len() - CHECKSUM_BYTES))
}

/// Verifies the checksum of a record of any kind.
pub fn verify_checksum(record: &Bytes) -> Result<(), Malformed> {
    let end =
        record.len().checked_sub(CHECKSUM_BYTES).filter(|end| *end >= HEADER_BYTES).ok_or(Malformed::TOO_SHORT)?;
    let (body, sum) = record.split_at(end);
    if crc32c::crc32c(body).to_be_bytes() == sum { Ok(()) } else { Err(Malformed::CHECKSUM) }
}

pub fn encode_entry(entry: &Entry) -> Bytes {
    encode_message(&pb::Entry::from(entry))
}

pub fn decode_entry(bytes: &Bytes) -> Result<Entry, Malformed> {
    // Commands are large, so growing their list while decoding would copy them several times.
    let mut entry = pb::Entry::default();
    entry.commands.reserve((bytes.len() / COMMAND_BYTES_TYPICAL).min(ENTRY_COMMANDS_MAX));
    entry.merge(bytes.clone()).map_err(|_| Malformed("entry"))?;
    entry.try_into()
}

pub fn encode_record(record: &Record) -> Bytes {
    match record {
        Record::Shard(shard) => wrap_message(Kind::Shard, &pb::Shard::from(shard)),
        Record::Directory(entry) => wrap_message(Kind::Directory, &pb::DirectoryEntry::from(entry)),
        Record::Account(account) => account::model::encode_account(account),
        Record::Tombstone(tombstone) => wrap_message(Kind::Tombstone, &pb::Tombstone::from(tombstone)),
        Record::Change(change) => wrap_message(Kind::Change, &pb::SetChange::from(change)),
        Record::Outcome(outcome) => wrap_message(Kind::Outcome, &pb::TicketOutcome::from(outcome)),
        Record::Ticket(ticket) => wrap_message(Kind::Ticket, &pb::Ticket::from(ticket.as_ref())),
        Record::Reply(stored) => wrap_message(Kind::Reply, &pb::KeptReply::from(stored)),
        Record::Timer => wrap_message(Kind::Timer, &pb::Unit {}),
        Record::Removals(timers) => wrap_message(Kind::Removals, &reply::removals_to_proto(timers)),
        Record::Outbox(item) => wrap_message(Kind::Outbox, &pb::OutboxItem::from(item)),
        Record::KeyIndex(session) => wrap_record(Kind::KeyIndex, session.as_bytes()),
        Record::Stub(stub) => wrap_message(Kind::Stub, &pb::Stub::from(stub)),
        Record::Deleted(deletion) => wrap_message(Kind::Deleted, &pb::Deletion::from(deletion)),
        Record::Codes(codes) => wrap_message(Kind::Codes, &pb::Codes::from(codes)),
        Record::CodeIndex(entry) => wrap_message(Kind::CodeIndex, &pb::CodeIndex::from(entry)),
        Record::RegionKeys(keys) => wrap_message(Kind::RegionKeys, &pb::RegionKeys::from(keys)),
        Record::Revoked(revoked) => wrap_message(Kind::Revoked, &pb::Revoked::from(revoked)),
        Record::Registry(registry) => wrap_message(Kind::Registry, &pb::Registry::from(registry)),
        Record::StagedPayload(payload) => wrap_message(Kind::StagedPayload, &pb::Luggage::from(payload.as_ref())),
        Record::Moved(moved) => wrap_message(Kind::Moved, &pb::Moved::from(moved)),
        Record::Suspensions(all) => wrap_message(Kind::Suspensions, &account::suspension::list_to_proto(all)),
        Record::Handoff(handoff) => wrap_message(Kind::Handoff, &pb::Handoff::from(handoff)),
        Record::Map(map) => wrap_message(Kind::Map, &pb::ShardMap::from(map.as_ref())),
    }
}

/// Decodes the record stored under `key`. A record of another kind is malformed.
pub fn decode_record(key: &Key, bytes: &Bytes) -> Result<Record, Malformed> {
    Ok(match key {
        Key::Shard => Record::Shard(read::<pb::Shard, _>(Kind::Shard, bytes, "shard")?),
        Key::Map => Record::Map(read::<pb::ShardMap, _>(Kind::Map, bytes, "shard map")?),
        Key::Directory(_) => {
            Record::Directory(read::<pb::DirectoryEntry, _>(Kind::Directory, bytes, "directory entry")?)
        }
        Key::Account(_) => Record::Account(Arc::new(read::<pb::Account, _>(Kind::Account, bytes, "account")?)),
        Key::Tombstone(..) => Record::Tombstone(read::<pb::Tombstone, _>(Kind::Tombstone, bytes, "tombstone")?),
        Key::Change(..) => Record::Change(read::<pb::SetChange, _>(Kind::Change, bytes, "change")?),
        Key::Outcome(..) => Record::Outcome(read::<pb::TicketOutcome, _>(Kind::Outcome, bytes, "outcome")?),
        Key::Ticket(_) => Record::Ticket(Arc::new(read::<pb::Ticket, _>(Kind::Ticket, bytes, "ticket")?)),
        Key::AccountReply(..) | Key::TicketReply(..) => {
            Record::Reply(read::<pb::KeptReply, _>(Kind::Reply, bytes, "idempotency record")?)
        }
        Key::Timer(_, Timer::Removals(_)) => {
            Record::Removals(reply::removals_from_proto(unwrap_message(Kind::Removals, bytes, "removals")?)?)
        }
        Key::Timer(..) => {
            unwrap_message::<pb::Unit>(Kind::Timer, bytes, "timer")?;
            Record::Timer
        }
        Key::Outbox(_) => Record::Outbox(read::<pb::OutboxItem, _>(Kind::Outbox, bytes, "outbox item")?),
        Key::Stub(..) | Key::Replayed(_) => Record::Stub(read::<pb::Stub, _>(Kind::Stub, bytes, "stub")?),
        Key::Deleted(_) => Record::Deleted(unwrap_message::<pb::Deletion>(Kind::Deleted, bytes, "deletion")?.into()),
        Key::KeyIndex(..) => {
            let session = SessionId::from_slice(&unwrap_record(Kind::KeyIndex, bytes)?);
            Record::KeyIndex(session.ok_or(Malformed("width of a session id"))?)
        }
        Key::Handoff(..) => Record::Handoff(read::<pb::Handoff, _>(Kind::Handoff, bytes, "handoff")?),
        Key::Codes(_) => Record::Codes(read::<pb::Codes, _>(Kind::Codes, bytes, "codes")?),
        Key::CodeIndex(..) => Record::CodeIndex(read::<pb::CodeIndex, _>(Kind::CodeIndex, bytes, "code index")?),
        Key::RegionKeys => Record::RegionKeys(read::<pb::RegionKeys, _>(Kind::RegionKeys, bytes, "region keys")?),
        Key::Revoked(_) => Record::Revoked(read::<pb::Revoked, _>(Kind::Revoked, bytes, "revoked sessions")?),
        Key::Registry => Record::Registry(read::<pb::Registry, _>(Kind::Registry, bytes, "nodes")?),
        Key::StagedPayload(_) => {
            Record::StagedPayload(Box::new(read::<pb::Luggage, _>(Kind::StagedPayload, bytes, "staged account")?))
        }
        Key::Moved(_) => Record::Moved(read::<pb::Moved, _>(Kind::Moved, bytes, "forwarding record")?),
        Key::Suspensions(_) => {
            let all = unwrap_message::<pb::Suspensions>(Kind::Suspensions, bytes, "suspended sessions")?;
            Record::Suspensions(account::suspension::list_from_proto(all)?)
        }
    })
}

pub fn encode_submission(submission: &Submission) -> Bytes {
    encode_message(&shard_pb::Submission::from(submission))
}

pub fn decode_submission(bytes: &Bytes) -> Result<Submission, Malformed> {
    decode_message::<shard_pb::Submission>(bytes, "submission")?.try_into()
}

pub fn encode_committed(committed: &CommitResult) -> Bytes {
    encode_message(&shard_pb::Committed::from(committed))
}

pub fn decode_committed(bytes: &Bytes) -> Result<CommitResult, Malformed> {
    decode_message::<shard_pb::Committed>(bytes, "committed")?.try_into()
}

pub fn encode_query(query: &Query) -> Bytes {
    encode_message(&shard_pb::Query::from(query))
}

pub fn decode_query(bytes: &Bytes) -> Result<Query, Malformed> {
    decode_message::<shard_pb::Query>(bytes, "query")?.try_into()
}

pub fn encode_answer(answer: &Answer) -> Bytes {
    encode_message(&shard_pb::Answer::from(answer))
}

pub fn decode_answer(bytes: &Bytes) -> Result<Answer, Malformed> {
    decode_message::<shard_pb::Answer>(bytes, "answer")?.try_into()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryResult {
    pub answer: Answer,
    /// Upper bound on staleness; 0 for a linearizable read.
    pub age_ms: u64,
    /// Shard time of the state that was read.
    pub shard_time_ms: u64,
    pub applied_index: u64,
}

pub fn encode_query_result(result: &QueryResult) -> Bytes {
    encode_message(&shard_pb::Observed::from(result))
}

pub fn decode_query_result(bytes: &Bytes) -> Result<QueryResult, Malformed> {
    decode_message::<shard_pb::Observed>(bytes, "query result")?.try_into()
}

fn begin_record(format: u8, kind: Kind, payload: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + payload + CHECKSUM_BYTES);
    out.put_u8(format);
    out.put_u8(kind as u8);
    out
}

fn finish_record(mut out: BytesMut) -> Bytes {
    let sum = crc32c::crc32c(&out);
    out.put_u32(sum);
    out.freeze()
}

/// Encodes a message as a checksummed record, without an intermediate copy.
fn wrap_message(kind: Kind, message: &impl Message) -> Bytes {
    let mut out = begin_record(FORMAT, kind, message.encoded_len());
    message.encode_raw(&mut out);
    finish_record(out)
}

fn read<M: Message + Default, T: TryFrom<M, Error = Malformed>>(
    kind: Kind,
    bytes: &Bytes,
    what: &'static str,
) -> Result<T, Malformed> {
    unwrap_message::<M>(kind, bytes, what)?.try_into()
}

fn unwrap_message<M: Message + Default>(kind: Kind, bytes: &Bytes, what: &'static str) -> Result<M, Malformed> {
    decode_message(&unwrap_record(kind, bytes)?, what)
}

fn encode_message(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

fn decode_message<M: Message + Default>(bytes: &Bytes, what: &'static str) -> Result<M, Malformed> {
    M::decode(bytes.clone()).map_err(|_| Malformed(what))
}
