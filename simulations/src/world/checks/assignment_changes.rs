//! The rules that each change of a shard's assignment must follow (docs/design/sharding.md). The balancer acts on
//! reports that are a second or two old, so a rule applies once its condition has held for [`KNOWN_WITHIN`].

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_core::cluster::assignment::Assignment;
use kindred_core::cluster::registry::{NodeState, Registry};
use kindred_core::id::ShardId;

use super::placement_rules::{check_policy, eligible};
use crate::world::World;

pub(super) const RULE: &str = "assignment_breaks_rule";
const KNOWN_WITHIN: Duration = Duration::from_secs(4);

type Assignments = BTreeMap<ShardId, Assignment>;

#[derive(Default)]
pub(super) struct AssignmentChanges {
    /// The registry when its nodes or policies last changed, and that time.
    goals: (Registry, Duration),
    /// Since when each node has been low on disk space.
    low_since: BTreeMap<usize, Duration>,
    /// The only member that is down, and since when, if the cluster was calm until then and has no other fault.
    lone_outage: Option<(usize, Duration)>,
    was_calm: bool,
}

impl World {
    /// Runs at every poll.
    pub(super) fn track_placement_conditions(&mut self) {
        let now = self.elapsed();
        let registry = self.registry();
        let known = &self.checks.assignment_changes;
        let has_changed = (&registry.nodes, &registry.policies, &registry.replica_policies, &registry.placed)
            != (&known.goals.0.nodes, &known.goals.0.policies, &known.goals.0.replica_policies, &known.goals.0.placed);
        let goals = has_changed.then(|| (registry.clone(), now));
        let low = self.members.iter().filter(|node| self.is_low_on_disk(**node));
        let low_since = low.map(|node| (*node, known.low_since.get(node).copied().unwrap_or(now))).collect();
        let down: Vec<_> = self.members.iter().copied().filter(|node| !self.is_up(*node)).collect();
        let lone_outage = match (&down[..], known.lone_outage) {
            _ if self.has_disturbing_fault() => None,
            ([node], Some(outage)) if outage.0 == *node => Some(outage),
            ([node], _) if known.was_calm => Some((*node, now)),
            _ => None,
        };
        let was_calm = self.calm_for(Duration::ZERO) > KNOWN_WITHIN;
        let known = &mut self.checks.assignment_changes;
        (known.low_since, known.lone_outage, known.was_calm) = (low_since, lone_outage, was_calm);
        goals.into_iter().for_each(|goals| known.goals = goals);
    }

    pub(super) fn check_assignment_change(&mut self, shard: ShardId, previous: &Assignment, next: &Assignment) {
        let are_goals_new = self.elapsed() < self.checks.assignment_changes.goals.1 + KNOWN_WITHIN;
        if self.judges(RULE, are_goals_new)
            && let Some(problem) = self.broken_rule(shard, previous, next)
        {
            self.report(RULE, format!("shard {shard} changed from {previous:?} to {next:?}, although {problem}"));
        }
    }

    /// The rules that concern all shards of one plan together.
    pub(super) fn check_plan(&mut self, before: &Assignments, after: &Assignments) {
        let are_goals_new = self.elapsed() < self.checks.assignment_changes.goals.1 + KNOWN_WITHIN;
        if self.judges(RULE, are_goals_new || !before.keys().eq(after.keys()))
            && let Some(problem) = self.needless_move(before, after).or_else(|| self.late_repair(before, after))
        {
            self.report(RULE, format!("the assignments changed from {before:?} to {after:?}, {problem}"));
        }
    }

