use bytes::Bytes;
use kindred_store::conformance;
use kindred_store::engine::Durability::{Buffered, Synced};
use kindred_store::engine::{Column, Engine, Error, Read, Write};
use kindred_store::simulated::{Faults, SimEngine};

fn put(key: &[u8]) -> Vec<Write> {
    vec![Write::Put(Column::Log, key.to_vec(), Bytes::copy_from_slice(key))]
}

fn keys(engine: &SimEngine) -> Vec<Vec<u8>> {
    engine.scan(Column::Log, b"", b"\xFF", 100).unwrap().into_iter().map(|(key, _)| key).collect()
}

#[test]
fn satisfies_engine_contract() {
    for lose in [0, 1, usize::MAX] {
        conformance::check(SimEngine::new, |engine| {
            engine.crash(lose);
            engine
        });
    }
}

#[test]
fn power_loss_drops_newest_unsynced_batches() {
    for (lose, left) in [(0, 4), (1, 3), (2, 2), (3, 1), (99, 1)] {
        let engine = SimEngine::new();
        engine.commit(put(b"1"), Synced).unwrap();
        for key in [b"2", b"3", b"4"] {
            engine.commit(put(key), Buffered).unwrap();
        }
        assert_eq!(engine.unsynced(), 3);
        assert_eq!(engine.crash(lose), 4 - left);
        assert_eq!(keys(&engine), [b"1", b"2", b"3", b"4"][..left]);
        assert_eq!(engine.unsynced(), 0, "what is left is durable");
        assert_eq!(engine.crash(99), 0);
        assert_eq!(keys(&engine).len(), left);
    }
}

#[test]
fn sync_after_failed_sync_persists_nothing() {
    let engine = SimEngine::new();
    engine.commit(put(b"1"), Synced).unwrap();
    engine.fail_next_sync();
    assert!(matches!(engine.commit(put(b"2"), Synced), Err(Error::SyncFailed(_))));
    engine.commit(put(b"3"), Synced).unwrap();
    assert_eq!(keys(&engine), [b"1", b"2", b"3"], "all of it is visible");
    engine.crash(usize::MAX);
    assert_eq!(keys(&engine), [b"1"], "nothing after the failed sync was durable");
    engine.commit(put(b"4"), Synced).unwrap();
    assert_eq!(engine.crash(usize::MAX), 0, "syncs work again after a crash");
}

#[test]
fn buffered_commit_does_not_consume_sync_failure() {
    let engine = SimEngine::new();
    engine.fail_next_sync();
    engine.commit(put(b"1"), Buffered).unwrap();
    assert!(engine.commit(put(b"2"), Synced).is_err());
}

#[test]
fn full_disk_refuses_whole_batches() {
    let engine = SimEngine::new();
    engine.set_free_bytes(Some(5));
    engine.commit(put(b"a"), Buffered).unwrap();
    assert_eq!(engine.free_bytes().unwrap(), Some(3));
    let two = [put(b"b"), put(b"cc")].concat();
    assert!(matches!(engine.commit(two.clone(), Synced), Err(Error::Full)));
    assert_eq!(keys(&engine), [b"a"], "no partial batch");
    engine.commit(put(b"d"), Synced).unwrap();
    engine.set_free_bytes(None);
    engine.commit(two, Synced).unwrap();
    assert_eq!(keys(&engine).len(), 4);
}

#[test]
fn corruption_persists_and_is_counted() {
    let engine = SimEngine::new();
    engine.commit(put(b"\x01"), Synced).unwrap();
    assert!(!engine.corrupt(Column::Log, b"none", 0));
    assert!(engine.corrupt(Column::Log, b"\x01", 9));
    engine.crash(0);
    assert_eq!(engine.get(Column::Log, b"\x01").unwrap().unwrap(), &[3][..]);
    assert_eq!(engine.faults(), Faults { crashes: 1, values_damaged: 1, ..Faults::default() });
}

#[test]
fn process_restart_keeps_unsynced_writes() {
    let engine = SimEngine::new();
    engine.commit(put(b"1"), Buffered).unwrap();
    engine.reopen();
    assert_eq!((keys(&engine).len(), engine.unsynced()), (1, 1), "visible but still unsynced");
    engine.crash(usize::MAX);
    assert!(keys(&engine).is_empty());
}

#[test]
fn torn_sync_fails_and_loses_whole_batches() {
    let engine = SimEngine::new();
    engine.commit(put(b"1"), Buffered).unwrap();
    engine.tear_next_sync();
    engine.commit(put(b"2"), Buffered).unwrap();
    assert!(!engine.is_torn(), "a buffered commit does not sync");
    assert!(engine.commit(put(b"3"), Synced).is_err());
    assert!(engine.is_torn());
    assert_eq!(keys(&engine), [b"1", b"2"]);
    assert!(engine.commit(put(b"4"), Buffered).is_err(), "the power is off");
    assert_eq!(engine.crash(1), 1);
    assert_eq!(keys(&engine), [b"1", b"2"]);
    engine.commit(put(b"5"), Synced).unwrap();
    assert_eq!(engine.faults().writes_torn, 1);
}

#[test]
fn observer_sees_only_visible_commits() {
    struct Recorder(parking_lot::Mutex<Vec<(usize, usize)>>);
    impl kindred_store::simulated::Observer for Recorder {
        fn committed(&self, batch: &[Write], visible: &dyn Read) {
            let visible_count = visible.scan(Column::Log, b"", b"\xFF", 100).unwrap().len();
            self.0.lock().push((batch.len(), visible_count));
        }
    }
    let engine = SimEngine::new();
    let recorder = std::sync::Arc::new(Recorder(parking_lot::Mutex::default()));
    engine.observe(recorder.clone());
    engine.commit(put(b"1"), Buffered).unwrap();
    engine.commit([put(b"2"), put(b"3")].concat(), Synced).unwrap();
    engine.set_free_bytes(Some(0));
    assert!(engine.commit(put(b"4"), Synced).is_err());
    engine.set_free_bytes(None);
    engine.power_off();
    assert!(engine.commit(put(b"5"), Synced).is_err());
    assert_eq!(*recorder.0.lock(), [(1, 1), (2, 3)]);
}
