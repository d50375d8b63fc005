//! History handoffs: after a share of the links, as planned faults, and once more after healing.
//!
//! [`transfer`] plays the two devices. Every status that they see is recorded in the history and checked there.

mod faults;
mod transfer;

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use kindred_check::HandoffState;
use kindred_client::LinkedDevice;
use kindred_recorder::driver::{LinkOptions, TestAccount};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::{sleep, timeout};

use self::transfer::{CALL_INTERVAL, Transfer};
use super::clients::Clients;
use super::clients::account::SimAccount;
use super::run_state::Phase;
use super::spec::WorkloadSpec;
use crate::summary::Violation;

const RNG_STREAM: u64 = 1_400;
/// Share of links that a handoff follows, unless the account already has an open one.
const HANDOFF_RATIO: f64 = 0.3;
/// Share of those that both sides abandon at once, so that only the timer can end them.
const ABANDON_RATIO: f64 = 0.15;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Bound on a whole handoff after healing, in simulated time.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs handoffs until the fault phase ends. Those still open then are abandoned by both sides.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let accounts = clients.sim_accounts();
    let after_links = accounts.iter().map(|account| follow_links(account, spec.rng(RNG_STREAM + account.index as u64)));
    tokio::select! {
        biased;
        () = clients.run_state.wait(Phase::Heal) => {}
        _ = async { tokio::join!(join_all(after_links), faults::run(clients, spec)) } => {}
    }
}

/// Hands history to some of the account's new companions, while its other operations unlink, rekey, lock and move them.
async fn follow_links(account: &SimAccount, mut rng: StdRng) {
    let mut seen = Vec::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let companions = account.companions();
        let Some((newest, older)) = companions.split_last() else { continue };
        if seen.contains(&newest.session) {
            continue;
        }
        seen.push(newest.session);
        if rng.random_bool(HANDOFF_RATIO) {
            let sibling = older.choose(&mut rng).filter(|_| rng.random_bool(0.2)).cloned();
            let source = sibling.unwrap_or_else(|| account.primary());
            let transfer = Transfer::draw(&account.clients, account, (source, newest.clone()), &mut rng);
            if let Some(status) = transfer.begin(&mut rng).await
                && !rng.random_bool(ABANDON_RATIO)
            {
                transfer.continue_from(&status, &mut rng).await;
            }
        }
    }
}

/// Registers an account that no other operation disturbs, and links a companion to it.
async fn new_pair(clients: &Clients, name: &str, rng: &mut StdRng) -> Option<(TestAccount, LinkedDevice)> {
    let home = rng.random_range(0..clients.regions.len());
    let node = rng.random_range(0..clients.node_count());
    let account = TestAccount::register(&clients.driver, name, home).await?;
    account.link(&account.actor("phone"), &LinkOptions::via(node, home)).await?;
    let companion = account.companions().pop()?;
    Some((account, companion))
}

/// Begins a handoff, and watches it through `node` while `fault` runs.
pub async fn watch_during(clients: &Clients, node: usize, rng: &mut StdRng, fault: impl Future<Output = ()>) {
    let Some((account, companion)) = new_pair(clients, "watched-handoff", rng).await else { return };
    let transfer = Transfer::quick(clients, &account, (account.primary(), companion));
    if transfer.begin(rng).await.is_some() {
        tokio::select! {
            biased;
            () = sleep(CALL_INTERVAL).then(|()| fault) => {}
            never = transfer.watch(Some(node), rng) => match never {},
        }
    }
}

/// Checks that a handoff completes after healing.
pub async fn check_completion(clients: &Clients, spec: &WorkloadSpec) {
    let mut rng = spec.rng(RNG_STREAM - 1);
    let hand_off = async {
        let (account, companion) = new_pair(clients, "last-handoff", &mut rng).await?;
        Transfer::quick(clients, &account, (account.primary(), companion)).run(&mut rng).await
    };
    let state = timeout(COMPLETION_TIMEOUT, Box::pin(hand_off)).await.ok().flatten();
    if state != Some(HandoffState::Completed) {
        let text = format!("a handoff after healing did not complete; its last state was {state:?}");
        clients.run_state.report_violation(Violation::new("liveness", text));
    }
}
