//! Last-seen tracking: reports active sessions to their shards in batches, and serves the operator's sweep of idle
//! ones.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use futures::future::join_all;
use kindred_core::command::{Command, Envelope, Outcome, Proven, Swept};
use kindred_core::id::{AccountId, RequestId, SessionId, ShardId};
use kindred_core::limits::{SEEN_MAX, SILENCE_MS, SWEEP_MAX};
use kindred_core::model::Session;
use kindred_wire::convert;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::swept_session::What;
use kindred_wire::status::Failure;

use crate::admin::by_operator;
use crate::front::{Front, by_cluster, invalid, unexpected};

/// Activity is collected for this long and reported as one batch.
const GATHERS_FOR: Duration = Duration::from_secs(10);
/// Minimum interval between reports of one session. Shards record activity once a day, but need reports far more often.
const TELLS_EVERY_MS: u64 = 3_600_000;
/// Maximum sessions waiting to be reported. Further ones are dropped and reported in a later interval.
const WAITING_MAX: usize = 16_384;
/// Size of the deduplication table, at 8 bytes per bucket. Sessions that share a bucket are reported more often.
const PLACES: usize = 1 << 18;

const _: () = assert!(2 * TELLS_EVERY_MS < SILENCE_MS);

type ByShard = BTreeMap<ShardId, Vec<(AccountId, SessionId)>>;

/// Deduplicates and queues reports of session activity.
pub(crate) struct Seen {
    /// Per bucket, part of the last reported session id and the hour. Lock-free, because every validation checks it.
    told: Vec<AtomicU64>,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    sessions: ByShard,
    count: usize,
    /// A flush task is running.
    is_told: bool,
}

impl Default for Seen {
    fn default() -> Self {
        Self { told: (0..PLACES).map(|_| AtomicU64::new(0)).collect(), waiting: Mutex::default() }
    }
}

impl Seen {
    /// Marks the session as reported in this hour. Returns true if it was not already.
    fn is_news(&self, session: &SessionId, now_ms: u64) -> bool {
        let bytes = session.as_bytes().first_chunk().copied().unwrap_or_default();
        let (id, hour) = (u64::from_be_bytes(bytes), now_ms / TELLS_EVERY_MS + 1);
        let (mark, place) = (id << 16 | hour & 0xFFFF, (id >> 46) as usize % PLACES);
        // Load first: nearly all sessions are already marked, and a load is cheaper than a swap.
        let is_told =
            |told: &AtomicU64| told.load(Ordering::Relaxed) == mark || told.swap(mark, Ordering::Relaxed) == mark;
        self.told.get(place).is_some_and(|told| !is_told(told))
    }

    /// Queues sessions for reporting. Returns true if the caller must start the flush task.
    fn wait(&self, shard: ShardId, seen: impl IntoIterator<Item = (AccountId, SessionId)>) -> bool {
        let mut waiting = self.waiting.lock();
        let Waiting { sessions, count, is_told } = &mut *waiting;
        for one in seen {
            if *count < WAITING_MAX {
                *count += 1;
                sessions.entry(shard).or_default().push(one);
            }
        }
        !std::mem::replace(is_told, true)
    }

    /// Takes the queued sessions. If there are none, the flush task must exit.
    fn take(&self) -> ByShard {
        let mut waiting = self.waiting.lock();
        let is_told = waiting.count > 0;
        std::mem::replace(&mut *waiting, Waiting { is_told, ..Waiting::default() }).sessions
    }
}

