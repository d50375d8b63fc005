//! A node deletes a replica only if it is not in the shard's committed membership (I37). Rebuilds and the replicas of
//! removed shards are exempt.

use kindred_core::id::ShardId;
use kindred_wire::shards::ShardData as _;

use crate::world::observer::Deletion;
use crate::world::{Milestone, World};

impl World {
    /// Runs after each step, because a membership change soon afterwards would hide an early deletion.
    pub(super) fn check_deletions(&mut self) {
        for Deletion { node, shard, replica } in self.observer.take_deletions() {
            if !self.judges("member_deleted", self.checks.failures.is_damaged(replica) || self.is_removed(shard)) {
                continue;
            }
            self.read_all_versions();
            if self.is_surplus(shard, replica) {
                if self.checks.failures.on_surplus_deleted(replica) {
                    self.reach(Milestone::ReplicaDeleted);
                }
            } else if self.is_committed_member(shard, replica) {
                let name = self.setup.name(node);
                let text = format!("{name} deleted replica {replica} of shard {shard}, which is still a member");
                self.report("member_deleted", text);
            }
        }
    }

    /// Whether placement may close and delete the replica.
    pub(super) fn is_surplus(&self, shard: ShardId, replica: u64) -> bool {
        self.registry().is_partial() && !self.is_committed_member(shard, replica)
    }

    /// Whether the newest shard map of any node lacks the shard.
    fn is_removed(&self, shard: ShardId) -> bool {
        let maps = self.member_nodes().filter_map(|sim_node| Some(sim_node.replicas()?.map()));
        let newest = maps.chain([self.map.clone()]).max_by_key(|map| map.epoch);
        newest.is_some_and(|map| map.hosted().iter().all(|(id, _)| *id != shard))
    }
}
