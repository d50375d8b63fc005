//! The key layout. Every key starts with its shard id (u32), so a shard is one range in each column.
//!
//! # Column `log`: shard ‖ index (u64)
//!
//! One [`Kind::Entry`] record per Raft entry, written by the log writer. Purging removes a prefix of the log and
//! truncation a suffix.
//!
//! # Column `state`: shard ‖ generation (u32) ‖ tag (u8) ‖ fields
//!
//! Only the state machine writes here, in one batch with [`MetaKey::Applied`]. A snapshot is staged under the next
//! generation, [`MetaKey::Applied`] is switched to it, and the old range is deleted, so a crash always leaves one
//! complete state. Each value is a checksummed record of the tag's [`Kind`].
//!
//! | Tag | Key fields | One record per | Written by |
//! |---|---|---|---|
//! | 1 Shard | none | shard | every entry |
//! | 2 Directory | account | id claimed or revoked here | Claim, ConfirmClaim, RevokeUnclaimed |
//! | 3 Account | account | account | account commands, Approve in the home region |
//! | 4 Tombstone | account, session | ended session, for `TOMBSTONE_TTL_MS` | sign-outs, Install, Tick |
//! | 5 Change | account, set_version (u64) | change; the last `CHANGES_KEPT` | as Account |
//! | 6 Outcome | account, ticket | ticket decided in a saga, for `OUTCOME_TTL_MS` | Link, DecideTicket, Install, Tick |
//! | 7 Ticket | ticket | ticket, until a day or (unscanned) a minute after its end | ticket commands, Tick |
//! | 8 AccountReply | account, request | request, for `RESULT_TTL_MS` | account commands, Tick |
//! | 9 TicketReply | ticket, request | reply that its ticket does not carry | ticket commands, Tick |
//! | 10 Timer | due ms (u64), timer tag (u8), ids | ticket, reply, outcome or tombstone, roughly | as those records |
//! | 11 Outbox | id (u64) | pending effect | Link, DecideTicket, Register, Install, Delete, code tickets, AckEffects |
//! | 32 KeyIndex | account, device key hash | ended device key, permanent | as Tombstone, Delete; holds a session id |
//! | 40 Stub | account, session | ended session without a tombstone, permanent | Delete, Tick |
//! | 41 Deleted | account | deleted account, until its id is registered again | Delete, Register |
//! | 42 LoginsRevoked | account | revoked id, while it has no account | RevokeAccess, Delete, Register, Install |
//! | 60 Codes | account | account id with a recent code | code notices, Delete, Tick |
//! | 61 CodeIndex | account, code digest | typed code, until a minute after its deadline | AttachCode, Tick |
//! | 62 UnboundCode | slot (u16), code digest | typed code without an account, as CodeIndex | Open, Tick |
//! | 130 RegionKeys | none | cluster, in the metadata shard | RegionKeys |
//! | 140 Revoked | log index (u64) | revoking entry, for `REVOCATION_TTL_MS` | sign-outs, suspensions, Tick |
//! | 143 Registry | none | cluster, in the metadata shard | Registry |
//! | 190 Replayed | session | revocation lost in a disaster recovery, for `REVOCATION_TTL_MS` | Repair, Tick |
//! | 200 StagedPayload | account | staged incoming account | account migration |
//! | 201 Moved | account | account that migrated away, permanent | account migration |
//! | 202 StagedPiece | account, set, number (u32) | piece of an incoming history | account migration, Install, Tick |
//! | 230 Suspensions | account | remote account with suspensions, for `SUSPENSION_MS_MAX` | Suspend, Lift, Tick |
//! | 235 Handoff | account, session | handoff, until `HANDOFF_KEPT_MS` after its end | handoffs, sign-outs, Tick |
//! | 236 EventSequence | account | account id that has had an event, permanent | commands that write events |
//! | 237 Events | batch number (u64) | batch of events, for the entry's retention | commands that write events, Tick |
//! | 238 Webhooks | none | cluster, in the metadata shard | SaveWebhook, HoldEvents |
//! | 239 HeldEvent | endpoint digest, number (u64) | undelivered event before an endpoint's cursor | HoldEvents |
//! | 240 Map | none | metadata shard, and shard that migrated slots | slot migration |
//!
//! # Column `meta`: shard ‖ tag (u8)
//!
//! See [`MetaKey`]. The reserved shard id `0xFFFF_FFFF` holds node-level metadata.
//!
//! Integers are big-endian. An account id escapes `00` as `00 FF` and ends with `00 00`; all other ids have a fixed
//! width. The encoding preserves order, so records sort like [`Key`].

