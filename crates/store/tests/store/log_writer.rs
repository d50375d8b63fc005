use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier, mpsc};
use std::time::Duration;

use bytes::Bytes;
use kindred_store::engine::{Batch, Column, Durability, Engine, Error, Pair, Read, Write};
use kindred_store::log_writer::{LogWriter, OnFailure, Stats};
use kindred_store::simulated::SimEngine;
use parking_lot::Mutex;

fn put(n: u32, size: usize) -> Batch {
    vec![Write::Put(Column::Log, n.to_be_bytes().to_vec(), Bytes::from(vec![7; size]))]
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().build().unwrap()
}

#[tokio::test]
async fn queued_batches_share_one_sync() {
    let engine = SimEngine::new();
    let writer = LogWriter::run_task(engine.clone());
    let order = Arc::new(Mutex::new(Vec::new()));
    for n in 0..100 {
        let order = order.clone();
        writer.submit(put(n, 4), Box::new(move |result| order.lock().push((n, result.is_ok()))));
    }
    writer.write(put(100, 4)).await.unwrap();
    assert_eq!(writer.stats(), Stats { syncs: 1, batches: 101, bytes: 808 });
    let expected: Vec<_> = (0..100).map(|n| (n, true)).collect();
    assert_eq!(*order.lock(), expected, "callbacks run in submission order");
    assert_eq!(engine.unsynced(), 0);
}

#[tokio::test]
async fn group_size_is_bounded() {
    let writer = LogWriter::run_task(SimEngine::new());
    for n in 0..20 {
        writer.submit(put(n, 1024 * 1024), Box::new(|_| ()));
    }
    writer.write(Vec::new()).await.unwrap();
    assert_eq!(writer.stats().syncs, 3, "8 MiB each");
    for n in 0..2_500 {
        writer.submit(put(n, 0), Box::new(|_| ()));
    }
    writer.write(Vec::new()).await.unwrap();
    assert_eq!(writer.stats().syncs, 6, "1,024 each");
}

#[tokio::test]
async fn failed_sync_fails_queued_and_later_batches() {
    let engine = SimEngine::new();
    let writer = LogWriter::run_task(engine.clone());
    writer.write(put(0, 1)).await.unwrap();
    engine.fail_next_sync();
    let failed = Arc::new(AtomicUsize::new(0));
    for n in 1..10 {
        let failed = failed.clone();
        writer.submit(
            put(n, 1),
            Box::new(move |result| {
                assert!(matches!(result, Err(Error::SyncFailed(_))));
                failed.fetch_add(1, Ordering::Relaxed);
            }),
        );
    }
    assert!(matches!(writer.write(put(10, 1)).await, Err(Error::SyncFailed(_))));
    assert_eq!(failed.load(Ordering::Relaxed), 9);
    let before = engine.unsynced();
    assert!(matches!(writer.write(put(11, 1)).await, Err(Error::SyncFailed(_))));
    assert_eq!(engine.unsynced(), before, "the engine is not called again");
    assert_eq!(writer.stats().syncs, 1);
}

