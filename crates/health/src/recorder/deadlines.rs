//! Values that each fall due at a time of their own.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::FOLLOWED_MAX;

pub struct Deadlines<K, T> {
    values: BTreeMap<K, (u64, Box<T>)>,
    due: BTreeSet<(u64, K)>,
}

impl<K, T> Default for Deadlines<K, T> {
    fn default() -> Self {
        Self { values: BTreeMap::new(), due: BTreeSet::new() }
    }
}

impl<K: Ord + Clone, T> Deadlines<K, T> {
    /// Returns the value if there is no room for it, or if its key has one already.
    pub fn insert(&mut self, key: K, due_ms: u64, value: T) -> Option<T> {
        if self.values.len() >= FOLLOWED_MAX || self.values.contains_key(&key) {
            return Some(value);
        }
        self.due.insert((due_ms, key.clone()));
        self.values.insert(key, (due_ms, Box::new(value)));
        None
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut T> {
        self.values.get_mut(key).map(|(_, value)| value.as_mut())
    }

    pub fn remove(&mut self, key: &K) -> Option<T> {
        let (due_ms, value) = self.values.remove(key)?;
        self.due.remove(&(due_ms, key.clone()));
        Some(*value)
    }

    /// The earliest deadline and its key, if it has passed.
    pub fn next_due(&self, now_ms: u64) -> Option<(u64, K)> {
        self.due.first().filter(|(due_ms, _)| *due_ms <= now_ms).cloned()
    }

    /// Removes [`Self::next_due`], and returns it with its value.
    pub fn take_due(&mut self, now_ms: u64) -> Option<(u64, K, T)> {
        let (due_ms, key) = self.next_due(now_ms)?;
        self.remove(&key).map(|value| (due_ms, key, value))
    }
}