impl Front {
    /// Records that these sessions are active.
    pub(crate) fn saw<'a>(&self, shard: ShardId, sessions: impl IntoIterator<Item = (&'a AccountId, &'a SessionId)>) {
        let now_ms = self.env().clock.monotonic_ms();
        let news = sessions.into_iter().filter(|(_, session)| self.seen().is_news(session, now_ms));
        let news: Vec<_> = news.map(|(account, session)| (account.clone(), *session)).collect();
        if !news.is_empty() && self.seen().wait(shard, news) {
            tokio::spawn(self.clone().tell());
        }
    }

    /// Records that one session is active. Reports it immediately if it has an idle warning, since it could expire at
    /// any moment.
    pub(crate) fn saw_record(&self, shard: ShardId, account: &AccountId, record: &Session) {
        if record.presence.warnings == 0 {
            return self.saw(shard, [(account, &record.id)]);
        }
        let (front, seen) = (self.clone(), vec![(account.clone(), record.id)]);
        tokio::spawn(async move {
            if let Err(seen) = front.touch(shard, seen).await
                && front.seen().wait(shard, seen)
            {
                front.tell().await;
            }
        });
    }

    /// Reports queued sessions until the queue is empty.
    async fn tell(self) {
        loop {
            tokio::time::sleep(GATHERS_FOR).await;
            let waiting = self.seen().take();
            if waiting.is_empty() {
                return;
            }
            for (shard, seen) in waiting {
                for some in seen.chunks(SEEN_MAX) {
                    if let Err(seen) = self.touch(shard, some.to_vec()).await {
                        self.seen().wait(shard, seen);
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
        let envelope = Envelope { request, policy_version: 0, proven: Proven::Cluster, command };
        match self.submit(shard, by_cluster(envelope)).await {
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
        let named = request.sessions.iter().map(|one| {
            let account = convert::account_id(&one.account, "sessions.account")?;
            Ok::<_, Failure>((account, convert::session_id(&one.session, "sessions.session")?))
        });
        let named = named.collect::<Result<Vec<_>, _>>()?;
        let mut told = vec![What::Nothing(pb::NothingDue {}); named.len()];
        let mut by_shard = BTreeMap::<ShardId, Vec<usize>>::new();
        for (at, (account, _)) in named.iter().enumerate() {
            match self.directory(account).await.and_then(|entry| self.account_shard(entry.home, account)) {
                Ok(shard) => by_shard.entry(shard).or_default().push(at),
                Err(failure) => told[at] = What::Refused(failure.refusal()),
            }
        }
        let swept = by_shard.into_iter().map(async |(shard, places)| {
            let sessions = places.iter().map(|at| named[*at].clone()).collect();
            (places, self.swept(shard, operator, sessions).await)
        });
        for (places, swept) in join_all(swept).await {
            match swept {
                Ok(swept) => places.into_iter().zip(swept).for_each(|(at, swept)| told[at] = what(swept)),
                Err(failure) => places.into_iter().for_each(|at| told[at] = What::Refused(failure.refusal())),
            }
        }
        let sessions = told.into_iter().map(|what| pb::SweptSession { what: Some(what) }).collect();
        Ok(pb::SweepSessionsReply { sessions })
    }

    async fn swept(
        &self,
        shard: ShardId,
        operator: &str,
        sessions: Vec<(AccountId, SessionId)>,
    ) -> Result<Vec<Swept>, Failure> {
        // The request id appears in tombstones. No reply is stored under it.
        let request = RequestId(self.env().random());
        let command = Command::Sweep { sessions };
        match self.submit(shard, by_operator(request, operator, command)).await?.reply {
            Ok(Outcome::Swept(swept)) => Ok(swept),
            Ok(_) => Err(unexpected()),
            Err(rejection) => Err(Failure::from(&rejection)),
        }
    }
}

fn what(swept: Swept) -> What {
    match swept {
        Swept::Nothing => What::Nothing(pb::NothingDue {}),
        Swept::Warned { ends_in_ms } => What::WarnedEndsInMs(ends_in_ms),
        Swept::Ended(tombstone) => What::Ended(convert::tombstone(&tombstone)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn one(n: u8) -> (AccountId, SessionId) {
        (AccountId::new(b"a").unwrap(), SessionId([n; 16]))
    }

    #[test]
    fn a_session_is_news_once_an_hour() {
        let seen = Seen::default();
        let news = |n, at_ms| seen.is_news(&one(n).1, at_ms);
        assert_eq!(
            [news(1, 0), news(1, 1), news(2, 1), news(1, TELLS_EVERY_MS), news(1, TELLS_EVERY_MS + 1)],
            [true, false, true, true, false]
        );
    }

    #[test]
    fn whoever_waits_is_told_by_one_and_there_is_a_bound() {
        let (seen, shard) = (Seen::default(), ShardId(100));
        assert!(seen.wait(shard, [one(1)]) && !seen.wait(shard, [one(2)]), "one flush task serves both");
        assert_eq!(seen.take()[&shard].len(), 2);
        assert!(!seen.wait(shard, [one(3)]), "the flush task checks once more");
        assert_eq!((seen.take().len(), seen.take().len()), (1, 0));
        assert!(seen.wait(shard, (0..=WAITING_MAX).map(|_| one(4))), "the flush task has exited");
        assert_eq!(seen.take()[&shard].len(), WAITING_MAX);
    }
}
