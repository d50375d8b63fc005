//! Cache of decoded records, shared by all replicas of a node. Consecutive calls and the log entries they propose tend
//! to read the same account and ticket.
//!
//! Accounts that are validated over streams also get a compact session index. It is contiguous and a tenth of the
//! record's size, which matters because validation is bound by memory latency.
//!
//! **Invariant:** the cache is never stale. Every commit replaces or evicts the entries for its keys.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kindred_core::account::event_log::{EventBatch, HeldEvent};
use kindred_core::account::suspension::Suspension;
use kindred_core::id::{AccountId, Digest, PublicKey, SessionId, TicketId};
use kindred_core::model::{Account, Deletion, RevocationBatch, Stub, Ticket, TicketOutcome, TicketState, Tombstone};
use kindred_core::mutant;
use kindred_core::outcome::OutboxItem;
use kindred_core::state::{Change, Key, ReadError, Record, Timer, ValidationView, View};
use kindred_store::state::StateView;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{UnitWeighter, Weighter};
use smallvec::SmallVec;

use crate::state::timer_floor::TimerFloor;

/// Memory budget for records, as estimated by [`Weight`].
const BYTES_MAX: u64 = 256 << 20;
/// Memory budget for session indexes: about 260,000 accounts.
const INDEX_BYTES_MAX: u64 = 64 << 20;
/// Most remembered ids of finished tickets, of about 64 bytes each. An id is dropped at the ticket's deadline.
const FINISHED_TICKETS_MAX: u64 = 1 << 20;
/// Initial capacity; the cache can grow beyond it.
const EXPECTED_RECORDS: usize = 64 * 1024;

/// The cache's hasher. Its seed is fixed for deterministic simulation; collisions only cost speed.
type Hasher = foldhash::quality::FixedState;
type CacheKey = (Namespace, Key);

/// Identifies one generation of one replica's state. Never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Namespace(u64);

/// An account's live sessions with their connection numbers.
#[derive(Clone)]
struct SessionIndex {
    set_version: u64,
    locked_at_ms: Option<u64>,
    /// (session id, connection number) pairs. A primary and four companions fit inline.
    live: SmallVec<[(SessionId, u64); 5]>,
}

impl SessionIndex {
    fn of(account: &Account) -> Self {
        let live = account.sessions.iter().map(|session| (session.id, session.connection_number())).collect();
        Self { set_version: account.set_version, locked_at_ms: account.locked_at_ms, live }
    }

    fn validation_view(&self, session: SessionId) -> ValidationView {
        let connection = self.live.iter().find(|(id, _)| *id == session).map(|(_, connection)| *connection);
        ValidationView { set_version: self.set_version, locked_at_ms: self.locked_at_ms, connection }
    }
}

/// A [`Record`] as one word.
#[derive(Clone)]
enum Cached {
    Account(Arc<Account>),
    Ticket(Arc<Ticket>),
    EventSequence(u64),
    Other(Arc<Record>),
}

impl From<Record> for Cached {
    fn from(record: Record) -> Self {
        match record {
            Record::Account(account) => Self::Account(account),
            Record::Ticket(ticket) => Self::Ticket(ticket),
            Record::EventSequence(sequence) => Self::EventSequence(sequence),
            other => Self::Other(Arc::new(other)),
        }
    }
}

impl From<Cached> for Record {
    fn from(cached: Cached) -> Self {
        match cached {
            Cached::Account(account) => Self::Account(account),
            Cached::Ticket(ticket) => Self::Ticket(ticket),
            Cached::EventSequence(sequence) => Self::EventSequence(sequence),
            Cached::Other(other) => Arc::unwrap_or_clone(other),
        }
    }
}

pub struct RecordCache {
    cache: Cache<CacheKey, Cached, Weight, Hasher>,
    indexes: Cache<(Namespace, AccountId), SessionIndex, Weight, Hasher>,
    /// Compact tickets that are known not to be waiting. By its deadline a busy node has evicted the ticket itself.
    finished: Cache<(Namespace, TicketId), (), UnitWeighter, Hasher>,
    next_namespace: AtomicU64,
}

