//! Last-seen tracking: reports active sessions to their shards in batches.
//!
//! A report is a replicated write, and a shard stores a session's activity only once a day. So a session is reported
//! when its own record is a day old, which takes no memory per session.

mod tracker;

use std::sync::Arc;
use std::time::Duration;

use kindred_core::env::Env;
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::limits::{SEEN_GRAIN_MS, SEEN_MAX};
use kindred_core::model::Session;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};

use self::tracker::ActivityTracker;
use crate::request::submission::cluster_submission;
use crate::routing::ShardRouter;

/// How long session activity is collected before it is reported to the shards as one batch.
const FLUSH_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct ActivityReporter {
    env: Env,
    router: Arc<ShardRouter>,
    tracker: ActivityTracker,
}

impl ActivityReporter {
    pub(crate) fn new(env: &Env, router: &Arc<ShardRouter>) -> Self {
        Self { env: env.clone(), router: router.clone(), tracker: ActivityTracker::default() }
    }

    /// Records that sessions are active, for a caller that has not read their records.
    pub(crate) fn record<'a>(
        self: &Arc<Self>,
        shard: ShardId,
        sessions: impl IntoIterator<Item = (&'a AccountId, &'a SessionId)>,
    ) {
        let now_ms = self.env.clock.monotonic_ms();
        let unreported = sessions.into_iter().filter(|(_, session)| self.tracker.mark_reported(session, now_ms));
        let unreported: Vec<_> = unreported.map(|(account, session)| (account.clone(), *session)).collect();
        if !unreported.is_empty() && self.tracker.enqueue_unchecked(shard, unreported) {
            tokio::spawn(self.clone().flush());
        }
    }

    /// Records that one session is active. Reports it immediately if it has an idle warning, since it could expire at
    /// any moment.
    pub(crate) fn record_session(self: &Arc<Self>, shard: ShardId, account: &AccountId, record: &Session) {
        if record.activity.warnings == 0 {
            let now_ms = self.env.clock.monotonic_ms();
            let is_due = !self.is_up_to_date(record) && self.tracker.mark_reported(&record.id, now_ms);
            if (self.tracker.claim_keepalive(shard, now_ms) || is_due)
                && self.tracker.enqueue(shard, [(account.clone(), record.id)])
            {
                tokio::spawn(self.clone().flush());
            }
            return;
        }
        let reporter = self.clone();
        let seen = vec![(account.clone(), record.id)];
        tokio::spawn(async move {
            if let Err(seen) = reporter.touch(shard, seen).await
                && reporter.tracker.enqueue(shard, seen)
            {
                reporter.flush().await;
            }
        });
    }

    /// Whether a report would leave the record as it is. A wrong wall clock delays a report by a day at most.
    fn is_up_to_date(&self, record: &Session) -> bool {
        record.activity.warnings == 0 && self.env.clock.wall_ms().abs_diff(record.activity.seen_wall_ms) < SEEN_GRAIN_MS
    }

    /// Drops the sessions that are up to date in this node's replica. The first stays, to keep the idle clock running.
    async fn drop_up_to_date(&self, shard: ShardId, seen: Vec<(AccountId, SessionId)>) -> Vec<(AccountId, SessionId)> {
        let mut kept = Vec::new();
        for (account, session) in seen {
            let read = self.router.shards().query_applied(shard, &Query::Session(account.clone(), session));
            let is_up_to_date = matches!(
                read.map(|read| read.answer),
                Some(Answer::Session { status: SessionStatus::Active(record), .. }) if self.is_up_to_date(&record)
            );
            if kept.is_empty() || !is_up_to_date {
                kept.push((account, session));
            }
            tokio::task::coop::consume_budget().await;
        }
        kept
    }

    async fn flush(self: Arc<Self>) {
        loop {
            tokio::time::sleep(FLUSH_INTERVAL).await;
            let pending = self.tracker.take();
            if pending.is_empty() {
                return;
            }
            for (shard, seen) in pending {
                let seen = self.drop_up_to_date(shard, seen).await;
                for chunk in seen.chunks(SEEN_MAX) {
                    if let Err(seen) = self.touch(shard, chunk.to_vec()).await {
                        self.tracker.enqueue(shard, seen);
                    }
                }
            }
        }
    }

    /// Reports the sessions in `seen` to their shard as active. On failure, returns them to be queued again.
    async fn touch(
        &self,
        shard: ShardId,
        seen: Vec<(AccountId, SessionId)>,
    ) -> Result<(), Vec<(AccountId, SessionId)>> {
        let command = Command::Touch { seen: seen.clone() };
        match self.router.submit(shard, cluster_submission(command)).await {
            Ok(_) => Ok(()),
            Err(error) => {
                // Log filters name this target, so it does not follow the module path.
                tracing::debug!(
                    target: "kindred_frontend::session::activity",
                    shard = shard.0, %error, "failed to record session activity; will retry"
                );
                Err(seen)
            }
        }
    }
}
