//! Plans the assignment of shards to nodes (docs/design/sharding.md). A plan depends only on the registry and on what
//! the shards' leaders report, so a new balancer continues where the last one stopped.
//!
//! **Invariant:** a move for the sake of balance keeps the shard's failure domains and lowers the sum of squared
//! replica or leader counts, so moves come to an end and none is undone.

mod choice;
mod leaders;

use std::collections::{BTreeMap, BTreeSet};

use self::choice::Choice;
use crate::cluster::assignment::{Assignment, AssignmentChanges};
use crate::cluster::membership::{Member, ShardStatus, VOTER_LAG_MAX};
use crate::cluster::registry::{NodeState, Registry};
use crate::cluster::shard_map::ShardMap;
use crate::id::{RegionIndex, ShardId};
use crate::legacy;
use crate::limits::{MOVES_MAX, VOTERS_DEFAULT};
use crate::mutant;

type Home = Option<RegionIndex>;

/// The nodes that cannot take replicas, by name.
#[derive(Clone, Debug, Default)]
pub struct NodeHealth {
    /// These keep their replicas, and balancing pauses until they are back or dead.
    pub unreachable: BTreeSet<String>,
    /// Unreachable for so long that their replicas are replaced.
    pub dead: BTreeSet<String>,
    /// Short of disk space. These keep their replicas.
    pub full: BTreeSet<String>,
}

/// Input of the balancer.
#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a> {
    pub registry: &'a Registry,
    pub map: &'a ShardMap,
    /// The shards that have a leader. The others keep their assignments.
    pub statuses: &'a BTreeMap<ShardId, ShardStatus>,
    pub health: &'a NodeHealth,
}

/// Whether the cluster's shards get assignments. Three nodes need them only to share the leaders of a region.
pub fn is_needed(registry: &Registry, map: &ShardMap) -> bool {
    let shares_leaders = |(region, shards): (u16, usize)| {
        shards > 1 && registry.nodes.values().filter(|record| record.node.site.region.0 == region).count() > 1
    };
    registry.is_partial()
        || (legacy::allows_assignments(registry.cluster_version.0)
            && !legacy::is_upgraded(&registry.settings.0)
            && registry.nodes.len() >= usize::from(VOTERS_DEFAULT)
            && (0..).zip(map.regions.iter().map(|region| region.shards.len())).any(shares_leaders))
}

impl Cluster<'_> {
    /// The next changes; empty if there is nothing to do, or nothing until the running moves finish.
    pub fn plan(&self) -> AssignmentChanges {
        if !is_needed(self.registry, self.map) {
            return Vec::new();
        }
        let homes = self.map.hosted().into_iter().filter(|(shard, _)| self.map.metadata_shard() != Some(*shard));
        let mut draft = Draft { cluster: *self, homes: homes.collect(), next: self.registry.assignments.clone() };
        draft.next.retain(|shard, _| draft.homes.contains_key(shard) || *shard >= self.map.next_shard);
        draft.finish_copies();
        draft.assign_new_shards();
        draft.repair();
        if self.registry.nodes.keys().all(|node| !self.is_usable(node) || !self.health.unreachable.contains(node)) {
            while draft.copies() < MOVES_MAX && draft.move_replica() {}
        }
        draft.choose_leaders();
        let before = &self.registry.assignments;
        let removed = before.keys().filter(|shard| !draft.next.contains_key(shard)).map(|shard| (*shard, None));
        let changed = draft.next.iter().filter(|(shard, next)| before.get(shard) != Some(next));
        removed.chain(changed.map(|(shard, next)| (*shard, Some(next.clone())))).collect()
    }

    /// Whether the shard has a leader, and exactly the voters and learners of its assignment.
    pub fn is_settled(&self, shard: ShardId) -> bool {
        let Some(status) = self.statuses.get(&shard) else { return false };
        self.registry.assignments.get(&shard).is_none_or(|assignment| {
            let members = from_members(&status.members);
            assignment.joining.is_empty() && has_same_roles(assignment, &members)
        })
    }

    /// Whether the node should have replicas.
    fn is_usable(&self, node: &str) -> bool {
        self.registry.state(node) == Some(NodeState::Active) && !self.health.dead.contains(node)
    }

    /// Whether the node's state and region allow it a replica of a shard with this home.
    fn is_wanted(&self, home: Home, node: &str) -> bool {
        self.registry.nodes.get(node).is_some_and(|record| {
            record.state == NodeState::Active
                && (!self.registry.replica_policy(home).is_confined || home == Some(record.node.site.region))
        })
    }

    fn can_receive(&self, node: &str) -> bool {
        self.is_usable(node) && !self.health.unreachable.contains(node) && !self.health.full.contains(node)
    }

    fn members(&self, shard: ShardId) -> &[Member] {
        self.statuses.get(&shard).map_or(&[], |status| &status.members)
    }

    fn has_copy(&self, shard: ShardId, node: &str) -> bool {
        let is_caught_up = |member: &Member| member.is_reachable && member.lag <= VOTER_LAG_MAX;
        self.members(shard).iter().any(|member| member.node == node && is_caught_up(member))
    }
}

