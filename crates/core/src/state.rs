//! The records of a shard and the view through which `apply` reads them.

use crate::canonical::Canonical;
use crate::code::Codes;
use crate::command::{KeptReply, OutboxItem};
use crate::id::{AccountId, DeviceKey, Digest, RequestId, SessionId, TicketId};
use crate::limits::TIMERS_PASSED_MAX;
use crate::map::ShardMap;
use crate::model::{
    Account, Deletion, DirectoryEntry, Revoked, Session, SetChange, Stub, Ticket, TicketOutcome, Tombstone,
};
use crate::moving::{Luggage, Moved, waits};
use crate::region_keys::RegionKeys;
use crate::registry::Registry;
use crate::suspension::Suspension;
use crate::transfer::Holding;

/// Key of a record within a shard. Order of the arms is the order on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Key {
    /// The shard's clock and counters; one per shard.
    Shard,
    /// One per account claimed here.
    Directory(AccountId),
    /// One per account.
    Account(AccountId),
    /// One per ended session.
    Tombstone(AccountId, SessionId),
    /// One per membership change, the latest `CHANGES_KEPT`; by set_version.
    Change(AccountId, u64),
    /// One per ticket decided here.
    Outcome(AccountId, TicketId),
    /// One per ticket.
    Ticket(TicketId),
    /// One per request id of an account.
    AccountReply(AccountId, RequestId),
    /// One per request id of a ticket.
    TicketReply(TicketId, RequestId),
    /// One per deadline: (due shard time, what).
    Timer(u64, Timer),
    /// One per unperformed effect, by number.
    Outbox(u64),
    /// The index from a device key, by its [`key_mark`], to the latest session that ended with it; for ever. The view keeps it,
    /// as it follows from the tombstones; core writes it only where a session ends without one.
    KeyIndex(AccountId, Digest),
    /// One per ended session whose tombstone is gone.
    Stub(AccountId, SessionId),
    /// One per deleted account.
    Deleted(AccountId),
    /// At most one per account, for as long as a code of it matters.
    Codes(AccountId),
    /// One in the directory's first shard: the keys of all regions.
    RegionKeys,
    /// One per entry of the log that ended or suspended any session, by its index, for `REVOCATION_TTL_MS`.
    Revoked(u64),
    /// One in the directory's first shard: the nodes, and how shards are placed on them.
    Registry,
    /// One per session of which nothing is known but that it had ended before a recovery, for `REVOCATION_TTL_MS`.
    Forgotten(SessionId),
    /// One per account that was brought here and does not live here yet.
    Luggage(AccountId),
    /// One per account that has lived here, for ever.
    Moved(AccountId),
    /// One per account with sessions that are suspended here, since its home in another region did not answer.
    Suspensions(AccountId),
    /// One in the directory's first shard, and in each that has got or given slots: the latest map that it has heard of.
    Map,
}

impl Key {
    /// The account that this record goes with, wherever that lives; `None` for what stays in its shard.
    pub fn belongs_to(&self) -> Option<&AccountId> {
        match self {
            Self::Account(account)
            | Self::Tombstone(account, _)
            | Self::Change(account, _)
            | Self::Outcome(account, _)
            | Self::AccountReply(account, _)
            | Self::KeyIndex(account, _)
            | Self::Stub(account, _)
            | Self::Codes(account) => Some(account),
            Self::Shard
            | Self::Directory(_)
            | Self::Ticket(_)
            | Self::TicketReply(..)
            | Self::Timer(..)
            | Self::Outbox(_)
            | Self::Deleted(_)
            | Self::RegionKeys
            | Self::Revoked(_)
            | Self::Registry
            | Self::Forgotten(_)
            | Self::Luggage(_)
            | Self::Moved(_)
            | Self::Suspensions(_)
            | Self::Map => None,
        }
    }
}

