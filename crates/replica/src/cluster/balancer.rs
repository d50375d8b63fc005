//! Runs the balancer ([`kindred_core::cluster::balance`]) on the metadata shard's leader, and records its plans in the
//! node registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kindred_core::cluster::balance::{Cluster, NodeHealth, is_needed};
use kindred_core::cluster::membership::ShardStatus;
use kindred_core::cluster::registry::{Registry, RegistryStep};
use kindred_core::mutant;
use kindred_core::state_machine::command::Command;
use tokio::time::{Instant, sleep};

use crate::cluster::shard_leaders::ShardLeaders;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::legacy;
use crate::replica::Replica;
use crate::replica::internal::propose;
use crate::state::shard_map::SharedShardMap;
use crate::transport::client::PeerPool;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Most downtime counted per round. A longer gap means that this process was paused.
const POLL_GAP_MAX: Duration = Duration::from_secs(4);
/// How many shard leaders are asked for their status at once.
const STATUS_CONCURRENCY: usize = 64;
/// How long a node gets no replica after a copy has filled its disk. The pause quadruples each time.
const DISK_PAUSE_MIN: Duration = Duration::from_secs(5);
const DISK_PAUSE_MAX: Duration = Duration::from_secs(6 * 60 * 60);

/// The task that assigns shards to nodes.
pub(crate) struct Balancer {
    pub(crate) shard_map: SharedShardMap,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) leaders: Arc<ShardLeaders>,
    /// A node that is unreachable for this long counts as dead.
    pub(crate) replace_after: Duration,
}

impl Balancer {
    pub(crate) async fn run(self) {
        let mut history = NodeHistory::default();
        loop {
            sleep(POLL_INTERVAL).await;
            match self.running.metadata().filter(|metadata| metadata.is_leader()) {
                Some(metadata) => self.step(&metadata, &mut history).await,
                None => history = NodeHistory::default(),
            }
        }
    }

    fn latest_registry(&self) -> Arc<Registry> {
        legacy::for_balancer(self.registry.latest())
    }

    async fn step(&self, metadata: &Replica, history: &mut NodeHistory) {
        if !is_needed(&self.latest_registry(), &self.shard_map.latest()) {
            return;
        }
        let shards = futures::stream::iter(self.shard_map.latest().hosted());
        let statuses = shards.map(|(shard, _)| async move { Some((shard, self.leaders.status(shard).await?)) });
        let statuses: Vec<_> = statuses.buffered(STATUS_CONCURRENCY).collect().await;
        let statuses: BTreeMap<_, _> = statuses.into_iter().flatten().collect();
        // Every node is a member of the metadata shard, so its status shows which ones respond.
        let Some(nodes) = statuses.get(&metadata.shard()) else { return };
        self.registry.load_local();
        let registry = self.latest_registry();
        let map = self.shard_map.latest();
        let health = history.observe(&self.peers, self.replace_after, &registry, nodes);
        let changes = Cluster { registry: &registry, map: &map, statuses: &statuses, health: &health }.plan();
        mutant!(let changes = crate::mutants::replan_when_idle(changes, &registry, &mut history.idle_rounds));
        if changes.is_empty() {
            return;
        }
        let version = registry.version;
        if propose(metadata, Command::Registry(RegistryStep::Assign { version, changes })).await
            && self.registry.load_local()
        {
            log_changes(&registry, &self.registry.latest());
        }
    }
}

fn log_changes(before: &Registry, after: &Registry) {
    for (shard, next) in &after.assignments {
        let previous = before.assignments.get(shard);
        if previous.is_none_or(|previous| previous.voters != next.voters || previous.learners != next.learners) {
            let voters = next.voters.join(" ");
            let learners = next.learners.join(" ");
            tracing::info!(shard = shard.0, voters, learners, "assigned a shard to nodes");
        }
    }
}

/// Keeps copies from a node that one has filled. Deleting the cancelled copy frees the space, so the node would
/// otherwise get the same shard again at once.
#[derive(Default)]
struct DiskBackoff {
    was_short: bool,
    /// When the latest pause began, and its length.
    pause: Option<(Instant, Duration)>,
}

