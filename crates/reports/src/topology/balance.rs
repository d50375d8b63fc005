//! How far the replicas are from where the balancer wants them.

use std::collections::BTreeSet;

use kindred_core::limits::MOVES_MAX;
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeState, ShardAssignment, ShardStanding};
use serde::{Deserialize, Serialize};

use super::{count, has_leader, join_names, pending_change};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balance {
    /// False while every node has every shard.
    pub partial: bool,
    /// Whether nothing is moving and no move is planned.
    pub balanced: bool,
    pub moves: Vec<Move>,
    /// The shards that the balancer changes next.
    pub planned: Vec<u32>,
    /// Slots moved and slots to move in the split or merge in progress.
    #[serde(skip)]
    slots: Option<(u32, u32)>,
}

/// A shard whose replicas or leader do not match its assignment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub shard: u32,
    pub bytes: u64,
    pub copying_to: Vec<String>,
    pub pending: Option<String>,
}

impl Balance {
    pub fn of(topology: &GetTopologyReply) -> Self {
        let Some(balance) = &topology.balance else {
            return Self { partial: false, balanced: true, moves: Vec::new(), planned: Vec::new(), slots: None };
        };
        let moves = topology.shards.iter().filter(|shard| balance.moving.contains(&shard.shard)).map(|shard| Move {
            shard: shard.shard,
            bytes: shard.bytes,
            copying_to: copying_to(shard).into_iter().map(str::to_owned).collect(),
            pending: pending_move(shard),
        });
        let nodes = topology.nodes.iter().filter(|node| node.state() != NodeState::Gone).count();
        let mut assignments = topology.shards.iter().filter_map(|shard| shard.assignment.as_ref());
        Self {
            partial: assignments.any(|assignment| assigned(assignment).len() < nodes),
            balanced: balance.is_balanced,
            moves: moves.collect(),
            planned: balance.planned.clone(),
            slots: topology.transfer.map(|transfer| (transfer.moved, transfer.slots)),
        }
    }

    /// Formats the copies in progress: `shard 100 to a; shard 101 to b, c`. `None` if there are none.
    pub fn copies(&self) -> Option<String> {
        let copying = self.moves.iter().filter(|one| !one.copying_to.is_empty());
        let copies: Vec<_> =
            copying.map(|one| format!("shard {} to {}", one.shard, one.copying_to.join(", "))).collect();
        (!copies.is_empty()).then(|| copies.join("; "))
    }
}

impl std::fmt::Display for Balance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.balanced {
            return f.write_str(if self.partial { "balanced" } else { "balanced; every node has every shard" });
        }
        let mut work = Vec::new();
        work.extend((!self.moves.is_empty()).then(|| format!("{} moving", count(self.moves.len(), "shard"))));
        work.extend(
            (!self.planned.is_empty()).then(|| format!("{} to change next", count(self.planned.len(), "shard"))),
        );
        work.extend(self.slots.map(|(moved, all)| format!("{moved} of {all} slots moved")));
        if work.is_empty() {
            return f.write_str("not balanced; waiting for an unreachable node or a shard's leader");
        }
        write!(f, "not balanced; {}", work.join(", "))
    }
}

/// Like [`pending_change`], and also describes a leader that the balancer wants on another node.
pub fn pending_move(shard: &ShardStanding) -> Option<String> {
    let preferred = shard.assignment.as_ref().map(|assignment| &assignment.leader);
    let preferred = preferred.filter(|leader| !leader.is_empty() && **leader != shard.leader);
    pending_change(shard).or_else(|| preferred.map(|leader| format!("transferring leadership to {leader}")))
}

/// Whether the balancer may still have to adapt the shard's assignment to an operator's change.
pub fn is_queued(shard: &ShardStanding, topology: &GetTopologyReply) -> bool {
    let Some(balance) = &topology.balance else { return false };
    let has_placed = |assignment: &ShardAssignment| {
        !shard.placed.is_empty() && shard.placed.iter().all(|node| assignment.voters.contains(node))
    };
    // With the most copies running, the plan leaves out the shards that need another.
    let is_full =
        topology.shards.iter().filter(|shard| has_leader(shard) && !copying_to(shard).is_empty()).count() >= MOVES_MAX;
    balance.planned.contains(&shard.shard) || (is_full && shard.assignment.as_ref().is_some_and(|to| !has_placed(to)))
}

/// The nodes that should have a replica.
pub fn assigned(assignment: &ShardAssignment) -> BTreeSet<&str> {
    assignment.voters.iter().chain(&assignment.learners).map(String::as_str).collect()
}

/// The assigned nodes that do not have the shard's state yet.
pub fn copying_to(shard: &ShardStanding) -> BTreeSet<&str> {
    let Some(assignment) = &shard.assignment else { return BTreeSet::new() };
    let is_absent = |node: &str| !shard.members.is_empty() && shard.members.iter().all(|member| member.node != node);
    let is_joining = |node: &str| assignment.joining.iter().any(|joining| joining == node);
    assigned(assignment).into_iter().filter(|node| is_joining(node) || is_absent(node)).collect()
}

/// Describes the next step from the shard's members to its assignment; `None` if they match.
pub(super) fn next_step(shard: &ShardStanding, assignment: &ShardAssignment) -> Option<String> {
    let copying = copying_to(shard);
    let nodes = assigned(assignment);
    let voters: BTreeSet<_> = assignment.voters.iter().map(String::as_str).collect();
    let surplus = shard.members.iter().map(|member| member.node.as_str()).filter(|node| !nodes.contains(node));
    let surplus: BTreeSet<_> = surplus.collect();
    if !copying.is_empty() {
        Some(format!("copying to {}", join_names(&copying)))
    } else if super::members(shard, true) != voters {
        Some(format!("changing voters to {}", join_names(&voters)))
    } else {
        (!surplus.is_empty()).then(|| format!("removing from {}", join_names(&surplus)))
    }
}
