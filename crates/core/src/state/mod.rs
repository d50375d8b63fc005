//! The records of a shard and the view through which `apply` reads them.

pub mod recovered;

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::account::event_log::{EventBatch, EventPosition, HeldEvent, Webhooks};
use crate::account::suspension::Suspension;
use crate::cluster::registry::Registry;
use crate::cluster::shard_map::ShardMap;
use crate::cluster::slots::Slots;
use crate::code::{CodeIndex, Codes};
use crate::crypto::canonical::Canonical;
use crate::crypto::region_keys::RegionKeys;
use crate::handoff::Handoff;
use crate::id::{AccountId, Digest, PublicKey, RegionIndex, RequestId, SessionId, ShardId, Slot, TicketId};
use crate::limits::{CHANGES_KEPT, TIMERS_PASSED_MAX};
use crate::model::{
    Account, Deletion, DirectoryEntry, ForwardingRecord, RevocationBatch, SetChange, Stub, Ticket, TicketOutcome,
    Tombstone, is_blocked,
};
use crate::mutant;
use crate::outcome::{IdempotencyRecord, OutboxItem};

/// Key of a record within a shard. The order of the variants is the order on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Key {
    /// The shard's clock and counters; one per shard.
    Shard,
    /// An account's entry in its directory shard.
    Directory(AccountId),
    Account(AccountId),
    /// The record of how and why a session ended.
    Tombstone(AccountId, SessionId),
    /// The latest `CHANGES_KEPT` membership changes, by `set_version`.
    Change(AccountId, u64),
    /// The outcome of a ticket, as decided at this account.
    Outcome(AccountId, TicketId),
    Ticket(TicketId),
    /// The stored reply for a request id of an account.
    AccountReply(AccountId, RequestId),
    /// The stored reply for a request id of a ticket.
    TicketReply(TicketId, RequestId),
    /// A timer, keyed by the shard time at which it is due or, from [`WALL_TIMERS_FROM_MS`], the wall-clock time.
    Timer(u64, Timer),
    /// A pending effect, keyed by its sequence number.
    Outbox(u64),
    /// Permanent index from a device key's [`key_hash`] to the latest session that ended with that key. The view
    /// derives it from tombstones; `apply` writes it only for sessions that have none.
    KeyIndex(AccountId, Digest),
    /// The permanent record of an ended session whose tombstone was removed.
    Stub(AccountId, SessionId),
    /// The record of an account's deletion.
    Deleted(AccountId),
    /// The wall-clock time of the latest revocation of an id that has no account.
    LoginsRevoked(AccountId),
    /// The account's pairing codes, until they expire.
    Codes(AccountId),
    /// The ticket of the account's code with this lookup digest. An account migration leaves these behind, because
    /// anyone can create them and could otherwise make the account too large to migrate.
    CodeIndex(AccountId, Digest),
    /// The ticket of a code that names no account, in the ticket's own slot.
    UnboundCode(Slot, Digest),
    /// Metadata shard only: the keys of all regions.
    RegionKeys,
    /// The revocations and suspensions of one log entry, by log index; kept for `REVOCATION_TTL_MS`.
    Revoked(u64),
    /// Metadata shard only: the node registry.
    Registry,
    /// A revocation that a disaster recovery lost and a gateway replayed; kept for `REVOCATION_TTL_MS`.
    Replayed(SessionId),
    /// The staged payload of an account that is migrating here.
    StagedPayload(AccountId),
    /// The permanent forwarding record of an account that migrated away.
    Moved(AccountId),
    /// A piece of the history of an account that is migrating or being imported here, by its set and number.
    StagedPiece(AccountId, Digest, u32),
    /// The suspensions of an account whose home region was unreachable.
    Suspensions(AccountId),
    /// The history handoff to a session, until `HANDOFF_KEPT_MS` after its end.
    Handoff(AccountId, SessionId),
    /// The sequence number of the account's latest event. It outlives a deletion.
    EventSequence(AccountId),
    /// A batch of events, by its number.
    Events(u64),
    /// Metadata shard only: the progress of the webhook endpoints.
    Webhooks,
    /// Metadata shard only: an undelivered event, by its endpoint's digest and its number.
    HeldEvent(Digest, u64),
    /// The latest known shard map, in the metadata shard and in every shard that has gained or lost slots.
    Map,
}

