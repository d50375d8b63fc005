//! Paces the calls of returning devices. They start in small batches, and each batch is followed by a pause that is
//! as long as the batch took. A limit on concurrency alone would let them use all the CPU that is left, here and on the
//! nodes, and every hop of an unlink or a pairing would then queue.
//!
//! **Invariant:** a call that waits for a slow shard holds back the others for at most [`PERIOD_MAX`] (P5).

use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

/// A batch and its pause last this many times as long as the batch.
const PERIOD_FACTOR: u32 = 2;
/// The pace has a lower bound, because a device learns of its unlink only once it is back, and a slow batch may only be
/// waiting for a distant region.
const PERIOD_MAX: Duration = Duration::from_millis(10);
/// The batches that may wait. They start well within the 10 s that the SDKs allow for an attempt.
const WAITING_BATCHES: usize = 128;
/// The calls that may be in progress ahead of the queue, as a multiple of a batch.
const OVERTAKING_FACTOR: usize = 4;
const RETRY_MIN: Duration = Duration::from_secs(1);
/// The retry delay grows by this much for each batch of refusals, and shrinks as time passes. It is less than a period
/// because the SDKs wait up to twice as long as they are told, and the pace may be higher than its bound.
const BACKLOG_PER_BATCH: Duration = Duration::from_millis(4);
const BACKLOG_MAX: Duration = Duration::from_secs(14);

pub(crate) struct Pacer {
    batch_size: usize,
    /// The queue of this lock is the queue of the calls.
    batch: tokio::sync::Mutex<Batch>,
    waiting: Semaphore,
    overtaking: Semaphore,
    backlog_until: Mutex<Instant>,
}

struct Batch {
    began: Instant,
    calls: usize,
    /// Each call in progress holds a receiver.
    running: watch::Sender<()>,
}

impl Batch {
    fn new() -> Self {
        Self { began: Instant::now(), calls: 0, running: watch::Sender::new(()) }
    }

    /// Waits for the calls, and then for the pause.
    async fn finish(&self) {
        let latest = self.began + PERIOD_MAX;
        if Instant::now() < latest && timeout_at(latest, self.running.closed()).await.is_ok() {
            sleep_until(latest.min(self.began + self.began.elapsed() * PERIOD_FACTOR)).await;
        }
    }
}

impl Pacer {
    pub(crate) fn new(batch_size: usize) -> Self {
        let batch_size = batch_size.max(1);
        Self {
            batch_size,
            batch: tokio::sync::Mutex::new(Batch::new()),
            waiting: Semaphore::new(batch_size * WAITING_BATCHES),
            overtaking: Semaphore::new(batch_size * OVERTAKING_FACTOR),
            backlog_until: Mutex::new(Instant::now()),
        }
    }

    /// Runs the call in its turn. If too many wait, fails with a retry delay and does not start it.
    ///
    /// A call that `may_overtake` starts at once, unless too many such calls are in progress. Then it queues like any
    /// other, so a false claim gains little. A user waits for it, so a refusal does not send it behind the backlog.
    pub(crate) async fn run<F: Future>(
        &self,
        may_overtake: bool,
        start: impl FnOnce() -> F,
    ) -> Result<F::Output, Duration> {
        if may_overtake && let Ok(_overtaking) = self.overtaking.try_acquire() {
            return Ok(Box::pin(start()).await);
        }
        let retry_after = |_| if may_overtake { RETRY_MIN } else { self.retry_after() };
        let waiting = self.waiting.try_acquire().map_err(retry_after)?;
        let start = move || {
            drop(waiting);
            start()
        };
        Ok(self.run_in_turn(start).await)
    }

    /// Runs the call in its turn, however many wait.
    pub(crate) async fn run_in_turn<F: Future>(&self, start: impl FnOnce() -> F) -> F::Output {
        let mut batch = self.batch.lock().await;
        if batch.calls == self.batch_size {
            batch.finish().await;
            *batch = Batch::new();
        }
        let mut call = Box::pin(start());
        // Such a call has not reached a node. After a restart, every device needs one to learn the new DPoP nonce.
        if let Poll::Ready(output) = futures::poll!(call.as_mut()) {
            return output;
        }
        batch.calls += 1;
        let _running = batch.running.subscribe();
        drop(batch);
        call.await
    }

    /// Each refused call is sent back behind the earlier ones, because a second refusal also costs CPU.
    fn retry_after(&self) -> Duration {
        let now = Instant::now();
        let mut until = self.backlog_until.lock();
        let step = BACKLOG_PER_BATCH / u32::try_from(self.batch_size).unwrap_or(u32::MAX);
        let backlog = (until.saturating_duration_since(now) + step).min(BACKLOG_MAX);
        *until = now + backlog;
        RETRY_MIN + backlog
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use futures::FutureExt as _;
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// When calls of the given lengths start, if all arrive at once at batches of two. Times are milliseconds on the
    /// paused clock, and a call of length 0 never waits.
    async fn starts(may_overtake: bool, lengths: &[u64]) -> Vec<u128> {
        let pacer = Pacer::new(2);
        let arrived = Instant::now();
        let call = |length: u64| async move {
            let started = arrived.elapsed().as_millis();
            if length > 0 {
                sleep(Duration::from_millis(length)).await;
            }
            started
        };
        let results = join_all(lengths.iter().map(|length| pacer.run(may_overtake, move || call(*length)))).await;
        results.into_iter().map(Result::unwrap).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_followed_by_a_pause_in_proportion_to_its_length() {
        assert_eq!(starts(false, &[1, 2, 4, 4, 1]).await, [0, 0, 4, 4, 12]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_and_hanging_calls_hold_back_the_others_for_one_period() {
        assert_eq!(starts(false, &[8, 1, 60_000, 1, 1]).await, [0, 0, 10, 10, 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_never_waits_takes_no_place_in_a_batch() {
        assert_eq!(starts(false, &[0, 2, 0, 0, 2, 1]).await, [0, 0, 0, 0, 0, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_few_calls_overtake_and_the_rest_are_paced() {
        assert_eq!(starts(true, &[2; 12]).await, [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 4, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_refuses_calls_without_starting_them_and_can_be_overtaken() {
        let pacer = Pacer::new(1);
        let started = Cell::new(0);
        let call = || {
            started.set(started.get() + 1);
            pending::<()>()
        };
        let mut herd: Vec<_> = (0..=WAITING_BATCHES).map(|_| Box::pin(pacer.run(false, call))).collect();
        for call in &mut herd {
            assert_eq!(tokio::task::unconstrained(call).now_or_never(), None);
        }
        assert!(pacer.run(false, call).await.is_err());
        assert_eq!(started.get(), 1);
        assert_eq!(pacer.run(true, || async {}).now_or_never(), Some(Ok(())));
        let ahead: Vec<_> = (0..OVERTAKING_FACTOR).map(|_| pacer.overtaking.try_acquire().unwrap()).collect();
        assert_eq!(pacer.run(true, call).await, Err(RETRY_MIN));
        drop(ahead);
        // Cancelled calls leave neither the queue nor the batch blocked.
        drop(herd);
        assert_eq!(pacer.run(false, || async {}).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn the_retry_delay_follows_the_number_of_recent_refusals() {
        let pacer = Pacer::new(8);
        let delay_after = |refusals| (0..refusals).map(|_| pacer.retry_after()).max().unwrap().as_secs();
        assert_eq!([1, 8_000, 50_000].map(delay_after), [1, 5, 15]);
        sleep(BACKLOG_MAX).await;
        assert_eq!(delay_after(1), 1);
    }
}
