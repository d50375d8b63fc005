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

mod bundle;
mod code;
mod convert;
mod decision;
mod entity;
mod entry;
mod life;
mod moving;
mod past;
mod presence;
mod recall;
mod reconcile;
mod region_keys;
mod registry;
mod reply;
mod revoked;
mod shard;
mod suspension;
mod transfer;

use bytes::{BufMut as _, Bytes, BytesMut};
use kindred_core::command::{Answer, Committed, Entry, Query, Submission};
use kindred_core::id::SessionId;
use kindred_core::state::{Key, Record, Timer};
use prost::Message;

use crate::engine;
use crate::proto::shard::v1 as shard_pb;
use crate::proto::storage::v1 as pb;

/// The record format that this version writes. Later versions must read all earlier formats.
pub const FORMAT: u8 = 1;

const HEAD: usize = 2;
const TAIL: usize = 4;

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
    KeyIndex = 96,
    Removals = 100,
    RegionKeys = 130,
    Revoked = 140,
    Registry = 180,
    Luggage = 200,
    Moved = 201,
    Suspensions = 230,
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
    pub fn is_damage(&self) -> bool {
        [Self::CHECKSUM, Self::TOO_SHORT].contains(self)
    }
}

impl From<Malformed> for engine::Error {
    fn from(malformed: Malformed) -> Self {
        if malformed.is_damage() { Self::Corrupt(malformed.0.into()) } else { Self::Io(malformed.to_string()) }
    }
}

/// Wraps `payload` in a header and checksum.
pub fn seal(kind: Kind, payload: &[u8]) -> Bytes {
    let mut out = head(kind, payload.len());
    out.extend_from_slice(payload);
    close(out)
}

/// Verifies a record and returns its payload without copying.
pub fn open(kind: Kind, sealed: &Bytes) -> Result<Bytes, Malformed> {
    whole(sealed)?;
    let (end, body) = (sealed.len() - TAIL, sealed);
    if body[0] != FORMAT {
        return Err(Malformed("format version of a record"));
    }
    if body[1] != kind as u8 {
        return Err(Malformed("kind of a record"));
    }
    Ok(sealed.slice(HEAD..end))
}

/// Verifies the checksum of a record of any kind.
pub fn whole(sealed: &Bytes) -> Result<(), Malformed> {
    let end = sealed.len().checked_sub(TAIL).filter(|end| *end >= HEAD).ok_or(Malformed::TOO_SHORT)?;
    let (body, sum) = sealed.split_at(end);
    if crc32c::crc32c(body).to_be_bytes() == sum { Ok(()) } else { Err(Malformed::CHECKSUM) }
}

pub fn encode_entry(entry: &Entry) -> Bytes {
    plain(&pb::Entry::from(entry))
}

pub fn decode_entry(bytes: &Bytes) -> Result<Entry, Malformed> {
    message::<pb::Entry>(bytes, "entry")?.try_into()
}

