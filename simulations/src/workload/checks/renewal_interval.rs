//! Changes the renewal interval during the faults. After healing, every node's tokens must follow it (I62).

use std::time::Duration;

use futures::future::join_all;
use kindred_client::request_id;
use kindred_core::cluster::renewal::RenewalInterval;
use kindred_core::cluster::settings::{RENEWAL_INTERVAL, Settings};
use kindred_wire::token::Audience;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use crate::summary::Violation;
use crate::workload::clients::Clients;
use crate::workload::clients::account::SimAccount;
use crate::workload::run_state::Phase;

pub const RULE: &str = "renewal_interval";
/// Simulated time for a call, and for a node to learn of the latest change.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Sets a random interval now and then, until the fault phase ends.
pub async fn change(clients: &Clients, mut rng: StdRng) {
    loop {
        let pause = Duration::from_millis(rng.random_range(0..30_000));
        if timeout(pause, clients.run_state.wait(Phase::Heal)).await.is_ok() {
            return;
        }
        let interval = format!("{}m", rng.random_range(1..=60));
        let client = clients.client(rng.random_range(0..clients.node_count()));
        _ = timeout(TIMEOUT, client.set_cluster_setting(RENEWAL_INTERVAL, &interval)).await;
    }
}

pub async fn check_every_node(account: &SimAccount) {
    let run_state = &account.clients.run_state;
    let check_node = async |node: usize| {
        let deadline = Instant::now() + TIMEOUT;
        // Other rules judge a node that does not answer.
        while let Some((interval, delay_ms)) = interval_and_delay_ms(account, node).await {
            if !run_state.judges(RULE, false) || delay_ms.abs_diff(interval.ms()) <= interval.ms() / 5 {
                return;
            }
            if Instant::now() >= deadline {
                let name = run_state.node_name(node);
                let text = format!("the interval is {interval}, but a token from {name} is due after {delay_ms} ms");
                return run_state.report_violation(Violation::new(RULE, text));
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    join_all(run_state.members().into_iter().map(check_node)).await;
}

/// The cluster's setting, and the time until a new token from this node is due.
async fn interval_and_delay_ms(account: &SimAccount, node: usize) -> Option<(RenewalInterval, u64)> {
    let client = account.clients.client(node);
    let settings = Settings(client.cluster_status().await.ok()?.settings);
    let request = request_id(&account.clients.env);
    let token = client.renew_token(&account.primary(), Audience::Edge, || 0, request).await.ok()?.token?;
    Some((RenewalInterval::of(&settings), token.renew_after_ms))
}
