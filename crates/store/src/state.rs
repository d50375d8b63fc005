//! Connects core to the engine: [`StateView`] reads a shard's state, and [`writes`] turns changes into a batch.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use kindred_core::account::event_log::{EventBatch, HeldEvent};
use kindred_core::account::lifetime::WALL_TIMERS_FROM_MS;
use kindred_core::account::suspension::Suspension;
use kindred_core::id::{AccountId, Digest, PublicKey, SessionId, ShardId, TicketId};
use kindred_core::model::{Account, Deletion, RevocationBatch, Stub, TicketOutcome, Tombstone};
use kindred_core::outcome::OutboxItem;
use kindred_core::state::{Change, Key, ReadError, Record, Timer, View, key_hash};

use crate::codec::{self, Malformed};
use crate::engine::{self, Batch, Column, Read, Write};
use crate::keys::{self, KeyRange};

/// A view of one generation of a shard's state.
///
/// Only a view over [`crate::engine::Engine::snapshot`] is consistent across reads. The state machine may read the live
/// engine, because it is the shard's only writer.
#[derive(Clone, Copy)]
pub struct StateView<'a> {
    read: &'a dyn Read,
    shard: ShardId,
    generation: u32,
}

impl<'a> StateView<'a> {
    pub fn new(read: &'a dyn Read, shard: ShardId, generation: u32) -> Self {
        Self { read, shard, generation }
    }

    /// Up to `limit` keys of any kind, in order, starting after `after`.
    pub fn keys(&self, after: Option<&Key>, limit: usize) -> Result<Vec<Key>, ReadError> {
        let (first, to) = keys::state_range(self.shard, self.generation);
        let from = after.map_or(first, |key| [keys::state(self.shard, self.generation, key), vec![0]].concat());
        self.keys_in((from, to), limit)
    }

    fn keys_in(&self, (from, to): KeyRange, limit: usize) -> Result<Vec<Key>, ReadError> {
        let pairs = self.read.scan(Column::State, &from, &to, limit).map_err(engine_error)?;
        pairs.iter().map(|(key, _)| Ok(keys::parse_state(key).map_err(decode_error)?.2)).collect()
    }

    /// Like [`View::timers`], without the timers that are due before `from_ms`.
    pub fn timers_between(&self, from_ms: u64, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError> {
        let range = keys::timers_range(self.shard, self.generation, from_ms, until_ms);
        self.select(range, limit, "unexpected record among the timers", |pair| match pair {
            (Key::Timer(due_ms, timer), _) => Some((due_ms, timer)),
            _ => None,
        })
    }

    /// Reads a range whose records must all be accepted by `pick`.
    fn select<T>(
        &self,
        range: KeyRange,
        limit: usize,
        error: &'static str,
        pick: fn((Key, Record)) -> Option<T>,
    ) -> Result<Vec<T>, ReadError> {
        let all = self.range(range, limit)?.into_iter();
        all.map(|pair| pick(pair).ok_or_else(|| decode_error(Malformed(error)))).collect()
    }

    fn range(&self, (from, to): KeyRange, limit: usize) -> Result<Vec<(Key, Record)>, ReadError> {
        let pairs = self.read.scan(Column::State, &from, &to, limit).map_err(engine_error)?;
        pairs
            .into_iter()
            .map(|(key, value)| {
                let (_, _, key) = keys::parse_state(&key).map_err(decode_error)?;
                let record = codec::decode_record(&key, &value).map_err(decode_error)?;
                Ok((key, record))
            })
            .collect()
    }
}

impl View for StateView<'_> {
    fn get(&self, key: &Key) -> Result<Option<Record>, ReadError> {
        let value =
            self.read.get(Column::State, &keys::state(self.shard, self.generation, key)).map_err(engine_error)?;
        value.map(|value| codec::decode_record(key, &value).map_err(decode_error)).transpose()
    }

