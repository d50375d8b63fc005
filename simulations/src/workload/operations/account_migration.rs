//! Account migration under load.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_client::request_id;
use kindred_recorder::driver::{Actor, Driver, LinkOptions, Route, TestAccount};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::clock;
use crate::faults::Injection;
use crate::workload::clients::Clients;
use crate::workload::clients::account::SimAccount;
use crate::workload::plan::{Event, PlannedFault};
use crate::workload::run_state::Phase;

const TRAVELLERS: usize = 3;

/// If the planned fault is a crash at a migration failpoint, migrates a new account out of every region once it is
/// armed. The regular accounts migrate too rarely to reach the failpoint on that node before it restarts.
pub async fn reach_failpoint(clients: &Clients, driver: &Arc<Driver>, planned: &PlannedFault) {
    if !matches!(&planned.event, Event::World(Injection::CrashAtPoint { point, .. }) if point.starts_with("move.")) {
        return;
    }
    tokio::time::sleep(Duration::from_millis(planned.at_ms).saturating_sub(clock::now())).await;
    let migrate = async |home: usize| {
        let account = TestAccount::register(driver, &format!("moved{}.{home}", planned.index), home).await?;
        let to = &driver.regions[(home + 1) % driver.regions.len()];
        let request = request_id(&driver.env);
        let operator = account.actor("operator");
        let route = Route::write(home);
        driver.retry(&operator, route, async |caller| caller.move_home(&account.account, to, request).await).await.ok()
    };
    if clients.run_state.phase() == Phase::Faults {
        Box::pin(join_all((0..driver.regions.len()).map(migrate))).await;
    }
}

/// Migrates new accounts from region to region, so that a split or merge meets migrations in every step.
pub async fn migrate_until(driver: &Arc<Driver>, rng: &mut StdRng, is_over: &impl Fn() -> bool) {
    let travel = async |mut rng: StdRng| {
        let mut home = rng.random_range(0..driver.regions.len());
        let account = TestAccount::register(driver, &format!("traveller{:x}", rng.random::<u32>()), home).await?;
        while !is_over() {
            let route = Route::write(home);
            let operator = account.actor("operator");
            home = (home + 1) % driver.regions.len();
            let to = &driver.regions[home];
            let request = request_id(&driver.env);
            driver.retry(&operator, route, async |caller| caller.move_home(&account.account, to, request).await).await;
            tokio::time::sleep(Duration::from_millis(rng.random_range(300..900))).await;
        }
        Some(())
    };
    join_all((0..TRAVELLERS).map(|_| travel(StdRng::from_rng(rng)))).await;
}

/// Registers an account in every region, links a companion, moves the account to `region`, and unlinks the companion.
pub async fn populate(driver: &Arc<Driver>, region: usize) {
    let to = &driver.regions[region];
    let settle = async |home: usize| {
        let request = request_id(&driver.env);
        let account = TestAccount::register(driver, &format!("settler{request}"), home).await?;
        let phone = account.actor("phone");
        let session = account.link(&phone, &LinkOptions::via(home, region)).await?.session;
        let route = Route::write(home);
        let operator = account.actor("operator");
        driver.retry(&operator, route, async |caller| caller.move_home(&account.account, to, request).await).await;
        account.unlink(&phone, &account.primary(), session, route).await
    };
    join_all((0..driver.regions.len()).map(settle)).await;
}

impl SimAccount {
    /// Migrates the account to a random region, possibly its current one, and links or unlinks a companion meanwhile.
    pub async fn migrate(&self, actor: &Actor, options: &LinkOptions, rng: &mut StdRng) {
        let clients = &self.clients;
        let request = request_id(&self.clients.env);
        let to = &clients.regions[rng.random_range(0..clients.regions.len())];
        let operator = self.actor("operator");
        let call = clients.retry(&operator, Route::write(options.primary_at), async |caller| {
            caller.move_home(&self.account, to, request).await
        });
        call.await.ok();
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..400))).await;
        match self.companions().first() {
            Some(companion) if rng.random_bool(0.6) => {
                self.unlink(actor, &self.primary(), companion.session, Route::write(options.primary_at)).await;
            }
            _ => drop(self.link(actor, options).await),
        }
    }
}
