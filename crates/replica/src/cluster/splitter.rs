//! Splits shards that have grown past `cluster.split_above`, and the account directory as nodes join. Only the
//! metadata shard's leader acts. Every node follows the shard map, so that a new leader knows of a recent abort.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::registry::NodeState;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::ShardId;
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::state_machine::command::Command;
use tokio::time::{Instant, timeout};

use crate::cluster::shard_leaders::ShardLeaders;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::replica::internal::{STEP_TIMEOUT, internal_invocation};
use crate::state::shard_map::SharedShardMap;
use crate::transport::client::PeerPool;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after any change of the map, in which peers report the sizes that follow from it.
const CHANGE_PAUSE: Duration = Duration::from_secs(5);
/// Pause after an abort, in which the operator can remove its cause.
const ABORT_PAUSE: Duration = Duration::from_secs(600);
/// Pause after a refusal. Splits are refused for two days after a recovery.
const REFUSAL_PAUSE: Duration = Duration::from_secs(30);

/// The task that starts automatic splits.
pub(crate) struct Splitter {
    pub(crate) shard_map: SharedShardMap,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) leaders: Arc<ShardLeaders>,
    /// A shard with more bytes is split.
    pub(crate) split_above: Option<u64>,
}

impl Splitter {
    /// Runs until aborted. Without `split_above`, only the number of nodes causes splits.
    pub(crate) async fn run(self) {
        let mut maps = self.shard_map.watch();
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
                && let Some((shard, next)) = self.due_split(&map)
                && !self.start_split(shard, next).await
            {
                paused_until = Instant::now() + REFUSAL_PAUSE;
            }
        }
    }

    /// The shard to split now, and the map that starts it.
    fn due_split(&self, map: &ShardMap) -> Option<(ShardId, ShardMap)> {
        let is_leader = self.running.metadata()?.is_leader();
        if !is_leader || map.transfer.is_some() {
            return None;
        }
        let registry = self.registry.latest();
        // An unreachable node has no report.
        let is_ready = |name: &String| self.peers.info_of(name).is_some_and(|info| !info.is_short_of_disk);
        let is_copying = registry.assignments.values().any(|assignment| !assignment.joining.is_empty());
        // A dead node no longer counts once its replicas have been replaced.
        let has_shards =
            |name: &str| registry.assignments.is_empty() || registry.assignments.values().any(|it| it.has(name));
        let mut nodes = registry.nodes.iter().filter(|(name, node)| node.state != NodeState::Gone && has_shards(name));
        if is_copying || nodes.any(|(name, _)| !is_ready(name)) {
            return None;
        }
        let active_nodes = registry.nodes.values().filter(|node| node.state == NodeState::Active).count();
        let by_size = || map.largest_above(self.split_above?, |shard| self.leaders.measured_bytes(shard));
        let shard = map.due_directory_split(active_nodes).or_else(by_size)?;
        Some((shard, map.split(shard).ok()?))
    }

    /// Returns false if the metadata shard refused the map. Without a response, the next poll finds out.
    async fn start_split(&self, shard: ShardId, next: ShardMap) -> bool {
        let Some(metadata) = self.running.metadata() else { return true };
        let invocation = internal_invocation(Command::Transfer(SlotMigrationStep::Decide(Box::new(next))));
        let Ok(committed) = metadata.propose(invocation, Instant::now() + STEP_TIMEOUT).await else { return true };
        if committed.reply.is_ok() {
            metrics::counter!(crate::metrics::AUTOMATIC_SPLITS).increment(1);
            tracing::info!(
                shard = shard.0,
                bytes = self.leaders.measured_bytes(shard),
                "splitting the shard automatically"
            );
        }
        committed.reply.is_ok()
    }
}
