//! Runs the balancer ([`kindred_core::cluster::balance`]) on the metadata shard's leader, and records its plans in the
//! node registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kindred_core::cluster::balance::{Cluster, NodeHealth, is_needed};
use kindred_core::cluster::membership::ShardStatus;
use kindred_core::cluster::registry::{Registry, RegistryStep};
use kindred_core::id::ShardId;
use kindred_core::state_machine::command::Command;
use kindred_wire::shards::ShardData as _;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::registry::load_local;
use crate::host::Replicas;
use crate::internal::{STEP_TIMEOUT, internal_submission, propose};
use crate::replica::Replica;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Most downtime counted per round. A longer gap means that this process was paused.
const POLL_GAP_MAX: Duration = Duration::from_secs(4);
/// How many shard leaders are asked for their status at once.
const STATUS_CONCURRENCY: usize = 64;
/// How long a node gets no replica after a copy has filled its disk. The pause quadruples each time.
const DISK_PAUSE_MIN: Duration = Duration::from_secs(5);
const DISK_PAUSE_MAX: Duration = Duration::from_secs(6 * 60 * 60);

pub(crate) async fn run(replicas: Arc<Replicas>) {
    let mut history = NodeHistory::default();
    loop {
        sleep(POLL_INTERVAL).await;
        match replicas.directory_replica().filter(|metadata| metadata.is_leader()) {
            Some(metadata) => step(&replicas, &metadata, &mut history).await,
            None => history = NodeHistory::default(),
        }
    }
}

async fn step(replicas: &Replicas, metadata: &Replica, history: &mut NodeHistory) {
    if !is_needed(&replicas.registry(), &replicas.map()) {
        return;
    }
    let shards = futures::stream::iter(replicas.map().hosted());
    let statuses = shards.map(|(shard, _)| async move { Some((shard, replicas.fetch_shard_status(shard).await?)) });
    let statuses: Vec<_> = statuses.buffered(STATUS_CONCURRENCY).collect().await;
    let statuses: BTreeMap<_, _> = statuses.into_iter().flatten().collect();
    // Every node is a member of the metadata shard, so its status shows which ones respond.
    let Some(nodes) = statuses.get(&metadata.shard()) else { return };
    load_local(replicas);
    let (registry, map) = (replicas.registry(), replicas.map());
    let health = history.observe(replicas, &registry, nodes);
    let changes = Cluster { registry: &registry, map: &map, statuses: &statuses, health: &health }.plan();
    #[cfg(kindred_mutants)]
    let changes = if changes.is_empty() && kindred_core::mutants::is("idle-balancer-replans") {
        history.idle_rounds += 1;
        let mut first = registry.assignments.clone().pop_first().filter(|_| history.idle_rounds.is_multiple_of(8));
        first.iter_mut().for_each(|(_, assignment)| assignment.leader = None);
        first.into_iter().map(|(shard, assignment)| (shard, Some(assignment))).collect()
    } else {
        changes
    };
    if changes.is_empty() {
        return;
    }
    let version = registry.version;
    if propose(metadata, Command::Registry(RegistryStep::Assign { version, changes })).await && load_local(replicas) {
        log_changes(&registry, &replicas.registry());
    }
}

fn log_changes(before: &Registry, after: &Registry) {
    for (shard, next) in &after.assignments {
        let previous = before.assignments.get(shard);
        if previous.is_none_or(|previous| previous.voters != next.voters || previous.learners != next.learners) {
            let (voters, learners) = (next.voters.join(" "), next.learners.join(" "));
            tracing::info!(shard = shard.0, voters, learners, "assigned a shard to nodes");
        }
    }
}

/// Keeps the balancer from moving the shard's leadership away from `node`, if the metadata shard responds.
pub(crate) async fn pin_leader(replicas: &Replicas, shard: ShardId, node: &str) {
    let is_assigned = replicas.registry().assignments.contains_key(&shard);
    let Some(metadata) = replicas.map().directory.first().copied().filter(|_| is_assigned) else { return };
    let command = Command::Registry(RegistryStep::PinLeader { shard, node: node.to_owned() });
    if !matches!(timeout(STEP_TIMEOUT, replicas.submit(metadata, internal_submission(command))).await, Ok(Ok(_))) {
        tracing::warn!(shard = shard.0, node, "cannot record the chosen leader; the balancer may move it");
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
    fn observe(&mut self, is_short: bool, is_copying: bool, now: Instant) -> Option<Duration> {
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
    fn observe(&mut self, replicas: &Replicas, registry: &Registry, metadata: &ShardStatus) -> NodeHealth {
        let since = self.polled_at.replace(Instant::now()).map_or(Duration::ZERO, |at| at.elapsed().min(POLL_GAP_MAX));
        let (before, mut health) = (std::mem::take(&mut self.nodes), NodeHealth::default());
        self.disks.retain(|name, _| registry.nodes.contains_key(name));
        for name in registry.nodes.keys() {
            let info = match *name == replicas.identity().name {
                true => Some(replicas.reports.info()),
                false => replicas.peer_pool.get(name).and_then(|peer| peer.info()),
            };
            // A disconnected node has no report, which does not mean that it has space again.
            let is_short = info.map(|info| info.is_short_of_disk);
            let is_copying = registry.assignments.values().any(|assignment| assignment.joining.contains(name));
            let (disk, now) = (self.disks.entry(name.clone()).or_default(), Instant::now());
            if let Some(pause) = is_short.and_then(|is_short| disk.observe(is_short, is_copying, now)) {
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
                health.dead.extend((downtime >= replicas.replace_after).then(|| name.clone()));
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
        let (mut disk, mut now) = (DiskBackoff::default(), Instant::now());
        assert_eq!(disk.observe(true, false, now), None, "no copy filled it");
        for pause in [5, 20, 80, 320, 1_280, 5_120, 20_480, 21_600, 21_600].map(Duration::from_secs) {
            assert_eq!(disk.observe(false, false, now), None);
            assert_eq!(disk.observe(true, true, now), Some(pause));
            assert_eq!(disk.observe(true, true, now), None, "the same copy counts once");
            now += pause;
            assert!(disk.is_paused(now - Duration::from_secs(1)) && !disk.is_paused(now), "{pause:?}");
        }
        now += 2 * DISK_PAUSE_MAX;
        assert_eq!(disk.observe(false, false, now), None);
        assert_eq!(disk.observe(true, true, now), Some(DISK_PAUSE_MIN), "old failures are forgotten");
    }
}
