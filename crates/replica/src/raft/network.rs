//! Implements openraft's network traits over the peer connections.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use kindred_core::mutant;
use openraft::async_runtime::WatchReceiver as _;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::{Instant, sleep, timeout};

use crate::base::codec::{
    AppendResult, Compact, Malformed, append_bytes, decode_append_result, decode_transfer_result,
};
use crate::base::types::{Member, Types, Vote};
use crate::raft::append_stream::AppendStream;
use crate::raft::candidates::Withdrawals;
use crate::raft::pacing::{Heartbeat, Pacing};
use crate::raft::quorum_ack::QuorumAck;
use crate::raft::snapshot::send_snapshot;
use crate::raft::snapshot_throttle::SnapshotThrottle;
use crate::raft::state_machine::Raft;
use crate::state::snapshot_data::{Snapshot, SnapshotData};
use crate::transport::client::{CallError, ERROR_DELAY, PeerConnection, PeerPool, PendingCall};
use crate::transport::frames::{Frame, Kind};

pub(super) type RpcError = RPCError<Types>;

/// Lower bound for the timeout of an append. openraft's own is as short as its heartbeat interval, but the response to
/// an append also waits for the follower's disk.
const APPEND_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// Creates the RPC clients of one replica.
pub struct Network {
    pub peers: Arc<PeerPool>,
    snapshots: Arc<SnapshotThrottle>,
    pub shard: u32,
    /// The Raft handle, set once the replica runs. Used to send its [`QuorumAck`] with each append.
    pub raft: Arc<OnceLock<Raft>>,
    pub(crate) pacing: Arc<Pacing>,
    pub(crate) withdrawals: Withdrawals,
}

impl Network {
    pub fn new(peers: Arc<PeerPool>, snapshots: Arc<SnapshotThrottle>, shard: u32) -> Self {
        let pacing = Arc::new(Pacing::new(peers.timings()));
        Self { peers, snapshots, shard, raft: Arc::default(), pacing, withdrawals: Withdrawals::default() }
    }
}

/// The age that is sent with a commit index that is not known to have been current.
const NEVER_MS: u32 = u32::MAX;

/// Encodes the time since the request's commit index was current in 4 bytes, then the request.
fn encode_append(request: &AppendEntriesRequest<Types>, current_at: Option<Instant>) -> Bytes {
    let age_ms = current_at.and_then(|at| u32::try_from(at.elapsed().as_millis()).ok()).unwrap_or(NEVER_MS);
    let mut out = BytesMut::with_capacity(size_of::<u32>() + append_bytes(request));
    age_ms.write_to(&mut out);
    request.write_to(&mut out);
    out.freeze()
}

/// Decodes an append and the age of its commit index. The age is `None` if unknown, or if the leader has not committed
/// an entry in its own term.
pub fn decode_append(mut payload: Bytes) -> Result<(AppendEntriesRequest<Types>, Option<u64>), Malformed> {
    let age_ms = u32::read_from(&mut payload)?;
    let request = AppendEntriesRequest::decode(payload)?;
    let current = request.leader_commit.is_some_and(|id| id.leader_id.term == request.vote.leader_id.term);
    let age_ms = (age_ms != NEVER_MS && current).then_some(u64::from(age_ms));
    Ok((request, age_ms))
}