mod ranges;

use kindred_core::id::{AccountId, Digest, RequestId, SessionId, ShardId, Slot, TicketId};
use kindred_core::state::{Key, Timer};

use crate::codec::{Kind, Malformed};

pub use ranges::*;

/// The reserved shard id for node-level metadata.
pub const NODE: ShardId = ShardId(u32::MAX);

const SHARD: u8 = 1;
const DIRECTORY: u8 = 2;
const ACCOUNT: u8 = 3;
const TOMBSTONE: u8 = 4;
const CHANGE: u8 = 5;
const OUTCOME: u8 = 6;
const TICKET: u8 = 7;
const ACCOUNT_REPLY: u8 = 8;
const TICKET_REPLY: u8 = 9;
const TIMER: u8 = 10;
const OUTBOX: u8 = 11;
const KEY_INDEX: u8 = 32;
const STUB: u8 = 40;
const DELETED: u8 = 41;
const LOGINS_REVOKED: u8 = 42;
const CODES: u8 = 60;
const CODE_INDEX: u8 = 61;
const UNBOUND_CODE: u8 = 62;
const REGION_KEYS: u8 = 130;
const REVOKED: u8 = 140;
const REGISTRY: u8 = 143;
const REPLAYED: u8 = 190;
const STAGED_PAYLOAD: u8 = 200;
const MOVED: u8 = 201;
const STAGED_PIECE: u8 = 202;
const SUSPENSIONS: u8 = 230;
const HANDOFF: u8 = 235;
const EVENT_SEQUENCE: u8 = 236;
const EVENTS: u8 = 237;
const WEBHOOKS: u8 = 238;
const HELD_EVENT: u8 = 239;
const MAP: u8 = 240;

/// The tags of the records that migrate with an account, in key order.
const ACCOUNT_RECORD_TAGS: [u8; 10] =
    [ACCOUNT, TOMBSTONE, CHANGE, OUTCOME, ACCOUNT_REPLY, KEY_INDEX, STUB, CODES, HANDOFF, EVENT_SEQUENCE];

const TICKET_DEADLINE: u8 = 1;
const SAGA: u8 = 2;
const TICKET_REMOVAL: u8 = 3;
const ACCOUNT_REPLY_REMOVAL: u8 = 4;
const TICKET_REPLY_REMOVAL: u8 = 5;
const OUTCOME_REMOVAL: u8 = 6;
const REMOVALS: u8 = 7;
const TICKET_EXPIRY: u8 = 8;
const TOMBSTONE_AGEING: u8 = 40;
const ERASURE: u8 = 41;
const SESSION_EXPIRY: u8 = 42;
const CODES_REMOVAL: u8 = 60;
const CODE_INDEX_REMOVAL: u8 = 61;
const UNBOUND_CODE_REMOVAL: u8 = 62;
const REVOKED_REMOVAL: u8 = 140;
const FORGOTTEN_REMOVAL: u8 = 190;
const PIECE_REMOVAL: u8 = 202;
const SUSPENSION: u8 = 230;
const HANDOFF_DUE: u8 = 235;
const HANDOFF_STALL: u8 = 236;
const EVENTS_REMOVAL: u8 = 237;

/// A per-shard key in column `meta`. Values are records of [`MetaKey::kind`] with a payload defined by the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MetaKey {
    /// The replica id. Written once, before any other data of the shard.
    Replica,
    /// The Raft vote. Always synced.
    Vote,
    /// The last purged log id.
    Purged,
    /// The last log id known to be committed. Need not be synced.
    Committed,
    /// The live state's generation, last applied log id and membership. Written atomically with an entry's changes or
    /// the switch to a snapshot.
    Applied,
    /// The id of a replica that has diverged and awaits a rebuild, and the cause.
    Diverged,
}

impl MetaKey {
    pub const ALL: [Self; 6] =
        [Self::Replica, Self::Vote, Self::Purged, Self::Committed, Self::Applied, Self::Diverged];

    pub fn kind(self) -> Kind {
        match self {
            Self::Replica => Kind::Replica,
            Self::Vote => Kind::Vote,
            Self::Purged => Kind::Purged,
            Self::Committed => Kind::Committed,
            Self::Applied => Kind::Applied,
            Self::Diverged => Kind::Diverged,
        }
    }

