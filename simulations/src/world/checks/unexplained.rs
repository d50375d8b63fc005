//! A process exits, and a replica stops or is rebuilt, only if an injected fault explains it. Nodes recover from all
//! three, so clients may never notice. A replica that placement has removed from its shard may stop and be deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_replica::Replica;
use kindred_replica::state::health::Health;
use kindred_wire::shards::ShardData as _;

use crate::world::observer::read_replica_id;
use crate::world::{ExitCause, World};

/// How long after a failed read or write a replica may stop because of it. The supervisor may be busy with others.
const DISK_ERROR_EFFECT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Failures {
    /// Ids of the replicas whose data a fault has damaged.
    damaged: BTreeSet<u64>,
    /// Ids of the replicas that were deleted while they were not members.
    surplus: BTreeSet<u64>,
    /// The durable replica ids at the last poll, by node and shard.
    stored: BTreeMap<(usize, ShardId), u64>,
    running: BTreeMap<(usize, ShardId), RunningReplica>,
    /// By node, the number of failed reads and writes, and until when they explain a failure.
    disk_errors: BTreeMap<usize, (u64, Duration)>,
}

struct RunningReplica {
    id: u64,
    instance: Weak<Replica>,
    health: Arc<Health>,
}

impl Failures {
    pub fn is_damaged(&self, replica: u64) -> bool {
        self.damaged.contains(&replica)
    }

    /// Returns whether this is the replica's first deletion.
    pub fn on_surplus_deleted(&mut self, replica: u64) -> bool {
        self.surplus.insert(replica)
    }

    /// Forgets the replicas of a process that has ended.
    pub fn on_exit(&mut self, node: usize) {
        self.running.retain(|(host, _), _| *host != node);
    }

    /// Forgets the replica ids on a disk that the simulator has replaced or rewritten.
    pub fn on_new_data(&mut self, node: usize) {
        self.stored.retain(|(host, _), _| *host != node);
    }
}

impl World {
    /// Notes that a fault has damaged the node's current replica of the shard.
    pub(in crate::world) fn expect_rebuild(&mut self, node: usize, shard: ShardId) {
        let replica = self.replica_id(node, shard);
        self.checks.failures.damaged.extend(replica);
    }

    pub(in crate::world) fn check_exit(&mut self, node: usize, cause: &ExitCause) {
        let (is_explained, cause) = match cause {
            ExitCause::Failpoint { .. } => return,
            ExitCause::Storage(error) => (self.has_disk_errors(node), format!("its log writer failed: {error}")),
            ExitCause::Start(error) => (self.has_disk_errors(node), format!("it could not start: {error}")),
            ExitCause::Panic(task) => (false, format!("the task `{task}` panicked")),
        };
        if !is_explained {
            self.report("unexplained_exit", format!("{} exited without a fault: {cause}", self.setup.name(node)));
        }
    }

    pub(super) fn check_replica_failures(&mut self) {
        for node in self.members() {
            let has_disk_errors = self.has_disk_errors(node);
            self.check_rebuilds(node);
            self.check_stops(node, has_disk_errors);
        }
    }

    fn check_rebuilds(&mut self, node: usize) {
        let disk = self.nodes[node].disk();
        let own_map = self.replicas(node).map(|replicas| replicas.map());
        for (shard, _) in self.map.hosted() {
            let id = disk.durable(|durable| read_replica_id(durable, shard));
            if let Some(id) = id {
                self.judges("unexplained_rebuild", self.checks.failures.is_damaged(id));
            }
            // Only a running node's map shows whether it deleted the replica because the shard was removed.
            if id.is_none() && own_map.is_none() {
                continue;
            }
            let failures = &mut self.checks.failures;
            let before = match id {
                Some(id) => failures.stored.insert((node, shard), id),
                None => failures.stored.remove(&(node, shard)),
            };
            let Some(before) = before.filter(|before| Some(*before) != id) else { continue };
            if failures.surplus.contains(&before) {
                continue;
            }
            self.impaired.insert(node);
            // A node deletes the replica of a removed shard before the world learns of the removal.
            let is_removed = own_map.as_ref().is_some_and(|map| map.hosted().iter().all(|(id, _)| *id != shard));
            if !failures.damaged.contains(&before) && !is_removed {
                let cause = failures.running.get(&(node, shard)).and_then(|running| running.health.corruption());
                let name = self.setup.name(node);
                let cause = cause.unwrap_or("see --trace");
                let text = format!("{name} discarded its replica of shard {shard}, which no fault damaged: {cause}");
                self.report("unexplained_rebuild", text);
            }
        }
    }

    fn check_stops(&mut self, node: usize, has_disk_errors: bool) {
        let Some(replicas) = self.replicas(node) else { return };
        for (shard, _) in replicas.map().hosted() {
            // An empty replica is reopened in order to bootstrap the new shard of a split.
            let current = replicas.replica(shard).filter(|replica| replica.state.applied_index() > 0);
            let current = current.map(|replica| RunningReplica {
                id: replica.id,
                instance: Arc::downgrade(&replica),
                health: replica.state.health().clone(),
            });
            if let Some(current) = &current {
                self.judges("unexplained_stop", has_disk_errors || self.checks.failures.is_damaged(current.id));
            }
            let failures = &mut self.checks.failures;
            let before = failures.running.remove(&(node, shard));
            let stopped = before.filter(|old| current.as_ref().is_none_or(|new| !new.instance.ptr_eq(&old.instance)));
            failures.running.extend(current.map(|current| ((node, shard), current)));
            let Some(stopped) = stopped.filter(|stopped| !failures.damaged.contains(&stopped.id)) else { continue };
            // A failed read or write does not make the data corrupt.
            let corruption = stopped.health.corruption();
            let is_deleted = failures.surplus.contains(&stopped.id);
            if corruption.is_some() || !(has_disk_errors || is_deleted || self.is_surplus(shard, stopped.id)) {
                let name = self.setup.name(node);
                let cause = corruption.unwrap_or("see --trace");
                let text = format!("the replica of shard {shard} on {name} stopped without a fault: {cause}");
                self.report("unexplained_stop", text);
            }
        }
    }

    /// Whether an injected fault has recently failed a read or write of the node.
    fn has_disk_errors(&mut self, node: usize) -> bool {
        let sim_node = &self.nodes[node];
        let now = self.elapsed();
        let is_paused = self.is_paused(node);
        let faults = sim_node.disk().faults();
        let errors = sim_node.read_faults.failed() + faults.syncs_failed + faults.commits_refused;
        let (known, until) = self.checks.failures.disk_errors.entry(node).or_default();
        let is_new = std::mem::replace(known, errors) < errors;
        if is_new || (is_paused && now < *until) {
            *until = now + DISK_ERROR_EFFECT;
            self.end_calm();
            return true;
        }
        now < *until
    }
}
