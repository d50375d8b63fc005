//! What a leader's membership task shares with the requests that it serves: join requests and the shard's status.

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_core::cluster::membership::ShardStatus;
use kindred_core::limits::NODES_MAX;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::base::types::Member;
use crate::replica::Replica;

/// A join request that is not renewed for this long is dropped.
const JOIN_REQUEST_TTL: Duration = Duration::from_secs(30);

/// Pending join requests and the latest shard status, kept by the leader.
#[derive(Default)]
pub(crate) struct JoinQueue {
    /// Join requests by node name.
    pending: Mutex<BTreeMap<String, JoinRequest>>,
    pub(crate) wakeup: Notify,
    pub(crate) status: Mutex<Option<ShardStatus>>,
}

struct JoinRequest {
    replica: u64,
    member: Member,
    at: Instant,
}

impl JoinQueue {
    /// Whether `replica` is its node's latest to ask to join; queues a request if the node has none. An older replica
    /// must give up, or two processes with one name would keep displacing each other.
    pub(crate) fn is_current(&self, replica: u64, member: &Member) -> bool {
        let other = self.pending.lock().get(&member.name).map(|request| request.replica);
        if other.is_none() {
            self.enqueue(replica, member);
        }
        other.is_none_or(|other| other == replica)
    }

    pub(crate) fn enqueue(&self, replica: u64, member: &Member) {
        let mut pending = self.pending.lock();
        if pending.len() < NODES_MAX || pending.contains_key(&member.name) {
            let request = JoinRequest { replica, member: member.clone(), at: Instant::now() };
            let before = pending.insert(member.name.clone(), request);
            if before.is_none_or(|before| before.replica != replica) {
                self.wakeup.notify_one();
            }
        }
    }

    /// Drops expired and completed requests, and returns the replica ids of the rest by node name.
    pub(crate) fn pending(&self, leader: &Replica) -> BTreeMap<String, u64> {
        let mut pending = self.pending.lock();
        pending.retain(|node, request| {
            request.at.elapsed() < JOIN_REQUEST_TTL && !is_member(leader, request.replica, node)
        });
        pending.iter().map(|(node, request)| (node.clone(), request.replica)).collect()
    }

    pub(crate) fn member(&self, node: &str) -> Option<Member> {
        self.pending.lock().get(node).map(|request| request.member.clone())
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.lock().is_empty()
    }

    /// Drops all join requests and the shard status. Called when this replica is not the leader.
    pub(crate) fn clear(&self) {
        self.pending.lock().clear();
        *self.status.lock() = None;
    }
}

/// Whether the committed membership lists `id` as the only replica on node `name`.
pub(crate) fn is_member(replica: &Replica, id: u64, name: &str) -> bool {
    let metrics = replica.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.committed_membership_config.membership();
    let mut own = membership.nodes().filter(|(_, member)| member.name == name);
    own.next().is_some_and(|(first, _)| *first == id) && own.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_join_request_wins() {
        let queue = JoinQueue::default();
        let member = Member { node_id: 1, region: 0, name: "eu-0".into() };
        queue.enqueue(1, &member);
        assert!(queue.is_current(1, &member));
        queue.enqueue(2, &member);
        assert!(!queue.is_current(1, &member) && queue.is_current(2, &member));
        // A leader that briefly lost leadership has dropped its queue.
        queue.clear();
        assert!(queue.is_current(2, &member) && queue.has_pending());
    }
}
