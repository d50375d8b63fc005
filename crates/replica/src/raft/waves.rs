//! Lets the busy shards that a node leads propose together.
//!
//! Entries that start together share their messages, and one sync on each node. Left alone, shards drift apart and each
//! entry pays for its own. A busy shard therefore waits for the entries that the others have in flight, as it does for
//! its own, and then all of them gather commands for the next *wave*. A shard that is not busy takes no part.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

/// A batch of this size shares the fixed cost of an entry well enough, so it is proposed at once.
pub(super) const GATHER_COMMANDS: usize = 32;
/// How often a proposer yields for one entry.
const GATHER_YIELDS_MAX: usize = 24;
/// A proposer stops after this many yields without a new command. A request that has just arrived needs several: it
/// waits for the signature verifier, and admission control starts only a few calls per yield.
const GATHER_IDLE_YIELDS: usize = 6;
/// The longest that a shard waits for others, whose quorum may be distant or lost.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// Shared by the proposers of a node.
#[derive(Default)]
pub(crate) struct Waves {
    in_flight: AtomicUsize,
    /// Signalled when no entry is in flight any more.
    ended: Notify,
    /// Counts the commands that have reached any proposer while it gathered.
    arrivals: AtomicUsize,
}

/// An entry that other shards wait for until this is dropped.
pub(super) struct InFlight<'a>(&'a Waves);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if self.0.in_flight.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.ended.notify_waiters();
        }
    }
}

impl Waves {
    /// Returns when a busy shard should propose. `queued` counts the commands behind its first. It waits for at most
    /// `commit_time`, the time that its previous entry took, so that a slow shard cannot set the pace of a fast one.
    pub(super) async fn join(&self, queued: impl Fn() -> usize, commit_time: Duration) -> Option<InFlight<'_>> {
        if queued() + 1 >= GATHER_COMMANDS {
            return None;
        }
        let ended = self.ended.notified();
        if self.in_flight.load(Ordering::SeqCst) > 0 {
            let _ = timeout(commit_time.min(WAIT_MAX), ended).await;
        }
        self.gather(queued).await;
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        Some(InFlight(self))
    }

    /// Yields while the queue of any gathering shard grows, so that commands that are already being read or verified
    /// join the wave. It uses no timer, so an idle runtime returns at once.
    async fn gather(&self, queued: impl Fn() -> usize) {
        let mut own = queued();
        let mut all = self.arrivals.load(Ordering::Relaxed);
        let mut idle_yields = 0;
        for _ in 0..GATHER_YIELDS_MAX {
            if own + 1 >= GATHER_COMMANDS || idle_yields == GATHER_IDLE_YIELDS {
                return;
            }
            tokio::task::yield_now().await;
            let arrived = queued().saturating_sub(own);
            let total = self.arrivals.fetch_add(arrived, Ordering::Relaxed).wrapping_add(arrived);
            idle_yields = if total == all { idle_yields + 1 } else { 0 };
            (own, all) = (own + arrived, total);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Runs a shard that starts after `start_ms` and proposes four entries. Time is paused, so the times at which it
    /// proposes them are exact.
    async fn propose(waves: &Waves, start_ms: u64, commit_ms: u64, queued: usize) -> Vec<u128> {
        let began = Instant::now();
        let commit_time = Duration::from_millis(commit_ms);
        let mut times_ms = Vec::new();
        sleep(Duration::from_millis(start_ms)).await;
        for _ in 0..4 {
            let _in_flight = waves.join(|| queued, commit_time).await;
            times_ms.push(began.elapsed().as_millis());
            sleep(commit_time).await;
        }
        times_ms
    }

    #[tokio::test(start_paused = true)]
    async fn shards_that_start_apart_fall_into_step() {
        let waves = Waves::default();
        let times_ms = join_all([0, 2, 5].map(|start_ms| propose(&waves, start_ms, 8, 3))).await;
        assert_eq!(times_ms, [[0, 8, 16, 24], [8, 16, 24, 32], [8, 16, 24, 32]]);
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_shard_delays_others_by_a_bounded_time_and_full_batches_not_at_all() {
        let waves = Waves::default();
        let _stuck = waves.join(|| 0, Duration::ZERO).await;
        assert_eq!(propose(&waves, 0, 2, 3).await, [2, 6, 10, 14]);
        assert_eq!(propose(&waves, 0, 50, 3).await, [10, 70, 130, 190]);
        assert_eq!(propose(&waves, 0, 2, GATHER_COMMANDS).await, [0, 2, 4, 6]);
    }
}