impl Key {
    /// The account that the record migrates with; `None` for records that an account migration leaves behind.
    pub fn belongs_to(&self) -> Option<&AccountId> {
        match self {
            Self::Account(account)
            | Self::Tombstone(account, _)
            | Self::Change(account, _)
            | Self::Outcome(account, _)
            | Self::AccountReply(account, _)
            | Self::KeyIndex(account, _)
            | Self::Stub(account, _)
            | Self::Handoff(account, _)
            | Self::EventSequence(account)
            | Self::Codes(account) => Some(account),
            Self::Shard
            | Self::Directory(_)
            | Self::Ticket(_)
            | Self::TicketReply(..)
            | Self::Timer(..)
            | Self::Outbox(_)
            | Self::Deleted(_)
            | Self::LoginsRevoked(_)
            | Self::HeldEvent(..)
            | Self::CodeIndex(..)
            | Self::UnboundCode(..)
            | Self::RegionKeys
            | Self::Revoked(_)
            | Self::Registry
            | Self::Replayed(_)
            | Self::StagedPayload(_)
            | Self::Moved(_)
            | Self::StagedPiece(..)
            | Self::Suspensions(_)
            | Self::Events(_)
            | Self::Webhooks
            | Self::Map => None,
        }
    }
}

/// What a timer triggers. The leader handles `TicketDeadline` and `Saga`; Tick handles all others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// An OPEN or SCANNED ticket expires: the leader proposes Expire.
    TicketDeadline(TicketId),
    /// An APPROVED ticket is still unsettled: the leader submits Link to the account's shard (or, past `deadline_ms`,
    /// DecideTicket EXPIRED), whose outbox then settles the ticket. Approve sets the timer and only Settle removes it,
    /// so the leader must track which due timers it is already working on.
    Saga(TicketId),
    /// Removes a settled ticket.
    TicketRemoval(TicketId),
    AccountReplyRemoval(AccountId, RequestId),
    TicketReplyRemoval(TicketId, RequestId),
    OutcomeRemoval(AccountId, TicketId),
    /// All removals that the entry with this log index scheduled for the same time. They share one record because a
    /// busy shard would otherwise write as many timers as all other records combined.
    Removals(u64),
    /// The deadline of a compact ticket. It is batched like a removal and never deleted, so it usually finds the ticket
    /// finished.
    TicketExpiry(TicketId),
    /// Reduces a tombstone to a stub.
    TombstoneAgeing(AccountId, SessionId),
    /// Reduces a deleted account's tombstones to stubs, one batch per Tick.
    Erasure(AccountId),
    /// Ends a session whose lifetime has passed.
    SessionExpiry(AccountId, SessionId),
    CodesRemoval(AccountId),
    CodeIndexRemoval(AccountId, Digest),
    UnboundCodeRemoval(Slot, Digest),
    /// Removes the revocation batch of this log index.
    RevokedRemoval(u64),
    /// Removes a replayed revocation once no token of the session can be valid.
    ForgottenRemoval(SessionId),
    /// Removes a staged history piece, unless a staged payload names it.
    PieceRemoval(AccountId, Digest, u32),
    /// Expires a suspension or renews its notice to gateways.
    Suspension(AccountId, SessionId),
    /// Expires the open handoff to a session, or removes the ended one.
    Handoff(AccountId, SessionId),
    /// Records an event if the handoff to a session has stalled.
    HandoffStall(AccountId, SessionId),
    /// Removes the batch of events with this number.
    EventsRemoval(u64),
}

impl Timer {
    /// Whether Tick handles this timer, rather than the leader.
    pub fn is_removal(&self) -> bool {
        !matches!(self, Self::TicketDeadline(_) | Self::Saga(_))
    }

