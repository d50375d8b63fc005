//! Logs what changes in the shards that this node hosts: the leader, the members and the quorum.

use std::collections::BTreeMap;

use kindred_core::id::ShardId;

use crate::replica::Replica;

/// A new leader has no acknowledgements for a moment, so one poll without a quorum is not reported.
const QUORUM_LOST_POLLS: u32 = 2;

/// What was last logged about each shard.
#[derive(Default)]
pub(super) struct ShardEvents(BTreeMap<ShardId, Logged>);

#[derive(Default)]
struct Logged {
    /// The leader's node and term.
    leader: Option<(String, u64)>,
    /// The nodes of the voters and of the learners.
    members: [String; 2],
    /// Consecutive polls without contact with a leader that has a quorum. `None` until the first contact.
    polls_without_quorum: Option<u32>,
}

impl ShardEvents {
    pub(super) fn log_changes(&mut self, replica: &Replica) {
        let shard = replica.shard().0;
        let logged = self.0.entry(replica.shard()).or_default();
        let leader = replica.leader().map(|leader| (leader, replica.term()));
        if let Some((name, term)) = leader.as_ref().filter(|_| leader != logged.leader) {
            tracing::info!(shard, leader = name, term, "leader changed");
            metrics::counter!(crate::metrics::LEADER_CHANGES).increment(logged.leader.is_some().into());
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
        if replica.has_recent_leader_contact() {
            if logged.polls_without_quorum.replace(0) >= Some(QUORUM_LOST_POLLS) {
                tracing::info!(shard, "quorum restored");
            }
        } else if let Some(polls) = &mut logged.polls_without_quorum {
            *polls = polls.saturating_add(1);
            if *polls == QUORUM_LOST_POLLS {
                let voters = &logged.members[0];
                tracing::warn!(shard, voters, "quorum lost: no contact with a leader that has a majority");
            }
        }
    }
}
