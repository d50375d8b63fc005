//! A leader answers a linearizable read only after a majority has acknowledged it since the read arrived, and from
//! state that has every entry committed before then (I61).

use std::collections::BTreeMap;

use kindred_core::id::ShardId;
use kindred_replica::Replica;
use kindred_replica::audit::{Start, Step};
use kindred_replica::raft::types::LogId;
use openraft::async_runtime::WatchReceiver as _;

use super::{Verdict, is_majority};

#[derive(Default)]
pub(super) struct Reads {
    /// The sequence number of the latest acknowledgement, by shard, follower and leader. A snapshot names no leader.
    acknowledged: BTreeMap<(ShardId, u64, Option<u64>), u64>,
}

impl Reads {
    pub(super) fn judge(&mut self, node: &str, replica: &Replica, start: &Start, step: &Step<'_>) -> Option<Verdict> {
        let leader = match step {
            Step::Acknowledged(vote) => Some(vote.leader_id.voted_for),
            Step::SnapshotReceived => None,
            Step::ReadConfirmed(applied) => return Some(self.judge_read(node, replica, start, *applied)),
            _ => return None,
        };
        let latest = self.acknowledged.entry((replica.shard(), replica.id, leader)).or_default();
        *latest = start.sequence.max(*latest);
        None
    }

    fn judge_read(&self, node: &str, replica: &Replica, start: &Start, applied: Option<LogId>) -> Verdict {
        let shard = replica.shard();
        let failed = |why| Verdict::Failed(format!("{node} confirmed a read of shard {shard} {why}"));
        // Only an entry of its own term shows a leader what its predecessors have committed.
        if applied < start.committed || applied.is_none_or(|id| id.leader_id.term < start.term) {
            return failed("before it had applied all committed entries and one of its own term");
        }
        let has_acknowledged = |voter| {
            let is_later = |leader| self.acknowledged.get(&(shard, voter, leader)) > Some(&start.sequence);
            voter == replica.id || is_later(Some(replica.id)) || is_later(None)
        };
        // One half of a joint configuration suffices, because the leader may just have left it.
        if start.membership.membership().get_joint_config().iter().any(|voters| is_majority(voters, has_acknowledged)) {
            Verdict::Passed
        } else if replica.raft.metrics().borrow_watched().membership_config != start.membership {
            Verdict::Excused
        } else {
            failed("although no majority had acknowledged it since the read arrived")
        }
    }
}
