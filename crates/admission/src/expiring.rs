//! A bounded map whose entries have an expiry time.

use std::collections::{BTreeMap, BTreeSet};

/// Times are in a unit that the owner chooses.
pub(crate) struct Expiring<K, V> {
    entries: BTreeMap<K, (u64, V)>,
    by_expiry: BTreeSet<(u64, K)>,
    capacity: usize,
}

impl<K: Ord + Clone, V> Expiring<K, V> {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { entries: BTreeMap::new(), by_expiry: BTreeSet::new(), capacity }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|(_, value)| value)
    }

    pub(crate) fn expiry(&self, key: &K) -> Option<u64> {
        self.entries.get(key).map(|(expiry, _)| *expiry)
    }

    pub(crate) fn first_expiry(&self) -> Option<u64> {
        self.by_expiry.first().map(|(expiry, _)| *expiry)
    }

    /// Returns the value that the new one displaced: the key's own, or in a full map the one that expires first.
    pub(crate) fn insert(&mut self, key: K, value: V, expiry: u64) -> Option<V> {
        let displaced = match self.remove(&key) {
            None if self.len() >= self.capacity => self.pop_expired(u64::MAX),
            replaced => replaced,
        };
        self.by_expiry.insert((expiry, key.clone()));
        self.entries.insert(key, (expiry, value));
        displaced
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (key, (expiry, value)) = self.entries.remove_entry(key)?;
        self.by_expiry.remove(&(expiry, key));
        Some(value)
    }

    pub(crate) fn pop_expired(&mut self, now: u64) -> Option<V> {
        let (_, key) = self.by_expiry.first().filter(|(expiry, _)| *expiry <= now)?.clone();
        self.remove(&key)
    }

    pub(crate) fn remove_expired(&mut self, now: u64) {
        while self.pop_expired(now).is_some() {}
    }
}
