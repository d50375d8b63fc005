//! The balancer assigns nothing before the upgrade is finalized, copies only a few shards at once, and leaves a
//! converged cluster alone. Also counts the [`Milestone`]s, which show that a run exercised placement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::assignment::Assignment;
use kindred_core::cluster::registry::{NodeState, Registry};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::ShardId;
use kindred_core::limits::MOVES_MAX;
use serde::Deserialize;

use crate::world::World;

/// A shard without a leader does not count as copying. After this long in calm time, the balancer has seen its leader.
const LEADER_SEEN_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Milestone {
    /// A node finished copying a shard that was newly assigned to it.
    ReplicaMoved,
    /// A node deleted a replica that was no longer a member.
    ReplicaDeleted,
    /// A shard was taken from an active node that was down.
    DeadNodeReplaced,
    /// A shard gave up its replicas outside a confined home region.
    ShardConfined,
    /// A split gave a region another shard.
    ShardSplit,
    /// A split gave the account directory another shard.
    DirectorySplit,
    /// A disaster recovery needed the disks of several nodes.
    RecoveredFromSeveralNodes,
}

impl Milestone {
    pub fn name(self) -> &'static str {
        match self {
            Self::ReplicaMoved => "replica_moved",
            Self::ReplicaDeleted => "replica_deleted",
            Self::DeadNodeReplaced => "dead_node_replaced",
            Self::ShardConfined => "shard_confined",
            Self::ShardSplit => "shard_split",
            Self::DirectorySplit => "directory_split",
            Self::RecoveredFromSeveralNodes => "recovered_from_several_nodes",
        }
    }
}

#[derive(Default)]
pub(super) struct Placement {
    /// The assignments at the last poll, and since when they have been so.
    assignments: BTreeMap<ShardId, Assignment>,
    changed_at: Duration,
    /// Each shard's term, and since when it has had it.
    terms: BTreeMap<ShardId, (u64, Duration)>,
    /// The registry and the map epoch with which the cluster converged.
    converged: Option<(Registry, u64)>,
    split_shards: BTreeSet<ShardId>,
    /// The shard map at the last poll.
    map: Option<Arc<ShardMap>>,
    pub(super) has_aborted: bool,
    reached: BTreeMap<Milestone, u64>,
}

impl World {
    pub fn reached(&self, milestone: Milestone) -> u64 {
        self.checks.placement.reached.get(&milestone).copied().unwrap_or(0)
    }

    pub(in crate::world) fn reach(&mut self, milestone: Milestone) {
        *self.checks.placement.reached.entry(milestone).or_default() += 1;
    }

    /// How long the assignments have been the same. `None` if there are none.
    pub fn assignments_age(&self) -> Option<Duration> {
        let Placement { assignments, changed_at, .. } = &self.checks.placement;
        (!assignments.is_empty()).then(|| self.elapsed().saturating_sub(*changed_at))
    }

    /// From now on, the assignments may change only after the nodes, the policies or the shard map have.
    pub fn expect_stable_assignments(&mut self) {
        self.checks.placement.converged = Some((self.registry().clone(), self.map.epoch));
    }

    pub fn allow_assignment_changes(&mut self) {
        self.checks.placement.converged = None;
    }

    pub(super) fn check_assignments(&mut self) {
        self.track_shards();
        if self.checks.placement.converged.is_some() && !self.checks.placement.assignments.is_empty() {
            self.judges("assignments_unstable", false);
        }
        if self.registry().assignments == self.checks.placement.assignments {
            return;
        }
        let after = self.registry().clone();
        let before = std::mem::replace(&mut self.checks.placement.assignments, after.assignments.clone());
        self.checks.placement.changed_at = self.elapsed();
        self.check_copies(&before, &after.assignments);
        self.check_stability(&after);
        self.check_plan(&before, &after.assignments);
        for (shard, next) in &after.assignments {
            let Some(previous) = before.get(shard).filter(|previous| *previous != next) else { continue };
            self.check_assignment_change(*shard, previous, next);
            self.milestones(*shard, previous, next).into_iter().for_each(|milestone| self.reach(milestone));
        }
    }

