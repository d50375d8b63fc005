//! Cache of each account's home region. An entry is only a hint: a stale one costs one directory shard lookup.

use kindred_core::id::{AccountId, RegionIndex};

use crate::cache::{self, Cache};

const ACCOUNTS_MAX: usize = 131_072;

pub(crate) struct HomeCache(Cache<AccountId, RegionIndex>);

impl Default for HomeCache {
    fn default() -> Self {
        Self(cache::new(ACCOUNTS_MAX))
    }
}

impl HomeCache {
    pub(crate) fn get(&self, account: &AccountId) -> Option<RegionIndex> {
        self.0.get(account)
    }

    pub(crate) fn put(&self, account: &AccountId, home: RegionIndex) {
        // Nearly every call confirms a known home, and a read is cheaper than a write.
        if self.get(account) != Some(home) {
            self.0.insert(account.clone(), home);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_bounded_and_keeps_busy_accounts() {
        let cache = HomeCache::default();
        let account = |n: usize| AccountId::new(&n.to_be_bytes()).unwrap();
        for n in 0..2 * ACCOUNTS_MAX {
            cache.put(&account(n), RegionIndex(1));
            assert_eq!(cache.get(&account(0)), Some(RegionIndex(1)));
        }
        assert!(cache.0.len() <= ACCOUNTS_MAX);
    }
}
