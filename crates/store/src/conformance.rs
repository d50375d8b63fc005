//! The conformance suite for [`Engine`] implementations.

use std::sync::Arc;

use bytes::Bytes;

use crate::engine::Column::{Log, Meta, State};
use crate::engine::Durability::{Buffered, Synced};
use crate::engine::{Batch, Column, Durability, Engine, Error, Pair, Read, Write};

/// Runs the suite and panics on the first violation. `make` returns an empty engine. `reopen` simulates a power loss,
/// which may drop anything that is not durable.
pub fn check<E: Engine>(make: impl Fn() -> Arc<E>, reopen: impl Fn(Arc<E>) -> Arc<E>) {
    new_engine_is_empty(&*make());
    batch_is_applied_in_order(&*make());
    columns_are_independent(&*make());
    scans_are_in_byte_order(&*make());
    scans_respect_bounds_and_limits(&*make());
    last_returns_greatest_key(&*make());
    range_deletion_excludes_end(&*make());
    inverted_range_is_empty(&*make());
    empty_batches_and_values_are_accepted(&*make());
    snapshot_is_isolated(make());
    concurrent_snapshots_see_atomic_batches(&make());
    synced_batches_survive(make(), &reopen);
    sync_persists_buffered_writes(make(), &reopen);
    deletions_survive(make(), &reopen);
    large_batch_is_atomic(make(), &reopen);
}

fn put(column: Column, key: &[u8], value: &[u8]) -> Write {
    Write::Put(column, key.to_vec(), Bytes::copy_from_slice(value))
}

fn delete(column: Column, key: &[u8]) -> Write {
    Write::Delete(column, key.to_vec())
}

fn delete_range(column: Column, from: &[u8], to: &[u8]) -> Write {
    Write::DeleteRange(column, from.to_vec(), to.to_vec())
}

fn ok<T>(what: &str, result: Result<T, Error>) -> T {
    result.unwrap_or_else(|error| panic!("{what} failed: {error}"))
}

fn commit(engine: &dyn Engine, batch: Batch, durability: Durability) {
    ok("commit", engine.commit(batch, durability));
}

fn fill(engine: &dyn Engine, keys: &[&[u8]]) {
    commit(engine, keys.iter().map(|key| put(State, key, key)).collect(), Buffered);
}

fn get(read: &dyn Read, column: Column, key: &[u8]) -> Option<Vec<u8>> {
    ok("get", read.get(column, key)).map(|value| value.to_vec())
}

fn scan(read: &dyn Read, from: &[u8], to: &[u8], limit: usize) -> Vec<Vec<u8>> {
    let pairs: Vec<Pair> = ok("scan", read.scan(State, from, to, limit));
    pairs.into_iter().map(|(key, _)| key).collect()
}

fn last(read: &dyn Read, from: &[u8], to: &[u8]) -> Option<Vec<u8>> {
    ok("last", read.last(State, from, to)).map(|(key, _)| key)
}

fn new_engine_is_empty(engine: &dyn Engine) {
    for column in Column::ALL {
        assert_eq!(get(engine, column, b"a"), None);
        assert!(ok("scan", engine.scan(column, b"", &[0xFF; 8], 10)).is_empty());
        assert_eq!(ok("last", engine.last(column, b"", &[0xFF; 8])), None);
    }
    ok("free_bytes", engine.free_bytes());
}

fn batch_is_applied_in_order(engine: &dyn Engine) {
    let batch = vec![
        put(State, b"twice", b"first"),
        put(State, b"twice", b"second"),
        put(State, b"gone", b"x"),
        delete(State, b"gone"),
        delete(State, b"back"),
        put(State, b"back", b"y"),
        put(State, b"r1", b"x"),
        delete_range(State, b"r0", b"r9"),
        put(State, b"r2", b"z"),
        delete(State, b"never there"),
    ];
    commit(engine, batch, Synced);
    assert_eq!(get(engine, State, b"twice").as_deref(), Some(&b"second"[..]), "the later put wins");
    assert_eq!(get(engine, State, b"gone"), None, "deleted after its put");
    assert_eq!(get(engine, State, b"back").as_deref(), Some(&b"y"[..]), "put after its delete");
    assert_eq!(get(engine, State, b"r1"), None, "a range deletion covers earlier puts of its batch");
    assert_eq!(get(engine, State, b"r2").as_deref(), Some(&b"z"[..]), "a range deletion spares later puts");
}

