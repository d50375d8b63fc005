//! Load of the fault phase beside each account's own: short-lived accounts, and work that makes up for outages.

use std::time::Duration;

use kindred_recorder::driver::Route;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::clients::Clients;
use super::clients::account::SimAccount;
use super::operations::{pins, registration};
use super::run_state::{Phase, RunState};
use super::spec::WorkloadSpec;

const RNG_STREAM: u64 = 1_200;
/// Primaries catch up while fewer calls than this have succeeded, in percent. A run is vacuous below 50.
const SUCCESS_PERCENT_MIN: u64 = 60;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Operations that a primary runs before it checks again that the account is served.
const BURST: usize = 4;

/// Alternates between a registration race and an attack on a pin, each on a new account.
pub async fn run_new_accounts(clients: &Clients, spec: &WorkloadSpec) {
    let mut rng = spec.rng(RNG_STREAM);
    for number in 0_u32.. {
        let pause = Duration::from_millis(rng.random_range(2_000..20_000));
        if timeout(pause, clients.run_state.wait(Phase::Heal)).await.is_ok() {
            return;
        }
        match number % 2 {
            0 => registration::race(clients, &format!("raced{number}"), &mut rng).await,
            _ => _ = pins::attack_pin(clients, &format!("old{number}"), &mut rng).await,
        }
    }
}

/// Runs operations without think time while too many calls have failed and the account is served. Regular clients spend
/// an outage retrying, so without this a run with heavy faults would change little state between them.
pub async fn catch_up(sim_account: &SimAccount, spec: &WorkloadSpec, task: u32, mut rng: StdRng) {
    let (clients, actor) = (&sim_account.clients, sim_account.actor(&format!("phone catches up {task}")));
    let is_due = || clients.run_state.phase() == Phase::Faults && is_behind(&clients.run_state);
    while clients.run_state.phase() == Phase::Faults {
        let route = Route { gives_up: true, ..Route::read(rng.random_range(0..clients.node_count())) };
        let list = clients.retry(&actor, route, async |caller| caller.list(&sim_account.account).await);
        if !is_due() || sim_account.is_locked() || sim_account.pending().is_some() || list.await.ok().is_none() {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        for _ in 0..BURST {
            let action = spec.mix.choose(&mut rng).filter(|_| is_due() && sim_account.pending().is_none());
            let Some(action) = action else { break };
            sim_account.perform(action, &actor, spec, &mut rng).await;
        }
    }
}

fn is_behind(run_state: &RunState) -> bool {
    let (successes, calls) = run_state.recorder.node_successes();
    successes * 100 < calls * SUCCESS_PERCENT_MIN
}