/// What a deadline is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// OPEN or SCANNED ends: proposed as Expire.
    TicketDeadline(TicketId),
    /// An APPROVED ticket that nobody has settled: the leader's driver links it at the account's home (or, past
    /// `deadline_ms`, submits DecideTicket EXPIRED there). Set by Approve, removed by Settle; a due one stays until then,
    /// so the driver remembers which it is working on. The home's outbox then settles the ticket.
    Saga(TicketId),
    /// A settled ticket and its replies may go: done by Tick.
    TicketRemoval(TicketId),
    /// A kept reply may go: done by Tick.
    AccountReplyRemoval(AccountId, RequestId),
    /// A kept reply of a ticket may go: done by Tick.
    TicketReplyRemoval(TicketId, RequestId),
    /// A ticket outcome may go: done by Tick.
    OutcomeRemoval(AccountId, TicketId),
    /// Several removals that one entry, this one by log index, has put down for the same moment: done by Tick. One record
    /// for all of them, because a busy shard would write as many timers as everything else together.
    Removals(u64),
    /// A tombstone becomes a stub: done by Tick.
    TombstoneAgeing(AccountId, SessionId),
    /// A deleted account's tombstones and device keys go: done by Tick, some at a time.
    Erasure(AccountId),
    /// An account's codes may go: done by Tick.
    CodesRemoval(AccountId),
    /// That sessions ended in the entry of this index need no longer be told to gateways: done by Tick.
    RevokedRemoval(u64),
    /// No token of this session is taken any more, so that its end may be forgotten: done by Tick.
    ForgottenRemoval(SessionId),
    /// A suspension goes, or is told to gateways anew: done by Tick.
    Suspension(AccountId, SessionId),
}

impl Timer {
    /// True for what Tick does; the leader has to act on all others.
    pub fn is_removal(&self) -> bool {
        let is_more =
            matches!(self, Self::Removals(_) | Self::TombstoneAgeing(..) | Self::Erasure(_) | Self::Suspension(..));
        is_more || self.removes().is_some()
    }

    /// True if it may be put down in a [`Self::Removals`] with others. That of an account's codes is moved when they change,
    /// so it has to be found by itself.
    pub fn may_share(&self) -> bool {
        self.removes().is_some() && !matches!(self, Self::CodesRemoval(_))
    }

    /// The one record that goes when this timer is due. `None` for what the leader has to act on, for what takes more than
    /// that, and for [`Self::Removals`], whose record lists what goes.
    pub fn removes(&self) -> Option<Key> {
        match self {
            Self::TicketDeadline(_)
            | Self::Saga(_)
            | Self::Removals(_)
            | Self::TombstoneAgeing(..)
            | Self::Erasure(_)
            | Self::Suspension(..) => None,
            Self::TicketRemoval(ticket) => Some(Key::Ticket(*ticket)),
            Self::AccountReplyRemoval(account, request) => Some(Key::AccountReply(account.clone(), *request)),
            Self::TicketReplyRemoval(ticket, request) => Some(Key::TicketReply(*ticket, *request)),
            Self::OutcomeRemoval(account, ticket) => Some(Key::Outcome(account.clone(), *ticket)),
            Self::CodesRemoval(account) => Some(Key::Codes(account.clone())),
            Self::RevokedRemoval(log_index) => Some(Key::Revoked(*log_index)),
            Self::ForgottenRemoval(session) => Some(Key::Forgotten(*session)),
        }
    }
}

/// The shard's clock and counters.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Shard {
    /// Shard time, ms since the shard was made.
    pub time_ms: u64,
    /// Next number in the outbox.
    pub next_effect: u64,
    /// Log index of the last entry that ended or suspended any session; 0 before the first.
    pub last_revoked: u64,
    /// Shard time, but for the time in which nobody was heard of ([`crate::presence`]).
    pub idle_ms: u64,
    /// Shard time at which anybody was heard of last.
    pub heard_ms: u64,
    /// Latest place in the status lists that a session was given.
    pub last_status_index: u64,
    /// Shard time at which the present incarnation began; 0 before the first recovery.
    pub recovered_ms: u64,
    /// Accounts of other regions with sessions that are suspended here.
    pub suspending: u64,
    /// What it answers for, once slots have come or gone.
    pub holding: Option<Holding>,
}

