//! Background gateways. Each validates every acknowledged session in a loop at one node while nodes are killed and
//! restarted.

use std::time::Duration;

use kindred_check::Level;

use super::lab::Lab;

/// The three gateways make about 50 requests per second in total: enough to hit every failover, with little load on the
/// machine.
const PAUSE: Duration = Duration::from_millis(50);

/// Runs until the demo ends.
pub(super) async fn run(lab: &Lab) {
    futures::future::join_all((0..lab.node_count()).map(|node| gateway(lab, node))).await;
}

async fn gateway(lab: &Lab, node: usize) {
    let who = format!("gateway {}", node + 1);
    for turn in 0_usize.. {
        if lab.is_over() {
            return;
        }
        let known = lab.known();
        if let Some(session) = known.get(turn % known.len().max(1))
            && lab.is_up(node)
        {
            // Two rounds in three are linearizable; the third reads the local replica.
            let level = if turn / known.len() % 3 == 2 { Level::Local } else { Level::Linearizable };
            // A missing reply is already recorded in the history as unknown.
            let _ = lab.validate(session, &who, node, level).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
