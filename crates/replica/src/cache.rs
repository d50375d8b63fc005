//! Cache of decoded records, shared by all replicas of a node. Consecutive calls and the log entries they propose tend
//! to read the same account and ticket.
//!
//! Accounts that are validated over streams also get a compact session index. It is contiguous and a tenth of the
//! record's size, which matters because validation is bound by memory latency.
//!
//! **Invariant:** the cache is never stale. Every commit replaces or evicts the entries for its keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kindred_core::command::OutboxItem;
use kindred_core::id::{AccountId, DeviceKey, Digest, SessionId, TicketId};
use kindred_core::model::{Account, Revoked, Stub, Ticket, TicketOutcome, TicketState, Tombstone};
use kindred_core::state::{Change, Glance, Key, ReadError, Record, Timer, View};
use kindred_core::suspension::Suspension;
use kindred_store::state::StateView;
use quick_cache::Weighter;
use quick_cache::sync::{Cache, DefaultLifecycle};
use smallvec::SmallVec;

/// Memory budget for records, as estimated by [`Weight`].
const BYTES_MAX: u64 = 256 << 20;
/// Memory budget for session indexes: about 260,000 accounts.
const ROLL_BYTES_MAX: u64 = 64 << 20;
/// Initial capacity; the cache can grow beyond it.
const RECORDS: usize = 64 * 1024;

/// Fixed seed, for deterministic simulation. Collisions only cost speed.
type Hasher = foldhash::quality::FixedState;
type At = (Space, Key);

/// Identifies one generation of one replica's state. Never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Space(u64);

/// An account's live sessions with their connection numbers.
#[derive(Clone)]
struct Roll {
    set_version: u64,
    locked_at_ms: Option<u64>,
    /// A primary and four companions fit inline.
    live: SmallVec<[(SessionId, u64); 5]>,
}

impl Roll {
    fn of(account: &Account) -> Self {
        let live = account.sessions.iter().map(|session| (session.id, session.connection_number())).collect();
        Self { set_version: account.set_version, locked_at_ms: account.locked_at_ms, live }
    }

    fn glance(&self, session: SessionId) -> Glance {
        let connection = self.live.iter().find(|(id, _)| *id == session).map(|(_, connection)| *connection);
        Glance { set_version: self.set_version, locked_at_ms: self.locked_at_ms, connection }
    }
}

pub struct Records {
    cache: Cache<At, Arc<Record>, Weight, Hasher>,
    rolls: Cache<(Space, AccountId), Roll, Weight, Hasher>,
    spaces: AtomicU64,
}

impl Default for Records {
    fn default() -> Self {
        let cache = Cache::with(RECORDS, BYTES_MAX, Weight, Hasher::default(), DefaultLifecycle::default());
        let rolls = Cache::with(RECORDS, ROLL_BYTES_MAX, Weight, Hasher::default(), DefaultLifecycle::default());
        Self { cache, rolls, spaces: AtomicU64::new(0) }
    }
}

impl Records {
    /// Allocates an empty namespace.
    pub fn space(&self) -> Space {
        Space(self.spaces.fetch_add(1, Ordering::Relaxed))
    }

    /// Applies committed changes. The caller must exclude readers of the namespace meanwhile.
    pub fn committed(&self, space: Space, changes: Vec<Change>) {
        for (key, record) in changes {
            if let Key::Account(id) = &key {
                self.forget_roll(space, id);
            }
            match record {
                Some(record) if is_kept(&key) => self.cache.insert((space, key), Arc::new(record)),
                None if is_kept(&key) => {
                    self.cache.remove(&(space, key));
                }
                _ => {}
            }
        }
    }

    fn forget_roll(&self, space: Space, id: &AccountId) {
        #[cfg(kindred_mutants)]
        if kindred_core::mutants::is("roll-outlives-a-change") {
            return;
        }
        self.rolls.remove(&(space, id.clone()));
    }
}

/// Only keys that are likely to be read again soon are cached.
fn is_kept(key: &Key) -> bool {
    matches!(key, Key::Shard | Key::RegionKeys | Key::Directory(_) | Key::Account(_) | Key::Ticket(_))
}

/// Estimates the memory of a record, with its key.
#[derive(Clone)]
struct Weight;