fn columns_are_independent(engine: &dyn Engine) {
    let batch = Column::ALL.map(|column| put(column, b"k", column.name().as_bytes())).to_vec();
    commit(engine, batch, Buffered);
    commit(engine, vec![delete(Meta, b"k"), delete_range(Log, b"", b"z")], Buffered);
    assert_eq!(get(engine, State, b"k").as_deref(), Some(&b"state"[..]));
    assert_eq!(get(engine, Meta, b"k"), None);
    assert_eq!(get(engine, Log, b"k"), None);
}

fn scans_are_in_byte_order(engine: &dyn Engine) {
    let sorted: [&[u8]; 8] = [b"\0", b"\0\0", b"\x01", b"a", b"a\0", b"a\xFF", b"\xFF", b"\xFF\xFF"];
    let mut shuffled = sorted;
    shuffled.reverse();
    shuffled.swap(1, 5);
    fill(engine, &shuffled);
    assert_eq!(scan(engine, b"", &[0xFF; 4], 100), sorted, "order of unsigned bytes, shorter first");
}

fn scans_respect_bounds_and_limits(engine: &dyn Engine) {
    fill(engine, &[b"a", b"b", b"b\0", b"c", b"\xFF"]);
    assert_eq!(scan(engine, b"b", b"c", 100), [&b"b"[..], b"b\0"], "from is inclusive, to is exclusive");
    assert_eq!(scan(engine, b"aa", b"bb", 100), [&b"b"[..], b"b\0"], "bounds need not exist");
    assert_eq!(scan(engine, b"a", b"z", 2), [b"a", b"b"]);
    assert!(scan(engine, b"a", b"z", 0).is_empty());
    assert!(scan(engine, b"b", b"b", 100).is_empty());
    assert_eq!(scan(engine, b"d", &[0xFF; 2], 100), [b"\xFF"]);
    assert!(scan(engine, b"d", b"\xFF", 100).is_empty());
}

fn last_returns_greatest_key(engine: &dyn Engine) {
    fill(engine, &[b"a", b"b", b"d", b"\xFF"]);
    assert_eq!(last(engine, b"a", b"d"), Some(b"b".to_vec()), "to is exclusive");
    assert_eq!(last(engine, b"a", b"c"), Some(b"b".to_vec()));
    assert_eq!(last(engine, b"a", b"d\0"), Some(b"d".to_vec()));
    assert_eq!(last(engine, b"b\0", b"d"), None, "nothing below from");
    assert_eq!(last(engine, b"a", &[0xFF; 2]), Some(b"\xFF".to_vec()));
    commit(engine, vec![delete(State, b"d")], Buffered);
    assert_eq!(last(engine, b"a", b"e"), Some(b"b".to_vec()), "deleted keys do not count");
}

fn range_deletion_excludes_end(engine: &dyn Engine) {
    fill(engine, &[b"a", b"b", b"b\xFF", b"c", b"d"]);
    commit(engine, vec![delete_range(State, b"b", b"c")], Synced);
    assert_eq!(scan(engine, b"", b"z", 100), [b"a", b"c", b"d"]);
    assert_eq!(get(engine, State, b"b\xFF"), None);
    assert_eq!(last(engine, b"a\0", b"c"), None);
    fill(engine, &[b"b"]);
    assert_eq!(scan(engine, b"", b"z", 100), [b"a", b"b", b"c", b"d"], "later puts are kept");
}

fn inverted_range_is_empty(engine: &dyn Engine) {
    fill(engine, &[b"a", b"b", b"c"]);
    assert!(scan(engine, b"c", b"a", 100).is_empty());
    assert_eq!(last(engine, b"c", b"a"), None);
    let inverted = [delete_range(State, b"c", b"a"), delete_range(State, b"b", b"b")];
    commit(engine, inverted.to_vec(), Synced);
    assert_eq!(scan(engine, b"", b"z", 100).len(), 3, "an inverted range deletes nothing");
}

fn empty_batches_and_values_are_accepted(engine: &dyn Engine) {
    commit(engine, Vec::new(), Buffered);
    commit(engine, Vec::new(), Synced);
    commit(engine, vec![put(Meta, b"empty", b"")], Synced);
    assert_eq!(get(engine, Meta, b"empty"), Some(Vec::new()), "empty is not absent");
}

