//! Asks a shard's leader, on any node, for its status or to transfer leadership, and answers those requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::cluster::membership::{self, ShardStatus};
use kindred_core::cluster::registry::RegistryStep;
use kindred_core::id::ShardId;
use kindred_core::state_machine::command::Command;
use kindred_wire::shards::ShardData as _;
use tokio::time::{sleep, timeout};

use crate::base::codec::{Compact as _, compact_struct};
use crate::base::timings::ALIVE_WITHIN;
use crate::error::RequestError;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::raft::quorum_ack::leader_age_ms;
use crate::replica::Replica;
use crate::replica::internal::{STEP_TIMEOUT, internal_submission};
use crate::routing::Router;
use crate::routing::forwarding::Forwarder;
use crate::state::shard_map::SharedShardMap;
use crate::transport::client::PeerPool;
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

/// How often a leader polls its members when no join is pending.
pub(crate) const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(20);
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends and answers the requests that operators and the balancer make to a leader.
pub(crate) struct ShardLeaders {
    pub(crate) shard_map: SharedShardMap,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) router: Arc<Router>,
}

impl ShardLeaders {
    /// Gets the shard's status from its leader, local or remote.
    pub(crate) async fn status(&self, shard: ShardId) -> Option<ShardStatus> {
        let response = match self.serve_shard_status(shard).await {
            Ok(response) => response,
            Err(_) => self.call_leader(shard, Kind::Standing, Bytes::new(), RPC_TIMEOUT).await?,
        };
        ShardStatus::decode(response).ok()
    }

    /// Asks the shard's leader to transfer leadership to node `to`, and the balancer to leave it there.
    pub(crate) async fn request_leadership_transfer(&self, shard: ShardId, to: &str) -> bool {
        let payload = to.to_owned().encode();
        let is_done = if self.running.leads(shard) {
            self.serve_transfer_leadership(shard, payload).await.is_ok()
        } else {
            self.call_leader(shard, Kind::HandOver, payload, RPC_TIMEOUT + LEADER_TRANSFER_TIMEOUT).await.is_some()
        };
        if is_done {
            self.pin_leader(shard, to).await;
        }
        is_done
    }

    /// The shard's size according to its leader. If that has not measured it yet, the least that another replica
    /// reports, because one with an old map still counts the slots that have left.
    pub(crate) fn measured_bytes(&self, shard: ShardId) -> Option<u64> {
        let local = self.running.get(shard).and_then(|replica| Some((replica.is_leader(), replica.state.bytes()?)));
        let reports = self.peers.all().into_iter().filter_map(|peer| peer.replica_report(shard));
        let measured = reports.filter(|report| report.checksum_index > 0);
        let all = measured.map(|report| (report.is_leader, report.state_bytes)).chain(local);
        all.min_by_key(|(is_leader, bytes)| (!is_leader, *bytes)).map(|(_, bytes)| bytes)
    }

    /// Handles a STANDING request on the leader: returns the shard's membership status. A leader that has lost its
    /// quorum does not answer.
    pub(crate) async fn serve_shard_status(&self, shard: ShardId) -> Result<Bytes, PeerError> {
        let replica = self.running.get(shard).ok_or(Failure::NoReplica)?;
        if !replica.is_leader() {
            return Err(RequestError::NotLeader(replica.leader()).into());
        }
        let polled = async {
            while leads_with_quorum(&replica) {
                if let Some(status) = &*replica.join_queue.status.lock() {
                    return Some(status.encode());
                }
                // A new leader has not polled its members yet.
                replica.join_queue.wakeup.notify_one();
                sleep(STATUS_POLL_INTERVAL).await;
            }
            None
        };
        timeout(MEMBERSHIP_POLL_INTERVAL, polled).await.ok().flatten().ok_or_else(|| Failure::Unavailable.into())
    }

    /// Handles HAND_OVER on the leader: transfers leadership to the voter on the named node.
    pub(crate) async fn serve_transfer_leadership(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, PeerError> {
        let to = String::decode(payload)?;
        let replica = self.running.get(shard).ok_or(Failure::NoReplica)?;
        if !replica.is_leader() {
            return Err(RequestError::NotLeader(replica.leader()).into());
        }
        let voters = replica.join_queue.status.lock().as_ref().map(|status| eligible_replicas(status, &to));
        let voters = voters.unwrap_or_default();
        let transferred = voters.contains(&replica.id)
            || (replica.transfer_leadership_to(&self.peers, &voters).await
                && replica.wait_for_new_leader(LEADER_TRANSFER_TIMEOUT).await);
        if transferred { Ok(Bytes::new()) } else { Err(Failure::Unavailable.into()) }
    }

    async fn call_leader(&self, shard: ShardId, kind: Kind, payload: Bytes, time_limit: Duration) -> Option<Bytes> {
        let leader = self.running.get(shard).and_then(|replica| replica.leader());
        self.forwarder.send_to_leader(shard, leader, Frame::request(shard.0, 0, kind, payload), time_limit).await.1.ok()
    }

    /// Keeps the balancer from moving the shard's leadership away from `node`, if the metadata shard responds.
    async fn pin_leader(&self, shard: ShardId, node: &str) {
        let is_assigned = self.registry.latest().assignments.contains_key(&shard);
        let Some(metadata) = self.shard_map.latest().metadata_shard().filter(|_| is_assigned) else { return };
        let command = Command::Registry(RegistryStep::PinLeader { shard, node: node.to_owned() });
        if !matches!(timeout(STEP_TIMEOUT, self.router.submit(metadata, internal_submission(command))).await, Ok(Ok(_)))
        {
            tracing::warn!(shard = shard.0, node, "cannot record the chosen leader; the balancer may move it");
        }
    }
}

pub(crate) fn leads_with_quorum(replica: &Replica) -> bool {
    replica.is_leader() && leader_age_ms(&replica.raft).is_some_and(|ms| u128::from(ms) < ALIVE_WITHIN.as_millis())
}

/// The id of the voter on `node`, if it may lead.
pub(crate) fn eligible_replicas(status: &ShardStatus, node: &String) -> Vec<u64> {
    let named = status.members.iter().filter(|member| member.is_voter && member.node == *node);
    named.filter(|_| status.may_lead.contains(node)).map(|member| member.replica).collect()
}

// replica (8), node, region (2), voter, reachable, dead (1 each), lag (8), lacks keys (1).
compact_struct!(membership::Member: replica, node, region, is_voter, is_reachable, is_dead, lag, lacks_keys);

compact_struct!(ShardStatus: version, leader, members, desired_voters, may_lead, blocked_reason);
