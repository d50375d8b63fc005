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
//!
//! The other modules declare which message and field holds each domain type. `declare.rs` explains their notation.
#![allow(unused_parens, non_shorthand_field_patterns, clippy::redundant_field_names, reason = "in macro expansions")]

#[macro_use]
mod declare;
#[macro_use]
mod values;

mod account;
mod cluster;
mod entry;
mod event_log;
mod forwarding;
mod handoff;
mod pairing;
mod reply;

use bytes::{BufMut as _, Bytes, BytesMut};
use kindred_core::id::SessionId;
use kindred_core::limits::ENTRY_COMMANDS_MAX;
use kindred_core::mutant;
use kindred_core::outcome::CommitResult;
use kindred_core::state::{Key, Record, Timer};
use kindred_core::state_machine::command::{Entry, Submission};
use kindred_core::state_machine::query::{Answer, Query};
use prost::Message;

use self::values::{Codec, Decoded};
use crate::{engine, proto as pb};

/// The record format that this version writes. Later versions must read all earlier formats.
pub const FORMAT: u8 = 1;
/// The format of a node identity that starts with its cluster version.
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
    LoginsRevoked = 42,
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
    StagedPiece = 202,
    Suspensions = 230,
    Handoff = 235,
    EventSequence = 236,
    Events = 237,
    Webhooks = 238,
    HeldEvent = 239,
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
    encode::<pb::Entry>(entry)
}

pub fn decode_entry(bytes: &Bytes) -> Result<Entry, Malformed> {
    // Commands are large, so growing their list while decoding would copy them several times.
    let mut entry = pb::Entry::default();
    entry.commands.reserve((bytes.len() / COMMAND_BYTES_TYPICAL).min(ENTRY_COMMANDS_MAX));
    entry.merge(bytes.clone()).map_err(|_| Malformed("entry"))?;
    Entry::from_proto(entry, "entry")
}

pub fn encode_record(record: &Record) -> Bytes {
    match record {
        Record::Shard(shard) => write::<pb::Shard>(Kind::Shard, shard),
        Record::Directory(entry) => write::<pb::DirectoryEntry>(Kind::Directory, entry),
        Record::Account(account) => account::encode_account(account),
        Record::Tombstone(tombstone) => write::<pb::Tombstone>(Kind::Tombstone, tombstone),
        Record::Change(change) => write::<pb::SetChange>(Kind::Change, change),
        Record::Outcome(outcome) => write::<pb::TicketOutcome>(Kind::Outcome, outcome),
        Record::Ticket(ticket) => write::<pb::Ticket>(Kind::Ticket, ticket),
        Record::Reply(stored) => write::<pb::IdempotencyRecord>(Kind::Reply, stored),
        Record::Timer => wrap_record(Kind::Timer, &[]),
        Record::Removals(timers) => write::<pb::Removals>(Kind::Removals, timers),
        Record::Outbox(item) => write::<pb::OutboxItem>(Kind::Outbox, item),
        Record::KeyIndex(session) => wrap_record(Kind::KeyIndex, session.as_bytes()),
        Record::Stub(stub) => write::<pb::Stub>(Kind::Stub, stub),
        Record::Deleted(deletion) => write::<pb::Deletion>(Kind::Deleted, deletion),
        Record::Codes(codes) => write::<pb::Codes>(Kind::Codes, codes),
        Record::CodeIndex(entry) => write::<pb::CodeIndex>(Kind::CodeIndex, entry),
        Record::RegionKeys(keys) => write::<pb::RegionKeys>(Kind::RegionKeys, keys),
        Record::Revoked(revoked) => write::<pb::RevocationBatch>(Kind::Revoked, revoked),
        Record::Registry(registry) => write::<pb::Registry>(Kind::Registry, registry),
        Record::StagedPayload(payload) => write::<pb::AccountPayload>(Kind::StagedPayload, payload),
        Record::Moved(moved) => write::<pb::ForwardingRecord>(Kind::Moved, moved),
        Record::StagedPiece(piece) => write::<pb::HistoryPiece>(Kind::StagedPiece, piece),
        Record::Suspensions(all) => write::<pb::Suspensions>(Kind::Suspensions, all),
        Record::Handoff(handoff) => write::<pb::Handoff>(Kind::Handoff, handoff),
        Record::EventSequence(sequence) => write::<pb::EventSequence>(Kind::EventSequence, sequence),
        Record::Events(batch) => write::<pb::EventBatch>(Kind::Events, batch),
        Record::Webhooks(all) => write::<pb::Webhooks>(Kind::Webhooks, all),
        Record::HeldEvent(event) => wrap_record(Kind::HeldEvent, event),
        Record::LoginsRevoked(wall_ms) => write::<pb::LoginsRevoked>(Kind::LoginsRevoked, wall_ms),
        Record::Map(map) => write::<pb::ShardMap>(Kind::Map, map),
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
        Key::Account(_) => Record::Account(read::<pb::Account, _>(Kind::Account, bytes, "account")?),
        Key::Tombstone(..) => Record::Tombstone(read::<pb::Tombstone, _>(Kind::Tombstone, bytes, "tombstone")?),
        Key::Change(..) => Record::Change(read::<pb::SetChange, _>(Kind::Change, bytes, "change")?),
        Key::Outcome(..) => Record::Outcome(read::<pb::TicketOutcome, _>(Kind::Outcome, bytes, "outcome")?),
        Key::Ticket(_) => Record::Ticket(read::<pb::Ticket, _>(Kind::Ticket, bytes, "ticket")?),
        Key::AccountReply(..) | Key::TicketReply(..) => {
            Record::Reply(read::<pb::IdempotencyRecord, _>(Kind::Reply, bytes, "idempotency record")?)
        }
        Key::Timer(_, Timer::Removals(_)) => {
            Record::Removals(read::<pb::Removals, _>(Kind::Removals, bytes, "removals")?)
        }
        Key::Timer(..) => {
            decode_message::<pb::Unit>(&unwrap_record(Kind::Timer, bytes)?, "timer")?;
            Record::Timer
        }
        Key::Outbox(_) => Record::Outbox(read::<pb::OutboxItem, _>(Kind::Outbox, bytes, "outbox item")?),
        Key::Stub(..) | Key::Replayed(_) => Record::Stub(read::<pb::Stub, _>(Kind::Stub, bytes, "stub")?),
        Key::Deleted(_) => Record::Deleted(read::<pb::Deletion, _>(Kind::Deleted, bytes, "deletion")?),
        Key::KeyIndex(..) => {
            Record::KeyIndex(SessionId::from_proto(unwrap_record(Kind::KeyIndex, bytes)?, "key index")?)
        }
        Key::Handoff(..) => Record::Handoff(read::<pb::Handoff, _>(Kind::Handoff, bytes, "handoff")?),
        Key::EventSequence(_) => {
            Record::EventSequence(read::<pb::EventSequence, _>(Kind::EventSequence, bytes, "event sequence")?)
        }
        Key::Events(_) => Record::Events(read::<pb::EventBatch, _>(Kind::Events, bytes, "events")?),
        Key::Webhooks => Record::Webhooks(read::<pb::Webhooks, _>(Kind::Webhooks, bytes, "webhooks")?),
        Key::HeldEvent(..) => Record::HeldEvent(unwrap_record(Kind::HeldEvent, bytes)?.into()),
        Key::LoginsRevoked(_) => {
            Record::LoginsRevoked(read::<pb::LoginsRevoked, _>(Kind::LoginsRevoked, bytes, "revoked logins")?)
        }
        Key::Codes(_) => Record::Codes(read::<pb::Codes, _>(Kind::Codes, bytes, "codes")?),
        Key::CodeIndex(..) | Key::UnboundCode(..) => {
            Record::CodeIndex(read::<pb::CodeIndex, _>(Kind::CodeIndex, bytes, "code index")?)
        }
        Key::RegionKeys => Record::RegionKeys(read::<pb::RegionKeys, _>(Kind::RegionKeys, bytes, "region keys")?),
        Key::Revoked(_) => Record::Revoked(read::<pb::RevocationBatch, _>(Kind::Revoked, bytes, "revoked sessions")?),
        Key::Registry => Record::Registry(read::<pb::Registry, _>(Kind::Registry, bytes, "nodes")?),
        Key::StagedPayload(_) => {
            Record::StagedPayload(read::<pb::AccountPayload, _>(Kind::StagedPayload, bytes, "staged account")?)
        }
        Key::Moved(_) => Record::Moved(read::<pb::ForwardingRecord, _>(Kind::Moved, bytes, "forwarding record")?),
        Key::StagedPiece(..) => {
            Record::StagedPiece(read::<pb::HistoryPiece, _>(Kind::StagedPiece, bytes, "staged history")?)
        }
        Key::Suspensions(_) => {
            Record::Suspensions(read::<pb::Suspensions, _>(Kind::Suspensions, bytes, "suspended sessions")?)
        }
    })
}

