//! Logs what changes in the shards that this node hosts: the leader, the members and the quorum.

use std::collections::BTreeMap;

use kindred_core::id::ShardId;

use crate::replica::Replica;

/// What was last logged about each shard.
#[derive(Default)]
pub(super) struct ShardEvents(BTreeMap<ShardId, Logged>);

#[derive(Default)]
struct Logged {
    /// The leader's node and term.
    leader: Option<(String, u64)>,
    /// The nodes of the voters and of the learners.
    members: [String; 2],
    /// Whether the replica had contact with a leader that has a quorum. `None` until it first has.
    has_quorum: Option<bool>,
}

impl ShardEvents {
    pub(super) fn log_changes(&mut self, replica: &Replica) {
        let (shard, logged) = (replica.shard().0, self.0.entry(replica.shard()).or_default());
        let leader = replica.leader().map(|leader| (leader, replica.term()));
        if let Some((name, term)) = leader.as_ref().filter(|_| leader != logged.leader) {
            tracing::info!(shard, leader = name, term, "leader changed");
            logged.leader = leader;
        }
        let all = replica.members();
        let members = [true, false].map(|is_voter| {
            let nodes = all.iter().filter(|member| member.is_voter == is_voter).map(|member| member.node.as_str());
            nodes.collect::<Vec<_>>().join(",")
        });
        if members != logged.members {
            tracing::info!(shard, voters = members[0], learners = members[1], "membership changed");
            logged.members = members;
        }
        let has_quorum = replica.has_recent_leader_contact();
        match (logged.has_quorum, has_quorum) {
            (None, false) => return,
            (Some(true), false) => {
                let voters = &logged.members[0];
                tracing::warn!(
                    shard,
                    voters,
                    "quorum lost: no contact with a leader that has a majority of the voters"
                );
            }
            (Some(false), true) => tracing::info!(shard, "quorum restored"),
            _ => {}
        }
        logged.has_quorum = Some(has_quorum);
    }
}
