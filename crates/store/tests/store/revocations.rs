//! Ordering and golden tests for the revocation feed.

use kindred_core::id::ShardId;
use kindred_core::state::{Change, Key, Record, Shard, Timer, View as _};
use kindred_core::state_machine::memory::Memory;
use kindred_store::engine::{Durability, Engine as _};
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};
use kindred_store::{codec, keys};

use crate::samples;
use crate::support::{Golden, check_record};

const GOLDEN: &str = include_str!("golden_revoked.txt");

#[test]
fn entries_are_paged_in_log_order() {
    let engine = SimEngine::new();
    let mut memory = Memory::default();
    let record = |log_index| (Key::Revoked(log_index), Some(Record::Revoked(samples::revoked())));
    let changes: Vec<Change> = [2, 255, 256, u64::MAX].map(record).into();
    for (shard, generation) in [(6, 0), (7, 0), (7, 1), (8, 0)] {
        engine.commit(writes(ShardId(shard), generation, &changes), Durability::Buffered).unwrap();
    }
    memory.write(&changes);
    let view = StateView::new(&*engine, ShardId(7), 0);
    for after in [0, 1, 2, 254, 255, u64::MAX - 1, u64::MAX] {
        for limit in [0, 1, 100] {
            assert_eq!(view.revoked(after, limit).unwrap(), memory.revoked(after, limit).unwrap(), "{after} {limit}");
        }
    }
    let indexes: Vec<_> = view.revoked(2, 9).unwrap().into_iter().map(|(log_index, _)| log_index).collect();
    assert_eq!(indexes, [255, 256, u64::MAX]);
}

#[test]
fn matches_golden_file() {
    let key = Key::Revoked(258);
    let timer = Key::Timer(1, Timer::RevokedRemoval(258));
    assert!(
        keys::state(ShardId(1), 1, &key) > keys::state(ShardId(1), 1, &Key::RegionKeys),
        "key order must match core"
    );
    let record = codec::encode_record(&Record::Revoked(samples::revoked()));
    assert_eq!(codec::decode_record(&key, &record), Ok(Record::Revoked(samples::revoked())));
    let shard = Record::Shard(Shard { time_ms: 1, next_effect: 2, last_revoked: 3, ..Default::default() });
    check_record(&Key::Shard, shard.clone());
    let mut golden = Golden::default();
    golden.add("key", &keys::state(ShardId(1), 1, &key));
    golden.add("timer", &keys::state(ShardId(1), 1, &timer));
    golden.add("record", &record);
    golden.add("shard", &codec::encode_record(&shard));
    golden.check(GOLDEN);
}