#[tokio::test(start_paused = true)]
async fn paced_writer_groups_batches_and_reports_failure_first() {
    let engine = SimEngine::new();
    let reported = Arc::new(AtomicUsize::new(0));
    let counter = reported.clone();
    let on_failure: OnFailure = Box::new(move |_| _ = counter.fetch_add(1, Ordering::Relaxed));
    let pace = Arc::new(|| Duration::from_millis(100));
    let writer = LogWriter::run_paced_task(engine.clone(), Some(on_failure), pace);
    let began = tokio::time::Instant::now();
    let second = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        writer.write(put(1, 1)).await.unwrap();
    };
    let (first, ()) = tokio::join!(writer.write(put(0, 1)), second);
    first.unwrap();
    assert_eq!(began.elapsed().as_millis(), 100);
    assert_eq!(writer.stats().syncs, 1);
    engine.fail_next_sync();
    let seen = reported.clone();
    writer.submit(put(2, 1), Box::new(move |_| assert_eq!(seen.load(Ordering::Relaxed), 1)));
    assert!(writer.write(put(3, 1)).await.is_err());
    assert_eq!(reported.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn full_disk_is_not_fatal() {
    let engine = SimEngine::new();
    let writer = LogWriter::run_task(engine.clone());
    engine.set_free_bytes(Some(10));
    assert!(matches!(writer.write(put(0, 100)).await, Err(Error::Full)));
    writer.write(put(1, 1)).await.unwrap();
    engine.set_free_bytes(None);
    writer.write(put(0, 100)).await.unwrap();
}

#[tokio::test]
async fn full_disk_fails_the_rest_of_the_chain() {
    let engine = SimEngine::new();
    let writer = LogWriter::run_task(engine.clone());
    let log = writer.chained();
    let another = writer.chained();
    engine.set_free_bytes(Some(50));
    assert!(matches!(log.write(put(0, 100)).await, Err(Error::Full)));
    let (later, independent) = tokio::join!(log.write(put(1, 1)), another.write(put(2, 1)));
    assert!(matches!((later, independent), (Err(Error::Full), Ok(()))));
    assert_eq!(engine.scan(Column::Log, &[0], &[1], 10).unwrap().len(), 1);
}

#[test]
fn thread_drains_queue_after_last_handle_drops() {
    let engine = SimEngine::new();
    let writer = LogWriter::run_thread(engine.clone(), Box::new(|error| panic!("{error}"))).unwrap();
    let other = writer.clone();
    runtime().block_on(async move { other.write(put(0, 1)).await }).unwrap();
    let (sender, receiver) = mpsc::channel();
    writer.submit(put(1, 1), Box::new(move |result| sender.send(result.is_ok()).unwrap()));
    drop(writer);
    assert_eq!(receiver.recv(), Ok(true), "queued batches are still written");
    assert_eq!(engine.scan(Column::Log, &[0], &[1], 10).unwrap().len(), 2);
}

/// An engine whose every commit fails.
struct FailingEngine;

impl Read for FailingEngine {
    fn get(&self, _: Column, _: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(None)
    }
    fn scan(&self, _: Column, _: &[u8], _: &[u8], _: usize) -> Result<Vec<Pair>, Error> {
        Ok(Vec::new())
    }
    fn last(&self, _: Column, _: &[u8], _: &[u8]) -> Result<Option<Pair>, Error> {
        Ok(None)
    }
}

impl Engine for FailingEngine {
    fn commit(&self, _: Batch, _: Durability) -> Result<(), Error> {
        Err(Error::Io("gone".into()))
    }
    fn snapshot(&self) -> Result<Box<dyn Read>, Error> {
        Err(Error::Io("gone".into()))
    }
    fn free_bytes(&self) -> Result<Option<u64>, Error> {
        Ok(None)
    }
}

#[test]
fn failure_is_reported_once_before_callbacks() {
    let (sender, receiver) = mpsc::channel();
    let failures = sender.clone();
    let writer = LogWriter::run_thread(
        Arc::new(FailingEngine),
        Box::new(move |error| failures.send(error.to_string()).unwrap()),
    )
    .unwrap();
    for n in 0..3 {
        let sender = sender.clone();
        writer.submit(put(n, 1), Box::new(move |result| sender.send(format!("{n} {}", result.is_err())).unwrap()));
    }
    drop((writer, sender));
    let reported: Vec<_> = receiver.iter().collect();
    assert_eq!(reported, ["storage: gone", "0 true", "1 true", "2 true"]);
}

/// Each commit waits twice at the barrier.
struct StallingEngine(Barrier);

impl Read for StallingEngine {
    fn get(&self, _: Column, _: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(None)
    }
    fn scan(&self, _: Column, _: &[u8], _: &[u8], _: usize) -> Result<Vec<Pair>, Error> {
        Ok(Vec::new())
    }
    fn last(&self, _: Column, _: &[u8], _: &[u8]) -> Result<Option<Pair>, Error> {
        Ok(None)
    }
}

impl Engine for StallingEngine {
    fn commit(&self, _: Batch, _: Durability) -> Result<(), Error> {
        self.0.wait();
        self.0.wait();
        Ok(())
    }
    fn snapshot(&self) -> Result<Box<dyn Read>, Error> {
        FailingEngine.snapshot()
    }
    fn free_bytes(&self) -> Result<Option<u64>, Error> {
        Ok(None)
    }
}

#[test]
fn a_write_has_a_time_only_while_it_is_in_progress() {
    let engine = Arc::new(StallingEngine(Barrier::new(2)));
    let writer = LogWriter::run_thread(engine.clone(), Box::new(|error| panic!("{error}"))).unwrap();
    let written = writer.start_write(put(0, 1));
    engine.0.wait();
    assert!(!writer.write_time().is_zero());
    engine.0.wait();
    runtime().block_on(written).unwrap();
    assert!(writer.write_time().is_zero());
}

#[test]
fn panic_is_reported_as_failure() {
    let (sender, receiver) = mpsc::channel();
    let writer =
        LogWriter::run_thread(SimEngine::new(), Box::new(move |error| sender.send(error.to_string()).unwrap()))
            .unwrap();
    writer.submit(put(1, 1), Box::new(|_| panic!("injected")));
    assert_eq!(receiver.recv().unwrap(), "storage: the log writer has panicked");
    let late = runtime().block_on(writer.write(put(2, 1)));
    assert!(matches!(late, Err(Error::Io(_))), "{late:?}");
}
