//! `SweepSessions`: warns or ends the idle sessions that an operator lists.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::limits::SWEEP_MAX;
use kindred_core::outcome::{Outcome, SweepResult};
use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::swept_session::What;
use kindred_wire::status::Failure;

use crate::linking::incident::Incidents;
use crate::request::reply::{invalid, unexpected};
use crate::request::submission::operator_submission;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

pub(super) struct Sweeper {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    incidents: Incidents,
}

impl Sweeper {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), accounts: shared.accounts.clone(), incidents: Incidents::new(shared) }
    }

    /// Warns or ends the listed sessions if they are idle. Sends one command per shard, so a shard's failure affects
    /// only its own sessions.
    pub(super) async fn sweep(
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
            let home = self.accounts.directory_entry(account).await.map(|entry| entry.home);
            match home.and_then(|home| {
                self.incidents.check_sweep(home).and_then(|()| self.router.account_shard(home, account))
            }) {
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
        let request = self.router.random_request_id();
        let command = Command::Sweep { sessions };
        match self.router.submit(shard, operator_submission(request, operator, command)).await?.reply {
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