    fn timers(&self, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError> {
        self.timers_between(0, until_ms, limit)
    }

    fn wall_timers(&self, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError> {
        if until_ms < WALL_TIMERS_FROM_MS {
            return Ok(Vec::new());
        }
        self.timers_between(WALL_TIMERS_FROM_MS, until_ms, limit)
    }

    fn outbox(&self, from: u64, limit: usize) -> Result<Vec<OutboxItem>, ReadError> {
        let range = keys::outbox_range(self.shard, self.generation, from);
        self.select(range, limit, "unexpected record in the outbox", |pair| match pair {
            (_, Record::Outbox(item)) => Some(item),
            _ => None,
        })
    }

    fn accounts(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<Account>, ReadError> {
        let range = keys::accounts_range(self.shard, self.generation, after);
        self.select(range, limit, "unexpected record among the accounts", |pair| match pair {
            (_, Record::Account(account)) => Some(Arc::unwrap_or_clone(account)),
            _ => None,
        })
    }

    fn account_ids(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<AccountId>, ReadError> {
        let keys = self.keys_in(keys::accounts_range(self.shard, self.generation, after), limit)?;
        Ok(keys.into_iter().filter_map(|key| if let Key::Account(id) = key { Some(id) } else { None }).collect())
    }

    fn deletions(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<(AccountId, Deletion)>, ReadError> {
        let range = keys::deletions_after(self.shard, self.generation, after);
        self.select(range, limit, "unexpected record among the deleted accounts", |pair| match pair {
            (Key::Deleted(account), Record::Deleted(deletion)) => Some((account, deletion)),
            _ => None,
        })
    }

    fn stubs(&self, account: &AccountId, limit: usize) -> Result<Vec<Stub>, ReadError> {
        let range = keys::stubs_range(self.shard, self.generation, account);
        self.select(range, limit, "unexpected record among the stubs", |pair| match pair {
            (_, Record::Stub(stub)) => Some(stub),
            _ => None,
        })
    }

    fn outcomes(&self, account: &AccountId, limit: usize) -> Result<Vec<(TicketId, TicketOutcome)>, ReadError> {
        let range = keys::outcomes_range(self.shard, self.generation, account);
        self.select(range, limit, "unexpected record among the outcomes", |pair| match pair {
            (Key::Outcome(_, ticket), Record::Outcome(outcome)) => Some((ticket, outcome)),
            _ => None,
        })
    }

    fn ended_by_key(&self, account: &AccountId, key: &PublicKey) -> Result<Option<SessionId>, ReadError> {
        let index = Key::KeyIndex(account.clone(), key_hash(account, key));
        let Some(Record::KeyIndex(session)) = self.get(&index)? else { return Ok(None) };
        let exists = |key: &Key| self.get(key).map(|found| found.is_some());
        if exists(&Key::Tombstone(account.clone(), session))? || exists(&Key::Stub(account.clone(), session))? {
            return Ok(Some(session));
        }
        // An ended session always keeps a tombstone or stub. A missing one must not look like an unknown key.
        Err(decode_error(Malformed("the device key index names a session with no tombstone or stub")))
    }

    fn key_hashes(&self, account: &AccountId, limit: usize) -> Result<Vec<(Digest, SessionId)>, ReadError> {
        let range = keys::key_index_range(self.shard, self.generation, account);
        self.select(range, limit, "unexpected record in the device key index", |pair| match pair {
            (Key::KeyIndex(_, hash), Record::KeyIndex(session)) => Some((hash, session)),
            _ => None,
        })
    }

    fn tombstones(&self, account: &AccountId, limit: usize) -> Result<Vec<Tombstone>, ReadError> {
        let range = keys::tombstones_range(self.shard, self.generation, account);
        self.select(range, limit, "unexpected record among the tombstones", |pair| match pair {
            (_, Record::Tombstone(tombstone)) => Some(tombstone),
            _ => None,
        })
    }

    fn account_records(&self, account: &AccountId, limit: usize) -> Result<Vec<(Key, Record)>, ReadError> {
        let mut all = Vec::new();
        for range in keys::account_record_ranges(self.shard, self.generation, account) {
            all.extend(self.range(range, limit.saturating_sub(all.len()))?);
        }
        Ok(all)
    }

    fn records(&self, range: RangeInclusive<Key>, limit: usize) -> Result<Vec<(Key, Record)>, ReadError> {
        let from = keys::state(self.shard, self.generation, range.start());
        let to = [keys::state(self.shard, self.generation, range.end()), vec![0]].concat();
        self.range((from, to), limit)
    }

    fn revoked(&self, after: u64, limit: usize) -> Result<Vec<(u64, RevocationBatch)>, ReadError> {
        let range = keys::revoked_range(self.shard, self.generation, after);
        self.select(range, limit, "unexpected record among the revocations", |pair| match pair {
            (Key::Revoked(log_index), Record::Revoked(revoked)) => Some((log_index, revoked)),
            _ => None,
        })
    }

    fn events(&self, after: u64, limit: usize) -> Result<Vec<EventBatch>, ReadError> {
        let range = keys::events_range(self.shard, self.generation, after);
        self.select(range, limit, "unexpected record among the events", |pair| match pair {
            (_, Record::Events(batch)) => Some(batch),
            _ => None,
        })
    }

    fn held_events(&self, endpoint: Digest, after: u64, limit: usize) -> Result<Vec<HeldEvent>, ReadError> {
        let range = keys::held_events_range(self.shard, self.generation, endpoint, after);
        self.select(range, limit, "unexpected record among the held events", |pair| match pair {
            (Key::HeldEvent(_, number), Record::HeldEvent(event)) => Some((number, event)),
            _ => None,
        })
    }

    fn suspensions(
        &self,
        after: Option<&AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, Vec<Suspension>)>, ReadError> {
        let range = keys::suspensions_range(self.shard, self.generation, after);
        self.select(range, limit, "unexpected record among the suspensions", |pair| match pair {
            (Key::Suspensions(account), Record::Suspensions(all)) => Some((account, all)),
            _ => None,
        })
    }
}

fn engine_error(error: engine::Error) -> ReadError {
    ReadError { what: error.to_string(), is_corrupt: matches!(error, engine::Error::Corrupt(_)) }
}

fn decode_error(malformed: Malformed) -> ReadError {
    ReadError { what: malformed.to_string(), is_corrupt: malformed.is_corruption() }
}

/// Converts an entry's changes to writes and updates the device key index. The caller adds the applied index.
///
/// Changes are in key order, not event order. If one entry ends two sessions with the same key, the index names the one
/// with the greater `set_version`. An explicit index change overrides any tombstone.
pub fn writes(shard: ShardId, generation: u32, changes: &[Change]) -> Batch {
    let mut batch = Batch::with_capacity(changes.len() + 1);
    let mut ended: BTreeMap<(&AccountId, Digest), &Tombstone> = BTreeMap::new();
    for (key, record) in changes {
        let at = keys::state(shard, generation, key);
        let Some(record) = record else {
            batch.push(Write::Delete(Column::State, at));
            continue;
        };
        batch.push(Write::Put(Column::State, at, codec::encode_record(record)));
        match (key, record) {
            (Key::Tombstone(account, _), Record::Tombstone(tombstone)) => {
                let hash = key_hash(account, &tombstone.session.device_key);
                let latest = ended.entry((account, hash)).or_insert(tombstone);
                if latest.set_version <= tombstone.set_version {
                    *latest = tombstone;
                }
            }
            // Index keys sort after tombstones.
            (Key::KeyIndex(account, hash), _) => {
                ended.remove(&(account, *hash));
            }
            _ => {}
        }
    }
    for ((account, hash), tombstone) in ended {
        let at = keys::state(shard, generation, &Key::KeyIndex(account.clone(), hash));
        let session = Record::KeyIndex(tombstone.session.id);
        batch.push(Write::Put(Column::State, at, codec::encode_record(&session)));
    }
    batch
}
