//! An operator who changes where unscanned tickets are kept.

use std::time::Duration;

use kindred_core::cluster::settings::{IN_LOG, IN_MEMORY, UNSCANNED_TICKETS};
use kindred_recorder::driver::{Actor, Reply, Route};
use rand::RngExt as _;
use tokio::time::timeout;

use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;

const RNG_STREAM: u64 = 5_700;

/// Half of the runs keep the default, a quarter log all tickets, and a quarter keep switching.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let mut rng = spec.rng(RNG_STREAM);
    let changes = [0, 0, 1, usize::MAX][rng.random_range(0..4_usize)];
    for place in [IN_LOG, IN_MEMORY].into_iter().cycle().take(changes) {
        set(clients, rng.random_range(0..clients.node_count()), place).await;
        let pause = Duration::from_millis(rng.random_range(1_000..20_000));
        if timeout(pause, clients.run_state.wait(Phase::Heal)).await.is_ok() {
            return;
        }
    }
}

pub async fn set(clients: &Clients, node: usize, place: &str) -> Reply<()> {
    let actor = Actor::new("operator of tickets");
    let route = Route::read(node);
    clients.retry(&actor, route, async |caller| caller.client.set_cluster_setting(UNSCANNED_TICKETS, place).await).await
}
