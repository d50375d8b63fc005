//! Takes backups through every node and restores each into a scratch disk. The reference model then checks that the
//! result has every account exactly once, with all that was applied before the backup began (I34).

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::RegionIndex;
use kindred_core::state_machine::state::Key;
use kindred_node::vault::KekVault;
use kindred_replica::disaster_recovery;
use kindred_replica::restore::{self, RestoreTarget};
use kindred_store::simulated::SimEngine;
use kindred_wire::pb::admin::v1::TakeBackupReply;
use rand::RngExt as _;
use tokio::time::{sleep, timeout};

use crate::summary::Violation;
use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;
use crate::world::applied::{self, Shards};
use crate::world::{Network, Setup};
use crate::{SimError, clock, trace};

pub const RULE: &str = "backup_incomplete";
const RNG_STREAM: u64 = 1_900;
/// The random stream of restores, which must not draw from the clients'.
const RESTORE_RNG_STREAM: u64 = 950;
/// A node that has crashed never ends its stream.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// After healing, a node has this many attempts. A migration may still be finishing.
const FINAL_ATTEMPTS: usize = 5;

pub struct RestoredBackup {
    /// The node that took it.
    pub node: String,
    /// On the history's clock.
    pub began_us: u64,
    /// By how many incarnations the restore has advanced the cluster.
    pub incarnations: u64,
    pub shards: Shards,
}

/// Takes backups until the fault phase ends, if the scenario asks for them.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let Some(interval_ms) = spec.backup_interval_ms else { return };
    let back_up = async |node: usize| {
        let mut rng = spec.rng(RNG_STREAM + node as u64);
        while clients.run_state.phase() == Phase::Faults {
            sleep(Duration::from_millis(rng.random_range(0..=2 * interval_ms))).await;
            check_backup(clients, spec, node).await;
        }
    };
    join_all(clients.run_state.members().into_iter().map(back_up)).await;
}

/// Checks that every node can take a backup once the faults are healed.
pub async fn check_after_healing(clients: &Clients, spec: &WorkloadSpec) {
    if spec.backup_interval_ms.is_none() {
        return;
    }
    'nodes: for node in clients.run_state.members() {
        for _ in 0..FINAL_ATTEMPTS {
            if check_backup(clients, spec, node).await {
                continue 'nodes;
            }
            sleep(Duration::from_secs(1)).await;
        }
        let text = format!("{} takes no backup after healing", clients.run_state.node_name(node));
        clients.run_state.report_violation(Violation::new("liveness", text));
    }
}

/// Returns whether the node completed a backup.
async fn check_backup(clients: &Clients, spec: &WorkloadSpec, node: usize) -> bool {
    let (name, began, began_us) = (clients.run_state.node_name(node), clock::now(), clients.run_state.now_us());
    let taken = timeout(BACKUP_TIMEOUT, take(clients, node)).await;
    let messages = match taken.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(messages) => messages,
        Err(error) => {
            trace::line(format_args!("no backup through {name}: {error}"));
            return false;
        }
    };
    clients.run_state.record_step("operator", "backup", clock::now() - began);
    match restore(clients, spec, &messages) {
        Ok((incarnations, shards)) => {
            clients.run_state.push_restored_backup(RestoredBackup { node: name, began_us, incarnations, shards });
        }
        Err(error) => {
            let text = format!("the backup that {name} began at {} ms: {error}", began.as_millis());
            clients.run_state.report_violation(Violation::new(RULE, text));
        }
    }
    true
}

async fn take(clients: &Clients, node: usize) -> Result<Vec<TakeBackupReply>, SimError> {
    let client = clients.connect_once(node)?;
    let (mut stream, mut messages) = (client.take_backup().await?, Vec::new());
    while let Some(message) = stream.next().await? {
        messages.push(message);
    }
    Ok(messages)
}

/// Returns the incarnations that the restore has advanced, and the restored shards.
fn restore(clients: &Clients, spec: &WorkloadSpec, messages: &[TakeBackupReply]) -> Result<(u64, Shards), SimError> {
    let messages = || messages.iter().cloned().map(Ok::<_, Infallible>);
    let (backup, env) = (restore::verify_backup(messages())?, clock::env(spec.seed, RESTORE_RNG_STREAM));
    let keks = Setup { regions: clients.regions.len(), ..Setup::new(spec.seed, Network::default()) }.keks(0, false);
    let target = RestoreTarget {
        name: "restored".into(),
        region: RegionIndex(0),
        settings: backup.settings.clone(),
        vault: Arc::new(KekVault { keks, env: env.clone() }),
        min_incarnation: 0,
    };
    let disk = SimEngine::new();
    let report = restore::restore(&*disk, &backup, &target, messages(), &env, &mut |_| {})?;
    let map = disaster_recovery::latest_map(&[&*disk], &ShardMap::initial(&clients.regions, 1))?;
    let (mut shards, mut accounts) = (Shards::new(), 0);
    for (shard, _) in map.shards() {
        let (_, records) = applied::records(&*disk, shard).ok_or_else(|| format!("shard {shard} is missing"))?;
        let real = applied::decode(&records, &map, shard);
        for key in real.memory.records.keys() {
            accounts += u64::from(matches!(key, Key::Account(_)));
            if key.slot().is_some_and(|slot| !map.slots(shard).contains(slot)) {
                return Err(format!("shard {shard} stores {key:?} without owning its slot").into());
            }
        }
        shards.insert(shard, real);
    }
    if report.accounts != accounts {
        return Err(format!("the restore reports {} accounts but has {accounts}", report.accounts).into());
    }
    Ok((report.incarnation - backup.incarnation, shards))
}
