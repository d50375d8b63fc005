//! Load of the fault phase on accounts of its own: short-lived ones, and others that make up for outages.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{LocalBoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use kindred_recorder::driver::{Driver, LinkOptions, Route, TestAccount, Timing};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::{Instant, sleep, timeout};

use super::checks::renewal_interval;
use super::clients::Clients;
use super::operations::{account_migration, forgery, inspection, life_cycle, pins, registration, single_attempts};
use super::run_state::Phase;
use super::spec::WorkloadSpec;
use crate::clock;

const RNG_STREAM: u64 = 1_200;
const LIFE_CYCLE_RNG_STREAM: u64 = 1_290;
const INSPECTION_RNG_STREAM: u64 = 1_291;
const SINGLE_ATTEMPT_RNG_STREAM: u64 = 1_292;
const RENEWAL_INTERVAL_RNG_STREAM: u64 = 1_287;
/// The delay between attempts. The regular clients already flood a cluster that is down with retries.
const BACKOFF: Duration = Duration::from_secs(1);
/// The reserve works while fewer calls than this have succeeded, in percent. A run is vacuous below 50.
const SUCCESS_PERCENT_MIN: u64 = 62;
/// It also works until successes outnumber failures by this much per fault so far, so that dense faults get more work.
const SURPLUS_PER_FAULT: u64 = 20;
const RESERVE_ACCOUNTS: usize = 32;
/// How long the reserve retries a request, and how long after its last success it assumes an outage.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Accounts that link and unlink without think time while too many calls have failed. The regular clients spend an
/// outage retrying, so without them a run with heavy faults would change little state between the faults.
struct Reserve<'a> {
    clients: &'a Clients,
    spec: &'a WorkloadSpec,
    driver: Arc<Driver>,
    last_success: Cell<Instant>,
}

/// Runs until the fault phase ends.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let driver = clients.with_retries(RESERVE_TIMEOUT, BACKOFF);
    let last_success = Cell::new(Instant::now());
    let reserve = Reserve { clients, spec, driver, last_success };
    let driver = clients.with_retries(Timing::DEFAULT.deadline, BACKOFF);
    let accounts = (0..RESERVE_ACCOUNTS).map(|index| reserve.run(index));
    let migrations = spec.plan.iter().map(|planned| account_migration::reach_failpoint(clients, &driver, planned));
    // Unlike `join!`, the set polls only the tasks that were woken.
    let tasks: [LocalBoxFuture<'_, ()>; 8] = [
        Box::pin(run_short_lived(clients, &driver, spec.rng(RNG_STREAM))),
        Box::pin(life_cycle::run(clients, &driver, spec.reuses_deleted_ids, spec.rng(LIFE_CYCLE_RNG_STREAM))),
        Box::pin(inspection::run(clients, spec.rng(INSPECTION_RNG_STREAM))),
        Box::pin(single_attempts::run(clients, &driver, spec.rng(SINGLE_ATTEMPT_RNG_STREAM)).map(drop)),
        Box::pin(super::operations::ticket_setting::run(clients, spec)),
        Box::pin(renewal_interval::change(clients, spec.rng(RENEWAL_INTERVAL_RNG_STREAM))),
        Box::pin(join_all(accounts).map(drop)),
        Box::pin(join_all(migrations).map(drop)),
    ];
    FuturesUnordered::from_iter(tasks).count().await;
}

/// Takes turns with a registration race, an attack on a pin and forged calls, each on a new account.
async fn run_short_lived(clients: &Clients, driver: &Arc<Driver>, mut rng: StdRng) {
    for number in 0_u32.. {
        let pause = Duration::from_millis(rng.random_range(1_500..10_000));
        if timeout(pause, clients.run_state.wait(Phase::Heal)).await.is_ok() {
            return;
        }
        match number % 3 {
            0 => registration::race((driver.as_ref(), clients.node_count()), &format!("raced{number}"), &mut rng).await,
            1 => _ = pins::attack_pin(driver, clients.node_count(), &format!("old{number}"), &mut rng).await,
            _ => _ = Box::pin(forgery::forge(clients, driver, &format!("forged{number}"), &mut rng)).await,
        }
    }
}

impl Reserve<'_> {
    async fn run(&self, index: usize) {
        let mut rng = self.spec.rng(RNG_STREAM + 1 + index as u64);
        let regions = self.driver.regions.len();
        let mut account: Option<TestAccount> = None;
        for round in 0_u32.. {
            if self.clients.run_state.phase() != Phase::Faults {
                return;
            }
            // During an outage, only one account per region keeps trying.
            let is_awake = index < regions || self.last_success.get().elapsed() < RESERVE_TIMEOUT;
            if !is_awake || !self.is_needed() {
                sleep(POLL_INTERVAL).await;
            } else if let Some(account) = &account {
                if change_sessions(account, self.clients.node_count(), &mut rng).await {
                    self.last_success.set(Instant::now());
                }
            } else {
                account =
                    TestAccount::register(&self.driver, &format!("reserve{index}.{round}"), index % regions).await;
            }
        }
    }

    fn is_needed(&self) -> bool {
        let (successes, calls) = self.clients.run_state.recorder.node_successes();
        let faults = self.spec.plan.partition_point(|fault| Duration::from_millis(fault.at_ms) <= clock::now()) as u64;
        successes * 100 < calls * SUCCESS_PERCENT_MIN || successes * 2 < calls + faults * SURPLUS_PER_FAULT
    }
}

/// Links, replaces or unlinks a companion, and reads the result through another node. Returns whether that
/// read was answered.
async fn change_sessions(account: &TestAccount, nodes: usize, rng: &mut StdRng) -> bool {
    let actor = account.actor("phone");
    let companions = account.companions();
    let companion_at = rng.random_range(0..nodes);
    let primary_at = rng.random_range(0..nodes);
    // The more companions there are, the likelier one ends, so that the account stays below its limit.
    let target = companions.choose(rng).filter(|_| rng.random_range(0..3) < companions.len()).map(|one| one.session);
    match target {
        Some(target) if rng.random_bool(0.5) => {
            account.unlink(&actor, &account.primary(), target, Route::write(primary_at)).await;
        }
        replaces => {
            let options = LinkOptions { replaces, ..LinkOptions::via(companion_at, primary_at) };
            if account.link(&actor, &options).await.is_none() {
                // The link may have added a companion that no client knows.
                account.unlink_others(&actor, Route::write(primary_at)).await;
            }
        }
    }
    account.list(&actor, primary_at + 1).await
}
