//! Which nodes are members of a shard and which should be, read from the disks and the running processes.

use std::collections::BTreeSet;

use kindred_core::id::ShardId;
use kindred_replica::raft::types::StoredMembership;
use kindred_replica::state::decode_membership;
use kindred_store::engine::{Column, Read as _};
use kindred_store::keys::{self, MetaKey};
use openraft::async_runtime::WatchReceiver as _;

use crate::world::World;
use crate::world::node::SimNode;

impl World {
    /// The latest membership that any replica knows to be committed. `None` before the shard is bootstrapped.
    pub(super) fn committed_membership(&self, shard: ShardId) -> Option<StoredMembership> {
        let applied = |sim_node: &SimNode| {
            decode_membership(&sim_node.disk().get(Column::Meta, &keys::meta(shard, MetaKey::Applied)).ok()??)
        };
        let in_memory = |sim_node: &SimNode| {
            let metrics = sim_node.replicas()?.replica(shard)?.raft.metrics();
            let membership = StoredMembership::clone(&metrics.borrow_watched().committed_membership_config);
            Some(membership)
        };
        let all = self.member_nodes().flat_map(|sim_node| [applied(sim_node), in_memory(sim_node)]).flatten();
        all.max_by_key(|membership| *membership.log_id())
    }

    /// Whether the replica id is in the shard's committed membership.
    pub(super) fn is_committed_member(&self, shard: ShardId, replica: u64) -> bool {
        self.committed_membership(shard).is_some_and(|stored| stored.membership().get_node(&replica).is_some())
    }

    /// Whether the node's name is in a committed membership as a voter whose replica the node does not have.
    pub(super) fn has_lost_voter(&self, node: usize) -> bool {
        let name = &self.nodes[node].name;
        self.map.hosted().into_iter().any(|(shard, _)| {
            let Some(stored) = self.committed_membership(shard) else { return false };
            let membership = stored.membership();
            let own = self.replica_id(node, shard);
            let is_here = |id: &u64| membership.get_node(id).is_some_and(|member| member.name == *name);
            membership.voter_ids().filter(is_here).any(|id| Some(id) != own)
        })
    }

    /// The nodes that should have the shard: those of its assignment, or all if it has none.
    pub fn assigned_nodes(&self, shard: ShardId) -> BTreeSet<usize> {
        let assignment = self.registry().assignments.get(&shard);
        let is_assigned = |node: &usize| assignment.is_none_or(|assignment| assignment.has(&self.nodes[*node].name));
        self.members.iter().copied().filter(is_assigned).collect()
    }

    /// The nodes that should have the shard, and those that are still its members.
    pub(super) fn holders(&self, shard: ShardId) -> BTreeSet<usize> {
        let mut nodes = self.assigned_nodes(shard);
        if let Some(stored) = self.committed_membership(shard) {
            let is_member = |id: u64| stored.membership().get_node(&id).is_some();
            nodes.extend(self.members.iter().filter(|node| self.replica_id(**node, shard).is_some_and(is_member)));
        }
        nodes
    }
}