/// Replicas or leaders per node. Shards of different home regions differ in size and traffic, so each region's are
/// spread first, and the totals second.
#[derive(Default)]
struct Counts {
    by_home: BTreeMap<Home, BTreeMap<String, i64>>,
    total: BTreeMap<String, i64>,
}

impl Counts {
    fn add(&mut self, home: Home, node: &str) {
        *self.by_home.entry(home).or_default().entry(node.to_owned()).or_default() += 1;
        *self.total.entry(node.to_owned()).or_default() += 1;
    }

    fn of(&self, home: Home, node: &str) -> (i64, i64) {
        let of_home = self.by_home.get(&home).and_then(|counts| counts.get(node));
        (of_home.copied().unwrap_or(0), self.total.get(node).copied().unwrap_or(0))
    }

    /// How much busier `from` is than `to`, if moving one shard between them makes the counts more even.
    fn gain(&self, home: Home, from: &str, to: &str) -> Option<(i64, i64)> {
        let from = self.of(home, from);
        let to = self.of(home, to);
        mutant! { if let Some(gain) = crate::mutants::balancer_oscillates(from, to) { return gain } }
        Some((from.0 - to.0, from.1 - to.1)).filter(|gap| *gap > (1, 1))
    }
}

/// The assignments while a plan is made.
struct Draft<'a> {
    cluster: Cluster<'a>,
    /// The shards that get assignments.
    homes: BTreeMap<ShardId, Home>,
    next: BTreeMap<ShardId, Assignment>,
}

