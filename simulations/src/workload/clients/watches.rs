//! Account watches that disconnect, switch nodes and resume throughout the run. Every update is recorded in the
//! history. After healing, each watch must converge (L2).

use std::time::Duration;

use futures::future::join_all;
use kindred_recorder::Watcher;
use kindred_recorder::driver::{Reply, Route};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use super::Clients;
use super::account::SimAccount;
use crate::workload::spec::WorkloadSpec;

const RNG_STREAM: u64 = 800;
/// Bound on the delivery of a change, including detection of a dead stream. Simulated time.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a watch for about 70% of the accounts.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    join_all((0..spec.accounts).map(|index| run_watch(clients, index, spec.rng(RNG_STREAM + index as u64)))).await;
}

async fn run_watch(clients: &Clients, index: usize, mut rng: StdRng) {
    if rng.random_bool(0.3) {
        return;
    }
    let sim_account = clients.registered(index).await;
    let actor = format!("{}/watch", sim_account.name);
    let mut version = 0;
    sim_account.set_watched_version(version);
    loop {
        let client = if rng.random_bool(0.5) { &clients.any_node } else { clients.client(rng.random_range(0..64)) };
        let lifetime = Duration::from_millis(rng.random_range(500..20_000));
        let mut watch = Watcher::new(&clients.run_state.recorder, &actor, &sim_account.account, (client, version));
        let followed = async {
            while watch.next().await.is_ok() {
                sim_account.set_watched_version(watch.version());
            }
        };
        let _ = timeout(lifetime, followed).await;
        version = watch.version();
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks that the account's watch, if any, reaches the latest set version in time.
pub async fn check_convergence(sim_account: &SimAccount) {
    let clients = &sim_account.clients;
    let actor = sim_account.actor("auditor of watches");
    let result =
        clients.retry(&actor, Route::read(sim_account.home), async |caller| caller.list(&sim_account.account).await);
    let Reply::Ok(listing) = result.await else { return };
    let deadline = Instant::now() + DELIVERY_TIMEOUT;
    while let Some(watched) = sim_account.watched_version().filter(|watched| *watched < listing.set_version) {
        if Instant::now() >= deadline {
            let text =
                format!("watch is stuck at version {watched}, but the account is at version {}", listing.set_version);
            return sim_account.report_liveness_violation(text);
        }
        sleep(POLL_INTERVAL).await;
    }
}