    fn tag(self) -> u8 {
        match self {
            Self::Replica => 1,
            Self::Vote => 2,
            Self::Purged => 3,
            Self::Committed => 4,
            Self::Applied => 5,
            Self::Diverged => 6,
        }
    }
}

pub fn log(shard: ShardId, index: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(12);
    key.extend_from_slice(&shard.0.to_be_bytes());
    key.extend_from_slice(&index.to_be_bytes());
    key
}

/// Exclusive upper bound of the shard's log keys.
pub fn log_end(shard: ShardId) -> Vec<u8> {
    let mut key = log(shard, u64::MAX);
    key.push(0);
    key
}

pub fn parse_log(key: &[u8]) -> Result<(ShardId, u64), Malformed> {
    let mut reader = KeyReader(key);
    let parsed = (ShardId(reader.u32()?), reader.u64()?);
    reader.end().map(|()| parsed)
}

pub fn meta(shard: ShardId, key: MetaKey) -> Vec<u8> {
    let mut out = shard.0.to_be_bytes().to_vec();
    out.push(key.tag());
    out
}

/// The half-open range of a shard's `meta` keys.
pub fn meta_range(shard: ShardId) -> (Vec<u8>, Vec<u8>) {
    let from = shard.0.to_be_bytes().to_vec();
    let mut to = from.clone();
    to.push(u8::MAX);
    (from, to)
}

/// The `meta` key of the [`Kind::NodeIdentity`] record: node id, name and, once it has one, the node's cluster.
pub fn node_identity() -> Vec<u8> {
    let mut out = NODE.0.to_be_bytes().to_vec();
    out.push(1);
    out
}

/// The key of a record in column `state`.
pub fn state(shard: ShardId, generation: u32, key: &Key) -> Vec<u8> {
    let mut out = prefix(shard, generation);
    push_record_key(&mut out, key);
    out
}

/// A record's key without the shard and generation prefix.
pub(crate) fn record(key: &Key) -> Vec<u8> {
    let mut out = Vec::with_capacity(80);
    push_record_key(&mut out, key);
    out
}

/// Parses a key without the shard and generation prefix, as in a snapshot.
pub fn parse_record(bytes: &[u8]) -> Result<Key, Malformed> {
    let mut reader = KeyReader(bytes);
    let key = parse_key(&mut reader)?;
    reader.end().map(|()| key)
}

/// The inverse of [`state()`]. Accepts only canonical encodings.
pub fn parse_state(key: &[u8]) -> Result<(ShardId, u32, Key), Malformed> {
    let mut reader = KeyReader(key);
    let shard = ShardId(reader.u32()?);
    let generation = reader.u32()?;
    let key = parse_key(&mut reader)?;
    reader.end().map(|()| (shard, generation, key))
}

fn parse_key(reader: &mut KeyReader<'_>) -> Result<Key, Malformed> {
    Ok(match reader.u8()? {
        SHARD => Key::Shard,
        DIRECTORY => Key::Directory(reader.account()?),
        ACCOUNT => Key::Account(reader.account()?),
        TOMBSTONE => Key::Tombstone(reader.account()?, SessionId(reader.array()?)),
        CHANGE => Key::Change(reader.account()?, reader.u64()?),
        OUTCOME => Key::Outcome(reader.account()?, TicketId(reader.array()?)),
        TICKET => Key::Ticket(TicketId(reader.array()?)),
        ACCOUNT_REPLY => Key::AccountReply(reader.account()?, RequestId(reader.array()?)),
        TICKET_REPLY => Key::TicketReply(TicketId(reader.array()?), RequestId(reader.array()?)),
        TIMER => Key::Timer(reader.u64()?, reader.timer()?),
        OUTBOX => Key::Outbox(reader.u64()?),
        STUB => Key::Stub(reader.account()?, SessionId(reader.array()?)),
        DELETED => Key::Deleted(reader.account()?),
        KEY_INDEX => Key::KeyIndex(reader.account()?, Digest(reader.array()?)),
        CODES => Key::Codes(reader.account()?),
        CODE_INDEX => Key::CodeIndex(reader.account()?, Digest(reader.array()?)),
        UNBOUND_CODE => Key::UnboundCode(reader.slot()?, Digest(reader.array()?)),
        REGION_KEYS => Key::RegionKeys,
        REVOKED => Key::Revoked(reader.u64()?),
        REGISTRY => Key::Registry,
        MAP => Key::Map,
        EVENT_SEQUENCE => Key::EventSequence(reader.account()?),
        EVENTS => Key::Events(reader.u64()?),
        WEBHOOKS => Key::Webhooks,
        HELD_EVENT => Key::HeldEvent(Digest(reader.array()?), reader.u64()?),
        LOGINS_REVOKED => Key::LoginsRevoked(reader.account()?),
        HANDOFF => Key::Handoff(reader.account()?, SessionId(reader.array()?)),
        REPLAYED => Key::Replayed(SessionId(reader.array()?)),
        STAGED_PAYLOAD => Key::StagedPayload(reader.account()?),
        MOVED => Key::Moved(reader.account()?),
        STAGED_PIECE => Key::StagedPiece(reader.account()?, Digest(reader.array()?), reader.u32()?),
        SUSPENSIONS => Key::Suspensions(reader.account()?),
        _ => return Err(Malformed("unknown tag in a state key")),
    })
}

