//! Last-seen tracking: reports active sessions to their shards in batches, and serves the operator's sweep of idle
//! ones.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use kindred_core::id::{AccountId, RequestId, SessionId, ShardId};
use kindred_core::limits::{SEEN_MAX, SILENCE_MS, SWEEP_MAX};
use kindred_core::model::Session;
use kindred_core::state_machine::command::{Command, Envelope, Outcome, Principal, SweepResult};
use kindred_wire::convert;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::swept_session::What;
use kindred_wire::status::Failure;
use parking_lot::Mutex;

use crate::admin::operator_submission;
use crate::context::{ServiceContext, invalid, trusted_submission, unexpected};

/// Activity is collected for this long and reported as one batch.
const FLUSH_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum interval between reports of one session. Shards record activity once a day, but need reports far more often.
const REPORT_INTERVAL_MS: u64 = 3_600_000;
/// Maximum sessions waiting to be reported. Further ones are dropped and reported in a later interval.
const PENDING_MAX: usize = 16_384;
/// Size of the deduplication table, at 8 bytes per bucket. Sessions that share a bucket are reported more often.
const BUCKETS: usize = 1 << 18;

const _: () = assert!(2 * REPORT_INTERVAL_MS < SILENCE_MS);

type ByShard = BTreeMap<ShardId, Vec<(AccountId, SessionId)>>;

/// Deduplicates and queues reports of session activity.
pub(crate) struct ActivityTracker {
    /// Per bucket, part of the last reported session id and the hour. Lock-free, because every validation checks it.
    reported: Vec<AtomicU64>,
    pending: Mutex<PendingReports>,
}

#[derive(Default)]
struct PendingReports {
    sessions: ByShard,
    count: usize,
    /// A flush task is running.
    is_flushing: bool,
}

impl Default for ActivityTracker {
    fn default() -> Self {
        Self { reported: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(), pending: Mutex::default() }
    }
}

impl ActivityTracker {
    /// Marks the session as reported in this hour. Returns true if it was not already.
    fn mark_reported(&self, session: &SessionId, now_ms: u64) -> bool {
        let bytes = session.as_bytes().first_chunk().copied().unwrap_or_default();
        let (id, hour) = (u64::from_be_bytes(bytes), now_ms / REPORT_INTERVAL_MS + 1);
        let (mark, bucket) = (id << 16 | hour & 0xFFFF, (id >> 46) as usize % BUCKETS);
        // Load first: nearly all sessions are already marked, and a load is cheaper than a swap.
        let is_set =
            |status: &AtomicU64| status.load(Ordering::Relaxed) == mark || status.swap(mark, Ordering::Relaxed) == mark;
        self.reported.get(bucket).is_some_and(|status| !is_set(status))
    }

    /// Queues sessions for reporting. Returns true if the caller must start the flush task.
    fn enqueue(&self, shard: ShardId, seen: impl IntoIterator<Item = (AccountId, SessionId)>) -> bool {
        let mut pending = self.pending.lock();
        let PendingReports { sessions, count, is_flushing: is_set } = &mut *pending;
        for entry in seen {
            if *count < PENDING_MAX {
                *count += 1;
                sessions.entry(shard).or_default().push(entry);
            }
        }
        !std::mem::replace(is_set, true)
    }

    /// Takes the queued sessions. If there are none, the flush task must exit.
    fn take(&self) -> ByShard {
        let mut pending = self.pending.lock();
        let is_set = pending.count > 0;
        std::mem::replace(&mut *pending, PendingReports { is_flushing: is_set, ..PendingReports::default() }).sessions
    }
}