impl Default for RecordCache {
    fn default() -> Self {
        let cache = Cache::with(EXPECTED_RECORDS, BYTES_MAX, Weight, Hasher::default(), DefaultLifecycle::default());
        let indexes =
            Cache::with(EXPECTED_RECORDS, INDEX_BYTES_MAX, Weight, Hasher::default(), DefaultLifecycle::default());
        let hasher = Hasher::default();
        let lifecycle = DefaultLifecycle::default();
        let finished = Cache::with(EXPECTED_RECORDS, FINISHED_TICKETS_MAX, UnitWeighter, hasher, lifecycle);
        Self { cache, indexes, finished, next_namespace: AtomicU64::new(0) }
    }
}

impl RecordCache {
    pub fn new_namespace(&self) -> Namespace {
        Namespace(self.next_namespace.fetch_add(1, Ordering::Relaxed))
    }

    /// Applies committed changes. The caller must exclude readers of the namespace meanwhile.
    pub fn apply_changes(&self, namespace: Namespace, changes: Vec<Change>) {
        for (key, record) in changes {
            if let Key::Account(id) = &key {
                self.evict_index(namespace, id);
            }
            if let Some(Record::Ticket(ticket)) = &record {
                if ticket.state.is_waiting() {
                    // The id of a removed ticket can be opened again.
                    self.finished.remove(&(namespace, ticket.id));
                } else if ticket.is_compact() && !matches!(ticket.state, TicketState::Expired) {
                    self.finished.insert((namespace, ticket.id), ());
                }
            }
            match record {
                Some(record) if is_cacheable(&key) => self.cache.insert((namespace, key), record.into()),
                None if is_cacheable(&key) => {
                    self.cache.remove(&(namespace, key));
                }
                _ => {}
            }
        }
    }

    fn evict_index(&self, namespace: Namespace, id: &AccountId) {
        mutant! { if crate::mutants::keeps_stale_session_index() { return } }
        self.indexes.remove(&(namespace, id.clone()));
    }
}

/// Whether the key's record is cached. Only those likely to be read again soon are.
fn is_cacheable(key: &Key) -> bool {
    matches!(
        key,
        Key::Shard | Key::RegionKeys | Key::Directory(_) | Key::Account(_) | Key::Ticket(_) | Key::EventSequence(_)
    )
}

/// Estimates the memory of a record, with its key.
#[derive(Clone)]
struct Weight;

impl Weighter<CacheKey, Cached> for Weight {
    fn weight(&self, _: &CacheKey, record: &Cached) -> u64 {
        const BASE: usize = 1024;
        const SESSION: usize = 640;
        const AUDIT_EVENT: usize = 160;
        const EVENT_SEQUENCE: usize = 192;
        let bytes = match record {
            Cached::Account(account) => {
                BASE + SESSION * account.sessions.len() + AUDIT_EVENT * account.audit_trail.len()
            }
            Cached::Ticket(ticket) => match &ticket.state {
                TicketState::Approved { envelope, .. } | TicketState::Linked { envelope, .. } => BASE + envelope.len(),
                _ => BASE,
            },
            Cached::EventSequence(_) => EVENT_SEQUENCE,
            Cached::Other(_) => BASE,
        };
        bytes as u64
    }
}

impl Weighter<(Namespace, AccountId), SessionIndex> for Weight {
    fn weight(&self, _: &(Namespace, AccountId), index: &SessionIndex) -> u64 {
        const BASE: usize = 256;
        let heap_bytes = if index.live.spilled() { size_of_val(index.live.as_slice()) } else { 0 };
        (BASE + heap_bytes) as u64
    }
}

/// A read-through view of stored state.
pub struct CachedView<'a> {
    stored: StateView<'a>,
    records: &'a RecordCache,
    namespace: Namespace,
    timer_floor: &'a TimerFloor,
}

impl<'a> CachedView<'a> {
    /// Wraps `stored` with the cache. `namespace` and `timer_floor` must belong to the same replica and generation.
    pub fn new(
        stored: StateView<'a>,
        records: &'a RecordCache,
        namespace: Namespace,
        timer_floor: &'a TimerFloor,
    ) -> Self {
        Self { stored, records, namespace, timer_floor }
    }

