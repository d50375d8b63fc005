//! Serves the requests of replicas that want to become members of a shard that this node leads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::id::ShardId;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::{sleep, timeout};

use crate::base::codec::Compact as _;
use crate::base::types::Member;
use crate::cluster::membership::STEP_DELAY;
use crate::error::RequestError;
use crate::host::placement::Placement;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::identity::Identity;
use crate::replica::join_queue::is_member;
use crate::state::shard_map::SharedShardMap;
use crate::transport::client::PeerPool;
use crate::transport::frames::{Failure, PeerError};

/// How long one JOIN waits. Catch-up grows with shard size, so the caller retries.
const JOIN_WAIT: Duration = Duration::from_secs(20);

/// Checks a join request and queues it for [`crate::cluster::membership`].
pub(crate) struct JoinHandler {
    pub(crate) identity: Arc<Identity>,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) placement: Arc<Placement>,
}

impl JoinHandler {
    /// Handles JOIN on the leader: adds the replica, replacing any previous replica on its node.
    pub(crate) async fn serve_join(&self, shard: ShardId, caller: &str, mut input: Bytes) -> Result<Bytes, PeerError> {
        let id = u64::read_from(&mut input)?;
        let member = Member::read_from(&mut input)?;
        self.registry.load_local();
        let registry = self.registry.latest();
        if member.name != caller || !registry.may_have_replicas(caller) {
            return Err(Failure::Refused.into());
        }
        // Two processes with one name would keep displacing each other. The registry decides which one owns the name,
        // but the local copy may be stale.
        if registry.is_name_taken(caller, member.node_id) {
            return Err(Failure::Unavailable.into());
        }
        // Wait until the node is registered. The metadata shard is exempt, because it carries the registry.
        if !registry.nodes.contains_key(caller) && !self.shard_map.latest().is_metadata(shard) {
            return Err(Failure::Unavailable.into());
        }
        let replica = self.running.get(shard).ok_or(Failure::NoReplica)?;
        if !replica.is_leader() {
            return Err(RequestError::NotLeader(replica.leader()).into());
        }
        let may_join = match registry.assignments.get(&shard) {
            Some(assignment) => assignment.has(caller),
            None => {
                self.placement.is_on_every_node(shard) || replica.members().iter().any(|member| member.node == caller)
            }
        };
        if !may_join {
            return Err(Failure::Unavailable.into());
        }
        // A member that the leader cannot reach would never catch up.
        if caller != self.identity.name && self.peers.get(caller).is_none() {
            return Err(Failure::Unavailable.into());
        }
        let mut metrics = replica.raft.metrics();
        if !is_member(&replica, id, caller) {
            replica.join_queue.enqueue(id, &member);
        }
        let joined = async {
            while !is_member(&replica, id, caller) {
                let is_current = replica.join_queue.is_current(id, &member);
                if !is_current || !replica.is_leader() || metrics.changed().await.is_err() {
                    return false;
                }
                sleep(STEP_DELAY).await;
            }
            true
        };
        if timeout(JOIN_WAIT, joined).await.unwrap_or(false) {
            return Ok(Bytes::new());
        }
        tracing::info!(shard = shard.0, node = caller, replica = id, "replica has not joined yet");
        Err(Failure::Unavailable.into())
    }
}
