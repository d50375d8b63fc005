//! An account whose steps the history's checkers do not know. Its workload checks each reply itself, and its calls go
//! to [`RunState::side_recorder`], where only the reference model judges them.
//!
//! [`RunState::side_recorder`]: crate::workload::run_state::RunState::side_recorder

use std::sync::Arc;
use std::time::Duration;

use kindred_check::Level;
use kindred_client::{Error, LinkedDevice, Operator, request_id};
use kindred_core::id::{AccountId, RequestId};
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::{Driver, LinkOptions, Reply, Route, TestAccount};
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::{sleep, timeout};

use crate::summary::Violation;
use crate::workload::clients::Clients;

/// More than any run lasts, or any clock is wrong.
pub(super) const OLD_LOGIN_AGE: Duration = Duration::from_hours(24 * 365);
const BACKOFF: Duration = Duration::from_millis(500);
const DEADLINE: Duration = Duration::from_secs(20);

pub(super) struct SideAccount<'a> {
    pub(super) clients: &'a Clients,
    pub(super) driver: &'a Arc<Driver>,
    pub(super) account: TestAccount,
    pub(super) rng: StdRng,
}

pub(super) fn side_driver(clients: &Clients) -> Arc<Driver> {
    clients.with_retries(DEADLINE, BACKOFF).isolated(clients.run_state.side_recorder.clone())
}

impl SideAccount<'_> {
    /// The next step may meet the migration at any stage.
    pub(super) async fn maybe_migrate(&mut self) {
        let driver = self.driver;
        let id = self.account.account.clone();
        if let Some(to) = driver.regions.choose(&mut self.rng).filter(|_| self.rng.random_bool(0.4)) {
            let migrate = self.call(async |caller, request| caller.move_home(&id, to, request).await);
            _ = timeout(DEADLINE / 4, migrate).await;
            sleep(Duration::from_millis(self.rng.random_range(0..1_000))).await;
        }
    }

    /// The session must have ended for this reason or, without one, be valid. A verdict in doubt proves nothing.
    pub(super) async fn expect_end(&mut self, rule: &str, device: &LinkedDevice, expected: Option<EndReason>) {
        let subject = (&device.account, device.session);
        let reply = self.call(async |caller, _| caller.validate(subject, Level::Linearizable).await).await;
        let found = match reply.ok().and_then(|reply| reply.verdict) {
            Some(Verdict::Valid(_)) => None,
            Some(Verdict::SignedOut(ended)) => Some(ended.tombstone.unwrap_or_default().reason()),
            _ => {
                self.clients.run_state.judges(rule, true);
                return;
            }
        };
        let problem = format!("session {} has the end reason {found:?} instead of {expected:?}", device.session);
        self.expect(rule, found == expected, &problem);
    }

    pub(super) fn expect(&self, rule: &str, holds: bool, otherwise: &str) {
        if self.clients.run_state.judges(rule, false) && !holds {
            let account = Some(self.account.account.to_string());
            self.clients.run_state.report_violation(Violation { account, ..Violation::new(rule, otherwise) });
        }
    }

    /// Retries one request, starting at a random node.
    pub(super) async fn call<T>(
        &mut self,
        attempt: impl AsyncFn(RecordingClient<'_>, RequestId) -> Result<T, Error>,
    ) -> Reply<T> {
        let actor = self.account.actor("owner");
        let route = Route::write(self.node());
        let request = request_id(&self.driver.env);
        Box::pin(self.driver.retry(&actor, route, async |caller| attempt(caller, request).await)).await
    }

    pub(super) fn recoveries(&self) -> u64 {
        self.clients.run_state.disturbances.recoveries()
    }

    pub(super) fn node(&mut self) -> usize {
        self.rng.random_range(0..self.clients.node_count())
    }

    pub(super) fn link_options(&mut self) -> LinkOptions {
        LinkOptions::via(self.node(), self.node())
    }
}

pub(super) fn operator<'a>(caller: RecordingClient<'a>, account: &'a AccountId, request: RequestId) -> Operator<'a> {
    Operator { client: caller.client, account, request }
}
