//! Splits shards that have grown past `cluster.split_above`, and the account directory as nodes join. Only the
//! metadata shard's leader acts. Every node follows the shard map, so that a new leader knows of a recent abort.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::registry::NodeState;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::ShardId;
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::state_machine::command::Command;
use tokio::time::{Instant, timeout};

use crate::host::Replicas;
use crate::internal::{STEP_TIMEOUT, internal_invocation};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after any change of the map, in which peers report the sizes that follow from it.
const CHANGE_PAUSE: Duration = Duration::from_secs(5);
/// Pause after an abort, in which the operator can remove its cause.
const ABORT_PAUSE: Duration = Duration::from_secs(600);
/// Pause after a refusal. Splits are refused for two days after a recovery.
const REFUSAL_PAUSE: Duration = Duration::from_secs(30);

/// Runs until aborted. Without `split_above`, only the number of nodes causes splits.
pub(crate) async fn run(replicas: Arc<Replicas>, split_above: Option<u64>) {
    let mut maps = replicas.shard_map.watch();
    let mut map = maps.borrow_and_update().clone();
    let mut paused_until = Instant::now() + CHANGE_PAUSE;
    loop {
        _ = timeout(POLL_INTERVAL, maps.changed()).await;
        let before = std::mem::replace(&mut map, maps.borrow_and_update().clone());
        if before.epoch != map.epoch {
            let pause = if map.has_aborted_since(&before) { ABORT_PAUSE } else { CHANGE_PAUSE };
            paused_until = paused_until.max(Instant::now() + pause);
        }
        if Instant::now() >= paused_until
            && let Some((shard, next)) = due_split(&replicas, &map, split_above)
            && !start_split(&replicas, shard, next).await
        {
            paused_until = Instant::now() + REFUSAL_PAUSE;
        }
    }
}

/// The shard to split now, and the map that starts it.
fn due_split(replicas: &Replicas, map: &ShardMap, split_above: Option<u64>) -> Option<(ShardId, ShardMap)> {
    let is_leader = replicas.directory_replica()?.is_leader();
    if !is_leader || map.transfer.is_some() || replicas.identity().cluster_version() < ClusterVersion::AUTOMATIC_SPLITS
    {
        return None;
    }
    let registry = replicas.registry();
    // An unreachable node has no report.
    let is_ready = |name: &String| {
        let info = match *name == replicas.identity().name {
            true => Some(replicas.reports.info()),
            false => replicas.peer_pool.get(name).and_then(|peer| peer.info()),
        };
        info.is_some_and(|info| !info.is_short_of_disk)
    };
    let is_copying = registry.assignments.values().any(|assignment| !assignment.joining.is_empty());
    // A dead node no longer counts once its replicas have been replaced.
    let has_shards =
        |name: &str| registry.assignments.is_empty() || registry.assignments.values().any(|it| it.has(name));
    let mut nodes = registry.nodes.iter().filter(|(name, node)| node.state != NodeState::Gone && has_shards(name));
    if is_copying || nodes.any(|(name, _)| !is_ready(name)) {
        return None;
    }
    let active_nodes = registry.nodes.values().filter(|node| node.state == NodeState::Active).count();
    let by_size = || map.largest_above(split_above?, |shard| replicas.measured_bytes(shard));
    let shard = map.due_directory_split(active_nodes).or_else(by_size)?;
    Some((shard, map.split(shard).ok()?))
}

/// Returns false if the metadata shard refused the map. Without a response, the next poll finds out.
async fn start_split(replicas: &Replicas, shard: ShardId, next: ShardMap) -> bool {
    let Some(metadata) = replicas.directory_replica() else { return true };
    let invocation = internal_invocation(Command::Transfer(SlotMigrationStep::Decide(Box::new(next))));
    let Ok(committed) = metadata.propose(invocation, Instant::now() + STEP_TIMEOUT).await else { return true };
    if committed.reply.is_ok() {
        metrics::counter!(crate::metrics::AUTOMATIC_SPLITS).increment(1);
        tracing::info!(shard = shard.0, bytes = replicas.measured_bytes(shard), "splitting the shard automatically");
    }
    committed.reply.is_ok()
}

impl Replicas {
    /// The shard's size according to its leader. If that has not measured it yet, the least that another replica
    /// reports, because one with an old map still counts the slots that have left.
    pub(crate) fn measured_bytes(&self, shard: ShardId) -> Option<u64> {
        let local = self.replica(shard).and_then(|replica| Some((replica.is_leader(), replica.state.bytes()?)));
        let reports = self.peer_pool.all().into_iter().filter_map(|peer| peer.replica_report(shard));
        let measured = reports.filter(|report| report.checksum_index > 0);
        let all = measured.map(|report| (report.is_leader, report.state_bytes)).chain(local);
        all.min_by_key(|(is_leader, bytes)| (!is_leader, *bytes)).map(|(_, bytes)| bytes)
    }
}
