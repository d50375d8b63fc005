//! The whole life of an account: it is registered and used, loses its phone, and is deleted.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_check::{Level, Operation};
use kindred_client::{AccountRecoveryProgress, LinkedDevice, request_id};
use kindred_core::id::AccountRecoveryId;
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::{Driver, LinkOptions, Reply, Route, TestAccount, device_info};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{sleep, timeout};

use crate::summary::Violation;
use crate::workload::clients::{Clients, revocations};
use crate::workload::run_state::Phase;
use crate::world::ACCOUNT_RECOVERY_WAIT;

pub const RULE: &str = "life_cycle";
/// Accounts that live at the same time.
const CONCURRENT_LIVES: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Shard time stands still during an outage, so a waiting period may last much longer than its nominal length.
const POLLS_MAX: u32 = 20;

struct Life<'a> {
    clients: &'a Clients,
    driver: &'a Arc<Driver>,
    account: TestAccount,
    /// Then [`super::succession`] registers deleted ids, which the history's checkers do not allow.
    reuses_deleted_ids: bool,
    rng: StdRng,
}

/// Runs one life after another until the fault phase ends.
pub async fn run(clients: &Clients, driver: &Arc<Driver>, reuses_deleted_ids: bool, mut rng: StdRng) {
    let lives = async |task: u32, mut rng: StdRng| {
        for number in 0_u32.. {
            let pause = Duration::from_millis(rng.random_range(500..8_000));
            if timeout(pause, clients.run_state.wait(Phase::Heal)).await.is_ok() {
                return;
            }
            let home = rng.random_range(0..driver.regions.len());
            if let Some(account) = TestAccount::register(driver, &format!("mortal{task}.{number}"), home).await {
                Box::pin(Life { clients, driver, account, reuses_deleted_ids, rng: StdRng::from_rng(&mut rng) }.run())
                    .await;
            }
        }
    };
    join_all((0..CONCURRENT_LIVES).map(|task| lives(task, StdRng::from_rng(&mut rng)))).await;
}

