//! Background gateways. Each validates every acknowledged session in a loop at one node.

use std::time::Duration;

use kindred_check::Level;

use super::harness::DemoHarness;

/// The delay between a gateway's validations: short enough to hit every failover, with little load.
const VALIDATE_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(harness: &DemoHarness) {
    futures::future::join_all((0..harness.node_count()).map(|node| run_gateway(harness, node))).await;
}

async fn run_gateway(harness: &DemoHarness, node: usize) {
    let actor = format!("gateway {}", node + 1);
    for iteration in 0_usize.. {
        if harness.is_over() {
            return;
        }
        let sessions = harness.demo_sessions();
        if let Some(session) = sessions.get(iteration % sessions.len().max(1))
            && harness.is_up(node)
        {
            // Two rounds in three are linearizable; the third reads the local replica.
            let level = if iteration / sessions.len() % 3 == 2 { Level::Local } else { Level::Linearizable };
            // A missing reply is already recorded in the history as unknown.
            let _ = harness.validate(session, &actor, node, level).await;
        }
        tokio::time::sleep(VALIDATE_INTERVAL).await;
    }
}
