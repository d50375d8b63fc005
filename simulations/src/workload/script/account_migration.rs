//! Steps for account migration.

use std::time::Duration;

use kindred_client::request_id;
use kindred_recorder::driver::{Actor, Reply, Route};
use tokio::time::{Instant, sleep};

use super::steps::{Step, Verb};
use super::{ScriptRunner, outcome, status};
use crate::workload::clients::account::SimAccount;

/// How long to wait for a migration, in simulated time, if the step sets no timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl ScriptRunner<'_> {
    pub(super) async fn migration_step(&self, sim_account: &SimAccount, step: &Step) -> String {
        let actor = Actor::new("operator of homes");
        let clients = self.clients;
        if step.verb == Verb::Move {
            let to = step.home.clone().unwrap_or_default();
            let request = request_id(&clients.env);
            let route = Route::write(step.through);
            let result =
                clients.retry(&actor, route, async |caller| caller.move_home(&sim_account.account, &to, request).await);
            return status(result.await);
        }
        let timeout = if step.for_ms > 0 { Duration::from_millis(step.for_ms) } else { DEFAULT_TIMEOUT };
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            let route = Route::read(step.through);
            let result = clients
                .retry(&actor, route, async |caller| caller.client.account(&sim_account.account, "").await)
                .await;
            let found = match result {
                Reply::Ok(found) => found,
                other => return outcome(other, |_| String::new()),
            };
            if found.moves.is_none_or(|moves| moves.under_way.is_none()) {
                return found.home_region;
            }
            sleep(POLL_INTERVAL).await;
        }
        "ON_ITS_WAY".into()
    }
}