impl Life<'_> {
    async fn run(mut self) {
        if self.rng.random_bool(0.4) {
            self.set_limit().await;
        }
        for _ in 0..self.rng.random_range(1..4) {
            let options = self.link_options();
            self.account.link(&self.account.actor("phone"), &options).await;
        }
        if let Some(first) = self.account.companions().first().filter(|_| self.rng.random_bool(0.5)) {
            let route = self.route();
            if self.rng.random_bool(0.5) {
                let actor = self.account.actor("phone");
                let primary = self.account.primary();
                let reply = self.account.unlink(&actor, &primary, first.session, route).await;
                if let Some(position) = reply.and_then(|reply| reply.position) {
                    revocations::check_await_all(self.clients, self.node(), position).await;
                }
            } else {
                let target = (&first.account, &first.session);
                let is_compromised = self.rng.random_bool(0.5);
                let request = request_id(&self.driver.env);
                let call = async |caller: RecordingClient<'_>| {
                    caller.unlink_as_operator(target, is_compromised, request).await
                };
                self.driver.retry(&self.account.actor("operator"), route, call).await;
            }
        }
        if self.rng.random_bool(0.5) {
            self.recover().await;
        }
        self.maybe_migrate().await;
        self.delete().await;
    }

    /// The limit may be too low for the links that follow.
    async fn set_limit(&mut self) {
        let primary = self.account.primary();
        let limit = self.rng.random_range(1..7);
        let request = request_id(&self.driver.env);
        let call = async |caller: RecordingClient<'_>| caller.client.set_limit(&primary, limit, request).await;
        self.driver.retry(&self.account.actor("phone"), self.route(), call).await;
    }

    /// A new phone tries to become the primary, while the account may migrate and a device may object.
    async fn recover(&mut self) -> Option<()> {
        let driver = self.driver;
        let id = self.account.account.clone();
        let actor = self.account.actor("new phone");
        let device = driver.device();
        let info = device_info("phone", "new");
        let keep_companions = self.rng.random_bool(0.7);
        let request = request_id(&driver.env);
        let start = async |caller: RecordingClient<'_>| {
            caller.client.start_recovery(&device, &id, &info, !keep_companions, request).await
        };
        let recovery = AccountRecoveryId::from_slice(&driver.retry(&actor, self.route(), start).await.ok()?.id)?;
        self.maybe_migrate().await;

        // To the history checkers, the attempts below are one replacement of the primary with an unknown outcome.
        let request = request_id(&driver.env);
        let account = id.to_string();
        let device_key = device.key().to_string();
        let replacement = Operation::ReplacePrimary {
            account,
            device_key,
            keep_companions,
            request: request.to_string(),
            ends: None,
        };
        drop(driver.recorder.call(&self.account.actor("recovery").name(), replacement));

        let objects_at = self.rng.random_range(0..2 * POLLS_MAX);
        let mut has_objection = false;
        for poll in 0..POLLS_MAX {
            if self.clients.run_state.phase() != Phase::Faults {
                break;
            }
            if poll == objects_at {
                has_objection = self.object(recovery).await;
            }
            if self.rng.random_bool(0.1) {
                self.lock_briefly().await;
            }
            let complete =
                async |caller: RecordingClient<'_>| caller.client.complete_recovery(&device, &id, request).await;
            match driver.retry(&actor, self.route(), complete).await {
                Reply::Ok(AccountRecoveryProgress::Recovered(primary)) => {
                    self.expect(!has_objection, "a recovery completed after an objection was acknowledged");
                    self.account.set_primary(*primary);
                    break;
                }
                Reply::Ok(AccountRecoveryProgress::Waiting(pending)) => {
                    self.expect(!has_objection, "a recovery goes on after an objection was acknowledged");
                    let wait = Duration::from_millis(pending.ready_in_ms);
                    self.expect(wait <= ACCOUNT_RECOVERY_WAIT, "a recovery waits for longer than the nodes' setting");
                }
                Reply::Ok(_) | Reply::Refused(_) => break,
                Reply::Unknown => {}
            }
            sleep(POLL_INTERVAL).await;
        }
        Some(())
    }

    /// Returns whether the objection was acknowledged.
    async fn object(&mut self, recovery: AccountRecoveryId) -> bool {
        let device = self.account.companions().choose(&mut self.rng).cloned().unwrap_or_else(|| self.account.primary());
        let request = request_id(&self.driver.env);
        let call = async |caller: RecordingClient<'_>| caller.client.cancel_recovery(&device, &recovery, request).await;
        self.driver.retry(&self.account.actor("objector"), self.route(), call).await.ok() == Some(true)
    }

    /// Repeats each request until it has a reply, so that the account does not stay locked.
    async fn lock_briefly(&mut self) {
        let id = self.account.account.clone();
        let operator = self.account.actor("operator");
        let route = self.route();
        for is_lock in [true, false] {
            let request = request_id(&self.driver.env);
            let call = async |caller: RecordingClient<'_>| match is_lock {
                true => caller.lock(&id, request).await.map(|reply| reply.auth_epoch),
                false => caller.unlock(&id, request).await.map(|reply| reply.auth_epoch),
            };
            loop {
                match self.driver.retry(&operator, route, &call).await {
                    Reply::Ok(epoch) => break self.account.observe_epoch(epoch),
                    Reply::Refused(_) => break,
                    Reply::Unknown => {}
                }
            }
        }
    }

    async fn maybe_migrate(&mut self) {
        if let Some(to) = self.driver.regions.choose(&mut self.rng).filter(|_| self.rng.random_bool(0.4)) {
            let request = request_id(&self.driver.env);
            let route = self.route();
            let call = async |caller: RecordingClient<'_>| caller.move_home(&self.account.account, to, request).await;
            self.driver.retry(&self.account.actor("operator"), route, call).await;
        }
    }

    /// Deletes the account while a link may be under way, and then tries to use its sessions and its id.
    async fn delete(&mut self) {
        let primary = self.account.primary();
        let request = request_id(&self.driver.env);
        let signer = self.rng.random_bool(0.6).then_some(&primary);
        let route = self.route();
        let options = self.link_options();
        let delay = Duration::from_millis(self.rng.random_range(0..400));
        let is_linking = self.rng.random_bool(0.5);
        let delete = async {
            sleep(delay).await;
            let call = async |caller: RecordingClient<'_>| caller.delete(&primary.account, signer, request).await;
            self.driver.retry(&self.account.actor("owner"), route, call).await.ok()
        };
        let link =
            async { if is_linking { self.account.link(&self.account.actor("phone"), &options).await } else { None } };
        if tokio::join!(delete, link).0.is_some() {
            self.use_after_deletion(&primary).await;
        }
    }

    async fn use_after_deletion(&mut self, primary: &LinkedDevice) {
        let actor = self.account.actor("auditor");
        let id = &primary.account;
        for device in self.account.companions().iter().chain([primary]) {
            let validate =
                async |caller: RecordingClient<'_>| caller.validate((id, device.session), Level::Linearizable).await;
            self.driver.retry(&actor, Route::read(self.node()), validate).await;
        }
        if self.reuses_deleted_ids {
            return;
        }
        let device = self.driver.device();
        let info = device_info("phone", "heir");
        let request = request_id(&self.driver.env);
        let home = &self.driver.regions[self.rng.random_range(0..self.driver.regions.len())];
        let route = self.route();
        let register = async |caller: RecordingClient<'_>| caller.register(&device, id, (&info, home), request).await;
        let is_registered = self.driver.retry(&actor, route, register).await.ok().is_some();
        self.expect(!is_registered, "its id was registered again after the deletion");
    }

    fn expect(&self, holds: bool, otherwise: &str) {
        if self.clients.run_state.judges(RULE, false) && !holds {
            let account = Some(self.account.account.to_string());
            self.clients.run_state.report_violation(Violation { account, ..Violation::new(RULE, otherwise) });
        }
    }

    fn node(&mut self) -> usize {
        self.rng.random_range(0..self.clients.node_count())
    }

    fn route(&mut self) -> Route {
        Route::write(self.node())
    }

    fn link_options(&mut self) -> LinkOptions {
        LinkOptions::via(self.node(), self.node())
    }
}
