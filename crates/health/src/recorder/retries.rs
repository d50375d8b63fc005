//! Bounded collections that turn a stream of refused calls into attempts that count once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::limits::{FOLLOWED_MAX, GRACE_ERRORS_MAX, RECENT_KEYS_MAX, RETRY_GRACE_MS};

/// The keys that were inserted within a fixed time.
pub struct RecentKeys {
    kept_ms: u64,
    keys: BTreeSet<u64>,
    /// Each key after its expiry time, oldest first.
    expiries: VecDeque<(u64, u64)>,
}

impl RecentKeys {
    pub fn new(kept_ms: u64) -> Self {
        Self { kept_ms, keys: BTreeSet::new(), expiries: VecDeque::new() }
    }

    pub fn contains(&mut self, now_ms: u64, key: u64) -> bool {
        while self.expiries.front().is_some_and(|(expires_ms, _)| *expires_ms <= now_ms) {
            self.forget_oldest();
        }
        self.keys.contains(&key)
    }

    /// Returns false for a repeat. A repeat does not extend the key's life, so a lasting fault stays visible.
    pub fn insert(&mut self, now_ms: u64, key: u64) -> bool {
        if self.contains(now_ms, key) {
            return false;
        }
        if self.keys.len() >= RECENT_KEYS_MAX {
            self.forget_oldest();
        }
        self.expiries.push_back((now_ms + self.kept_ms, key));
        self.keys.insert(key)
    }

    fn forget_oldest(&mut self) {
        if let Some((_, key)) = self.expiries.pop_front() {
            self.keys.remove(&key);
        }
    }
}

/// The values of the last [`FOLLOWED_MAX`] keys that were added.
pub struct RecentValues<K, V> {
    /// Each value after the number of its addition.
    values: BTreeMap<K, (u64, V)>,
    order: BTreeMap<u64, K>,
}

impl<K, V> Default for RecentValues<K, V> {
    fn default() -> Self {
        Self { values: BTreeMap::new(), order: BTreeMap::new() }
    }
}

impl<K: Ord + Clone, V: Default> RecentValues<K, V> {
    pub fn get(&self, key: &K) -> Option<&V> {
        self.values.get(key).map(|(_, value)| value)
    }

    /// Adds the key if it is new.
    pub fn entry(&mut self, key: K) -> &mut V {
        let number = self.order.last_key_value().map_or(0, |(last, _)| last + 1);
        if !self.values.contains_key(&key) {
            self.order.insert(number, key.clone());
            if self.order.len() > FOLLOWED_MAX
                && let Some((_, oldest)) = self.order.pop_first()
            {
                self.values.remove(&oldest);
            }
        }
        &mut self.values.entry(key).or_insert_with(|| (number, V::default())).1
    }

    pub fn remove(&mut self, key: &K) {
        if let Some((number, _)) = self.values.remove(key) {
            self.order.remove(&number);
        }
    }

    pub fn newest_first(&self) -> impl Iterator<Item = &V> {
        self.order.values().rev().filter_map(|key| self.get(key))
    }
}

/// Like [`RecentValues`], but quicker, because a key cannot be removed.
#[non_exhaustive]
pub struct LatestValues<K, V> {
    values: BTreeMap<K, V>,
    order: VecDeque<K>,
}

impl<K, V> Default for LatestValues<K, V> {
    fn default() -> Self {
        Self { values: BTreeMap::new(), order: VecDeque::new() }
    }
}

impl<K: Ord + Copy, V> LatestValues<K, V> {
    pub fn get(&self, key: &K) -> Option<&V> {
        self.values.get(key)
    }

    pub fn insert(&mut self, key: K, value: V) {
        if self.values.insert(key, value).is_some() {
            return;
        }
        if self.order.len() >= FOLLOWED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.values.remove(&oldest);
        }
        self.order.push_back(key);
    }
}

/// Retryable errors in their grace period, at most one for each key.
pub struct GraceQueue<T> {
    items: BTreeMap<u64, (u64, T)>,
    /// Each key after its due time.
    due: BTreeSet<(u64, u64)>,
}

impl<T> Default for GraceQueue<T> {
    fn default() -> Self {
        Self { items: BTreeMap::new(), due: BTreeSet::new() }
    }
}

impl<T> GraceQueue<T> {
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub fn get(&self, key: u64) -> Option<&T> {
        self.items.get(&key).map(|(_, item)| item)
    }

    /// Starts a grace period, unless the key has one. At the limit, returns the oldest item before it is due.
    pub fn defer(&mut self, now_ms: u64, key: u64, item: T) -> Option<T> {
        if self.items.contains_key(&key) {
            return None;
        }
        let oldest = if self.items.len() >= GRACE_ERRORS_MAX { self.take_due(u64::MAX) } else { None };
        self.items.insert(key, (now_ms + RETRY_GRACE_MS, item));
        self.due.insert((now_ms + RETRY_GRACE_MS, key));
        oldest
    }

    pub fn remove(&mut self, key: u64) -> Option<T> {
        let (due_ms, item) = self.items.remove(&key)?;
        self.due.remove(&(due_ms, key));
        Some(item)
    }

    /// Removes the oldest item if its grace period has ended.
    pub fn take_due(&mut self, now_ms: u64) -> Option<T> {
        let (_, key) = self.due.first().copied().filter(|(due_ms, _)| *due_ms <= now_ms)?;
        self.remove(key)
    }
}
