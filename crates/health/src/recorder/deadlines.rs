//! Attempts at the steps whose losses are silences.
//!
//! Such an attempt counts at its deadline, even if it succeeded at once. Otherwise the last window before a quiet night
//! would hold only the losses.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::FOLLOWED_MAX;

pub struct Deadlines<K, T> {
    attempts: BTreeMap<K, Box<T>>,
    due: BTreeSet<(u64, K)>,
}

impl<K, T> Default for Deadlines<K, T> {
    fn default() -> Self {
        Self { attempts: BTreeMap::new(), due: BTreeSet::new() }
    }
}

impl<K: Ord + Copy, T> Deadlines<K, T> {
    /// Beyond the limit, an attempt is not counted.
    pub fn insert(&mut self, key: K, due_ms: u64, attempt: T) {
        if self.attempts.len() < FOLLOWED_MAX && self.attempts.insert(key, Box::new(attempt)).is_none() {
            self.due.insert((due_ms, key));
        }
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut T> {
        self.attempts.get_mut(key).map(Box::as_mut)
    }

    /// Removes an attempt whose deadline has passed, and returns it after that deadline and its key.
    pub fn take_due(&mut self, now_ms: u64) -> Option<(u64, K, T)> {
        self.due.first().filter(|(due_ms, _)| *due_ms <= now_ms)?;
        let (due_ms, key) = self.due.pop_first()?;
        Some((due_ms, key, *self.attempts.remove(&key)?))
    }
}