    /// Moves that repair nothing must lower the sum of squared replica counts: by home region, or else in total.
    fn needless_move(&self, before: &Assignments, after: &Assignments) -> Option<String> {
        let registry = self.registry();
        // The number of replicas in each zone, by region. A repair that keeps the policy changes these.
        let spread = |assignment: &Assignment| {
            let sites = assignment.nodes().filter_map(|name| Some(&registry.nodes.get(name)?.node.site));
            let mut zones: Vec<_> = tally(sites).into_iter().map(|(site, count)| (site.region, count)).collect();
            zones.sort_unstable();
            zones
        };
        // A wiped node that has not rejoined the metadata shard is dead to the balancer, although it is up.
        let has_no_data = |name: &str| {
            let node = self.nodes.iter().position(|node| node.name == name);
            node.zip(self.map.metadata_shard()).is_some_and(|(node, shard)| self.applied_index(node, shard).is_none())
        };
        let is_balancing = |(shard, previous): (&ShardId, &Assignment)| {
            previous.joining.is_empty()
                && check_policy(registry, *shard, self.map.home(*shard), previous).is_ok()
                && !registry.placed.contains_key(shard)
                && spread(previous) == spread(&after[shard])
                && !previous.nodes().any(|name| has_no_data(name))
        };
        let squares = |assignments: &Assignments| {
            let replicas = || assignments.iter().flat_map(|(shard, it)| it.nodes().map(|name| (*shard, name.clone())));
            let by_home = tally(replicas().map(|(shard, name)| (self.map.home(shard), name))).into_values();
            let total = tally(replicas().map(|(_, name)| name)).into_values();
            (by_home.map(|count| count.pow(2)).sum::<usize>(), total.map(|count| count.pow(2)).sum::<usize>())
        };
        let moved = before.iter().filter(|(shard, previous)| tally(previous.nodes()) != tally(after[shard].nodes()));
        let mut moved = moved.peekable();
        let from = squares(before);
        let to = squares(after);
        let is_healthy = self.calm_for(Duration::ZERO) > KNOWN_WITHIN;
        (is_healthy && to >= from && moved.peek().is_some() && moved.all(is_balancing))
            .then(|| format!("and the sums of squared replica counts from {from:?} to {to:?}"))
    }

    /// No copy starts for a shard that has all its voters while another waits for the replacement of a dead one.
    fn late_repair(&self, before: &Assignments, after: &Assignments) -> Option<String> {
        let known = &self.checks.assignment_changes;
        // A new balancer is elected first, and then measures the downtime anew.
        let is_dead = |since: Duration| self.elapsed() - since > self.setup.replace_after + 3 * KNOWN_WITHIN;
        let (node, _) = known.lone_outage.filter(|(_, since)| is_dead(*since) && known.low_since.is_empty())?;
        let dead = self.setup.name(node);
        let (early, _) = before.iter().find(|(shard, previous)| {
            previous.joining.is_empty() && !previous.voters.contains(&dead) && !after[shard].joining.is_empty()
        })?;
        let (late, _) = after.iter().find(|(shard, next)| {
            let mut spare = eligible(self.registry(), self.map.home(**shard)).into_keys();
            next.voters.contains(&dead) && self.leader(**shard).is_some() && spare.any(|name| !next.has(name))
        })?;
        Some(format!("so shard {early} is copied before shard {late}, whose voter {dead} is dead"))
    }

    fn broken_rule(&self, shard: ShardId, previous: &Assignment, next: &Assignment) -> Option<String> {
        let registry = self.registry();
        let home = self.map.home(shard);
        let known = &self.checks.assignment_changes;
        let index = |name: &String| self.nodes.iter().position(|node| node.name == *name);
        for name in next.nodes().filter(|name| !previous.has(name)) {
            let region = registry.nodes.get(name).map(|record| record.node.site.region);
            if registry.replica_policy(home).is_confined && region != home {
                return Some(format!("{name} is outside its confined region"));
            }
            if registry.state(name) != Some(NodeState::Active) {
                return Some(format!("{name} is not active"));
            }
            let low_since = index(name).and_then(|node| known.low_since.get(&node));
            if low_since.is_some_and(|since| self.calm_for(*since) > KNOWN_WITHIN) {
                return Some(format!("{name} is short of disk space"));
            }
        }
        let was_right = previous.joining.is_empty() && check_policy(registry, shard, home, previous).is_ok();
        if let Some((node, since)) = known.lone_outage
            && (KNOWN_WITHIN..self.setup.replace_after - Duration::from_secs(1).min(self.setup.replace_after))
                .contains(&(self.elapsed() - since))
            && was_right
            && next.nodes().any(|name| !previous.has(name))
        {
            return Some(format!("{} is down, and not yet due to be replaced", self.setup.name(node)));
        }
        // Leadership returns to the home region even against an operator's choice.
        let is_home = |name: &String| registry.nodes.get(name).is_some_and(|it| Some(it.node.site.region) == home);
        let may_stay = previous.leader.iter().all(is_home) || !previous.voters.iter().any(is_home);
        let is_pin_lost =
            may_stay && previous.is_leader_pinned && !next.is_leader_pinned && previous.voters == next.voters;
        let is_healthy = self.calm_for(Duration::ZERO) > KNOWN_WITHIN && known.low_since.is_empty();
        (is_pin_lost && was_right && is_healthy).then(|| "an operator chose its leader".to_owned())
    }
}

/// How often each item occurs.
fn tally<T: Ord>(items: impl Iterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();
    items.for_each(|item| *counts.entry(item).or_default() += 1);
    counts
}
