//! This node's soft state about handoffs: reports that are not written yet, their watchers, and recent outages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kindred_core::handoff::Report;
use kindred_core::id::{AccountId, RegionIndex, SessionId, ShardId};
use kindred_core::limits::HANDOFF_REPORTS_MAX;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Most handoffs with a buffered report. Reports on further ones are written at once.
const BUFFERED_MAX: usize = 65_536;
const RETRY_MS: u64 = 500;
/// Failed writes after which a report is dropped. The next heartbeat or acknowledgement supersedes it.
const FAILURES_MAX: u32 = 120;

type HandoffKey = (AccountId, SessionId);

#[derive(Default)]
pub(super) struct ReportBuffer(Mutex<Buffered>);

#[derive(Default)]
struct Buffered {
    entries: BTreeMap<HandoffKey, Entry>,
    /// The entries that are not being written, by due time.
    queues: BTreeMap<ShardId, BTreeSet<(u64, HandoffKey)>>,
    /// Shards that have a flush task.
    flushing: BTreeSet<ShardId>,
    watchers: BTreeMap<HandoffKey, watch::Sender<()>>,
    /// Shards that have failed, with the shard time of their first answer since.
    outages: BTreeMap<ShardId, Option<u64>>,
}

/// Stays in the buffer until it is written, so that reads on this node never miss it.
struct Entry {
    report: Report,
    home: RegionIndex,
    shard: ShardId,
    /// `None` while it is being written and has not changed since.
    due_ms: Option<u64>,
    /// When its latest write began.
    taken_ms: Option<u64>,
    failures: u32,
}

/// Where and when to write a report. Times are on this node's monotonic clock.
#[derive(Clone, Copy)]
pub(super) struct Schedule {
    pub(super) home: RegionIndex,
    pub(super) shard: ShardId,
    pub(super) due_ms: u64,
    /// Least time after the previous write, which `due_ms` does not reflect while that write is in flight.
    pub(super) interval_ms: u64,
}

impl ReportBuffer {
    /// Merges `report` into its handoff's entry. Returns false if the buffer is full.
    pub(super) fn put(&self, report: &Report, Schedule { home, shard, due_ms, interval_ms }: Schedule) -> bool {
        let Buffered { entries, queues, watchers, .. } = &mut *self.0.lock();
        let key = key_of(report);
        if entries.len() >= BUFFERED_MAX && !entries.contains_key(&key) {
            return false;
        }
        let empty = Report { chunks_sent: 0, chunks_acked: 0, ..report.clone() };
        let new = Entry { report: empty, home, shard, due_ms: None, taken_ms: None, failures: 0 };
        let entry = entries.entry(key.clone()).or_insert(new);
        let mut due_ms = due_ms.max(entry.taken_ms.map_or(0, |taken_ms| taken_ms + interval_ms));
        if let Some(queued_ms) = entry.due_ms {
            queues.entry(entry.shard).or_default().remove(&(queued_ms, key.clone()));
            due_ms = due_ms.min(queued_ms);
        }
        if entry.shard != shard {
            // Those times are on the former shard's clock.
            (entry.report.source_seen_ms, entry.report.companion_seen_ms) = (None, None);
        }
        let progress = |report: &Report| (report.attempt, report.chunks_sent, report.chunks_acked);
        let before = progress(&entry.report);
        entry.report.merge(report);
        (entry.home, entry.shard, entry.due_ms) = (home, shard, Some(due_ms));
        if let Some(watchers) = watchers.get(&key).filter(|_| progress(&entry.report) != before) {
            watchers.send_replace(());
        }
        queues.entry(shard).or_default().insert((due_ms, key));
        true
    }

    pub(super) fn reports_of(&self, account: &AccountId) -> Vec<Report> {
        let [first, last] = [0, u8::MAX].map(|byte| (account.clone(), SessionId([byte; SessionId::LEN])));
        self.0.lock().entries.range(first..=last).map(|(_, entry)| entry.report.clone()).collect()
    }

    /// Returns true if the caller must start the shard's flush task.
    pub(super) fn claim_flush(&self, shard: ShardId) -> bool {
        self.0.lock().flushing.insert(shard)
    }

    /// Takes one command's worth of due reports, each of which must be settled. `None` if nothing is queued for the
    /// shard; its flush task must then exit.
    pub(super) fn take_due(&self, shard: ShardId, now_ms: u64) -> Option<Vec<(RegionIndex, Report)>> {
        let Buffered { entries, queues, flushing, .. } = &mut *self.0.lock();
        let Some(queue) = queues.get_mut(&shard).filter(|queue| !queue.is_empty()) else {
            flushing.remove(&shard);
            return None;
        };
        let mut due = Vec::new();
        while due.len() < HANDOFF_REPORTS_MAX && queue.first().is_some_and(|(due_ms, _)| *due_ms <= now_ms) {
            if let Some(entry) = queue.pop_first().and_then(|(_, key)| entries.get_mut(&key)) {
                (entry.due_ms, entry.taken_ms) = (None, Some(now_ms));
                due.push((entry.home, entry.report.clone()));
            }
        }
        Some(due)
    }