/// A record's value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // short-lived: decoded, changed, encoded
pub enum Record {
    /// For [`Key::Shard`].
    Shard(Shard),
    /// For [`Key::Directory`].
    Directory(DirectoryEntry),
    /// For [`Key::Account`].
    Account(Account),
    /// For [`Key::Tombstone`].
    Tombstone(Tombstone),
    /// For [`Key::Change`].
    Change(SetChange),
    /// For [`Key::Outcome`].
    Outcome(TicketOutcome),
    /// For [`Key::Ticket`].
    Ticket(Ticket),
    /// For [`Key::AccountReply`] and [`Key::TicketReply`].
    Reply(KeptReply),
    /// For [`Key::Timer`]; the key says it all.
    Timer,
    /// For [`Timer::Removals`]: each of them removes one record.
    Removals(Vec<Timer>),
    /// For [`Key::Outbox`].
    Outbox(OutboxItem),
    /// For [`Key::KeyIndex`].
    KeyIndex(SessionId),
    /// For [`Key::Stub`] and [`Key::Forgotten`].
    Stub(Stub),
    /// For [`Key::Deleted`].
    Deleted(Deletion),
    /// For [`Key::Codes`].
    Codes(Codes),
    /// For [`Key::RegionKeys`].
    RegionKeys(RegionKeys),
    /// For [`Key::Revoked`].
    Revoked(Revoked),
    /// For [`Key::Registry`].
    Registry(Registry),
    /// For [`Key::Luggage`].
    Luggage(Box<Luggage>),
    /// For [`Key::Moved`].
    Moved(Moved),
    /// For [`Key::Suspensions`]; never empty.
    Suspensions(Vec<Suspension>),
    /// For [`Key::Map`].
    Map(Box<ShardMap>),
}

/// What stands for a device key in [`Key::KeyIndex`]: whoever has the key finds its session, also after the account was deleted,
/// and nobody finds the key. No two accounts have the same one.
pub fn key_mark(account: &AccountId, key: &DeviceKey) -> Digest {
    Canonical::new("kindred/key-mark/v1").bytes(account.as_bytes()).bytes(key.as_bytes()).digest()
}

/// Reading failed; the replica cannot go on.
#[derive(Debug, Clone, thiserror::Error)]
#[error("state cannot be read: {what}")]
pub struct ReadError {
    /// What went wrong.
    pub what: String,
    /// Stored bytes are damaged. False for anything that another program version, or more memory, might read.
    pub damaged: bool,
}

/// An account, as far as a verdict on one session goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Glance {
    /// Version of its set of sessions.
    pub set_version: u64,
    /// Shard time since which it is locked.
    pub locked_at_ms: Option<u64>,
    /// Number of the session's connection; none if the session is not among the live ones.
    pub connection: Option<u64>,
}

impl Glance {
    /// None while the account is fenced for a move.
    pub fn at(account: &Account, session: SessionId) -> Option<Self> {
        let Account { set_version, locked_at_ms, .. } = *account;
        let connection = account.sessions.iter().find(|live| live.id == session).map(Session::connection_number);
        (!waits(account, false)).then_some(Self { set_version, locked_at_ms, connection })
    }
}

/// Read access to one shard's state at one point of its log.
pub trait View {
    /// The record under `key`.
    fn get(&self, key: &Key) -> Result<Option<Record>, ReadError>;

    /// Shows the account, if it is here, without a copy where the view can.
    fn look_at_account(&self, id: &AccountId, look: &mut dyn FnMut(&Account)) -> Result<(), ReadError> {
        if let Some(Record::Account(account)) = self.get(&Key::Account(id.clone()))? {
            look(&account);
        }
        Ok(())
    }

