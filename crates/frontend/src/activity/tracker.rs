//! Deduplicates and queues reports of session activity.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use kindred_core::cluster::renewal::RenewalInterval;
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::limits::SILENCE_MS;
use parking_lot::{Mutex, RwLock};

/// Minimum interval between reports of one session. It bounds the reports of sessions whose record is not at hand.
const REPORT_INTERVAL_MS: u64 = 3_600_000;
/// Interval between the reports that only keep a shard's idle clock running.
const KEEPALIVE_INTERVAL_MS: u64 = 1_800_000;
/// Maximum sessions waiting to be reported. Further ones are dropped and reported in a later interval.
const PENDING_MAX: usize = 32_768;
/// The same for sessions that may not need a report, so that they leave room for those that do.
const UNCHECKED_MAX: usize = PENDING_MAX / 2;
/// Size of the deduplication table, at 8 bytes per bucket. Sessions that share a bucket are queued more often.
const BUCKETS: usize = 1 << 18;

const _: () = assert!(2 * REPORT_INTERVAL_MS < SILENCE_MS);
// The renewals of a single device must keep the idle clock running, even if one report is lost.
const _: () =
    assert!(KEEPALIVE_INTERVAL_MS + 2 * (RenewalInterval::MAX.ms() + RenewalInterval::MAX.jitter_ms()) < SILENCE_MS);

type ByShard = BTreeMap<ShardId, Vec<(AccountId, SessionId)>>;

pub(crate) struct ActivityTracker {
    /// For each hash bucket, the session last reported (part of its id) and the hour of that report. Lock-free, because
    /// every validation checks it.
    reported: Vec<AtomicU64>,
    /// When each shard is due for its next keepalive.
    keepalives: RwLock<BTreeMap<ShardId, u64>>,
    pending: Mutex<PendingReports>,
}

#[derive(Default)]
struct PendingReports {
    sessions: ByShard,
    count: usize,
    is_flushing: bool,
}

impl Default for ActivityTracker {
    fn default() -> Self {
        Self {
            reported: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            keepalives: RwLock::default(),
            pending: Mutex::default(),
        }
    }
}

impl ActivityTracker {
    /// Marks the session as reported in this hour. Returns true if it was not already.
    pub(crate) fn mark_reported(&self, session: &SessionId, now_ms: u64) -> bool {
        let bytes = session.as_bytes().first_chunk().copied().unwrap_or_default();
        let id = u64::from_be_bytes(bytes);
        let hour = now_ms / REPORT_INTERVAL_MS + 1;
        let mark = id << 16 | hour & 0xFFFF;
        let bucket = (id >> 46) as usize % BUCKETS;
        // Load first: nearly all sessions are already marked, and a load is cheaper than a swap.
        let is_set =
            |cell: &AtomicU64| cell.load(Ordering::Relaxed) == mark || cell.swap(mark, Ordering::Relaxed) == mark;
        self.reported.get(bucket).is_some_and(|cell| !is_set(cell))
    }

    /// Returns true if the shard is due for a keepalive, which the caller must then queue.
    pub(crate) fn claim_keepalive(&self, shard: ShardId, now_ms: u64) -> bool {
        let is_due = self.keepalives.read().get(&shard).is_none_or(|due_ms| now_ms >= *due_ms);
        if is_due {
            self.keepalives.write().insert(shard, now_ms + KEEPALIVE_INTERVAL_MS);
        }
        is_due
    }

    /// Queues sessions for reporting. Returns true if the caller must start the flush task.
    pub(crate) fn enqueue(&self, shard: ShardId, seen: impl IntoIterator<Item = (AccountId, SessionId)>) -> bool {
        self.enqueue_up_to(PENDING_MAX, shard, seen)
    }

    /// Like [`Self::enqueue`], for sessions that may not need a report.
    pub(crate) fn enqueue_unchecked(&self, shard: ShardId, seen: Vec<(AccountId, SessionId)>) -> bool {
        self.enqueue_up_to(UNCHECKED_MAX, shard, seen)
    }

    fn enqueue_up_to(
        &self,
        max: usize,
        shard: ShardId,
        seen: impl IntoIterator<Item = (AccountId, SessionId)>,
    ) -> bool {
        let mut pending = self.pending.lock();
        let PendingReports { sessions, count, is_flushing } = &mut *pending;
        for entry in seen {
            if *count < max {
                *count += 1;
                sessions.entry(shard).or_default().push(entry);
            }
        }
        !std::mem::replace(is_flushing, true)
    }

    /// Takes the queued sessions. If there are none, the flush task must exit.
    pub(crate) fn take(&self) -> ByShard {
        let mut pending = self.pending.lock();
        let is_flushing = pending.count > 0;
        std::mem::replace(&mut *pending, PendingReports { is_flushing, ..PendingReports::default() }).sessions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(n: u8) -> (AccountId, SessionId) {
        (AccountId::new(b"a").unwrap(), SessionId([n; 16]))
    }

    #[test]
    fn session_is_reported_once_an_hour() {
        let tracker = ActivityTracker::default();
        let unreported = |n, at_ms| tracker.mark_reported(&sample(n).1, at_ms);
        assert_eq!(
            [
                unreported(1, 0),
                unreported(1, 1),
                unreported(2, 1),
                unreported(1, REPORT_INTERVAL_MS),
                unreported(1, REPORT_INTERVAL_MS + 1)
            ],
            [true, false, true, true, false]
        );
    }

    #[test]
    fn unchecked_sessions_leave_room_for_others() {
        let tracker = ActivityTracker::default();
        let shard = ShardId(100);
        tracker.enqueue_unchecked(shard, vec![sample(1); PENDING_MAX]);
        tracker.enqueue(shard, [sample(2)]);
        assert_eq!(tracker.take()[&shard][UNCHECKED_MAX..], [sample(2)]);
    }

    #[test]
    fn queue_is_bounded_and_has_one_flush_task() {
        let tracker = ActivityTracker::default();
        let shard = ShardId(100);
        assert!(
            tracker.enqueue(shard, [sample(1)]) && !tracker.enqueue(shard, [sample(2)]),
            "one flush task serves both"
        );
        assert_eq!(tracker.take()[&shard].len(), 2);
        assert!(!tracker.enqueue(shard, [sample(3)]), "the flush task checks once more");
        assert_eq!((tracker.take().len(), tracker.take().len()), (1, 0));
        assert!(tracker.enqueue(shard, (0..=PENDING_MAX).map(|_| sample(4))), "the flush task has exited");
        assert_eq!(tracker.take()[&shard].len(), PENDING_MAX);
    }
}