fn prefix(shard: ShardId, generation: u32) -> Vec<u8> {
    // Fits the longest common key: an account id of about twenty bytes and two ids.
    let mut out = Vec::with_capacity(80);
    out.extend_from_slice(&shard.0.to_be_bytes());
    out.extend_from_slice(&generation.to_be_bytes());
    out
}

/// Appends tag ‖ account, if any ‖ ids.
fn push_fields(out: &mut Vec<u8>, tag: u8, account: Option<&AccountId>, ids: &[&[u8]]) {
    out.push(tag);
    if let Some(account) = account {
        push_account(out, account);
    }
    ids.iter().for_each(|id| out.extend_from_slice(id));
}

fn push_record_key(out: &mut Vec<u8>, key: &Key) {
    match key {
        Key::Shard => out.push(SHARD),
        Key::RegionKeys => out.push(REGION_KEYS),
        Key::Registry => out.push(REGISTRY),
        Key::Map => out.push(MAP),
        Key::Webhooks => out.push(WEBHOOKS),
        Key::HeldEvent(endpoint, number) => {
            push_fields(out, HELD_EVENT, None, &[endpoint.as_bytes(), &number.to_be_bytes()])
        }
        Key::LoginsRevoked(account) => push_fields(out, LOGINS_REVOKED, Some(account), &[]),
        Key::EventSequence(account) => push_fields(out, EVENT_SEQUENCE, Some(account), &[]),
        Key::Events(number) => push_fields(out, EVENTS, None, &[&number.to_be_bytes()]),
        Key::Directory(account) => push_fields(out, DIRECTORY, Some(account), &[]),
        Key::Account(account) => push_fields(out, ACCOUNT, Some(account), &[]),
        Key::Tombstone(account, session) => {
            kindred_core::mutant!(let session = &crate::mutants::truncate_tombstone_key(session));
            push_fields(out, TOMBSTONE, Some(account), &[session.as_bytes()]);
        }
        Key::Change(account, version) => push_fields(out, CHANGE, Some(account), &[&version.to_be_bytes()]),
        Key::Outcome(account, ticket) => push_fields(out, OUTCOME, Some(account), &[ticket.as_bytes()]),
        Key::Ticket(ticket) => push_fields(out, TICKET, None, &[ticket.as_bytes()]),
        Key::AccountReply(account, request) => push_fields(out, ACCOUNT_REPLY, Some(account), &[request.as_bytes()]),
        Key::TicketReply(ticket, request) => {
            push_fields(out, TICKET_REPLY, None, &[ticket.as_bytes(), request.as_bytes()])
        }
        Key::Timer(due_ms, timer) => {
            push_fields(out, TIMER, None, &[&due_ms.to_be_bytes()]);
            push_timer(out, timer);
        }
        Key::Outbox(number) => push_fields(out, OUTBOX, None, &[&number.to_be_bytes()]),
        Key::KeyIndex(account, hash) => push_fields(out, KEY_INDEX, Some(account), &[hash.as_bytes()]),
        Key::Stub(account, session) => push_fields(out, STUB, Some(account), &[session.as_bytes()]),
        Key::Handoff(account, companion) => push_fields(out, HANDOFF, Some(account), &[companion.as_bytes()]),
        Key::Deleted(account) => push_fields(out, DELETED, Some(account), &[]),
        Key::Codes(account) => push_fields(out, CODES, Some(account), &[]),
        Key::CodeIndex(account, digest) => push_fields(out, CODE_INDEX, Some(account), &[digest.as_bytes()]),
        Key::UnboundCode(slot, digest) => {
            push_fields(out, UNBOUND_CODE, None, &[&slot.0.to_be_bytes(), digest.as_bytes()])
        }
        Key::StagedPayload(account) => push_fields(out, STAGED_PAYLOAD, Some(account), &[]),
        Key::Moved(account) => push_fields(out, MOVED, Some(account), &[]),
        Key::StagedPiece(account, set, number) => {
            push_fields(out, STAGED_PIECE, Some(account), &[set.as_bytes(), &number.to_be_bytes()])
        }
        Key::Suspensions(account) => push_fields(out, SUSPENSIONS, Some(account), &[]),
        Key::Revoked(log_index) => push_fields(out, REVOKED, None, &[&log_index.to_be_bytes()]),
        Key::Replayed(session) => push_fields(out, REPLAYED, None, &[session.as_bytes()]),
    }
}

