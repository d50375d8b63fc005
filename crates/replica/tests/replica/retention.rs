//! Tests how much of a log is kept, and that the timer floor changes no result.

use std::collections::BTreeSet;

use kindred_core::id::ShardId;
use kindred_core::state::{Key, Record, Timer, View as _};
use kindred_replica::raft::purge::{EntrySizes, Retention};
use kindred_replica::state::timer_floor::TimerFloor;
use kindred_store::engine::{Durability, Engine as _};
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const RETENTION: Retention = Retention { entries: 100, bytes: 1_000, lagging_bytes: 5_000 };

/// Entries 1 to `last`, of 100 bytes each.
fn sizes(last: u64) -> EntrySizes {
    let mut sizes = EntrySizes::default();
    (1..=last).for_each(|index| sizes.push(index, 100));
    sizes
}

#[test]
fn default_limits_are_the_documented_ones() {
    assert_eq!(Retention::new(20_000), Retention { entries: 20_000, bytes: 512 << 10, lagging_bytes: 256 << 20 });
    assert_eq!(Retention::new(100), Retention { entries: 100, bytes: 6_400, lagging_bytes: 3_276_800 });
}

#[test]
fn purge_by_size_waits_for_lagging_members_up_to_a_limit() {
    let point = |last, applied, replicated| RETENTION.purge_point(&sizes(last), (1, last), applied, replicated);
    assert_eq!(point(19, 19, 19), None, "too little to free");
    assert_eq!(point(40, 40, 40), Some(30), "every member has everything");
    assert_eq!(point(40, 40, 15), Some(15), "a member lags");
    assert_eq!(point(59, 59, 0), None, "a member is unreachable");
    assert_eq!(point(70, 70, 0), Some(20), "it has missed too much");
    assert_eq!(point(70, 12, 70), Some(12), "the rest is not applied");
}

#[test]
fn purge_by_count_covers_entries_of_unknown_size() {
    let point = |range, applied| RETENTION.purge_point(&EntrySizes::default(), range, applied, 0);
    assert_eq!(point((1, 200), 200), None);
    assert_eq!(point((1, 201), 201), Some(101));
    assert_eq!(point((1, 201), 7), Some(7));
    assert_eq!(point((8, 500), 7), None, "nothing more is applied");
}

#[test]
fn sizes_follow_truncations_and_purges() {
    let mut sizes = sizes(40);
    sizes.purge_through(15);
    assert_eq!(RETENTION.purge_point(&sizes, (16, 40), 40, 24), None, "purged bytes do not count again");
    sizes.truncate_from(31);
    assert_eq!(RETENTION.purge_point(&sizes, (16, 30), 30, 30), None);
    sizes.push(31, 1_000);
    assert_eq!(RETENTION.purge_point(&sizes, (16, 31), 31, 31), Some(30));
    // A snapshot replaces the whole log.
    sizes.purge_through(90);
    (91..=92).for_each(|index| sizes.push(index, 1_000));
    assert_eq!(RETENTION.purge_point(&sizes, (91, 92), 92, 92), Some(91));
}

#[test]
fn timer_floor_changes_no_scan() {
    for seed in 0..50 {
        let mut rng = StdRng::seed_from_u64(seed);
        let engine = SimEngine::new();
        let mut floor = TimerFloor::default();
        let view = StateView::new(&*engine, ShardId(100), 1);
        let mut stored = BTreeSet::<u64>::new();
        for _ in 0..200 {
            let due_ms = rng.random_range(0..40);
            let change = match stored.first().copied().filter(|_| rng.random_bool(0.5)) {
                Some(first) => (stored.take(&first).unwrap(), None),
                None => (stored.replace(due_ms).unwrap_or(due_ms), Some(Record::Timer)),
            };
            let changes = [(Key::Timer(change.0, Timer::RevokedRemoval(1)), change.1)];
            floor.lower(&changes);
            engine.commit(writes(ShardId(100), 1, &changes), Durability::Buffered).unwrap();

            let until_ms = if rng.random_bool(0.1) { u64::MAX } else { rng.random_range(0..40) };
            let limit = rng.random_range(0..4);
            assert_eq!(floor.scan(view, until_ms, limit).unwrap(), view.timers(until_ms, limit).unwrap(), "{seed}");
            let first_ms = stored.first().copied().unwrap_or(u64::MAX);
            assert!(floor.get() <= first_ms, "seed {seed}: the floor hides a timer");
            assert!(limit == 0 || floor.get() >= first_ms.min(until_ms), "seed {seed}: the floor did not rise");
        }
    }
}