    /// What a verdict on the session needs of the account, if that answers here. A view may have it nearer at hand than the account.
    fn glance(&self, id: &AccountId, session: SessionId) -> Result<Option<Glance>, ReadError> {
        let mut found = None;
        self.look_at_account(id, &mut |account| found = Glance::at(account, session))?;
        Ok(found)
    }

    /// Timers due at or before `until_ms`, earliest first, at most `limit`.
    fn timers(&self, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError>;

    /// Outbox items in order of number from `from` on, at most `limit`.
    fn outbox(&self, from: u64, limit: usize) -> Result<Vec<OutboxItem>, ReadError>;

    /// Accounts in order of id, those behind `after` if it is given, at most `limit`.
    fn accounts(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<Account>, ReadError>;
    /// The latest ended session of `account` that had this device key; its tombstone or its stub is there.
    fn ended_by_key(&self, account: &AccountId, key: &DeviceKey) -> Result<Option<SessionId>, ReadError>;

    /// The marks of device keys of `account` in [`Key::KeyIndex`], in order, each with its latest ended session; at most `limit`.
    fn key_marks(&self, account: &AccountId, limit: usize) -> Result<Vec<(Digest, SessionId)>, ReadError>;

    /// Tombstones of `account` in order of session id, at most `limit`.
    fn tombstones(&self, account: &AccountId, limit: usize) -> Result<Vec<Tombstone>, ReadError>;

    /// Stubs of `account` in order of session id, at most `limit`.
    fn stubs(&self, account: &AccountId, limit: usize) -> Result<Vec<Stub>, ReadError>;

    /// What became of tickets at `account`, in order of ticket id, at most `limit`.
    fn outcomes(&self, account: &AccountId, limit: usize) -> Result<Vec<(TicketId, TicketOutcome)>, ReadError>;

    /// All that [`Key::belongs_to`] this account, in the order of the keys, at most `limit`.
    fn belongings(&self, account: &AccountId, limit: usize) -> Result<Vec<(Key, Record)>, ReadError>;

    /// What entries behind log index `after` ended, with their indexes, in order, at most `limit` entries.
    fn revoked(&self, after: u64, limit: usize) -> Result<Vec<(u64, Revoked)>, ReadError>;

    /// Suspensions by account, in order of its id, behind `after` if it is given, of at most `limit` accounts.
    fn suspensions(
        &self,
        after: Option<&AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, Vec<Suspension>)>, ReadError>;
}

/// The first `limit` due timers that are `wanted`. Others in front do not hide them: the Sagas of a region that is down stay
/// due until it is back, and neither removals nor other tickets may wait for that. Looks at [`TIMERS_PASSED_MAX`] timers
/// at most; what lies behind those waits.
pub fn due(
    view: &dyn View,
    until_ms: u64,
    limit: usize,
    wanted: impl Fn(u64, &Timer) -> bool,
) -> Result<Vec<(u64, Timer)>, ReadError> {
    let mut look = limit.clamp(1, TIMERS_PASSED_MAX);
    loop {
        let seen = view.timers(until_ms, look)?;
        let all = seen.len() < look || look == TIMERS_PASSED_MAX;
        let found: Vec<_> = seen.into_iter().filter(|(due_ms, timer)| wanted(*due_ms, timer)).take(limit).collect();
        if all || found.len() == limit {
            return Ok(found);
        }
        look = look.saturating_mul(4).min(TIMERS_PASSED_MAX);
    }
}

/// One write of an apply; `None` deletes.
pub type Change = (Key, Option<Record>);

/// Result of applying one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// Writes, in key order, one per key; to be committed together with the applied index.
    pub changes: Vec<Change>,
    /// One reply per command, in order, with the log index that decided it (an earlier one for repeats).
    pub replies: Vec<(crate::command::Reply, u64)>,
    /// Aggregates whose watchers should look again.
    pub touched: Vec<crate::command::Aggregate>,
    /// Shard time after the entry.
    pub time_ms: u64,
    /// True if the outbox gained items.
    pub effects: bool,
}
