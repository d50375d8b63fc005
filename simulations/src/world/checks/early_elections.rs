//! A replica skips the leader's lease only if a majority of the voters have lost their connection from it (I35).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_replica::EarlyElection;

use crate::faults::{Fault, Injection};
use crate::world::World;
use crate::world::fault_injection::VOTERS;

/// How long after a fault a connection may still be found closed. A keepalive takes up to 30 s to notice.
const FAULT_LINGERS: Duration = Duration::from_secs(40);

#[derive(Default)]
pub(in crate::world) struct EarlyElections {
    /// When a fault last affected the connections between two nodes, lower index first.
    disturbed_at: BTreeMap<(usize, usize), Duration>,
    /// The term of the latest checked election, by candidate and shard.
    checked: BTreeMap<(usize, ShardId), u64>,
}

impl EarlyElections {
    /// Records that the fault may have closed connections: those of the nodes that it names, or all if it names none.
    pub(in crate::world) fn on_fault(&mut self, injection: &Injection, nodes: usize, now: Duration) {
        if !injection.fault().disturbs_nodes() || matches!(injection.fault(), Fault::ClockJump | Fault::LeaderTransfer)
        {
            return;
        }
        let targets = injection.targets();
        let is_pair = matches!(injection, Injection::ProxyDown { .. } | Injection::PartialPartition { .. });
        self.disturb(nodes, now, |a, b| match (targets.contains(&a), targets.contains(&b)) {
            (has_a, has_b) if is_pair => has_a && has_b,
            (has_a, has_b) => has_a || has_b || targets.is_empty(),
        });
    }

    pub(in crate::world) fn on_exit(&mut self, node: usize, nodes: usize, now: Duration) {
        self.disturb(nodes, now, |a, b| a == node || b == node);
    }

    fn disturb(&mut self, nodes: usize, now: Duration, is_affected: impl Fn(usize, usize) -> bool) {
        let pairs = (0..nodes).flat_map(|b| (0..b).map(move |a| (a, b)));
        self.disturbed_at.extend(pairs.filter(|(a, b)| is_affected(*a, *b)).map(|pair| (pair, now)));
    }

    fn is_disturbed(&self, a: usize, b: usize, now: Duration) -> bool {
        self.disturbed_at.get(&(a.min(b), a.max(b))).is_some_and(|at| now < *at + FAULT_LINGERS)
    }
}

impl World {
    pub(super) fn check_early_elections(&mut self) {
        let nodes = self.setup.nodes;
        let now = self.elapsed();
        for injection in self.active_faults.values() {
            self.checks.early_elections.on_fault(injection, nodes, now);
        }
        for node in 0..nodes {
            if !self.is_up(node) {
                self.checks.early_elections.on_exit(node, nodes, now);
            }
            let Some(replicas) = self.replicas(node) else { continue };
            // A case is a node that may lead: an early election against it is excused if it may have lost its majority.
            let lost = self.members.iter().filter(|peer| self.checks.early_elections.is_disturbed(node, **peer, now));
            self.judges("early_election", lost.count() > VOTERS / 2);
            for (shard, election) in replicas.early_elections() {
                if self.checks.early_elections.checked.insert((node, shard), election.term) != Some(election.term) {
                    self.check_early_election(node, shard, &election);
                }
            }
        }
    }

    fn check_early_election(&mut self, candidate: usize, shard: ShardId, election: &EarlyElection) {
        let EarlyElection { term, leader, voters } = election;
        let index = |name: &String| (0..self.setup.nodes).find(|node| self.setup.name(*node) == *name);
        let Some(old) = index(leader) else { return };
        let has_lost = |voter| self.checks.early_elections.is_disturbed(old, voter, self.elapsed());
        let (lost, voters) = count_nodes(voters, |name| index(name).is_some_and(has_lost));
        if lost <= voters / 2 {
            let candidate = self.setup.name(candidate);
            let text = format!(
                "{candidate} ended term {term} of shard {shard} early, but only {lost} of {voters} voters can have \
                 lost their connection from {leader}"
            );
            self.report("early_election", text);
        }
    }
}

/// Counts the voters' nodes that have lost the leader, and all of them. A node that replaces its own replica is named
/// twice, but has one vote in each half of the joint configuration.
fn count_nodes(voters: &[String], has_lost: impl Fn(&String) -> bool) -> (usize, usize) {
    let nodes = BTreeSet::from_iter(voters);
    (nodes.iter().filter(|name| has_lost(name)).count(), nodes.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_replaces_its_replica_counts_once() {
        let voters = ["b", "c", "a", "b"].map(String::from);
        assert_eq!(count_nodes(&voters, |name| name != "b"), (2, 3));
        assert_eq!(count_nodes(&voters, |name| name == "b"), (1, 3));
    }
}
