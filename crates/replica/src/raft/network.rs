//! Implements openraft's network traits over the peer connections.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use openraft::async_runtime::WatchReceiver as _;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{Instant as _, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::{Instant, sleep, timeout_at};

use crate::raft::codec::{AppendResult, Compact, Malformed, decode_append_result, decode_transfer_result};
use crate::raft::snapshot::send_snapshot;
use crate::raft::snapshot_data::{Snapshot, SnapshotData};
use crate::raft::state_machine::Raft;
use crate::raft::types::{Member, Types, Vote};
use crate::transport::client::{CallError, ERROR_DELAY, PeerConnection, PeerPool, PendingCall};
use crate::transport::frames::{Frame, Kind};

type RpcError = RPCError<Types>;

/// Maximum unanswered AppendEntries requests per follower.
const APPENDS_IN_FLIGHT_MAX: usize = 32;
/// Lower bound for append timeouts, so that an idle stream does not time out (docs/design/replication.md).
const APPEND_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// Creates the RPC clients of one replica.
pub struct Network {
    pub peers: Arc<PeerPool>,
    pub shard: u32,
    /// The Raft handle, set once the replica runs. Used to send [`leader_age_ms`] with each append.
    pub raft: Arc<OnceLock<Raft>>,
}

/// The value sent in place of [`leader_age_ms`] when no quorum has acknowledged the leader.
const NEVER_MS: u32 = u32::MAX;

/// Time since a quorum last acknowledged this leader. `None` on a non-leader or before the first acknowledgement.
/// Always 0 for a sole voter, because openraft counts only acknowledgements from others.
pub fn leader_age_ms(raft: &Raft) -> Option<u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let leads = metrics.current_leader == Some(metrics.id);
    if leads && metrics.membership_config.voter_ids().eq([metrics.id]) {
        return Some(0);
    }
    metrics.last_quorum_acked.map(|at| u64::try_from((*at).elapsed().as_millis()).unwrap_or(u64::MAX))
}

/// Encodes [`leader_age_ms`] in 4 bytes, then the request.
fn encode_append(raft: &OnceLock<Raft>, request: &AppendEntriesRequest<Types>) -> Bytes {
    let age_ms = raft.get().and_then(leader_age_ms).map_or(NEVER_MS, |ms| u32::try_from(ms).unwrap_or(NEVER_MS));
    let mut out = BytesMut::new();
    age_ms.write_to(&mut out);
    request.write_to(&mut out);
    out.freeze()
}

/// Decodes an append and its [`leader_age_ms`]. The age is `None` if unknown, or if the leader has not committed an
/// entry in its own term and so may not know all acknowledged writes.
pub fn decode_append(mut payload: Bytes) -> Result<(AppendEntriesRequest<Types>, Option<u64>), Malformed> {
    let age_ms = u32::read_from(&mut payload)?;
    let request = AppendEntriesRequest::decode(payload)?;
    let current = request.leader_commit.is_some_and(|id| id.leader_id.term == request.vote.leader_id.term);
    let age_ms = (age_ms != NEVER_MS && current).then_some(u64::from(age_ms));
    Ok((request, age_ms))
}

pub struct RaftClient {
    peers: Arc<PeerPool>,
    /// The target node's name. Its connection is looked up per call, because its address may not be known yet.
    node: String,
    shard: u32,
    replica: u64,
    append_kind: Kind,
    raft: Arc<OnceLock<Raft>>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u64, node: &Member) -> RaftClient {
        let (peers, node, raft) = (self.peers.clone(), node.name.clone(), self.raft.clone());
        RaftClient { peers, node, shard: self.shard, replica: target, append_kind: Kind::Append, raft }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> RaftClient {
        RaftClient { append_kind: Kind::Heartbeat, ..self.new_client(target, node).await }
    }
}

fn to_rpc_error(error: &CallError) -> RpcError {
    match error {
        CallError::NotSent | CallError::Peer(_) => RPCError::Unreachable(Unreachable::new(error)),
        CallError::ConnectionLost | CallError::Timeout => RPCError::Network(NetworkError::new(error)),
    }
}

fn malformed(error: Malformed) -> RpcError {
    RPCError::Network(NetworkError::new(&error))
}

impl RaftClient {
    fn connection(&self) -> Option<Arc<PeerConnection>> {
        self.peers.get(&self.node)
    }

