//! Bounded memories of what has happened lately, for health and for support.

use std::hash::Hash;
use std::num::NonZeroUsize;

use kindred_health::limits::FOLLOWED_MAX;
use lru::LruCache;

/// Holds the last [`FOLLOWED_MAX`] keys. Its memory grows only with its use.
pub(crate) fn latest<K: Hash + Eq, V>() -> LruCache<K, V> {
    let mut cache = LruCache::unbounded();
    cache.resize(NonZeroUsize::new(FOLLOWED_MAX).unwrap_or(NonZeroUsize::MIN));
    cache
}

/// The keys that were inserted within `KEPT_MS`, each with its time.
pub(crate) struct RecentKeys<const KEPT_MS: u64>(LruCache<u64, u64>);

impl<const KEPT_MS: u64> Default for RecentKeys<KEPT_MS> {
    fn default() -> Self {
        Self(latest())
    }
}

impl<const KEPT_MS: u64> RecentKeys<KEPT_MS> {
    pub(crate) fn inserted_ms(&self, now_ms: u64, key: u64) -> Option<u64> {
        self.0.peek(&key).copied().filter(|at_ms| now_ms < at_ms + KEPT_MS)
    }

    pub(crate) fn contains(&self, now_ms: u64, key: u64) -> bool {
        self.inserted_ms(now_ms, key).is_some()
    }

    /// Returns false for a repeat. A repeat does not extend the key's life, so a lasting fault stays visible.
    pub(crate) fn insert(&mut self, now_ms: u64, key: u64) -> bool {
        let is_new = !self.contains(now_ms, key);
        if is_new {
            self.0.put(key, now_ms);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_new_again_after_its_time_or_at_the_limit() {
        let mut keys = RecentKeys::<100>::default();
        assert_eq!([0, 50, 99, 100, 150].map(|now_ms| keys.insert(now_ms, 7)), [true, false, false, true, false]);
        assert!((0..FOLLOWED_MAX as u64).all(|key| keys.insert(150, 100 + key)));
        assert_eq!((keys.contains(150, 7), keys.contains(150, 100)), (false, true));
    }
}
