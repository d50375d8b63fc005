//! One more fault in a healed cluster. Its checks excuse any other fault, so a storm rarely lets them judge.

use std::time::Duration;

use kindred_recorder::driver::TestAccount;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use crate::faults::Injection;
use crate::workload::clients::Clients;
use crate::workload::handoffs;
use crate::workload::run_state::WorldCommand;
use crate::workload::spec::WorkloadSpec;

const RNG_STREAM: u64 = 1_890;
/// Long enough for the peers to learn that the node has passed the copy.
const COPY_AGE_MS: u64 = 8_000;
const DOWN_MS_MAX: u64 = 3_000;
/// Longer than a status stays in transit.
const OUTAGE_MS: u64 = 7_000;

pub(super) async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let (mut rng, members) = (spec.rng(RNG_STREAM), clients.run_state.members());
    let Some(&node) = members.choose(&mut rng) else { return };
    if rng.random_bool(0.5) {
        restore_older_copy(clients, node, &mut rng).await;
        return;
    }
    let stop_others = async {
        for other in members.iter().filter(|other| **other != node) {
            let crash = Injection::Crash { node: *other, down_ms: OUTAGE_MS };
            clients.run_state.send_command(WorldCommand::Inject(crash)).await;
        }
        sleep(Duration::from_millis(OUTAGE_MS)).await;
    };
    handoffs::watch_during(clients, node, &mut rng, stop_others).await;
}

async fn restore_older_copy(clients: &Clients, node: usize, rng: &mut StdRng) {
    let copy = Injection::OlderCopy { node, age_ms: COPY_AGE_MS, down_ms: rng.random_range(50..DOWN_MS_MAX) };
    clients.run_state.send_command(WorldCommand::Inject(copy)).await;
    TestAccount::register(&clients.driver, "after-copy", node % clients.regions.len()).await;
    sleep(Duration::from_millis(COPY_AGE_MS + DOWN_MS_MAX)).await;
    // A copy that is still not restored must not meet the final checks.
    clients.run_state.send_command(WorldCommand::Heal).await;
}