    /// Whether the timer can be batched into [`Self::Removals`]. `CodesRemoval` cannot: it is rescheduled when the
    /// codes change, so it needs its own key.
    pub fn is_batchable(&self) -> bool {
        matches!(self, Self::TicketExpiry(_)) || (self.removes().is_some() && !matches!(self, Self::CodesRemoval(_)))
    }

    /// The record that this timer deletes. `None` if the timer does anything other than delete one record.
    pub fn removes(&self) -> Option<Key> {
        match self {
            Self::TicketDeadline(_)
            | Self::Saga(_)
            | Self::Removals(_)
            | Self::TicketExpiry(_)
            | Self::TombstoneAgeing(..)
            | Self::Erasure(_)
            | Self::SessionExpiry(..)
            | Self::Handoff(..)
            | Self::HandoffStall(..)
            | Self::PieceRemoval(..)
            | Self::Suspension(..) => None,
            Self::TicketRemoval(ticket) => Some(Key::Ticket(*ticket)),
            Self::AccountReplyRemoval(account, request) => Some(Key::AccountReply(account.clone(), *request)),
            Self::TicketReplyRemoval(ticket, request) => Some(Key::TicketReply(*ticket, *request)),
            Self::OutcomeRemoval(account, ticket) => Some(Key::Outcome(account.clone(), *ticket)),
            Self::CodesRemoval(account) => Some(Key::Codes(account.clone())),
            Self::CodeIndexRemoval(account, digest) => Some(Key::CodeIndex(account.clone(), *digest)),
            Self::UnboundCodeRemoval(slot, digest) => Some(Key::UnboundCode(*slot, *digest)),
            Self::RevokedRemoval(log_index) => Some(Key::Revoked(*log_index)),
            Self::ForgottenRemoval(session) => Some(Key::Replayed(*session)),
            Self::EventsRemoval(number) => Some(Key::Events(*number)),
        }
    }
}

/// The shard's clock and counters.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Shard {
    /// Shard time since the shard was created.
    pub time_ms: u64,
    /// Next outbox sequence number.
    pub next_effect: u64,
    /// Log index of the last entry that ended or suspended any session; 0 before the first.
    pub last_revoked: u64,
    /// The idle clock: shard time, excluding periods in which no session was seen ([`crate::account::activity`]).
    pub idle_ms: u64,
    /// Shard time at which any session was last seen.
    pub last_activity_ms: u64,
    /// Highest status-list index assigned so far.
    pub last_status_index: u64,
    /// Shard time at which the current incarnation began; 0 before the first disaster recovery.
    pub recovered_ms: u64,
    /// Number of accounts with suspensions stored here.
    pub suspended_accounts: u64,
    /// Number of compact tickets that are OPEN or SCANNED. Only a metric reads it.
    pub waiting_tickets: u64,
    /// The slots that this shard serves; `None` until a split or merge has involved it.
    pub ownership: Option<SlotOwnership>,
    /// The latest batch of events; `None` before the first.
    pub last_events: Option<EventPosition>,
}

/// A record's value. Unless noted, it belongs to the [`Key`] variant of the same name. Accounts and tickets are shared
/// with the cache and with replies, so reading one copies nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // short-lived: decoded, changed, encoded
pub enum Record {
    Shard(Shard),
    Directory(DirectoryEntry),
    Account(Arc<Account>),
    Tombstone(Tombstone),
    Change(SetChange),
    Outcome(TicketOutcome),
    Ticket(Arc<Ticket>),
    /// A stored reply, under [`Key::AccountReply`] or [`Key::TicketReply`].
    Reply(IdempotencyRecord),
    /// A timer. It has no value, because its key holds all the data.
    Timer,
    /// The timers batched under a [`Timer::Removals`] key; each removes one record or expires one ticket.
    Removals(Vec<Timer>),
    Outbox(OutboxItem),
    KeyIndex(SessionId),
    /// An ended session's stub, stored under [`Key::Stub`] or [`Key::Replayed`].
    Stub(Stub),
    Deleted(Deletion),
    Codes(Codes),
    /// Stored under [`Key::CodeIndex`] or [`Key::UnboundCode`].
    CodeIndex(CodeIndex),
    RegionKeys(RegionKeys),
    Revoked(RevocationBatch),
    Registry(Registry),
    StagedPayload(Box<AccountPayload>),
    Moved(ForwardingRecord),
    StagedPiece(Box<HistoryPiece>),
    /// An account's suspensions; never empty.
    Suspensions(Vec<Suspension>),
    Handoff(Handoff),
    EventSequence(u64),
    Events(EventBatch),
    Webhooks(Webhooks),
    HeldEvent(Vec<u8>),
    LoginsRevoked(u64),
    Map(Box<ShardMap>),
}