impl ServiceContext {
    /// Records that these sessions are active.
    pub(crate) fn record_activity<'a>(
        &self,
        shard: ShardId,
        sessions: impl IntoIterator<Item = (&'a AccountId, &'a SessionId)>,
    ) {
        let now_ms = self.env().clock.monotonic_ms();
        let unreported = sessions.into_iter().filter(|(_, session)| self.activity().mark_reported(session, now_ms));
        let unreported: Vec<_> = unreported.map(|(account, session)| (account.clone(), *session)).collect();
        if !unreported.is_empty() && self.activity().enqueue(shard, unreported) {
            tokio::spawn(self.clone().flush_activity());
        }
    }

    /// Records that one session is active. Reports it immediately if it has an idle warning, since it could expire at
    /// any moment.
    pub(crate) fn record_session_activity(&self, shard: ShardId, account: &AccountId, record: &Session) {
        if record.activity.warnings == 0 {
            return self.record_activity(shard, [(account, &record.id)]);
        }
        let (ctx, seen) = (self.clone(), vec![(account.clone(), record.id)]);
        tokio::spawn(async move {
            if let Err(seen) = ctx.touch(shard, seen).await
                && ctx.activity().enqueue(shard, seen)
            {
                ctx.flush_activity().await;
            }
        });
    }

    /// Reports queued sessions until the queue is empty.
    async fn flush_activity(self) {
        loop {
            tokio::time::sleep(FLUSH_INTERVAL).await;
            let pending = self.activity().take();
            if pending.is_empty() {
                return;
            }
            for (shard, seen) in pending {
                for chunk in seen.chunks(SEEN_MAX) {
                    if let Err(seen) = self.touch(shard, chunk.to_vec()).await {
                        self.activity().enqueue(shard, seen);
                    }
                }
            }
        }
    }

    /// Submits a `Touch`. On failure, returns the sessions to be queued again.
    async fn touch(
        &self,
        shard: ShardId,
        seen: Vec<(AccountId, SessionId)>,
    ) -> Result<(), Vec<(AccountId, SessionId)>> {
        let (request, command) = (RequestId([0; RequestId::LEN]), Command::Touch { seen: seen.clone() });
        let envelope = Envelope { request, policy_version: 0, principal: Principal::Cluster, command };
        match self.submit(shard, trusted_submission(envelope)).await {
            Ok(_) => Ok(()),
            Err(error) => {
                tracing::debug!(shard = shard.0, %error, "failed to record session activity; will retry");
                Err(seen)
            }
        }
    }

    /// Sweeps idle sessions with one command per shard. A shard's failure affects only its own sessions.
    pub(crate) async fn sweep(
        &self,
        operator: &str,
        request: pb::SweepSessionsRequest,
    ) -> Result<pb::SweepSessionsReply, Failure> {
        if request.sessions.len() > SWEEP_MAX {
            return Err(invalid("sessions"));
        }
        let targets = request.sessions.iter().map(|one| {
            let account = convert::account_id(&one.account, "sessions.account")?;
            Ok::<_, Failure>((account, convert::session_id(&one.session, "sessions.session")?))
        });
        let targets = targets.collect::<Result<Vec<_>, _>>()?;
        let mut status = vec![What::Nothing(pb::NothingDue {}); targets.len()];
        let mut by_shard = BTreeMap::<ShardId, Vec<usize>>::new();
        for (index, (account, _)) in targets.iter().enumerate() {
            match self.directory_entry(account).await.and_then(|entry| self.account_shard(entry.home, account)) {
                Ok(shard) => by_shard.entry(shard).or_default().push(index),
                Err(failure) => status[index] = What::Refused(failure.refusal()),
            }
        }
        let swept = by_shard.into_iter().map(async |(shard, indexes)| {
            let sessions = indexes.iter().map(|index| targets[*index].clone()).collect();
            (indexes, self.sweep_shard(shard, operator, sessions).await)
        });
        for (indexes, swept) in join_all(swept).await {
            match swept {
                Ok(swept) => {
                    indexes.into_iter().zip(swept).for_each(|(index, swept)| status[index] = sweep_result(swept))
                }
                Err(failure) => indexes.into_iter().for_each(|index| status[index] = What::Refused(failure.refusal())),
            }
        }
        let sessions = status.into_iter().map(|what| pb::SweptSession { what: Some(what) }).collect();
        Ok(pb::SweepSessionsReply { sessions })
    }

    async fn sweep_shard(
        &self,
        shard: ShardId,
        operator: &str,
        sessions: Vec<(AccountId, SessionId)>,
    ) -> Result<Vec<SweepResult>, Failure> {
        // The request id appears in tombstones. No reply is stored under it.
        let request = RequestId(self.env().random());
        let command = Command::Sweep { sessions };
        match self.submit(shard, operator_submission(request, operator, command)).await?.reply {
            Ok(Outcome::Swept(swept)) => Ok(swept),
            Ok(_) => Err(unexpected()),
            Err(rejection) => Err(Failure::from(&rejection)),
        }
    }
}

fn sweep_result(swept: SweepResult) -> What {
    match swept {
        SweepResult::Nothing => What::Nothing(pb::NothingDue {}),
        SweepResult::Warned { ends_in_ms } => What::WarnedEndsInMs(ends_in_ms),
        SweepResult::Ended(tombstone) => What::Ended(convert::tombstone(&tombstone)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn sample(n: u8) -> (AccountId, SessionId) {
        (AccountId::new(b"a").unwrap(), SessionId([n; 16]))
    }

    #[test]
    fn session_is_reported_once_an_hour() {
        let seen = ActivityTracker::default();
        let unreported = |n, at_ms| seen.mark_reported(&sample(n).1, at_ms);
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
    fn queue_is_bounded_and_has_one_flush_task() {
        let (seen, shard) = (ActivityTracker::default(), ShardId(100));
        assert!(seen.enqueue(shard, [sample(1)]) && !seen.enqueue(shard, [sample(2)]), "one flush task serves both");
        assert_eq!(seen.take()[&shard].len(), 2);
        assert!(!seen.enqueue(shard, [sample(3)]), "the flush task checks once more");
        assert_eq!((seen.take().len(), seen.take().len()), (1, 0));
        assert!(seen.enqueue(shard, (0..=PENDING_MAX).map(|_| sample(4))), "the flush task has exited");
        assert_eq!(seen.take()[&shard].len(), PENDING_MAX);
    }
}
