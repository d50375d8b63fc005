//! Cache of each account's home region. An entry is only a hint: a stale one costs one directory shard lookup.

use foldhash::quality::FixedState;
use kindred_core::id::{AccountId, RegionIndex};
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, UnitWeighter};

const ACCOUNTS_MAX: usize = 131_072;
/// Number of cache partitions. Fixed, like the hasher, so that a simulation evicts the same entries on every machine.
const SHARDS: usize = 16;

pub(crate) struct HomeCache(Cache<AccountId, RegionIndex, UnitWeighter, FixedState>);

impl Default for HomeCache {
    #[expect(clippy::expect_used, reason = "the options are constants")]
    fn default() -> Self {
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .estimated_items_capacity(ACCOUNTS_MAX)
            .weight_capacity(ACCOUNTS_MAX as u64)
            .build()
            .expect("both capacities are set");
        Self(Cache::with_options(options, UnitWeighter, FixedState::default(), DefaultLifecycle::default()))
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
