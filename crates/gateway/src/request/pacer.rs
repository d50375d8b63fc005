//! Paces the calls of returning devices. Only a few run at once, so the gateway and the nodes never have a long queue
//! of them in front of an unlink or a pairing.
//!
//! **Invariant:** a call that waits for a slow shard holds back the others for at most [`LEASE`] (P5).

use std::time::Duration;

use kindred_core::env::Env;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// A call that takes longer is waiting for the network or a leader, and no longer counts as running.
const LEASE: Duration = Duration::from_millis(25);
/// Calls that may wait for each that may run. A call thus waits for at most this many leases.
const WAITING_FACTOR: usize = 128;
const RETRY_MIN: Duration = Duration::from_secs(1);
/// The time over which retries are spread grows by this much with each refusal, and shrinks as time passes.
const SPREAD_PER_REFUSAL: Duration = Duration::from_millis(1);
/// The SDKs wait up to twice as long as they are told.
const SPREAD_MAX: Duration = Duration::from_secs(14);

pub(crate) struct Pacer {
    running: Semaphore,
    waiting: Semaphore,
    spread_until: Mutex<Instant>,
    env: Env,
}

/// A random duration below `max`.
pub(crate) fn jitter(env: &Env, max: Duration) -> Duration {
    max * u32::from(u16::from_be_bytes(env.random())) / (1 << u16::BITS)
}

impl Pacer {
    pub(crate) fn new(running_max: usize, env: &Env) -> Self {
        Self {
            running: Semaphore::new(running_max),
            waiting: Semaphore::new(running_max * WAITING_FACTOR),
            spread_until: Mutex::new(Instant::now()),
            env: env.clone(),
        }
    }

    /// Runs the call in its turn. If too many wait, fails with a retry delay and does not start it.
    pub(crate) async fn run<F: Future>(&self, start: impl FnOnce() -> F) -> Result<F::Output, Duration> {
        let waiting = self.waiting.try_acquire().map_err(|_| self.retry_after())?;
        let start = move || {
            drop(waiting);
            start()
        };
        Ok(self.run_in_turn(start).await)
    }

    /// Like [`Self::run`], however many wait.
    pub(crate) async fn run_in_turn<F: Future>(&self, start: impl FnOnce() -> F) -> F::Output {
        let running = self.running.acquire().await;
        let mut call = Box::pin(start());
        if let Ok(output) = timeout(LEASE, &mut call).await {
            return output;
        }
        drop(running);
        call.await
    }

    fn retry_after(&self) -> Duration {
        let (now, mut until) = (Instant::now(), self.spread_until.lock());
        let spread = (until.saturating_duration_since(now) + SPREAD_PER_REFUSAL).min(SPREAD_MAX);
        *until = now + spread;
        RETRY_MIN + jitter(&self.env, spread)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;
    use std::future::{pending, ready};

    use futures::FutureExt as _;
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn few_calls_run_more_wait_and_the_rest_never_start() {
        let pacer = Pacer::new(2, &kindred_client::env::real());
        let (running, most, started) = (Cell::new(0), Cell::new(0), Cell::new(0));
        let call = || async {
            running.set(running.get() + 1);
            most.set(most.get().max(running.get()));
            started.set(started.get() + 1);
            sleep(LEASE / 2).await;
            running.set(running.get() - 1);
        };
        let results = join_all((0..3 * WAITING_FACTOR).map(|_| pacer.run(call))).await;
        let served = results.iter().filter(|result| result.is_ok()).count();
        assert_eq!((most.get(), served, started.get()), (2, 2 + 2 * WAITING_FACTOR, served));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_hangs_gives_up_its_turn() {
        let pacer = Pacer::new(1, &kindred_client::env::real());
        let mut hanging = Box::pin(pacer.run(pending::<()>));
        let mut next = Box::pin(pacer.run(|| ready(())));
        assert_eq!([(&mut hanging).now_or_never(), (&mut next).now_or_never()], [None, None]);
        sleep(2 * LEASE).await;
        assert_eq!([(&mut hanging).now_or_never(), next.now_or_never()], [None, Some(Ok(()))]);
    }

    #[tokio::test(start_paused = true)]
    async fn retries_are_spread_by_the_number_of_recent_refusals() {
        let pacer = Pacer::new(1, &kindred_client::env::real());
        let seconds = |refusals| (0..refusals).map(|_| pacer.retry_after().as_secs()).collect::<BTreeSet<_>>();
        assert_eq!(seconds(100), BTreeSet::from([1]));
        assert_eq!(seconds(50_000), (1..=SPREAD_MAX.as_secs()).collect::<BTreeSet<_>>());
        sleep(SPREAD_MAX).await;
        assert_eq!(seconds(100), BTreeSet::from([1]));
    }
}