impl Draft<'_> {
    fn assigned(&self) -> impl Iterator<Item = (ShardId, Home, &Assignment)> {
        self.homes.iter().filter_map(|(shard, home)| Some((*shard, *home, self.next.get(shard)?)))
    }

    fn replica_counts(&self) -> Counts {
        let mut counts = Counts::default();
        self.assigned().for_each(|(_, home, assignment)| assignment.nodes().for_each(|node| counts.add(home, node)));
        counts
    }

    /// The shards that are being copied. One without a leader copies nothing, and must not hold up the others.
    fn copies(&self) -> usize {
        mutant! { if crate::mutants::moves_unlimited() { return 0 } }
        let is_copying = |(shard, _, assignment): &(ShardId, Home, &Assignment)| {
            !assignment.joining.is_empty() && self.cluster.statuses.contains_key(shard)
        };
        self.assigned().filter(is_copying).count()
    }

    fn finish_copies(&mut self) {
        for (shard, assignment) in &mut self.next {
            assignment.joining.retain(|node| !self.cluster.has_copy(*shard, node));
        }
    }

    /// Gives a new shard to the least busy nodes, and any other shard to those of its present members.
    fn assign_new_shards(&mut self) {
        let cluster = self.cluster;
        for (&shard, &home) in &self.homes {
            let is_new = cluster.map.new_shards().any(|(new, _)| new == shard);
            let members = cluster.members(shard);
            let is_known = |member: &Member| member.is_dead || cluster.registry.nodes.contains_key(&member.node);
            if self.next.contains_key(&shard) || (members.is_empty() && !is_new) || !members.iter().all(is_known) {
                continue;
            }
            // If every member has a copy, any choice among them is free.
            let is_free = members.iter().all(|member| cluster.can_receive(&member.node));
            let counts = self.replica_counts();
            let choose = |current: &Assignment| {
                Choice { cluster, shard, home, current, counts: &counts, may_copy: is_new }.choose()
            };
            // After a disaster recovery, the only member may be outside a confined region. It stays until the repair.
            let free = is_free.then(|| choose(&Assignment::default())).filter(|free| !free.voters.is_empty());
            let chosen = free.unwrap_or_else(|| choose(&from_members(members)));
            if !chosen.voters.is_empty() {
                self.next.insert(shard, chosen);
            }
        }
    }

    /// Replaces replicas on nodes that should have none, and follows changes of policies and failure domains. Shards
    /// that have lost the most voters come first.
    fn repair(&mut self) {
        let cluster = self.cluster;
        let alive = |assignment: &Assignment| {
            assignment.voters.iter().filter(|node| !cluster.health.dead.contains(*node)).count()
        };
        let led = self.assigned().filter(|(shard, ..)| cluster.statuses.contains_key(shard));
        let mut shards: Vec<_> = led.map(|(shard, home, current)| (alive(current), shard, home)).collect();
        shards.sort_unstable();
        let mut counts = self.replica_counts();
        for (_, shard, home) in shards {
            let Some(current) = self.next.get(&shard) else { continue };
            let chosen = Choice { cluster, shard, home, current, counts: &counts, may_copy: true }.choose();
            if has_same_roles(&chosen, current) || chosen.voters.is_empty() {
                continue;
            }
            let next = self.replacing(shard, current, chosen);
            if next.joining.is_empty() || !current.joining.is_empty() || self.copies() < MOVES_MAX {
                self.next.insert(shard, next);
                counts = self.replica_counts();
            }
        }
    }

    /// `current` with the voters and learners of `chosen`.
    fn replacing(&self, shard: ShardId, current: &Assignment, chosen: Assignment) -> Assignment {
        let is_new = |node: &&String| !current.has(node) || current.joining.contains(node);
        let joining = chosen.nodes().filter(is_new).filter(|node| !self.cluster.has_copy(shard, node));
        let joining = joining.cloned().collect::<BTreeSet<_>>().into_iter().collect();
        Assignment { leader: current.leader.clone(), is_leader_pinned: current.is_leader_pinned, joining, ..chosen }
    }

    /// Moves one replica of a settled shard to a less busy node. Returns false if no such move is allowed.
    fn move_replica(&mut self) -> bool {
        let cluster = self.cluster;
        let counts = self.replica_counts();
        let mut moves = Vec::new();
        for (shard, home, current) in self.assigned() {
            if !cluster.is_settled(shard) || cluster.registry.assignments.get(&shard) != Some(current) {
                continue;
            }
            let targets = self.least_busy_per_zone(home, current, &counts);
            for from in current.nodes() {
                let leads = current.leader.as_ref() == Some(from);
                for to in targets.iter().filter(|_| !(leads && current.is_leader_pinned)) {
                    let gain = counts.gain(home, from, to);
                    moves
                        .extend(gain.map(|gain| (std::cmp::Reverse(gain), leads, shard, (from, *to), (home, current))));
                }
            }
        }
        moves.sort_by_key(|(gain, leads, shard, nodes, _)| (*gain, *leads, *shard, *nodes));
        let allowed = moves.into_iter().find_map(|(_, _, shard, (from, to), (home, current))| {
            let moved = with_node_replaced(current, from, to);
            // The policy allows the move if a repair would not undo it.
            let chosen = Choice { cluster, shard, home, current: &moved, counts: &counts, may_copy: true }.choose();
            has_same_roles(&chosen, &moved).then(|| (shard, self.replacing(shard, current, chosen)))
        });
        allowed.map(|(shard, next)| self.next.insert(shard, next)).is_some()
    }

    fn least_busy_per_zone(&self, home: Home, current: &Assignment, counts: &Counts) -> Vec<&str> {
        let mut best = BTreeMap::new();
        for (name, record) in &self.cluster.registry.nodes {
            if self.cluster.can_receive(name) && self.cluster.is_wanted(home, name) && !current.has(name) {
                let candidate = (counts.of(home, name), name.as_str());
                let known = best.entry(&record.node.site).or_insert(candidate);
                *known = candidate.min(*known);
            }
        }
        best.into_values().map(|(_, name)| name).collect()
    }
}

fn with_node_replaced(current: &Assignment, from: &str, to: &str) -> Assignment {
    let replace = |nodes: &[String]| {
        let mut nodes: Vec<_> = nodes.iter().map(|node| if node == from { to } else { node }.to_owned()).collect();
        nodes.sort_unstable();
        nodes
    };
    Assignment { voters: replace(&current.voters), learners: replace(&current.learners), ..Assignment::default() }
}

/// The roles of a shard's members, which are sorted by node name.
fn from_members(members: &[Member]) -> Assignment {
    let nodes = |is_voter: bool| {
        members.iter().filter(|member| member.is_voter == is_voter).map(|member| member.node.clone()).collect()
    };
    Assignment { voters: nodes(true), learners: nodes(false), ..Assignment::default() }
}

fn has_same_roles(a: &Assignment, b: &Assignment) -> bool {
    a.voters == b.voters && a.learners == b.learners
}