impl Weighter<At, Arc<Record>> for Weight {
    fn weight(&self, _: &At, record: &Arc<Record>) -> u64 {
        const PLAIN: usize = 1024;
        const SESSION: usize = 512;
        const PAST: usize = 160;
        let bytes = match record.as_ref() {
            Record::Account(account) => PLAIN + SESSION * account.sessions.len() + PAST * account.past.len(),
            Record::Ticket(Ticket {
                state: TicketState::Approved { envelope, .. } | TicketState::Linked { envelope, .. },
                ..
            }) => PLAIN + envelope.len(),
            _ => PLAIN,
        };
        bytes as u64
    }
}

impl Weighter<(Space, AccountId), Roll> for Weight {
    fn weight(&self, _: &(Space, AccountId), roll: &Roll) -> u64 {
        const PLAIN: usize = 256;
        let beside = if roll.live.spilled() { size_of_val(roll.live.as_slice()) } else { 0 };
        (PLAIN + beside) as u64
    }
}

/// A read-through view of stored state.
pub struct CachedView<'a> {
    stored: StateView<'a>,
    records: &'a Records,
    space: Space,
}

impl<'a> CachedView<'a> {
    /// `space` must be the namespace of `stored`.
    pub fn new(stored: StateView<'a>, records: &'a Records, space: Space) -> Self {
        Self { stored, records, space }
    }

    /// The underlying view, bypassing the cache.
    pub fn stored(&self) -> StateView<'a> {
        self.stored
    }

    /// Reads a cacheable key, filling the cache on a miss.
    fn kept(&self, key: &Key) -> Result<Option<Arc<Record>>, ReadError> {
        let at = (self.space, key.clone());
        if let Some(record) = self.records.cache.get(&at) {
            return Ok(Some(record));
        }
        let found = self.stored.get(key)?.map(Arc::new);
        if let Some(record) = &found {
            self.records.cache.insert(at, record.clone());
        }
        Ok(found)
    }
}

impl View for CachedView<'_> {
    fn get(&self, key: &Key) -> Result<Option<Record>, ReadError> {
        if !is_kept(key) {
            return self.stored.get(key);
        }
        Ok(self.kept(key)?.map(Arc::unwrap_or_clone))
    }

    fn look_at_account(&self, id: &AccountId, look: &mut dyn FnMut(&Account)) -> Result<(), ReadError> {
        if let Some(Record::Account(account)) = self.kept(&Key::Account(id.clone()))?.as_deref() {
            look(account);
        }
        Ok(())
    }

    fn glance(&self, id: &AccountId, session: SessionId) -> Result<Option<Glance>, ReadError> {
        let at = (self.space, id.clone());
        if let Some(roll) = self.records.rolls.get(&at) {
            return Ok(Some(roll.glance(session)));
        }
        let mut found = None;
        self.look_at_account(id, &mut |account| {
            found = Glance::at(account, session).inspect(|_| self.records.rolls.insert(at.clone(), Roll::of(account)));
        })?;
        Ok(found)
    }

    fn timers(&self, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError> {
        self.stored.timers(until_ms, limit)
    }

    fn outbox(&self, from: u64, limit: usize) -> Result<Vec<OutboxItem>, ReadError> {
        self.stored.outbox(from, limit)
    }

    fn accounts(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<Account>, ReadError> {
        self.stored.accounts(after, limit)
    }

    fn ended_by_key(&self, account: &AccountId, key: &DeviceKey) -> Result<Option<SessionId>, ReadError> {
        self.stored.ended_by_key(account, key)
    }

    fn key_marks(&self, account: &AccountId, limit: usize) -> Result<Vec<(Digest, SessionId)>, ReadError> {
        self.stored.key_marks(account, limit)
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

    fn belongings(&self, account: &AccountId, limit: usize) -> Result<Vec<(Key, Record)>, ReadError> {
        self.stored.belongings(account, limit)
    }

    fn revoked(&self, after: u64, limit: usize) -> Result<Vec<(u64, Revoked)>, ReadError> {
        self.stored.revoked(after, limit)
    }

    fn suspensions(
        &self,
        after: Option<&AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, Vec<Suspension>)>, ReadError> {
        self.stored.suspensions(after, limit)
    }
}
