//! Limits the snapshots that a node sends, so that copying replicas leaves disk and network to requests.
//!
//! A throttled snapshot can take minutes, in which the log may pass its usual limits. The sender therefore keeps the
//! entries after the snapshot; otherwise the receiver would need another snapshot as soon as it had installed this one.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

/// Snapshots of more than one chunk that a node sends to learners at once. Smaller ones never wait behind them.
const LARGE_SNAPSHOTS_MAX: usize = 2;
/// How long the log is kept after the last chunk. By then openraft is sending the entries, and purges none of them.
const CATCH_UP: Duration = Duration::from_secs(60);

/// A shard and the id of the receiving replica.
type Receiver = (u32, u64);

/// Shared by all replicas of a node.
pub struct SnapshotThrottle {
    bytes_per_second: u64,
    /// When the bytes sent so far are within the rate.
    next_send: Mutex<Instant>,
    permits: Semaphore,
    pins: Mutex<BTreeMap<Receiver, LogPin>>,
}

struct LogPin {
    /// The snapshot's last entry.
    index: u64,
    /// `None` while the snapshot is queued or being sent.
    until: Option<Instant>,
}

/// A large snapshot that is being sent. Dropping it lets the next one start.
pub(crate) struct LargeSnapshot<'a> {
    throttle: &'a SnapshotThrottle,
    receiver: Receiver,
    permit: Option<SemaphorePermit<'a>>,
}

impl SnapshotThrottle {
    pub fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second: bytes_per_second.max(1),
            next_send: Mutex::new(Instant::now()),
            permits: Semaphore::new(LARGE_SNAPSHOTS_MAX),
            pins: Mutex::default(),
        }
    }

    /// Waits until the next chunk may be sent, and returns that time.
    pub(crate) async fn ready(&self) -> Instant {
        let next_send = *self.next_send.lock();
        if next_send > Instant::now() {
            sleep_until(next_send).await;
        }
        Instant::now()
    }

    /// Counts a chunk once it is acknowledged, so that an unreachable receiver takes nothing from the others.
    pub(crate) fn count(&self, bytes: usize, started: Instant) {
        metrics::counter!(crate::metrics::SNAPSHOT_BYTES_SENT).increment(bytes as u64);
        let cost = Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / self.bytes_per_second);
        let mut next_send = self.next_send.lock();
        *next_send = started.max(*next_send) + cost;
    }

    /// Keeps the shard's log after `index`, and waits for the snapshot's turn. A voter does not wait, because its
    /// shard's quorum may depend on it.
    pub(crate) async fn begin_large(&self, receiver: Receiver, index: u64, is_voter: bool) -> LargeSnapshot<'_> {
        self.pins.lock().insert(receiver, LogPin { index, until: None });
        let mut large = LargeSnapshot { throttle: self, receiver, permit: None };
        if !is_voter {
            // The semaphore is never closed.
            large.permit = self.permits.acquire().await.ok();
        }
        large
    }

    /// The highest log index that the shard may purge without a receiver needing a second snapshot.
    pub(crate) fn pinned_index(&self, shard: u32) -> Option<u64> {
        let mut pins = self.pins.lock();
        pins.retain(|_, pin| pin.until.is_none_or(|until| Instant::now() < until));
        pins.range((shard, 0)..=(shard, u64::MAX)).map(|(_, pin)| pin.index).min()
    }
}

impl Drop for LargeSnapshot<'_> {
    fn drop(&mut self) {
        if let Some(pin) = self.throttle.pins.lock().get_mut(&self.receiver) {
            pin.until = Some(Instant::now() + CATCH_UP);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn senders_share_the_rate_and_save_up_nothing() {
        let throttle = SnapshotThrottle::new(1_000);
        sleep(Duration::from_secs(100)).await;
        let began = Instant::now();
        let send = async || {
            for _ in 0..10 {
                let started = throttle.ready().await;
                throttle.count(500, started);
            }
        };
        tokio::join!(send(), send());
        assert_eq!(throttle.ready().await - began, Duration::from_secs(10));
    }

    #[tokio::test(start_paused = true)]
    async fn large_snapshots_queue_and_pin_the_log_until_after_they_end() {
        let throttle = SnapshotThrottle::new(1_000);
        let first = throttle.begin_large((7, 1), 30, false).await;
        let second = throttle.begin_large((7, 2), 20, false).await;
        assert!(throttle.begin_large((8, 1), 5, false).now_or_never().is_none());
        assert!(throttle.begin_large((8, 2), 5, true).now_or_never().is_some(), "a voter skips the queue");
        drop(second);
        assert!(throttle.begin_large((8, 1), 5, false).now_or_never().is_some());
        assert_eq!([7, 9].map(|shard| throttle.pinned_index(shard)), [Some(20), None]);
        sleep(CATCH_UP).await;
        assert_eq!([7, 8].map(|shard| throttle.pinned_index(shard)), [Some(30), None]);
        drop(first);
    }
}