/// The value of an `Option<Record>`, if it holds the named variant.
macro_rules! record {
    ($variant:ident, $found:expr) => {
        if let Some(Record::$variant(value)) = $found { Some(value) } else { None }
    };
}
pub(crate) use record;

/// Represents a device key in [`Key::KeyIndex`]. The key's holder can find its session even after account deletion, but
/// the key cannot be recovered or correlated across accounts.
pub fn key_hash(account: &AccountId, key: &PublicKey) -> Digest {
    Canonical::new("kindred/key-mark/v1").bytes(account.as_bytes()).bytes(key.as_bytes()).digest()
}

/// A failed read of the state. The replica cannot continue.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot read shard state: {what}")]
pub struct ReadError {
    pub what: String,
    /// The stored bytes are corrupt. False if another release, or more memory, might be able to read them.
    pub is_corrupt: bool,
}

/// The account fields needed to validate one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValidationView {
    pub set_version: u64,
    /// Shard time at which the account was locked.
    pub locked_at_ms: Option<u64>,
    /// The session's connection number; `None` if the session is not live.
    pub connection: Option<u64>,
}

impl ValidationView {
    /// Extracts the fields for `session`; `None` if a migration has stopped reads of the account.
    pub fn of(account: &Account, session: SessionId) -> Option<Self> {
        let Account { set_version, locked_at_ms, .. } = *account;
        let connection = account.sessions.iter().find(|live| live.id == session).map(|live| live.connection_number());
        (!is_blocked(account, false)).then_some(Self { set_version, locked_at_ms, connection })
    }
}

/// Read access to one shard's state at one point of its log.
pub trait View {
    fn get(&self, key: &Key) -> Result<Option<Record>, ReadError>;

    fn account(&self, id: &AccountId) -> Result<Option<Arc<Account>>, ReadError> {
        Ok(record!(Account, self.get(&Key::Account(id.clone()))?))
    }

    /// The fields needed to validate `session`; `None` if this shard does not serve the account. Implementations can
    /// override this to use a faster index.
    fn validation_view(&self, id: &AccountId, session: SessionId) -> Result<Option<ValidationView>, ReadError> {
        Ok(self.account(id)?.and_then(|account| ValidationView::of(&account, session)))
    }

    /// Whether the ticket exists and is OPEN or SCANNED. Implementations can override this to use a faster index.
    fn is_ticket_waiting(&self, id: &TicketId) -> Result<bool, ReadError> {
        Ok(record!(Ticket, self.get(&Key::Ticket(*id))?).is_some_and(|ticket| ticket.state.is_waiting()))
    }