    /// Ends a write: removes the entry, or queues it for a retry. An entry that changed meanwhile is queued already.
    pub(super) fn settle(&self, report: &Report, is_written: bool, now_ms: u64) {
        let Buffered { entries, queues, .. } = &mut *self.0.lock();
        let key = key_of(report);
        let Some(entry) = entries.get_mut(&key).filter(|entry| entry.due_ms.is_none()) else { return };
        if is_written || entry.failures >= FAILURES_MAX {
            entries.remove(&key);
        } else {
            (entry.due_ms, entry.failures) = (Some(now_ms + RETRY_MS), entry.failures + 1);
            queues.entry(entry.shard).or_default().insert((now_ms + RETRY_MS, key));
        }
    }

    pub(super) fn subscribe(self: &Arc<Self>, account: &AccountId, companion: SessionId) -> Subscription {
        let key = (account.clone(), companion);
        let progress = self.0.lock().watchers.entry(key.clone()).or_default().subscribe();
        Subscription { buffer: self.clone(), key, progress }
    }

    pub(super) fn note_outage(&self, shard: ShardId) {
        self.0.lock().outages.insert(shard, None);
    }

    /// Notes that the shard answered at shard time `now_ms`. Returns the shard time at which its last outage ended.
    pub(super) fn note_answer(&self, shard: ShardId, now_ms: u64) -> Option<u64> {
        self.0.lock().outages.get_mut(&shard).map(|recovered_ms| *recovered_ms.get_or_insert(now_ms))
    }
}

fn key_of(report: &Report) -> HandoffKey {
    (report.account.clone(), report.companion)
}

/// Signals buffered progress of one handoff.
pub(super) struct Subscription {
    buffer: Arc<ReportBuffer>,
    key: HandoffKey,
    progress: watch::Receiver<()>,
}

impl Subscription {
    /// Completes once there has been progress since the last call.
    pub(super) async fn changed(&mut self) {
        if self.progress.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let watchers = &mut self.buffer.0.lock().watchers;
        // Release the receiver under the lock, or two subscriptions that end together could both leave the sender.
        self.progress = watch::channel(()).1;
        if watchers.get(&self.key).is_some_and(|sender| sender.receiver_count() == 0) {
            watchers.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const SHARD: ShardId = ShardId(100);

    fn report(number: u32, chunks_acked: u32) -> Report {
        let account = AccountId::new(&number.to_be_bytes()).unwrap();
        let companion = SessionId([1; 16]);
        let companion_seen_ms = Some(7);
        Report { account, companion, attempt: 1, chunks_sent: 0, chunks_acked, source_seen_ms: None, companion_seen_ms }
    }

    fn at(due_ms: u64) -> Schedule {
        Schedule { home: RegionIndex(0), shard: SHARD, due_ms, interval_ms: 1_000 }
    }

    fn acked(buffer: &ReportBuffer, now_ms: u64) -> Option<Vec<u32>> {
        buffer.take_due(SHARD, now_ms).map(|due| due.iter().map(|(_, report)| report.chunks_acked).collect())
    }

    #[test]
    fn reports_coalesce_and_stay_visible_until_written() {
        let buffer = ReportBuffer::default();
        assert!(buffer.put(&report(1, 5), at(100)) && buffer.put(&report(1, 3), at(900)));
        assert_eq!([acked(&buffer, 99), acked(&buffer, 100)], [Some(vec![]), Some(vec![5])]);
        // A report that arrives during the write waits for a full interval.
        buffer.put(&report(1, 6), at(100));
        buffer.settle(&report(1, 5), true, 110);
        assert_eq!([acked(&buffer, 1_099), acked(&buffer, 1_100)], [Some(vec![]), Some(vec![6])]);
        buffer.settle(&report(1, 6), false, 1_100);
        assert_eq!(acked(&buffer, 1_100 + RETRY_MS), Some(vec![6]));
        assert_eq!(buffer.reports_of(&report(1, 0).account), [report(1, 6)]);
        buffer.settle(&report(1, 6), true, 2_000);
        assert_eq!((buffer.reports_of(&report(1, 0).account), acked(&buffer, 9_000)), (vec![], None));
    }

    #[test]
    fn buffer_batches_and_retries_are_bounded() {
        let buffer = ReportBuffer::default();
        let accepted = (0..=u32::try_from(BUFFERED_MAX).unwrap()).filter(|n| buffer.put(&report(*n, 1), at(0)));
        assert_eq!(accepted.count(), BUFFERED_MAX);
        assert!(buffer.put(&report(0, 2), at(0)), "a handoff that has an entry needs no room");
        assert_eq!(acked(&buffer, 0).unwrap().len(), HANDOFF_REPORTS_MAX);

        let buffer = ReportBuffer::default();
        let mut writes = 0;
        buffer.put(&report(1, 1), at(0));
        while acked(&buffer, u64::MAX).is_some() {
            buffer.settle(&report(1, 1), false, 0);
            writes += 1;
        }
        assert_eq!(writes, FAILURES_MAX + 1);
    }

    #[tokio::test]
    async fn watchers_hear_of_progress_only_and_leave_nothing_behind() {
        let buffer = Arc::new(ReportBuffer::default());
        let first = report(1, 1);
        let mut subscriptions = [(); 2].map(|()| buffer.subscribe(&first.account, first.companion));
        for is_progress in [true, false] {
            buffer.put(&first, at(0));
            assert!(subscriptions.iter_mut().all(|one| one.changed().now_or_never().is_some() == is_progress));
        }
        drop(subscriptions);
        assert!(buffer.0.lock().watchers.is_empty());
    }
}