    fn track_shards(&mut self) {
        let now = self.elapsed();
        let before = self.checks.placement.map.replace(self.map.clone());
        self.checks.placement.has_aborted |= before.is_some_and(|before| self.map.has_aborted_since(&before));
        for (shard, home) in self.map.shards() {
            let term = self.leader(shard).map_or(0, |(_, term)| term);
            let known = self.checks.placement.terms.entry(shard).or_insert((term, now));
            if known.0 != term {
                *known = (term, now);
            }
            if !self.map.is_initial(shard) && self.checks.placement.split_shards.insert(shard) {
                self.reach(if home.is_some() { Milestone::ShardSplit } else { Milestone::DirectorySplit });
            }
        }
    }

    /// Checks that no copy starts while the most that are allowed are running.
    fn check_copies(&mut self, before: &BTreeMap<ShardId, Assignment>, after: &BTreeMap<ShardId, Assignment>) {
        let is_led = |shard: &&ShardId| {
            self.checks.placement.terms.get(shard).is_some_and(|(_, since)| self.calm_for(*since) > LEADER_SEEN_WITHIN)
        };
        let copying = after.iter().filter(|(_, assignment)| !assignment.joining.is_empty()).map(|(shard, _)| shard);
        let copying: Vec<ShardId> = copying.filter(is_led).copied().collect();
        let is_new = |shard: &ShardId| before.get(shard).is_none_or(|assignment| assignment.joining.is_empty());
        let has_started = after.iter().any(|(shard, assignment)| !assignment.joining.is_empty() && is_new(shard));
        if has_started && self.judges("too_many_moves", !copying.iter().any(is_new)) && copying.len() > MOVES_MAX {
            self.report("too_many_moves", format!("{} shards are being copied at once: {copying:?}", copying.len()));
        }
    }

    fn check_stability(&mut self, after: &Registry) {
        let Some((before, epoch)) = self.checks.placement.converged.take() else { return };
        let has_cause = epoch != self.map.epoch
            || before.nodes != after.nodes
            || (&before.policies, &before.replica_policies) != (&after.policies, &after.replica_policies);
        let changed = after.assignments.iter().find(|(shard, next)| before.assignments.get(shard) != Some(next));
        if let Some((shard, next)) = changed.filter(|_| !has_cause) {
            let previous = before.assignments.get(shard);
            let text = format!("shard {shard} changed from {previous:?} to {next:?} in a converged cluster");
            self.report("assignments_unstable", text);
        }
    }

    /// What the change of a shard's assignment has reached.
    fn milestones(&self, shard: ShardId, previous: &Assignment, next: &Assignment) -> Vec<Milestone> {
        let registry = self.registry();
        let home = self.map.home(shard);
        let has_copied = |name: &String| next.has(name) && !next.joining.contains(name);
        let is_replaced = |node: &usize| {
            let name = &self.nodes[*node].name;
            previous.has(name) && !next.has(name) && registry.state(name) == Some(NodeState::Active)
        };
        let is_home = |name: &String| registry.nodes.get(name).is_some_and(|it| Some(it.node.site.region) == home);
        let is_confined = registry.replica_policy(home).is_confined && next.nodes().all(is_home);
        let all = [
            (Milestone::ReplicaMoved, previous.joining.iter().any(has_copied)),
            (Milestone::DeadNodeReplaced, self.members.iter().any(|node| !self.is_up(*node) && is_replaced(node))),
            (Milestone::ShardConfined, is_confined && !previous.nodes().all(is_home)),
        ];
        all.into_iter().filter_map(|(milestone, is_reached)| is_reached.then_some(milestone)).collect()
    }
}
