//! In-memory shard state for tests, the log checker and the preview of a disaster recovery.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use crate::account::event_log::{EventBatch, HeldEvent};
use crate::account::suspension::Suspension;
use crate::id::{AccountId, Digest, PublicKey, SessionId, TicketId};
use crate::model::{Account, Deletion, RevocationBatch, Stub, TicketOutcome, Tombstone};
use crate::outcome::OutboxItem;
use crate::state::{Change, Key, ReadError, Record, Timer, View, key_hash, record};

/// A [`View`] that keeps all of a shard's records in an ordered map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    pub records: BTreeMap<Key, Record>,
    /// Index for [`View::ended_by_key`]: the `set_version` at which the session ended, and its id.
    keys: BTreeMap<(AccountId, Digest), (u64, SessionId)>,
}

impl Memory {
    /// Applies the writes of one entry.
    pub fn write(&mut self, changes: &[Change]) {
        for (key, record) in changes {
            match (key, record) {
                // Overrides this entry's tombstones; any later tombstone overrides it.
                (Key::KeyIndex(account, hash), Some(Record::KeyIndex(session))) => {
                    self.keys.insert((account.clone(), *hash), (0, *session));
                    continue;
                }
                (Key::KeyIndex(account, hash), None) => {
                    self.keys.remove(&(account.clone(), *hash));
                }
                (Key::Tombstone(account, session), Some(Record::Tombstone(tombstone))) => {
                    let at = (account.clone(), key_hash(account, &tombstone.session.device_key));
                    let latest = self.keys.entry(at).or_insert((tombstone.set_version, *session));
                    if latest.0 <= tombstone.set_version {
                        *latest = (tombstone.set_version, *session);
                    }
                }
                _ => {}
            }
            match record {
                Some(record) => self.records.insert(key.clone(), record.clone()),
                None => self.records.remove(key),
            };
        }
    }
}

impl View for Memory {
    fn get(&self, key: &Key) -> Result<Option<Record>, ReadError> {
        Ok(self.records.get(key).cloned())
    }

    fn timers(&self, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError> {
        let due = self.records.keys().filter_map(|key| match key {
            Key::Timer(due_ms, timer) if *due_ms <= until_ms => Some((*due_ms, timer.clone())),
            _ => None,
        });
        Ok(due.take(limit).collect())
    }

    fn wall_timers(&self, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError> {
        let due = self.timers(until_ms, usize::MAX)?.into_iter();
        Ok(due.filter(|(due_ms, _)| *due_ms >= crate::account::lifetime::WALL_TIMERS_FROM_MS).take(limit).collect())
    }

    fn outbox(&self, from: u64, limit: usize) -> Result<Vec<OutboxItem>, ReadError> {
        let items =
            self.records.range(Key::Outbox(from)..=Key::Outbox(u64::MAX)).filter_map(|(_, record)| match record {
                Record::Outbox(item) => Some(item.clone()),
                _ => None,
            });
        Ok(items.take(limit).collect())
    }

    fn accounts(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<Account>, ReadError> {
        let all = self.records.values().filter_map(|record| match record {
            Record::Account(account) => Some(account.as_ref()),
            _ => None,
        });
        Ok(all.filter(|account| after.is_none_or(|after| account.id > *after)).take(limit).cloned().collect())
    }

    fn deletions(&self, after: Option<&AccountId>, limit: usize) -> Result<Vec<(AccountId, Deletion)>, ReadError> {
        let all = self.records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Deleted(account), Record::Deleted(deletion)) => Some((account.clone(), *deletion)),
            _ => None,
        });
        Ok(all.filter(|(account, _)| after.is_none_or(|after| account > after)).take(limit).collect())
    }

