//! Answers the requests that other nodes send to whichever replica of a shard this node has.

use std::sync::Arc;

use bytes::Bytes;
use kindred_core::id::ShardId;
use kindred_core::state_machine::query::Answer;
use kindred_store::codec::{self, QueryResult, decode_query, decode_submission, encode_committed, encode_query_result};
use kindred_wire::shards::ReadResult;
use openraft::async_runtime::WatchReceiver as _;

use crate::base::codec::Compact as _;
use crate::host::running::RunningReplicas;
use crate::state::change_log::ChangesRequest;
use crate::state::shard_map::SharedShardMap;
use crate::transport::frames::{Failure, PeerError};

/// Decodes a request, asks the local replica and encodes the response.
pub(crate) struct ShardRequests {
    pub(crate) shard_map: SharedShardMap,
    pub(crate) running: Arc<RunningReplicas>,
}

impl ShardRequests {
    pub(crate) async fn serve_submit(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, PeerError> {
        let submission = decode_submission(&payload).map_err(|_| Failure::Refused)?;
        let replica = self.running.get(shard).ok_or(Failure::NoReplica)?;
        Ok(encode_committed(&replica.submit(&submission).await?))
    }

    pub(crate) async fn serve_query(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, PeerError> {
        let query = decode_query(&payload).map_err(|_| Failure::Refused)?;
        let replica = self.running.get(shard).ok_or(Failure::NoReplica)?;
        let ReadResult { answer, age_ms, shard_time_ms, applied_index, .. } =
            replica.query_linearizable(&query).await?;
        Ok(encode_query_result(&codec::QueryResult { answer, age_ms, shard_time_ms, applied_index }))
    }

    /// Handles READ. The map epoch is read last, so that it is at least that of the state.
    pub(crate) fn serve_read(&self, shard: ShardId, payload: &Bytes) -> Result<Bytes, PeerError> {
        let query = decode_query(payload).map_err(|_| Failure::Refused)?;
        let replica = self.running.get(shard).ok_or(Failure::NoReplica)?;
        let ReadResult { answer, age_ms, shard_time_ms, applied_index, .. } = replica.query_local(&query)?;
        let result = encode_query_result(&QueryResult { answer, age_ms, shard_time_ms, applied_index });
        Ok([self.shard_map.latest().epoch.encode(), result].concat().into())
    }

    pub(crate) fn serve_map(&self) -> Bytes {
        let answer = Answer::Map(Some(Box::new(self.shard_map.latest().as_ref().clone())));
        encode_query_result(&QueryResult { answer, age_ms: 0, shard_time_ms: 0, applied_index: 0 })
    }

    pub(crate) async fn serve_changes(&self, shard: ShardId, caller: &str, payload: Bytes) -> Result<Bytes, PeerError> {
        let request = ChangesRequest::decode(payload)?;
        let replica = self.running.get(shard).ok_or(Failure::NoReplica)?;
        Ok(replica.state.change_log.poll(caller, request).await.encode())
    }

    /// Handles MAY_LEAVE on the leader: succeeds if the shard has a quorum without that replica.
    pub(crate) async fn serve_may_leave(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, PeerError> {
        let id = u64::decode(payload)?;
        let replica = self.running.get(shard).ok_or(Failure::NoReplica)?;
        replica.read_index().await?;
        if replica.has_quorum_without(id) { Ok(Bytes::new()) } else { Err(Failure::Unavailable.into()) }
    }

    /// Handles MAY_DELETE on the leader: succeeds if neither the committed nor the latest membership has the replica.
    pub(crate) async fn serve_may_delete(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, PeerError> {
        let id = u64::decode(payload)?;
        let replica = self.running.get(shard).ok_or(Failure::NoReplica)?;
        let is_member = || {
            let metrics = replica.raft.metrics();
            let metrics = metrics.borrow_watched();
            let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
            memberships.iter().any(|stored| stored.membership().get_node(&id).is_some())
        };
        if !replica.is_leader() || !is_member() {
            replica.read_index().await?;
            if !is_member() {
                return Ok(Bytes::new());
            }
        }
        Err(Failure::Unavailable.into())
    }
}