    /// The underlying view, bypassing the cache.
    pub fn stored(&self) -> StateView<'a> {
        self.stored
    }
}

impl View for CachedView<'_> {
    fn get(&self, key: &Key) -> Result<Option<Record>, ReadError> {
        if !is_cacheable(key) {
            return self.stored.get(key);
        }
        let cache_key = (self.namespace, key.clone());
        if let Some(cached) = self.records.cache.get(&cache_key) {
            return Ok(Some(cached.into()));
        }
        let found = self.stored.get(key)?;
        Ok(found.inspect(|record| self.records.cache.insert(cache_key, record.clone().into())))
    }

    fn validation_view(&self, id: &AccountId, session: SessionId) -> Result<Option<ValidationView>, ReadError> {
        let cache_key = (self.namespace, id.clone());
        if let Some(index) = self.records.indexes.get(&cache_key) {
            return Ok(Some(index.validation_view(session)));
        }
        let Some(account) = self.account(id)? else { return Ok(None) };
        let found = ValidationView::of(&account, session);
        Ok(found.inspect(|_| self.records.indexes.insert(cache_key, SessionIndex::of(&account))))
    }

    fn is_ticket_waiting(&self, id: &TicketId) -> Result<bool, ReadError> {
        if self.records.finished.remove(&(self.namespace, *id)).is_some() {
            return Ok(false);
        }
        Ok(matches!(self.get(&Key::Ticket(*id))?, Some(Record::Ticket(ticket)) if ticket.state.is_waiting()))
    }

    fn timers(&self, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError> {
        self.timer_floor.scan(self.stored, until_ms, limit)
    }

    fn wall_timers(&self, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError> {
        self.timer_floor.scan_wall(self.stored, until_ms, limit)
    }

    fn outbox(&self, from: u64, limit: usize) -> Result<Vec<OutboxItem>, ReadError> {
        self.stored.outbox(from, limit)
    }

    fn accounts(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<Account>, ReadError> {
        self.stored.accounts(after, limit)
    }

    fn account_ids(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<AccountId>, ReadError> {
        self.stored.account_ids(after, limit)
    }

    fn deletions(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<(AccountId, Deletion)>, ReadError> {
        self.stored.deletions(after, limit)
    }

    fn ended_by_key(&self, account: &AccountId, key: &PublicKey) -> Result<Option<SessionId>, ReadError> {
        self.stored.ended_by_key(account, key)
    }

    fn key_hashes(&self, account: &AccountId, limit: usize) -> Result<Vec<(Digest, SessionId)>, ReadError> {
        self.stored.key_hashes(account, limit)
    }

    fn tombstones(&self, account: &AccountId, limit: usize) -> Result<Vec<Tombstone>, ReadError> {
        self.stored.tombstones(account, limit)
    }

    fn stubs(&self, account: &AccountId, limit: usize) -> Result<Vec<Stub>, ReadError> {
        self.stored.stubs(account, limit)
    }

    fn outcomes(&self, account: &AccountId, limit: usize) -> Result<Vec<(TicketId, TicketOutcome)>, ReadError> {
        self.stored.outcomes(account, limit)
    }

    fn account_records(&self, account: &AccountId, limit: usize) -> Result<Vec<(Key, Record)>, ReadError> {
        self.stored.account_records(account, limit)
    }

    fn records(&self, range: RangeInclusive<Key>, limit: usize) -> Result<Vec<(Key, Record)>, ReadError> {
        self.stored.records(range, limit)
    }

    fn revoked(&self, after: u64, limit: usize) -> Result<Vec<(u64, RevocationBatch)>, ReadError> {
        self.stored.revoked(after, limit)
    }

    fn events(&self, after: u64, limit: usize) -> Result<Vec<EventBatch>, ReadError> {
        self.stored.events(after, limit)
    }

    fn held_events(&self, endpoint: Digest, after: u64, limit: usize) -> Result<Vec<HeldEvent>, ReadError> {
        self.stored.held_events(endpoint, after, limit)
    }

    fn suspensions(
        &self,
        after: Option<&AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, Vec<Suspension>)>, ReadError> {
        self.stored.suspensions(after, limit)
    }
}