    /// Timers due at or before `until_ms`, earliest first, at most `limit`.
    fn timers(&self, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError>;

    /// Like [`Self::timers`], for those on the wall clock.
    fn wall_timers(&self, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError>;

    /// Up to `limit` outbox items, in order, starting at `from`.
    fn outbox(&self, from: u64, limit: usize) -> Result<Vec<OutboxItem>, ReadError>;

    /// Up to `limit` accounts in id order, starting after `after`.
    fn accounts(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<Account>, ReadError>;

    /// The ids of [`Self::accounts`]. Implementations can override this to decode no account.
    fn account_ids(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<AccountId>, ReadError> {
        Ok(self.accounts(after, limit)?.into_iter().map(|account| account.id).collect())
    }

    /// Up to `limit` deleted accounts in id order, starting after `after`.
    fn deletions(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<(AccountId, Deletion)>, ReadError>;

    /// The latest ended session of `account` with this device key. It has a tombstone or a stub.
    fn ended_by_key(&self, account: &AccountId, key: &PublicKey) -> Result<Option<SessionId>, ReadError>;

    /// Up to `limit` [`Key::KeyIndex`] entries of `account`, in order.
    fn key_hashes(&self, account: &AccountId, limit: usize) -> Result<Vec<(Digest, SessionId)>, ReadError>;

    /// Tombstones of `account` in order of session id, at most `limit`.
    fn tombstones(&self, account: &AccountId, limit: usize) -> Result<Vec<Tombstone>, ReadError>;

    /// Stubs of `account` in order of session id, at most `limit`.
    fn stubs(&self, account: &AccountId, limit: usize) -> Result<Vec<Stub>, ReadError>;

    /// Up to `limit` ticket outcomes of `account`, in order of ticket id.
    fn outcomes(&self, account: &AccountId, limit: usize) -> Result<Vec<(TicketId, TicketOutcome)>, ReadError>;

    /// Up to `limit` records that [`Key::belongs_to`] assigns to `account`, in key order.
    fn account_records(&self, account: &AccountId, limit: usize) -> Result<Vec<(Key, Record)>, ReadError>;

    /// Up to `limit` records whose keys are in the range, in key order.
    fn records(&self, range: RangeInclusive<Key>, limit: usize) -> Result<Vec<(Key, Record)>, ReadError>;

    /// Up to `limit` revocation batches after log index `after`, in order.
    fn revoked(&self, after: u64, limit: usize) -> Result<Vec<(u64, RevocationBatch)>, ReadError>;

    /// Up to `limit` batches of events after the one numbered `after`, in order.
    fn events(&self, after: u64, limit: usize) -> Result<Vec<EventBatch>, ReadError>;

    /// Up to `limit` of an endpoint's held events after the one numbered `after`, in order.
    /// The default is for a store from before cluster version 4.
    fn held_events(&self, _endpoint: Digest, _after: u64, _limit: usize) -> Result<Vec<HeldEvent>, ReadError> {
        Ok(Vec::new())
    }

    /// The suspensions of up to `limit` accounts in id order, starting after `after`.
    fn suspensions(
        &self,
        after: Option<&AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, Vec<Suspension>)>, ReadError>;
}

/// The first `limit` due timers that match `wanted`. Other timers are skipped, because Saga timers stay due while a
/// region is down and must not block removals or other tickets. Scans at most [`TIMERS_PASSED_MAX`] timers.
pub fn due_timers(
    view: &dyn View,
    until_ms: u64,
    limit: usize,
    wanted: impl Fn(u64, &Timer) -> bool,
) -> Result<Vec<(u64, Timer)>, ReadError> {
    let mut visit = limit.clamp(1, TIMERS_PASSED_MAX);
    loop {
        let seen = view.timers(until_ms, visit)?;
        let all = seen.len() < visit || visit == TIMERS_PASSED_MAX;
        let found: Vec<_> = seen.into_iter().filter(|(due_ms, timer)| wanted(*due_ms, timer)).take(limit).collect();
        if all || found.len() == limit {
            return Ok(found);
        }
        visit = visit.saturating_mul(4).min(TIMERS_PASSED_MAX);
    }
}

/// One write of an apply; `None` deletes.
pub type Change = (Key, Option<Record>);

/// The slots that a shard serves. A shard that has no such record serves its initial slots, and is sent no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotOwnership {
    pub shard: ShardId,
    pub owned: Slots,
    /// Owned slots that are read-only while being copied.
    pub frozen: Slots,
    /// Shard time at which `owned` last changed.
    pub since_ms: u64,
}

impl Shard {
    /// Reads the shard record, or the default for a new shard.
    pub fn of(view: &dyn View) -> Result<Self, ReadError> {
        Ok(record!(Shard, view.get(&Key::Shard)?).unwrap_or_default())
    }

    /// Whether the shard serves reads for a slot. `slot` is lazy because it costs a hash.
    pub fn owns(&self, slot: impl FnOnce() -> Option<Slot>) -> bool {
        mutant! { if crate::mutants::stale_map() { return true } }
        self.ownership.as_ref().is_none_or(|ownership| slot().is_none_or(|slot| ownership.owned.contains(slot)))
    }

    /// Whether the shard accepts writes for a slot.
    pub fn accepts_writes(&self, slot: impl FnOnce() -> Option<Slot>) -> bool {
        let Some((ownership, slot)) = self.ownership.as_ref().and_then(|ownership| Some((ownership, slot()?))) else {
            return true;
        };
        let is_frozen = ownership.frozen.contains(slot);
        mutant!(let is_frozen = is_frozen && !crate::mutants::slots_copied_before_freeze());
        self.owns(|| Some(slot)) && !is_frozen
    }
}

impl Key {
    /// The slot that the record migrates with; `None` for shard-local records.
    pub fn slot(&self) -> Option<Slot> {
        match self {
            Self::Ticket(ticket) | Self::TicketReply(ticket, _) => Some(ticket.slot()),
            Self::UnboundCode(slot, _) => Some(*slot),
            Self::Directory(account)
            | Self::Deleted(account)
            | Self::LoginsRevoked(account)
            | Self::CodeIndex(account, _)
            | Self::StagedPayload(account)
            | Self::Moved(account)
            | Self::StagedPiece(account, ..)
            | Self::Suspensions(account) => Some(account.slot()),
            _ => self.belongs_to().map(AccountId::slot),
        }
    }
}

/// All changes after `from`, or none if the first of them is no longer retained.
pub(crate) fn changes(view: &dyn View, account: &Account, from: u64) -> Result<Vec<SetChange>, ReadError> {
    if account.set_version.saturating_sub(from) > CHANGES_KEPT {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    // `from` is untrusted and may be any value. A future version has no changes.
    for version in from.saturating_add(1)..=account.set_version {
        match view.get(&Key::Change(account.id.clone(), version))? {
            Some(Record::Change(change)) => found.push(change),
            _ => return Ok(Vec::new()),
        }
    }
    Ok(found)
}

/// All records of a migrating account, with timestamps in one shard's time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountPayload {
    pub account: AccountId,
    pub from: RegionIndex,
    /// The source shard, as in [`FormerStatusIndex`](crate::model::FormerStatusIndex). Set by the sender.
    pub shard: Option<ShardId>,
    /// The account's `home_epoch` at the destination.
    pub home_epoch: u64,
    /// The shard time that the records' timestamps are relative to.
    pub time_ms: u64,
    /// The idle clock ([`crate::account::activity`]) at the same instant.
    pub idle_ms: u64,
    /// Every record that [`Key::belongs_to`] the account. The oldest membership changes may be omitted.
    pub records: Vec<(Key, Record)>,
    /// The staged pieces that hold those records which `records` lacks.
    pub pieces: Option<PieceSet>,
}

/// Names the pieces of one copy of a history. They are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PieceSet {
    /// Differs between copies, so that a late piece of one attempt cannot replace that of another.
    pub id: Digest,
    pub count: u32,
}

/// Some of an account's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryPiece {
    pub account: AccountId,
    /// The id of its [`PieceSet`].
    pub set: Digest,
    pub number: u32,
    /// The source's shard time, which the records' timestamps are relative to, also while the piece is staged.
    pub time_ms: u64,
    /// The source's idle clock ([`crate::account::activity`]) at the same instant.
    pub idle_ms: u64,
    pub records: Vec<(Key, Record)>,
}
