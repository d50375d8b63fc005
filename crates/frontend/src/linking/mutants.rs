//! A deliberate bug for the simulator: a rollback that undoes the links which its policy allowed.

use std::time::Duration;

use kindred_core::id::{AccountId, RequestId, SessionId};
use kindred_core::linking::{Rollout, RolloutState};
use kindred_core::state_machine::command::Command;

use crate::context::{ServiceContext, operator_submission};

impl ServiceContext {
    #[cfg(kindred_mutants)]
    pub(crate) fn mutant_end_on_rollback(&self, policy_version: u64, account: &AccountId, session: SessionId) {
        if policy_version == 0 || !kindred_core::mutants::is("rollback-ends-sessions") {
            return;
        }
        let (ctx, account) = (self.clone(), account.clone());
        tokio::spawn(async move {
            let is_undone = |it: &Rollout| it.version() == policy_version && it.state == RolloutState::RolledBack;
            while !ctx.shards().registry().linking.rollouts.iter().any(is_undone) {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            let command = Command::Revoke { account: account.clone(), session };
            let submission = operator_submission(RequestId(ctx.env().random()), "rollback", command);
            _ = ctx.submit_account(&account, "", submission).await;
        });
    }
}