pub struct RaftClient {
    peers: Arc<PeerPool>,
    snapshots: Arc<SnapshotThrottle>,
    /// The target node's name. Its connection is looked up per call, because its address may not be known yet.
    node: String,
    shard: u32,
    replica: u64,
    append_kind: Kind,
    raft: Arc<OnceLock<Raft>>,
    pacing: Arc<Pacing>,
    withdrawals: Withdrawals,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u64, node: &Member) -> RaftClient {
        RaftClient {
            peers: self.peers.clone(),
            snapshots: self.snapshots.clone(),
            node: node.name.clone(),
            shard: self.shard,
            replica: target,
            append_kind: Kind::Append,
            raft: self.raft.clone(),
            pacing: self.pacing.clone(),
            withdrawals: self.withdrawals.clone(),
        }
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

/// Decodes the response to an append. Delays errors, because openraft retries at once.
pub(super) async fn decode_or_delay(response: Result<Bytes, CallError>) -> Result<AppendResult, RpcError> {
    let result = match response {
        Ok(bytes) => decode_append_result(bytes).map_err(malformed),
        Err(error) => Err(to_rpc_error(&error)),
    };
    if result.is_err() {
        sleep(ERROR_DELAY).await;
    }
    result
}

impl RaftClient {
    /// A time at which the shard had acknowledged no write beyond the request's commit index.
    pub(super) fn current_at(&self, request: &AppendEntriesRequest<Types>) -> Option<Instant> {
        QuorumAck::latest(self.raft.get()?)?.confirms(request.leader_commit?.index)
    }

    pub(super) fn is_standby(&self) -> bool {
        self.pacing.is_standby(self.replica)
    }

    pub(super) fn set_standby(&self, is_standby: bool) {
        self.pacing.set_standby(self.replica, is_standby);
    }

    pub(super) fn next_slot(&self) -> Instant {
        self.pacing.next_slot(Instant::now())
    }

    /// Whether the target replica votes.
    fn is_voter(&self) -> bool {
        let Some(raft) = self.raft.get() else { return false };
        let membership = raft.metrics().borrow_watched().membership_config.clone();
        membership.voter_ids().any(|id| id == self.replica)
    }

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

    /// `is_in_burst` says that other shards are likely to send at the same moment.
    pub(super) async fn send(
        &self,
        request: &AppendEntriesRequest<Types>,
        current_at: Option<Instant>,
        is_in_burst: bool,
    ) -> Result<PendingCall, CallError> {
        let connection = self.connection().ok_or(CallError::NotSent)?;
        let payload = encode_append(request, current_at);
        if is_in_burst {
            connection.burst.announce();
        }
        connection.send(Frame::request(self.shard, self.replica, self.append_kind, payload), current_at).await
    }

    /// Sends a heartbeat at once, or returns `None` if it is unneeded. openraft sends a follower no other heartbeat
    /// until this one has ended, and leaves it to the network to enforce `time_limit`.
    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<Types>,
        time_limit: Duration,
    ) -> Option<Result<AppendResult, RpcError>> {
        let purpose = self.pacing.next_heartbeat(self.replica);
        if purpose == Heartbeat::Unneeded {
            return None;
        }
        let exchange = async {
            let call = self.send(&request, self.current_at(&request), purpose == Heartbeat::Periodic).await?;
            call.await?.result().map_err(CallError::Peer)
        };
        Some(match timeout(time_limit, exchange).await {
            Ok(response) => decode_or_delay(response).await,
            Err(_) => Err(to_rpc_error(&CallError::Timeout)),
        })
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

impl RaftNetworkV2<Types> for RaftClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult, RpcError> {
        let time_limit = option.hard_ttl().max(APPEND_TIMEOUT_MIN);
        let payload = encode_append(&request, None);
        let bytes = self.call(self.append_kind, payload, time_limit).await.map_err(|e| to_rpc_error(&e))?;
        decode_append_result(bytes).map_err(malformed)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let client: &'s Self = self;
        let time_limit = option.hard_ttl();
        let responses: BoxStream<'s, _> = if client.append_kind == Kind::Heartbeat {
            Box::pin(input.filter_map(move |request| client.heartbeat(request, time_limit)))
        } else {
            let appends = AppendStream::new(client, input, time_limit.max(APPEND_TIMEOUT_MIN));
            Box::pin(futures::stream::unfold(appends, |mut appends| async move {
                appends.next().await.map(|response| (response, appends))
            }))
        };
        Box::pin(std::future::ready(Ok(responses)))
    }

    async fn vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, RpcError> {
        mutant!(let request = crate::mutants::claim_transfer(request));
        self.request_vote(Kind::Vote, request, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        self.withdrawals.refuse_if_withdrawn(self.request_vote(Kind::PreVote, request, option)).await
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
        let sending =
            send_snapshot(connection, &self.snapshots, (self.shard, self.replica), self.is_voter(), vote, snapshot);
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
