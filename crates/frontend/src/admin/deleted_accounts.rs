//! Imports a deleted account by installing it without sessions and deleting it again.

use kindred_core::id::{AccountId, RequestId};
use kindred_core::limits::INCARNATION_NUMBERS;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::outcome::Outcome;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use crate::context::{ServiceContext, invalid, operator_submission, unexpected};

impl ServiceContext {
    /// A retry with the same request id continues after whichever step was committed.
    pub(super) async fn import_deleted(&self, item: pb::ImportItem, operator: &str) -> Result<pb::Installed, Failure> {
        let request = convert::request_id(&item.request_id, "request_id")?;
        let bundle = item.account.as_ref().ok_or_else(|| invalid("account").expecting("an exported account"))?;
        let (account, set_version) = (convert::account_id(&bundle.account, "account")?, bundle.set_version);
        if !bundle.sessions.is_empty() {
            return Err(invalid("sessions").expecting("no live sessions in a deleted account"));
        }
        let installed = match self.import_one(item, operator).await {
            Err(exists) if exists.reason == Reason::AccountExists => return self.already_deleted(&account).await,
            installed => installed?,
        };
        // The account gained a session after an interrupted attempt, and an import must not end it.
        if installed.set_version % INCARNATION_NUMBERS != set_version % INCARNATION_NUMBERS {
            return Err(Failure::new(Reason::AccountExists));
        }
        self.delete_installed(&account, installed, (request, operator)).await
    }

    async fn delete_installed(
        &self,
        account: &AccountId,
        installed: pb::Installed,
        (request, operator): (RequestId, &str),
    ) -> Result<pb::Installed, Failure> {
        let command = Command::Delete { account: account.clone(), set_version: installed.set_version };
        match self.submit_account(account, "", operator_submission(request, operator, command)).await {
            Ok((Outcome::Deleted { set_version, .. }, _)) => {
                Ok(pb::Installed { set_version, again: false, ..installed })
            }
            Ok(_) => Err(unexpected()),
            // The account is installed, so the failure must not report that the request had no effect.
            Err(failure) if failure.retry_after_ms.is_some() => Err(Failure::new(Reason::OutcomeUnknown)),
            Err(failure) => Err(failure),
        }
    }

    /// Succeeds if the id is taken by a deleted account, and fails with ACCOUNT_EXISTS otherwise.
    async fn already_deleted(&self, account: &AccountId) -> Result<pb::Installed, Failure> {
        let query = Query::Account(account.clone());
        match self.query_account(account, "", query, Consistency::Linearizable).await?.1.answer {
            Answer::Deleted(deletion) => {
                Ok(pb::Installed { set_version: deletion.set_version, auth_epoch: 0, again: true })
            }
            _ => Err(Failure::new(Reason::AccountExists)),
        }
    }
}
