//! Chooses the voter that should lead each shard, so that nodes lead equally many.

use std::collections::{BTreeMap, VecDeque};

use super::{Counts, Draft, Home};
use crate::cluster::assignment::Assignment;
use crate::id::ShardId;
use crate::limits::MOVES_MAX;

impl Draft<'_> {
    pub(super) fn choose_leaders(&mut self) {
        let shards: Vec<_> = self.assigned().map(|(shard, home, _)| (shard, home)).collect();
        for (shard, home) in shards {
            let (Some(status), Some(assignment)) = (self.cluster.statuses.get(&shard), self.next.get(&shard)) else {
                continue;
            };
            let candidates = self.candidates(shard, home, assignment);
            if assignment.leader.as_ref().is_some_and(|leader| candidates.contains(&leader)) {
                continue;
            }
            let counts = self.leader_counts();
            let best = candidates.into_iter().min_by_key(|node| (counts.of(home, node), **node != status.leader));
            self.set_leader(shard, best.cloned());
        }
        // Moves change the candidates, so leaders that were spread earlier might have to move twice.
        for _ in 0..if self.copies() == 0 { MOVES_MAX } else { 0 } {
            let counts = self.leader_counts();
            let mut starts = counts.by_home.iter().flat_map(|(home, nodes)| nodes.keys().map(|node| (*home, node)));
            let Some(chain) = starts.find_map(|(home, from)| self.find_chain(home, from, &counts)) else { break };
            chain.into_iter().for_each(|(shard, node)| self.set_leader(shard, Some(node)));
        }
    }

    fn set_leader(&mut self, shard: ShardId, leader: Option<String>) {
        if let Some(assignment) = self.next.get_mut(&shard) {
            (assignment.leader, assignment.is_leader_pinned) = (leader, false);
        }
    }

    fn leader_counts(&self) -> Counts {
        let mut counts = Counts::default();
        self.assigned().for_each(|(_, home, assignment)| assignment.leader.iter().for_each(|it| counts.add(home, it)));
        counts
    }

    /// The voters that can lead the shard: those of its home region, if it has any.
    fn candidates<'s>(&self, shard: ShardId, home: Home, assignment: &'s Assignment) -> Vec<&'s String> {
        let cluster = self.cluster;
        let lacks_keys =
            |node: &str| cluster.members(shard).iter().any(|member| member.node == node && member.lacks_keys);
        let able = assignment.voters.iter().filter(|node| cluster.is_usable(node) && !lacks_keys(node));
        let is_home =
            |node: &&String| cluster.registry.nodes.get(*node).is_some_and(|it| Some(it.node.site.region) == home);
        let (at_home, remote): (Vec<_>, Vec<_>) = able.partition(is_home);
        if at_home.is_empty() { remote } else { at_home }
    }

    /// The shortest series of transfers that takes a leader from node `from` and gives one to a less busy node. The
    /// two may share no shard, so the nodes between them each pass one on.
    fn find_chain(&self, home: Home, from: &String, counts: &Counts) -> Option<Vec<(ShardId, String)>> {
        let mut chains = BTreeMap::from([(from, Vec::new())]);
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            for (shard, of, assignment) in self.assigned() {
                let is_movable =
                    of == home && !assignment.is_leader_pinned && self.cluster.statuses.contains_key(&shard);
                if !is_movable || assignment.leader.as_ref() != Some(node) {
                    continue;
                }
                for to in self.candidates(shard, home, assignment) {
                    if chains.contains_key(to) || !self.cluster.can_receive(to) {
                        continue;
                    }
                    let mut chain = chains.get(node)?.clone();
                    chain.push((shard, to.clone()));
                    if counts.gain(home, from, to).is_some() {
                        return Some(chain);
                    }
                    chains.insert(to, chain);
                    queue.push_back(to);
                }
            }
        }
        None
    }
}