    fn stubs(&self, account: &AccountId, limit: usize) -> Result<Vec<Stub>, ReadError> {
        let all = self.records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Stub(of, _), Record::Stub(stub)) if of == account => Some(*stub),
            _ => None,
        });
        Ok(all.take(limit).collect())
    }

    fn outcomes(&self, account: &AccountId, limit: usize) -> Result<Vec<(TicketId, TicketOutcome)>, ReadError> {
        let all = self.records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Outcome(of, ticket), Record::Outcome(outcome)) if of == account => Some((*ticket, outcome.clone())),
            _ => None,
        });
        Ok(all.take(limit).collect())
    }

    fn ended_by_key(&self, account: &AccountId, key: &PublicKey) -> Result<Option<SessionId>, ReadError> {
        Ok(self.keys.get(&(account.clone(), key_hash(account, key))).map(|(_, session)| *session))
    }

    fn key_hashes(&self, account: &AccountId, limit: usize) -> Result<Vec<(Digest, SessionId)>, ReadError> {
        let all = self.keys.iter().filter(|((of, _), _)| of == account);
        Ok(all.map(|((_, hash), (_, session))| (*hash, *session)).take(limit).collect())
    }

    fn tombstones(&self, account: &AccountId, limit: usize) -> Result<Vec<Tombstone>, ReadError> {
        let from = Key::Tombstone(account.clone(), SessionId([0; 16]));
        let to = Key::Tombstone(account.clone(), SessionId([0xFF; 16]));
        let found = self.records.range(from..=to).filter_map(|(_, record)| match record {
            Record::Tombstone(tombstone) => Some(tombstone.clone()),
            _ => None,
        });
        Ok(found.take(limit).collect())
    }

    fn account_records(&self, account: &AccountId, limit: usize) -> Result<Vec<(Key, Record)>, ReadError> {
        let kept = self.records.iter().filter(|(key, _)| key.belongs_to() == Some(account));
        let kept = kept.map(|(key, record)| (key.clone(), record.clone()));
        let hashes = self.keys.iter().filter(|((of, _), _)| of == account);
        let hashes =
            hashes.map(|((of, hash), (_, session))| (Key::KeyIndex(of.clone(), *hash), Record::KeyIndex(*session)));
        let mut all: Vec<_> = kept.chain(hashes).collect();
        all.sort_by(|a, b| a.0.cmp(&b.0));
        all.truncate(limit);
        Ok(all)
    }

    fn records(&self, range: RangeInclusive<Key>, limit: usize) -> Result<Vec<(Key, Record)>, ReadError> {
        let hashes = self.keys.iter();
        let hashes =
            hashes.map(|((of, hash), (_, session))| (Key::KeyIndex(of.clone(), *hash), Record::KeyIndex(*session)));
        let mut all: Vec<_> = hashes.filter(|(key, _)| range.contains(key)).take(limit).collect();
        all.extend(self.records.range(range).take(limit).map(|(key, record)| (key.clone(), record.clone())));
        all.sort_by(|a, b| a.0.cmp(&b.0));
        all.truncate(limit);
        Ok(all)
    }

    fn revoked(&self, after: u64, limit: usize) -> Result<Vec<(u64, RevocationBatch)>, ReadError> {
        let range = (Bound::Excluded(Key::Revoked(after)), Bound::Included(Key::Revoked(u64::MAX)));
        let all = self.records.range(range).filter_map(|(key, record)| match (key, record) {
            (Key::Revoked(log_index), Record::Revoked(revoked)) => Some((*log_index, revoked.clone())),
            _ => None,
        });
        Ok(all.take(limit).collect())
    }

    fn events(&self, after: u64, limit: usize) -> Result<Vec<EventBatch>, ReadError> {
        let range = (Bound::Excluded(Key::Events(after)), Bound::Included(Key::Events(u64::MAX)));
        Ok(self.records.range(range).filter_map(|(_, it)| record!(Events, Some(it))).take(limit).cloned().collect())
    }

    fn held_events(&self, endpoint: Digest, after: u64, limit: usize) -> Result<Vec<HeldEvent>, ReadError> {
        let range =
            (Bound::Excluded(Key::HeldEvent(endpoint, after)), Bound::Included(Key::HeldEvent(endpoint, u64::MAX)));
        let all = self.records.range(range).filter_map(|pair| match pair {
            (Key::HeldEvent(_, number), Record::HeldEvent(event)) => Some((*number, event.clone())),
            _ => None,
        });
        Ok(all.take(limit).collect())
    }

    fn suspensions(
        &self,
        after: Option<&AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, Vec<Suspension>)>, ReadError> {
        let all = self.records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Suspensions(account), Record::Suspensions(all)) => Some((account.clone(), all.clone())),
            _ => None,
        });
        Ok(all.filter(|(account, _)| after.is_none_or(|after| account > after)).take(limit).collect())
    }
}
