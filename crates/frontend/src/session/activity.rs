//! Last-seen tracking: reports active sessions to their shards in batches, and serves the operator's sweep of idle
//! ones.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use kindred_core::id::{AccountId, RequestId, SessionId, ShardId};
use kindred_core::limits::{SEEN_MAX, SWEEP_MAX};
use kindred_core::model::Session;
use kindred_core::state_machine::command::{Command, Principal};
use kindred_core::state_machine::outcome::{Outcome, SweepResult};
use kindred_wire::convert;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::swept_session::What;
use kindred_wire::status::Failure;

use crate::context::{ServiceContext, invalid, operator_submission, trusted_submission, unexpected};

/// How long session activity is collected before it is reported to the shards as one batch.
const FLUSH_INTERVAL: Duration = Duration::from_secs(10);

impl ServiceContext {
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

    /// Reports the sessions in `seen` to their shard as active. On failure, returns them to be queued again.
    async fn touch(
        &self,
        shard: ShardId,
        seen: Vec<(AccountId, SessionId)>,
    ) -> Result<(), Vec<(AccountId, SessionId)>> {
        let (request, command) = (RequestId([0; RequestId::LEN]), Command::Touch { seen: seen.clone() });
        match self.submit(shard, trusted_submission(request, Principal::Cluster, command)).await {
            Ok(_) => Ok(()),
            Err(error) => {
                tracing::debug!(shard = shard.0, %error, "failed to record session activity; will retry");
                Err(seen)
            }
        }
    }

    /// Warns or ends the listed sessions if they are idle. Sends one command per shard, so a shard's failure affects
    /// only its own sessions.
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
        let mut results = vec![What::Nothing(pb::NothingDue {}); targets.len()];
        let mut by_shard = BTreeMap::<ShardId, Vec<usize>>::new();
        for (index, (account, _)) in targets.iter().enumerate() {
            let home = self.directory_entry(account).await.map(|entry| entry.home);
            match home.and_then(|home| self.check_sweep(home).and_then(|()| self.account_shard(home, account))) {
                Ok(shard) => by_shard.entry(shard).or_default().push(index),
                Err(failure) => results[index] = What::Refused(failure.refusal()),
            }
        }
        let swept = by_shard.into_iter().map(async |(shard, indexes)| {
            let sessions = indexes.iter().map(|index| targets[*index].clone()).collect();
            (indexes, self.sweep_shard(shard, operator, sessions).await)
        });
        for (indexes, swept) in join_all(swept).await {
            match swept {
                Ok(swept) => {
                    indexes.into_iter().zip(swept).for_each(|(index, swept)| results[index] = sweep_result(swept))
                }
                Err(failure) => indexes.into_iter().for_each(|index| results[index] = What::Refused(failure.refusal())),
            }
        }
        let sessions = results.into_iter().map(|what| pb::SweptSession { what: Some(what) }).collect();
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
