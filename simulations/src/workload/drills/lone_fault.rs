//! One more fault in a healed cluster. In a storm, other faults nearly always cut it short or excuse its checks.

use std::time::Duration;

use kindred_client::request_id;
use kindred_core::limits::MOVE_TIMEOUT_MS;
use kindred_recorder::driver::{Route, TestAccount};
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
/// Long enough for a migration to be aborted.
const CUT_MS: u64 = MOVE_TIMEOUT_MS + 8_000;

pub(super) async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let mut rng = spec.rng(RNG_STREAM);
    let members = clients.run_state.members();
    let Some(&node) = members.choose(&mut rng) else { return };
    match rng.random_range(0..3) {
        0 => restore_older_copy(clients, node, &mut rng).await,
        1 => lose_quorum(clients, node, &members, &mut rng).await,
        _ => _ = cut_off_migration(clients, node).await,
    }
}

async fn lose_quorum(clients: &Clients, node: usize, members: &[usize], rng: &mut StdRng) {
    let stop_others = async {
        for other in members.iter().filter(|other| **other != node) {
            let crash = Injection::Crash { node: *other, down_ms: OUTAGE_MS };
            clients.run_state.send_command(WorldCommand::Inject(crash)).await;
        }
        sleep(Duration::from_millis(OUTAGE_MS)).await;
    };
    handoffs::watch_during(clients, node, rng, stop_others).await;
}

async fn restore_older_copy(clients: &Clients, node: usize, rng: &mut StdRng) {
    let copy = Injection::OlderCopy { node, age_ms: COPY_AGE_MS, down_ms: rng.random_range(50..DOWN_MS_MAX) };
    clients.run_state.send_command(WorldCommand::Inject(copy)).await;
    TestAccount::register(&clients.driver, "after-copy", node % clients.regions.len()).await;
    sleep(Duration::from_millis(COPY_AGE_MS + DOWN_MS_MAX)).await;
    // A copy that is still not restored must not meet the final checks.
    clients.run_state.send_command(WorldCommand::Heal).await;
}

/// Migrates an account to a region that its own cannot reach, although both have a quorum.
async fn cut_off_migration(clients: &Clients, node: usize) -> Option<()> {
    let regions = &clients.regions;
    let run_state = &clients.run_state;
    let from = node % regions.len();
    let to = (node + 1) % regions.len();
    let account = TestAccount::register(&clients.driver, "stranded", from).await?;
    let nodes_in = |region| run_state.members().into_iter().filter(move |node| node % regions.len() == region);
    for (a, b) in nodes_in(from).flat_map(|a| nodes_in(to).map(move |b| (a, b))).filter(|_| from != to) {
        run_state.send_command(WorldCommand::Inject(Injection::PartialPartition { a, b, for_ms: CUT_MS })).await;
    }
    let operator = account.actor("operator");
    let request = request_id(&clients.env);
    let call = clients.retry(&operator, Route::write(from), async |caller| {
        caller.move_home(&account.account, &regions[to], request).await
    });
    tokio::join!(call, sleep(Duration::from_millis(CUT_MS))).0.ok()
}