impl DiskBackoff {
    /// Records whether the node is short of disk space. Returns the length of the pause that this begins, if any.
    fn observe(&mut self, is_short: Option<bool>, is_copying: bool, now: Instant) -> Option<Duration> {
        // A disconnected node has no report, which does not mean that it has space again.
        let is_short = is_short?;
        let was_short = std::mem::replace(&mut self.was_short, is_short);
        (is_short && is_copying && !was_short).then(|| {
            let recent = self.pause.filter(|(began, _)| now - *began < 2 * DISK_PAUSE_MAX);
            let length = recent.map_or(DISK_PAUSE_MIN, |(_, length)| DISK_PAUSE_MAX.min(4 * length));
            self.pause = Some((now, length));
            length
        })
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.pause.is_some_and(|(began, length)| now - began < length)
    }
}

/// What this node has seen of the others while it led the metadata shard.
#[derive(Default)]
struct NodeHistory {
    polled_at: Option<Instant>,
    /// How long each node has been unreachable.
    nodes: BTreeMap<String, Duration>,
    disks: BTreeMap<String, DiskBackoff>,
    #[cfg(kindred_mutants)]
    idle_rounds: u32,
}

impl NodeHistory {
    fn observe(
        &mut self,
        peers: &PeerPool,
        replace_after: Duration,
        registry: &Registry,
        metadata: &ShardStatus,
    ) -> NodeHealth {
        let since = self.polled_at.replace(Instant::now()).map_or(Duration::ZERO, |at| at.elapsed().min(POLL_GAP_MAX));
        let before = std::mem::take(&mut self.nodes);
        let mut health = NodeHealth::default();
        self.disks.retain(|name, _| registry.nodes.contains_key(name));
        for name in registry.nodes.keys() {
            let is_short = peers.info_of(name).map(|info| info.is_short_of_disk);
            let is_copying = registry.assignments.values().any(|assignment| assignment.joining.contains(name));
            let disk = self.disks.entry(name.clone()).or_default();
            let now = Instant::now();
            if let Some(pause) = disk.observe(is_short, is_copying, now) {
                tracing::warn!(
                    node = name,
                    seconds = pause.as_secs(),
                    "a copy filled a node's disk; pausing copies to it"
                );
            }
            if is_short == Some(true) || disk.is_paused(now) {
                health.full.insert(name.clone());
            }
            if !metadata.members.iter().any(|member| member.node == *name && member.is_reachable) {
                let downtime = before.get(name).map_or(Duration::ZERO, |before| *before + since);
                self.nodes.insert(name.clone(), downtime);
                health.unreachable.insert(name.clone());
                health.dead.extend((downtime >= replace_after).then(|| name.clone()));
            }
        }
        health
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_copies_keep_filling_gets_them_ever_more_rarely() {
        let mut disk = DiskBackoff::default();
        let mut now = Instant::now();
        assert_eq!(disk.observe(Some(true), false, now), None, "no copy filled it");
        for pause in [5, 20, 80, 320, 1_280, 5_120, 20_480, 21_600, 21_600].map(Duration::from_secs) {
            assert_eq!(disk.observe(Some(false), false, now), None);
            assert_eq!(disk.observe(Some(true), true, now), Some(pause));
            assert_eq!(disk.observe(Some(true), true, now), None, "the same copy counts once");
            now += pause;
            assert!(disk.is_paused(now - Duration::from_secs(1)) && !disk.is_paused(now), "{pause:?}");
        }
        now += 2 * DISK_PAUSE_MAX;
        assert_eq!(disk.observe(Some(false), false, now), None);
        assert_eq!(disk.observe(Some(true), true, now), Some(DISK_PAUSE_MIN), "old failures are forgotten");
    }

    #[test]
    fn reconnect_does_not_lengthen_the_pause() {
        let mut disk = DiskBackoff::default();
        let now = Instant::now();
        let pauses = [Some(true), None, Some(true)].map(|is_short| disk.observe(is_short, true, now));
        assert_eq!(pauses, [Some(DISK_PAUSE_MIN), None, None]);
        assert!(!disk.is_paused(now + DISK_PAUSE_MIN));
    }
}