fn push_timer(out: &mut Vec<u8>, timer: &Timer) {
    match timer {
        Timer::TicketDeadline(ticket) => push_fields(out, TICKET_DEADLINE, None, &[ticket.as_bytes()]),
        Timer::Saga(ticket) => push_fields(out, SAGA, None, &[ticket.as_bytes()]),
        Timer::TicketRemoval(ticket) => push_fields(out, TICKET_REMOVAL, None, &[ticket.as_bytes()]),
        Timer::AccountReplyRemoval(account, request) => {
            push_fields(out, ACCOUNT_REPLY_REMOVAL, Some(account), &[request.as_bytes()]);
        }
        Timer::TicketReplyRemoval(ticket, request) => {
            push_fields(out, TICKET_REPLY_REMOVAL, None, &[ticket.as_bytes(), request.as_bytes()]);
        }
        Timer::OutcomeRemoval(account, ticket) => {
            push_fields(out, OUTCOME_REMOVAL, Some(account), &[ticket.as_bytes()])
        }
        Timer::TombstoneAgeing(account, session) => {
            push_fields(out, TOMBSTONE_AGEING, Some(account), &[session.as_bytes()]);
        }
        Timer::Handoff(account, companion) => push_fields(out, HANDOFF_DUE, Some(account), &[companion.as_bytes()]),
        Timer::HandoffStall(account, companion) => {
            push_fields(out, HANDOFF_STALL, Some(account), &[companion.as_bytes()]);
        }
        Timer::EventsRemoval(number) => push_fields(out, EVENTS_REMOVAL, None, &[&number.to_be_bytes()]),
        Timer::Erasure(account) => push_fields(out, ERASURE, Some(account), &[]),
        Timer::Removals(log_index) => push_fields(out, REMOVALS, None, &[&log_index.to_be_bytes()]),
        Timer::TicketExpiry(ticket) => push_fields(out, TICKET_EXPIRY, None, &[ticket.as_bytes()]),
        Timer::CodesRemoval(account) => push_fields(out, CODES_REMOVAL, Some(account), &[]),
        Timer::CodeIndexRemoval(account, digest) => {
            push_fields(out, CODE_INDEX_REMOVAL, Some(account), &[digest.as_bytes()])
        }
        Timer::UnboundCodeRemoval(slot, digest) => {
            push_fields(out, UNBOUND_CODE_REMOVAL, None, &[&slot.0.to_be_bytes(), digest.as_bytes()])
        }
        Timer::SessionExpiry(account, session) => {
            push_fields(out, SESSION_EXPIRY, Some(account), &[session.as_bytes()])
        }
        Timer::RevokedRemoval(log_index) => push_fields(out, REVOKED_REMOVAL, None, &[&log_index.to_be_bytes()]),
        Timer::ForgottenRemoval(session) => push_fields(out, FORGOTTEN_REMOVAL, None, &[session.as_bytes()]),
        Timer::PieceRemoval(account, set, number) => {
            push_fields(out, PIECE_REMOVAL, Some(account), &[set.as_bytes(), &number.to_be_bytes()])
        }
        Timer::Suspension(account, session) => push_fields(out, SUSPENSION, Some(account), &[session.as_bytes()]),
    }
}

/// Encodes a timer as it appears at the end of its key.
pub(crate) fn timer(timer: &Timer) -> Vec<u8> {
    let mut out = Vec::with_capacity(40);
    push_timer(&mut out, timer);
    out
}