pub fn encode_submission(submission: &Submission) -> Bytes {
    encode::<pb::Submission>(submission)
}

pub fn decode_submission(bytes: &Bytes) -> Result<Submission, Malformed> {
    decode::<pb::Submission, _>(bytes, "submission")
}

pub fn encode_committed(committed: &CommitResult) -> Bytes {
    encode::<pb::Committed>(committed)
}

pub fn decode_committed(bytes: &Bytes) -> Result<CommitResult, Malformed> {
    decode::<pb::Committed, _>(bytes, "committed")
}

pub fn encode_query(query: &Query) -> Bytes {
    encode::<pb::Query>(query)
}

pub fn decode_query(bytes: &Bytes) -> Result<Query, Malformed> {
    let query = decode_message::<pb::Query>(bytes, "query")?;
    forwarding::check_query_size(&query)?;
    Query::from_proto(query, "query")
}

pub fn encode_answer(answer: &Answer) -> Bytes {
    encode::<pb::Answer>(answer)
}

pub fn decode_answer(bytes: &Bytes) -> Result<Answer, Malformed> {
    decode::<pb::Answer, _>(bytes, "answer")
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
    encode::<pb::Observed>(result)
}

pub fn decode_query_result(bytes: &Bytes) -> Result<QueryResult, Malformed> {
    let result = decode::<pb::Observed, _>(bytes, "query result");
    mutant!(let result = result.map(crate::mutants::read_suspended_as_ended));
    result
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

/// Encodes a value as a checksummed record of the message `M`, without an intermediate copy.
fn write<M: Message>(kind: Kind, value: &impl Codec<M>) -> Bytes {
    let message = value.to_proto();
    let mut out = begin_record(FORMAT, kind, message.encoded_len());
    message.encode_raw(&mut out);
    finish_record(out)
}

fn read<M: Message + Default, T: Codec<M>>(kind: Kind, record: &Bytes, what: &'static str) -> Decoded<T> {
    decode::<M, T>(&unwrap_record(kind, record)?, what)
}

fn encode<M: Message>(value: &impl Codec<M>) -> Bytes {
    value.to_proto().encode_to_vec().into()
}

fn decode<M: Message + Default, T: Codec<M>>(bytes: &Bytes, what: &'static str) -> Decoded<T> {
    T::from_proto(decode_message(bytes, what)?, what)
}

fn decode_message<M: Message + Default>(bytes: &Bytes, what: &'static str) -> Decoded<M> {
    M::decode(bytes.clone()).map_err(|_| Malformed(what))
}
