//! Finishes an upgrade that the planned faults have begun, for the drills that need the current cluster version.

use std::time::Duration;

use tokio::time::sleep;

use crate::clock;
use crate::faults::Injection;
use crate::workload::clients::Clients;
use crate::workload::run_state::{Phase, Rollout, WorldCommand};

/// The planned upgrades and rollbacks run their course until this time. Then the operator finishes the upgrade.
const UPGRADE_AT: Duration = Duration::from_secs(20);

/// Brings the cluster to the current version. Returns false if the fault phase ends first.
pub(super) async fn finish(clients: &Clients) -> bool {
    let run_state = &clients.run_state;
    for round in 0_usize.. {
        if run_state.rollout() == Rollout::Finalized || run_state.phase() != Phase::Faults {
            break;
        }
        if clock::now() >= UPGRADE_AT {
            let node = round % clients.node_count();
            // The world refuses to upgrade a node that already runs the current release.
            if !run_state.send_command(WorldCommand::Inject(Injection::Upgrade { node, down_ms: 200 })).await {
                run_state.send_command(WorldCommand::Inject(Injection::FinalizeUpgrade { node })).await;
            }
        }
        sleep(Duration::from_secs(1)).await;
    }
    run_state.rollout() == Rollout::Finalized
}