    async fn call(&self, kind: Kind, payload: Bytes, time_limit: Duration) -> Result<Bytes, CallError> {
        let Some(connection) = self.connection() else {
            sleep(ERROR_DELAY).await;
            return Err(CallError::NotSent);
        };
        let result = connection.call(Frame::request(self.shard, self.replica, kind, payload), time_limit).await;
        if matches!(result, Err(CallError::Peer(_))) {
            // The peer is up but refused. Delay, so that immediate retries do not spin.
            sleep(ERROR_DELAY).await;
        }
        result
    }

    async fn send(&self, request: &AppendEntriesRequest<Types>) -> Result<PendingCall, CallError> {
        let connection = self.connection().ok_or(CallError::NotSent)?;
        connection
            .send(Frame::request(self.shard, self.replica, self.append_kind, encode_append(&self.raft, request)))
            .await
    }

    async fn request_vote(
        &self,
        kind: Kind,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let bytes = self.call(kind, request.encode(), option.hard_ttl()).await.map_err(|e| to_rpc_error(&e))?;
        VoteResponse::decode(bytes).map_err(malformed)
    }
}

/// A pipelined append stream. Responses are returned in request order.
struct Pipeline<'a, S> {
    target: &'a RaftClient,
    input: S,
    /// Set when the input ends or an error occurs.
    closed: bool,
    in_flight: VecDeque<(PendingCall, Instant)>,
    timeout: Duration,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Pipeline<'_, S> {
    async fn next(&mut self) -> Option<Result<AppendResult, RpcError>> {
        loop {
            let has_capacity = !self.closed && self.in_flight.len() < APPENDS_IN_FLIGHT_MAX;
            let request = match self.in_flight.front_mut() {
                None if self.closed => return None,
                None => self.input.next().await,
                Some((call, deadline)) => tokio::select! {
                    biased;
                    response = timeout_at(*deadline, call) => {
                        self.in_flight.pop_front();
                        let response = match response {
                            Ok(Ok(frame)) => frame.result().map_err(CallError::Peer),
                            Ok(Err(error)) => Err(error),
                            Err(_) => Err(CallError::Timeout),
                        };
                        return Some(self.on_response(response).await);
                    }
                    request = self.input.next(), if has_capacity => request,
                },
            };
            let Some(request) = request else {
                self.closed = true;
                continue;
            };
            match self.target.send(&request).await {
                Ok(call) => self.in_flight.push_back((call, Instant::now() + self.timeout)),
                Err(error) => return Some(self.on_response(Err(error)).await),
            }
        }
    }

    /// Decodes a response and ends the stream unless it is a success. Delays errors, because openraft retries at once.
    async fn on_response(&mut self, response: Result<Bytes, CallError>) -> Result<AppendResult, RpcError> {
        let result = match response {
            Ok(bytes) => decode_append_result(bytes).map_err(malformed),
            Err(error) => Err(to_rpc_error(&error)),
        };
        if !matches!(result, Ok(Ok(_))) {
            self.closed = true;
            self.in_flight.clear();
        }
        if result.is_err() {
            sleep(ERROR_DELAY).await;
        }
        result
    }
}

impl RaftNetworkV2<Types> for RaftClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RpcError> {
        let time_limit = option.hard_ttl().max(APPEND_TIMEOUT_MIN);
        let payload = encode_append(&self.raft, &request);
        let bytes = self.call(self.append_kind, payload, time_limit).await.map_err(|e| to_rpc_error(&e))?;
        decode_append_result(bytes).map(AppendEntriesResponse::from).map_err(malformed)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let timeout = option.hard_ttl().max(APPEND_TIMEOUT_MIN);
        let pipeline = Pipeline { target: self, input, closed: false, in_flight: VecDeque::new(), timeout };
        let responses = futures::stream::unfold(pipeline, |mut pipeline| async move {
            pipeline.next().await.map(|response| (response, pipeline))
        });
        Box::pin(std::future::ready(Ok(Box::pin(responses) as BoxStream<'s, _>)))
    }

    async fn vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, RpcError> {
        self.request_vote(Kind::Vote, request, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        self.request_vote(Kind::PreVote, request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let Some(connection) = self.connection() else {
            sleep(ERROR_DELAY).await;
            return Err(StreamingError::Unreachable(Unreachable::new(&CallError::NotSent)));
        };
        let sending = send_snapshot(connection, (self.shard, self.replica), vote, snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            result = sending => result.map(SnapshotResponse::new),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        let call = self.call(Kind::TransferLeader, request.encode(), option.hard_ttl());
        decode_transfer_result(call.await.map_err(|e| to_rpc_error(&e))?).map_err(malformed)
    }
}