fn snapshot_is_isolated<E: Engine>(engine: Arc<E>) {
    fill(&*engine, &[b"a", b"b", b"c"]);
    let snapshot = ok("snapshot", engine.snapshot());
    let batch = vec![put(State, b"a", b"new"), delete_range(State, b"b", b"c"), put(State, b"d", b"new")];
    commit(&*engine, batch, Synced);
    assert_eq!(get(&*snapshot, State, b"a").as_deref(), Some(&b"a"[..]));
    assert_eq!(scan(&*snapshot, b"", b"z", 100), [b"a", b"b", b"c"]);
    assert_eq!(last(&*snapshot, b"", b"z"), Some(b"c".to_vec()));
    let second = ok("snapshot", engine.snapshot());
    assert_eq!(scan(&*second, b"", b"z", 100), [b"a", b"c", b"d"]);
    drop(engine);
    assert_eq!(scan(&*snapshot, b"", b"z", 100).len(), 3, "a snapshot outlives the handle of its engine");
}

fn concurrent_snapshots_see_atomic_batches<E: Engine>(engine: &Arc<E>) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in 0..200u32 {
                // Both keys are in one batch, so every snapshot must see them equal.
                let value = n.to_be_bytes();
                let batch = vec![put(State, b"x", &value), put(Meta, b"x", &value)];
                commit(&**engine, batch, Buffered);
            }
        });
        scope.spawn(|| {
            for _ in 0..20 {
                let snapshot = ok("snapshot", engine.snapshot());
                let state = get(&*snapshot, State, b"x");
                let meta = get(&*snapshot, Meta, b"x");
                assert_eq!(state, meta, "a snapshot must not see a partial batch");
            }
        });
    });
}

fn synced_batches_survive<E: Engine>(engine: Arc<E>, reopen: &impl Fn(Arc<E>) -> Arc<E>) {
    for n in 0..10u8 {
        let batch = Column::ALL.map(|column| put(column, &[n], &[n, n])).to_vec();
        commit(&*engine, batch, Synced);
    }
    let engine = reopen(engine);
    for n in 0..10u8 {
        for column in Column::ALL {
            assert_eq!(get(&*engine, column, &[n]), Some(vec![n, n]), "a synced batch was lost");
        }
    }
    commit(&*engine, vec![put(Meta, b"later", b"1")], Synced);
    let engine = reopen(engine);
    assert_eq!(
        get(&*engine, Meta, b"later").as_deref(),
        Some(&b"1"[..]),
        "a synced batch was lost on the second reopen"
    );
}

fn sync_persists_buffered_writes<E: Engine>(engine: Arc<E>, reopen: &impl Fn(Arc<E>) -> Arc<E>) {
    for n in 0..10u8 {
        commit(&*engine, vec![put(State, &[n], &[n])], Buffered);
    }
    commit(&*engine, vec![put(Meta, b"vote", b"1")], Synced);
    commit(&*engine, vec![put(State, b"maybe", b"1")], Buffered);
    let engine = reopen(engine);
    assert_eq!(scan(&*engine, &[0], &[10], 100).len(), 10, "a sync must persist earlier buffered writes");
}

fn deletions_survive<E: Engine>(engine: Arc<E>, reopen: &impl Fn(Arc<E>) -> Arc<E>) {
    fill(&*engine, &[b"a", b"b", b"c", b"d"]);
    let batch = vec![delete(State, b"a"), delete_range(State, b"c", b"d")];
    commit(&*engine, batch, Synced);
    let engine = reopen(engine);
    assert_eq!(scan(&*engine, b"", b"z", 100), [b"b", b"d"]);
}

fn large_batch_is_atomic<E: Engine>(engine: Arc<E>, reopen: &impl Fn(Arc<E>) -> Arc<E>) {
    let value = vec![7; 4096];
    let batch: Batch = (0..1024u32).map(|n| put(State, &n.to_be_bytes(), &value)).collect();
    commit(&*engine, batch.clone(), Buffered);
    let engine = reopen(engine);
    let found = scan(&*engine, &[0; 4], &[0xFF; 4], 2000).len();
    assert!(found == 0 || found == 1024, "{found} of 1024 keys of one batch");
    commit(&*engine, batch, Synced);
    let engine = reopen(engine);
    assert_eq!(scan(&*engine, &[0; 4], &[0xFF; 4], 2000).len(), 1024);
}
