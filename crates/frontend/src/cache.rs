//! A bounded cache that evicts the same entries on every machine, as the simulator needs.

use std::hash::Hash;

use foldhash::quality::FixedState;
use quick_cache::sync::DefaultLifecycle;
use quick_cache::{OptionsBuilder, UnitWeighter};

/// The library's default depends on the number of cores.
const PARTITIONS: usize = 16;

pub(crate) type Cache<K, V> = quick_cache::sync::Cache<K, V, UnitWeighter, FixedState>;

#[expect(clippy::expect_used, reason = "the builder fails only without a capacity")]
pub(crate) fn new<K: Eq + Hash, V: Clone>(entries_max: usize) -> Cache<K, V> {
    let options = OptionsBuilder::new()
        .shards(PARTITIONS)
        .estimated_items_capacity(entries_max)
        .weight_capacity(entries_max as u64)
        .build()
        .expect("both capacities are set");
    Cache::with_options(options, UnitWeighter, FixedState::default(), DefaultLifecycle::default())
}