pub fn encode_record(record: &Record) -> Bytes {
    match record {
        Record::Shard(shard) => sealed(Kind::Shard, &pb::Shard::from(shard)),
        Record::Directory(entry) => sealed(Kind::Directory, &pb::DirectoryEntry::from(entry)),
        Record::Account(account) => sealed(Kind::Account, &pb::Account::from(account)),
        Record::Tombstone(tombstone) => sealed(Kind::Tombstone, &pb::Tombstone::from(tombstone)),
        Record::Change(change) => sealed(Kind::Change, &pb::SetChange::from(change)),
        Record::Outcome(outcome) => sealed(Kind::Outcome, &pb::TicketOutcome::from(outcome)),
        Record::Ticket(ticket) => sealed(Kind::Ticket, &pb::Ticket::from(ticket)),
        Record::Reply(kept) => sealed(Kind::Reply, &pb::KeptReply::from(kept)),
        Record::Timer => sealed(Kind::Timer, &pb::Unit {}),
        Record::Removals(timers) => sealed(Kind::Removals, &reply::removals(timers)),
        Record::Outbox(item) => sealed(Kind::Outbox, &pb::OutboxItem::from(item)),
        Record::KeyIndex(session) => seal(Kind::KeyIndex, session.as_bytes()),
        Record::Stub(stub) => sealed(Kind::Stub, &pb::Stub::from(stub)),
        Record::Deleted(deletion) => sealed(Kind::Deleted, &pb::Deletion::from(deletion)),
        Record::Codes(codes) => sealed(Kind::Codes, &pb::Codes::from(codes)),
        Record::RegionKeys(keys) => sealed(Kind::RegionKeys, &pb::RegionKeys::from(keys)),
        Record::Revoked(revoked) => sealed(Kind::Revoked, &pb::Revoked::from(revoked)),
        Record::Registry(registry) => sealed(Kind::Registry, &pb::Registry::from(registry)),
        Record::Luggage(luggage) => sealed(Kind::Luggage, &pb::Luggage::from(luggage.as_ref())),
        Record::Moved(moved) => sealed(Kind::Moved, &pb::Moved::from(moved)),
        Record::Suspensions(all) => sealed(Kind::Suspensions, &suspension::all_to(all)),
        Record::Map(map) => sealed(Kind::Map, &pb::ShardMap::from(map.as_ref())),
    }
}

/// Decodes the record stored under `key`. A record of another kind is malformed.
pub fn decode_record(key: &Key, bytes: &Bytes) -> Result<Record, Malformed> {
    Ok(match key {
        Key::Shard => Record::Shard(unseal::<pb::Shard>(Kind::Shard, bytes, "shard")?.try_into()?),
        Key::Map => Record::Map(unseal::<pb::ShardMap>(Kind::Map, bytes, "shard map")?.try_into()?),
        Key::Directory(_) => {
            Record::Directory(unseal::<pb::DirectoryEntry>(Kind::Directory, bytes, "directory entry")?.try_into()?)
        }
        Key::Account(_) => Record::Account(unseal::<pb::Account>(Kind::Account, bytes, "account")?.try_into()?),
        Key::Tombstone(..) => {
            Record::Tombstone(unseal::<pb::Tombstone>(Kind::Tombstone, bytes, "tombstone")?.try_into()?)
        }
        Key::Change(..) => Record::Change(unseal::<pb::SetChange>(Kind::Change, bytes, "change")?.try_into()?),
        Key::Outcome(..) => Record::Outcome(unseal::<pb::TicketOutcome>(Kind::Outcome, bytes, "outcome")?.try_into()?),
        Key::Ticket(_) => Record::Ticket(unseal::<pb::Ticket>(Kind::Ticket, bytes, "ticket")?.try_into()?),
        Key::AccountReply(..) | Key::TicketReply(..) => {
            Record::Reply(unseal::<pb::KeptReply>(Kind::Reply, bytes, "idempotency record")?.try_into()?)
        }
        Key::Timer(_, Timer::Removals(_)) => {
            Record::Removals(reply::timers(unseal::<pb::Removals>(Kind::Removals, bytes, "removals")?)?)
        }
        Key::Timer(..) => {
            unseal::<pb::Unit>(Kind::Timer, bytes, "timer")?;
            Record::Timer
        }
        Key::Outbox(_) => Record::Outbox(unseal::<pb::OutboxItem>(Kind::Outbox, bytes, "outbox item")?.try_into()?),
        Key::Stub(..) | Key::Forgotten(_) => Record::Stub(unseal::<pb::Stub>(Kind::Stub, bytes, "stub")?.try_into()?),
        Key::Deleted(_) => Record::Deleted(unseal::<pb::Deletion>(Kind::Deleted, bytes, "deletion")?.into()),
        Key::KeyIndex(..) => {
            let session = SessionId::from_slice(&open(Kind::KeyIndex, bytes)?);
            Record::KeyIndex(session.ok_or(Malformed("width of a session id"))?)
        }
        Key::Codes(_) => Record::Codes(unseal::<pb::Codes>(Kind::Codes, bytes, "codes")?.try_into()?),
        Key::RegionKeys => {
            Record::RegionKeys(unseal::<pb::RegionKeys>(Kind::RegionKeys, bytes, "region keys")?.try_into()?)
        }
        Key::Revoked(_) => {
            Record::Revoked(unseal::<pb::Revoked>(Kind::Revoked, bytes, "revoked sessions")?.try_into()?)
        }
        Key::Registry => Record::Registry(unseal::<pb::Registry>(Kind::Registry, bytes, "nodes")?.try_into()?),
        Key::Luggage(_) => {
            Record::Luggage(Box::new(unseal::<pb::Luggage>(Kind::Luggage, bytes, "luggage")?.try_into()?))
        }
        Key::Moved(_) => Record::Moved(unseal::<pb::Moved>(Kind::Moved, bytes, "forwarding record")?.try_into()?),
        Key::Suspensions(_) => {
            let all = unseal::<pb::Suspensions>(Kind::Suspensions, bytes, "suspended sessions")?;
            Record::Suspensions(suspension::all_from(all)?)
        }
    })
}

