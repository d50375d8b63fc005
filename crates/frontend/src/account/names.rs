//! Sets an account's display name, for an operator or from a login.

use std::sync::Arc;

use kindred_core::model::Account;
use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::status::Failure;

use super::reported_login::ReportedLogin;
use crate::request::principal::RequestPrincipal;
use crate::request::submission::operator_submission;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

/// Stands for the app's login, which has no certificate of its own.
const LOGIN_ACTOR: &str = "login";

pub(super) struct Names {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
}

impl Names {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), accounts: shared.accounts.clone() }
    }

    pub(super) async fn set(&self, principal: &RequestPrincipal, name: &str, hint: &str) -> Result<(), Failure> {
        let name = convert::decode_account_name(name)?;
        let command = Command::SetName { account: principal.account().clone(), name };
        self.accounts.submit(principal.account(), hint, principal.submission(command)).await.map(drop)
    }

    /// Takes the name from a login that has just been let in. A failure does not fail that sign-in, and the next one
    /// tries again.
    pub(super) async fn adopt(&self, account: &Account, login: &ReportedLogin) {
        let Some(name) = login.name.clone().filter(|name| *name != account.name) else { return };
        let command = Command::SetName { account: account.id.clone(), name };
        let submission = operator_submission(self.router.random_request_id(), LOGIN_ACTOR, command);
        let hint = self.router.region_name(account.home);
        if let Err(failure) = Box::pin(self.accounts.submit(&account.id, &hint, submission)).await {
            tracing::debug!(reason = failure.reason.name(), "could not store the account name from a login");
        }
    }
}
