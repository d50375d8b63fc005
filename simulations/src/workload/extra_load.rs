//! Load of the fault phase on accounts of its own: short-lived ones, and others that make up for outages.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_recorder::driver::{Driver, LinkOptions, Route, TestAccount};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::{sleep, timeout};

use super::clients::Clients;
use super::operations::{pins, registration};
use super::run_state::{Phase, RunState};
use super::spec::WorkloadSpec;

const RNG_STREAM: u64 = 1_200;
/// The delay between attempts. The regular clients already flood a cluster that is down with retries.
const BACKOFF: Duration = Duration::from_secs(1);
/// The reserve works while fewer calls than this have succeeded, in percent. A run is vacuous below 50.
const SUCCESS_PERCENT_MIN: u64 = 62;
const RESERVE_ACCOUNTS: u64 = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the fault phase ends.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let driver = clients.with_backoff(BACKOFF);
    let reserve =
        (0..RESERVE_ACCOUNTS).map(|index| run_reserve(clients, &driver, index, spec.rng(RNG_STREAM + 1 + index)));
    tokio::join!(run_short_lived(clients, &driver, spec.rng(RNG_STREAM)), join_all(reserve));
}

/// Alternates between a registration race and an attack on a pin, each on a new account.
async fn run_short_lived(clients: &Clients, driver: &Arc<Driver>, mut rng: StdRng) {
    for number in 0_u32.. {
        let pause = Duration::from_millis(rng.random_range(2_000..15_000));
        if timeout(pause, clients.run_state.wait(Phase::Heal)).await.is_ok() {
            return;
        }
        match number % 2 {
            0 => registration::race((driver.as_ref(), clients.node_count()), &format!("raced{number}"), &mut rng).await,
            _ => _ = pins::attack_pin((driver, clients.node_count()), &format!("old{number}"), &mut rng).await,
        }
    }
}

/// Links and unlinks without think time while too many calls have failed. The regular clients spend an outage
/// retrying, so without this a run with heavy faults would change little state between them.
async fn run_reserve(clients: &Clients, driver: &Arc<Driver>, index: u64, mut rng: StdRng) {
    let mut account: Option<TestAccount> = None;
    for round in 0_u32.. {
        if clients.run_state.phase() != Phase::Faults {
            return;
        }
        match &account {
            _ if !is_behind(&clients.run_state) => sleep(POLL_INTERVAL).await,
            Some(account) => change_sessions(account, clients.node_count(), &mut rng).await,
            None => {
                let home = rng.random_range(0..driver.regions.len());
                account = TestAccount::register(driver, &format!("reserve{index}.{round}"), home).await;
            }
        }
    }
}

/// Links, replaces or unlinks a companion, and reads the result through another node.
async fn change_sessions(account: &TestAccount, nodes: usize, rng: &mut StdRng) {
    let (actor, companions) = (account.actor("phone"), account.companions());
    let (companion_at, primary_at) = (rng.random_range(0..nodes), rng.random_range(0..nodes));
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
    account.list(&actor, primary_at + 1).await;
}

fn is_behind(run_state: &RunState) -> bool {
    let (successes, calls) = run_state.recorder.node_successes();
    successes * 100 < calls * SUCCESS_PERCENT_MIN
}
