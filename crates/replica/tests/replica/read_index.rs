//! How reads share ReadIndex rounds. Time is paused, and each test decides when and how a round ends.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use kindred_replica::raft::read_index::{ReadIndex, Unconfirmed};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

type Round = oneshot::Sender<Result<(), Unconfirmed>>;

/// Returns a read index and the rounds that it starts.
fn start() -> (ReadIndex, mpsc::UnboundedReceiver<Round>) {
    let (started, rounds) = mpsc::unbounded_channel();
    let reads = ReadIndex::start(move || {
        let (round, result) = oneshot::channel();
        started.send(round).unwrap();
        result.map(Result::unwrap)
    });
    (reads, rounds)
}

/// Starts `count` reads, and returns their results.
fn read(reads: &ReadIndex, count: usize) -> impl Future<Output = Vec<Result<(), Unconfirmed>>> + Unpin {
    let mut results = Box::pin(join_all((0..count).map(|_| reads.confirm())));
    assert!(results.as_mut().now_or_never().is_none());
    results
}

#[tokio::test(start_paused = true)]
async fn waiting_reads_share_one_round_and_its_result() {
    let (reads, mut rounds) = start();
    for result in [Ok(()), Err(Unconfirmed::NotLeader), Err(Unconfirmed::Unavailable), Ok(())] {
        let results = read(&reads, 20);
        rounds.recv().await.unwrap().send(result).unwrap();
        assert_eq!(results.await, [result; 20]);
        assert!(rounds.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn read_does_not_join_a_round_in_flight() {
    let (reads, mut rounds) = start();
    let early = read(&reads, 1);
    let first = rounds.recv().await.unwrap();
    let late = read(&reads, 2);
    sleep(Duration::from_millis(1)).await;
    assert!(rounds.is_empty(), "reads collect while a round is in flight");
    first.send(Ok(())).unwrap();
    assert_eq!(early.await, [Ok(())]);
    rounds.recv().await.unwrap().send(Err(Unconfirmed::NotLeader)).unwrap();
    assert_eq!(late.await, [Err(Unconfirmed::NotLeader); 2]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_or_unpolled_read_delays_no_other() {
    let (reads, mut rounds) = start();
    let cancelled = read(&reads, 1);
    let _unpolled = read(&reads, 1);
    let patient = read(&reads, 1);
    let round = rounds.recv().await.unwrap();
    drop(cancelled);
    round.send(Ok(())).unwrap();
    assert_eq!(patient.await, [Ok(())]);
}

#[tokio::test(start_paused = true)]
async fn stuck_round_times_out_and_does_not_hold_up_the_next() {
    let (reads, mut rounds) = start();
    let started = Instant::now();
    let early = read(&reads, 3);
    let _stuck = rounds.recv().await.unwrap();
    let late = read(&reads, 1);
    rounds.recv().await.unwrap().send(Ok(())).unwrap();
    // Time is paused, so the elapsed times are exact.
    assert_eq!((late.await, started.elapsed()), (vec![Ok(())], Duration::from_millis(10)));
    assert_eq!((early.await, started.elapsed()), (vec![Err(Unconfirmed::Unavailable); 3], Duration::from_secs(2)));
}

#[tokio::test(start_paused = true)]
async fn task_ends_with_its_handle() {
    let (reads, mut rounds) = start();
    drop(reads);
    assert!(rounds.recv().await.is_none());
}