pub(crate) fn parse_timer(bytes: &[u8]) -> Result<Timer, Malformed> {
    let mut reader = KeyReader(bytes);
    let timer = reader.timer()?;
    reader.end()?;
    Ok(timer)
}

fn push_account(out: &mut Vec<u8>, account: &AccountId) {
    for byte in account.as_bytes() {
        out.push(*byte);
        if *byte == 0 {
            out.push(u8::MAX);
        }
    }
    out.extend_from_slice(&[0, 0]);
}

/// The smallest key greater than every key that starts with `prefix`.
fn successor(prefix: &[u8]) -> Vec<u8> {
    let mut out = prefix.to_vec();
    while let Some(last) = out.pop() {
        if let Some(next) = last.checked_add(1) {
            out.push(next);
            return out;
        }
    }
    // A prefix of all `FF` has no successor. No shard has that id, so any long run of `FF` will do.
    vec![u8::MAX; 128]
}

/// The unread remainder of a key.
struct KeyReader<'a>(&'a [u8]);

impl KeyReader<'_> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, tail) = self.0.split_first_chunk::<N>().ok_or(Malformed("key too short"))?;
        self.0 = tail;
        Ok(*head)
    }

    fn u8(&mut self) -> Result<u8, Malformed> {
        self.array().map(|[byte]| byte)
    }

    fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_be_bytes)
    }

    fn slot(&mut self) -> Result<Slot, Malformed> {
        self.array().map(u16::from_be_bytes).map(Slot)
    }

    fn account(&mut self) -> Result<AccountId, Malformed> {
        let mut id = Vec::with_capacity(32);
        loop {
            match self.u8()? {
                0 => match self.u8()? {
                    0 => break,
                    u8::MAX => id.push(0),
                    _ => return Err(Malformed("bad escape in an account id")),
                },
                byte => id.push(byte),
            }
        }
        AccountId::new(&id).ok_or(Malformed("length of an account id in a key"))
    }

    fn timer(&mut self) -> Result<Timer, Malformed> {
        Ok(match self.u8()? {
            TICKET_DEADLINE => Timer::TicketDeadline(TicketId(self.array()?)),
            SAGA => Timer::Saga(TicketId(self.array()?)),
            TICKET_REMOVAL => Timer::TicketRemoval(TicketId(self.array()?)),
            ACCOUNT_REPLY_REMOVAL => Timer::AccountReplyRemoval(self.account()?, RequestId(self.array()?)),
            TICKET_REPLY_REMOVAL => Timer::TicketReplyRemoval(TicketId(self.array()?), RequestId(self.array()?)),
            OUTCOME_REMOVAL => Timer::OutcomeRemoval(self.account()?, TicketId(self.array()?)),
            TOMBSTONE_AGEING => Timer::TombstoneAgeing(self.account()?, SessionId(self.array()?)),
            HANDOFF_DUE => Timer::Handoff(self.account()?, SessionId(self.array()?)),
            HANDOFF_STALL => Timer::HandoffStall(self.account()?, SessionId(self.array()?)),
            EVENTS_REMOVAL => Timer::EventsRemoval(self.u64()?),
            ERASURE => Timer::Erasure(self.account()?),
            REMOVALS => Timer::Removals(self.u64()?),
            TICKET_EXPIRY => Timer::TicketExpiry(TicketId(self.array()?)),
            CODES_REMOVAL => Timer::CodesRemoval(self.account()?),
            CODE_INDEX_REMOVAL => Timer::CodeIndexRemoval(self.account()?, Digest(self.array()?)),
            UNBOUND_CODE_REMOVAL => Timer::UnboundCodeRemoval(self.slot()?, Digest(self.array()?)),
            SESSION_EXPIRY => Timer::SessionExpiry(self.account()?, SessionId(self.array()?)),
            REVOKED_REMOVAL => Timer::RevokedRemoval(self.u64()?),
            FORGOTTEN_REMOVAL => Timer::ForgottenRemoval(SessionId(self.array()?)),
            PIECE_REMOVAL => Timer::PieceRemoval(self.account()?, Digest(self.array()?), self.u32()?),
            SUSPENSION => Timer::Suspension(self.account()?, SessionId(self.array()?)),
            _ => return Err(Malformed("unknown tag of a timer")),
        })
    }

    fn end(&self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed("key too long")) }
    }
}
