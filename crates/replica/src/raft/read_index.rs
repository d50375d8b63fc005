//! Shares one ReadIndex round among all waiting reads of a shard. A task runs the rounds, so a read that is cancelled
//! or no longer polled delays no other.
//!
//! ReadIndex trusts no clock, unlike a lease.
//!
//! **Invariant:** a read is answered only by a round that started after the read arrived (I19). The acknowledgements of
//! a round in flight may predate a write that a newer leader completed before the read arrived.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_core::mutant;
use openraft::ReadPolicy;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::raft::pacing::Pacing;
use crate::raft::state_machine::Raft;

const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long reads wait for the rounds in flight before another starts. Without this limit, a slow or failing round
/// would double their latency.
const ROUND_WAIT_MAX: Duration = Duration::from_millis(10);

/// Why a round did not confirm leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unconfirmed {
    NotLeader,
    /// No quorum responded in time, or Raft has stopped.
    Unavailable,
}

type Waiter = oneshot::Sender<Result<(), Unconfirmed>>;

/// A handle to the task that runs a shard's rounds. The task ends when this is dropped.
// The queue needs no bound, because it is emptied at least once per `ROUND_WAIT_MAX`.
pub struct ReadIndex(mpsc::UnboundedSender<Waiter>);

impl ReadIndex {
    pub(crate) fn of(raft: Raft, pacing: Arc<Pacing>) -> Self {
        Self::start(move || confirm(raft.clone(), pacing.clone()))
    }

    /// Starts the task, which calls `round` to confirm leadership for the reads that have arrived.
    pub fn start<F>(round: impl Fn() -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<(), Unconfirmed>> + Send + 'static,
    {
        let (reads, queue) = mpsc::unbounded_channel();
        tokio::spawn(run(queue, round));
        Self(reads)
    }

    /// Waits for the result of the next round to start.
    pub async fn confirm(&self) -> Result<(), Unconfirmed> {
        let (waiter, result) = oneshot::channel();
        self.0.send(waiter).map_err(|_| Unconfirmed::Unavailable)?;
        result.await.unwrap_or(Err(Unconfirmed::Unavailable))
    }
}

async fn run<F>(mut queue: mpsc::UnboundedReceiver<Waiter>, round: impl Fn() -> F)
where
    F: Future<Output = Result<(), Unconfirmed>>,
{
    let mut rounds = FuturesUnordered::new();
    let mut overdue = pin!(sleep(Duration::ZERO));
    loop {
        let mut waiters = Vec::new();
        let may_start = rounds.is_empty() || overdue.is_elapsed();
        mutant! { if crate::mutants::join_round_in_flight(&mut rounds, &mut queue).await { continue } }
        tokio::select! {
            biased;
            Some((result, finished)) = rounds.next() => notify(finished, result),
            () = overdue.as_mut(), if !may_start => {}
            count = queue.recv_many(&mut waiters, usize::MAX), if may_start => {
                if count == 0 {
                    return;
                }
                overdue.as_mut().reset(Instant::now() + ROUND_WAIT_MAX);
                let result = timeout(ROUND_TIMEOUT, round());
                rounds.push(async move { (result.await.unwrap_or(Err(Unconfirmed::Unavailable)), waiters) });
            }
        }
    }
}

fn notify(waiters: Vec<Waiter>, result: Result<(), Unconfirmed>) {
    for waiter in waiters {
        let _ = waiter.send(result);
    }
}

/// Confirms leadership with a quorum, and waits until everything that was committed before is applied.
async fn confirm(raft: Raft, pacing: Arc<Pacing>) -> Result<(), Unconfirmed> {
    let mut round = pin!(raft.get_read_linearizer(ReadPolicy::ReadIndex));
    let prompt = timeout(pacing.read_wait(), round.as_mut()).await;
    if pacing.on_read_round(prompt.is_ok()) {
        // If Raft has stopped, the round reports it.
        let _ = raft.trigger().heartbeat().await;
    }
    let confirmed = match prompt {
        Ok(confirmed) => confirmed,
        Err(_) => round.await,
    };
    mutant! { if confirmed.is_ok() && crate::mutants::reads_before_apply() { return Ok(()) } }
    match confirmed {
        Ok(linearizer) => linearizer.await_ready(&raft).await.map(drop).map_err(|_| Unconfirmed::Unavailable),
        Err(error) if error.forward_to_leader().is_some() => Err(Unconfirmed::NotLeader),
        Err(_) => Err(Unconfirmed::Unavailable),
    }
}