pub fn encode_submission(submission: &Submission) -> Bytes {
    plain(&shard_pb::Submission::from(submission))
}

pub fn decode_submission(bytes: &Bytes) -> Result<Submission, Malformed> {
    message::<shard_pb::Submission>(bytes, "submission")?.try_into()
}

pub fn encode_committed(committed: &Committed) -> Bytes {
    plain(&shard_pb::Committed::from(committed))
}

pub fn decode_committed(bytes: &Bytes) -> Result<Committed, Malformed> {
    message::<shard_pb::Committed>(bytes, "committed")?.try_into()
}

pub fn encode_query(query: &Query) -> Bytes {
    plain(&shard_pb::Query::from(query))
}

pub fn decode_query(bytes: &Bytes) -> Result<Query, Malformed> {
    message::<shard_pb::Query>(bytes, "query")?.try_into()
}

pub fn encode_answer(answer: &Answer) -> Bytes {
    plain(&shard_pb::Answer::from(answer))
}

pub fn decode_answer(bytes: &Bytes) -> Result<Answer, Malformed> {
    message::<shard_pb::Answer>(bytes, "answer")?.try_into()
}

/// A query result with its staleness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    pub answer: Answer,
    /// Upper bound on staleness; 0 for a linearizable read.
    pub age_ms: u64,
    /// Shard time of the state that was read.
    pub shard_time_ms: u64,
    pub applied_index: u64,
}

pub fn encode_observed(observed: &Observed) -> Bytes {
    plain(&shard_pb::Observed::from(observed))
}

pub fn decode_observed(bytes: &Bytes) -> Result<Observed, Malformed> {
    message::<shard_pb::Observed>(bytes, "observed answer")?.try_into()
}

fn head(kind: Kind, payload: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(HEAD + payload + TAIL);
    out.put_u8(FORMAT);
    out.put_u8(kind as u8);
    out
}

fn close(mut out: BytesMut) -> Bytes {
    let sum = crc32c::crc32c(&out);
    out.put_u32(sum);
    out.freeze()
}

/// Encodes directly into the record buffer.
fn sealed(kind: Kind, message: &impl Message) -> Bytes {
    let mut out = head(kind, message.encoded_len());
    message.encode_raw(&mut out);
    close(out)
}

fn unseal<M: Message + Default>(kind: Kind, bytes: &Bytes, what: &'static str) -> Result<M, Malformed> {
    message(&open(kind, bytes)?, what)
}

fn plain(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

fn message<M: Message + Default>(bytes: &Bytes, what: &'static str) -> Result<M, Malformed> {
    M::decode(bytes.clone()).map_err(|_| Malformed(what))
}
