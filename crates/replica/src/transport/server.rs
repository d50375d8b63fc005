//! Server side of the peer protocol: dispatches the frames of a stream and responds to each.
//!
//! The stream's own task passes appends and heartbeats to openraft, in order; all other requests get a task each. The
//! response stream is returned before the first frame arrives, or a follower could get stuck
//! (docs/design/replication.md).

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Stream, StreamExt as _};
use kindred_core::cluster::registry::BanReason;
use kindred_core::id::ShardId;
use kindred_wire::caller::{Caller, Role};
use kindred_wire::shards::{BoxFuture, NodeInfo};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, TransferLeaderRequest, VoteRequest,
};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::unconstrained;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use crate::cluster::reports::{PeerReport, log_went_backwards};
use crate::host::Replicas;
use crate::raft::codec::{AppendResult, Compact, encode_append_result, encode_transfer_result};
use crate::raft::network::decode_append;
use crate::raft::types::{LogId, Types, log_id};
use crate::raft::{candidates, failover};
use crate::replica::Replica;
use crate::transport::frames::proto::peer_server;
use crate::transport::frames::{FRAMES_QUEUED_MAX, Failure, Frame, Frames, Hello, Kind, PeerError, batch_frames};

/// Concurrent requests per peer.
const IN_FLIGHT_MAX: usize = 4_096;
/// Maximum unanswered appends for one replica.
const APPENDS_QUEUED_MAX: usize = 128;
/// How long a node that has just been decommissioned may still forward calls, while load balancers stop sending any.
const DECOMMISSION_GRACE: Duration = Duration::from_secs(30);
/// What such a node may send.
const FORWARDING: [Kind; 7] =
    [Kind::Submit, Kind::Query, Kind::Heard, Kind::Read, Kind::Map, Kind::Changes, Kind::MayDelete];

type Append = AppendEntriesRequest<Types>;
/// The responses to the appends and heartbeats that openraft is processing.
type PendingAppends = FuturesUnordered<BoxFuture<'static, Frame>>;

pub struct PeerService(Arc<Replicas>);

impl PeerService {
    pub fn new(replicas: Arc<Replicas>) -> Self {
        Self(replicas)
    }
}

#[tonic::async_trait]
impl peer_server::Peer for PeerService {
    type ExchangeStream = Pin<Box<dyn Stream<Item = Result<Frames, Status>> + Send>>;

    async fn exchange(&self, request: Request<Streaming<Frames>>) -> Result<Response<Self::ExchangeStream>, Status> {
        let caller = request.extensions().get::<Caller>().filter(|caller| caller.role == Role::Node).cloned();
        let caller = caller.ok_or_else(|| Status::permission_denied("only nodes may call the peer service"))?;
        let (responses, queue) = mpsc::channel(FRAMES_QUEUED_MAX);
        let exchange = PeerStream {
            replicas: self.0.clone(),
            authenticated: caller,
            responses,
            append_permits: BTreeMap::new(),
            leader_stream: None,
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            decommissioned_at: None,
        };
        tokio::spawn(exchange.run(request.into_inner()));
        Ok(Response::new(Box::pin(batch_frames(queue).map(Ok))))
    }
}

struct PeerStream {
    replicas: Arc<Replicas>,
    authenticated: Caller,
    responses: mpsc::Sender<Frame>,
    /// Limits each replica's appends, so that a stalled one does not block the heartbeats and votes of the others.
    append_permits: BTreeMap<(u32, u64), Arc<Semaphore>>,
    /// The caller's name and this stream's number, once the caller has sent an append or heartbeat on it.
    leader_stream: Option<(String, u64)>,
    in_flight: Arc<Semaphore>,
    /// When this stream's caller was first found to be decommissioned.
    decommissioned_at: Option<Instant>,
}

impl PeerStream {
    async fn run(mut self, incoming: Streaming<Frames>) {
        self.serve(incoming).await;
        let Self { replicas, responses, leader_stream, .. } = self;
        drop(responses);
        if let Some((node, number)) = leader_stream {
            failover::on_stream_closed(&replicas, &node, number).await;
        }
    }

    async fn serve(&mut self, mut incoming: Streaming<Frames>) {
        let mut peer: Option<(Hello, NodeInfo)> = None;
        let mut appends = PendingAppends::new();
        let mut stopping = self.replicas.stopping.subscribe();
        let mut stopped = pin!(async move { _ = stopping.wait_for(|stopping| *stopping).await });
        loop {
            let message = tokio::select! {
                biased;
                () = &mut stopped => return,
                Some(response) = appends.next() => {
                    let _ = self.responses.send(response).await;
                    continue;
                }
                message = incoming.message() => message,
            };
            let Ok(Some(frames)) = message else { return };
            for frame in frames.frames {
                let Some((caller, info)) = &mut peer else {
                    peer = self.handshake(&frame).await;
                    if peer.is_none() {
                        return;
                    }
                    continue;
                };
                if frame.kind() == Kind::Ping
                    && let Ok(hello) = Hello::decode(frame.payload.clone())
                    && hello.name == caller.name
                    && self.replicas.identity().is_compatible(&hello)
                {
                    if self.must_close(&hello, info) {
                        return;
                    }
                    // The peer may have joined a cluster since it connected.
                    *caller = hello;
                }
                if self.is_allowed(caller, &frame) {
                    self.dispatch(caller, frame, &mut appends).await;
                } else {
                    self.refuse(&frame, Failure::Refused).await;
                }
            }
        }
    }

    /// Handles the first frame, which must be a hello. Refuses a node from another cluster, with other fixed settings,
    /// or whose name differs from its certificate. A node that was removed or superseded, or whose binary is too old,
    /// gets SHUT_OUT with the reason. Any other node certificate is accepted.
    async fn handshake(&self, frame: &Frame) -> Option<(Hello, NodeInfo)> {
        let (identity, reports) = (self.replicas.identity(), &self.replicas.reports);
        let report = PeerReport::decode(&frame.report)?;
        let hello = Hello::decode(frame.payload.clone()).ok();
        let hello = hello.filter(|hello| frame.kind() == Kind::Hello && self.authenticated.may_act_as(&hello.name));
        hello.iter().for_each(|hello| identity.observe_incarnation(hello));
        // A refused node of the same cluster gets our hello, so that it learns our incarnation.
        let same_cluster =
            hello.as_ref().is_some_and(|hello| hello.cluster.is_some() && hello.cluster == identity.cluster());
        // The caller dialled an address that another node used to have. Our hello tells it so.
        let is_misdirected = hello.is_some() && !report.recipient.is_empty() && report.recipient != identity.name;
        // If the cluster rejects this node, its name may belong to another process, which is the one the caller wants.
        let is_accepted = !is_misdirected
            && identity.rejection().is_none()
            && reports.settings().conflict(&report.info.settings).is_none();
        let accepted =
            hello.filter(|hello| is_accepted && identity.is_compatible(hello) && !self.is_ban_doubtful(hello));
        if let Some(barred) = accepted.as_ref().and_then(|hello| self.ban_reason(hello, &report.info)) {
            let _ = self.responses.send(frame.response(Err(PeerError::shut_out(&barred)))).await;
            return None;
        }
        // Join the caller's cluster, so that a wiped node does not bootstrap a second one.
        if let Some(hello) = &accepted
            && let Err(error) = self.replicas.join_cluster_of(hello).await
        {
            tracing::warn!(%error, peer = hello.name, "cannot join the caller's cluster");
        }
        let own_hello = identity.hello().encode();
        let response = match accepted {
            Some(_) => Ok(own_hello),
            None => Err(PeerError {
                failure: Failure::Refused,
                detail: if same_cluster || is_misdirected { own_hello } else { Bytes::new() },
            }),
        };
        let own_report = match &accepted {
            Some(Hello { name, .. }) => {
                reports.on_handshake(name, &report);
                let positions = self.replicas.peer_pool.get(name).map(|peer| peer.positions());
                reports.encode_handshake(name, positions.unwrap_or_default())
            }
            // A refused node gets the report too, to tell which setting differs.
            None => reports.encode(),
        };
        self.responses.send(Frame { report: own_report, ..frame.response(response) }).await.ok()?;
        accepted.map(|hello| (hello, report.info))
    }

    /// Whether the caller is decommissioned only according to a registry that may be outdated. Its name may have been
    /// freed since, and SHUT_OUT would take a healthy node out of service, so it gets a plain refusal.
    fn is_ban_doubtful(&self, caller: &Hello) -> bool {
        self.replicas.registry().ban_reason(&caller.name, caller.node_id) == Some(BanReason::Decommissioned)
            && !self.replicas.directory_replica().is_some_and(|directory| directory.has_recent_leader_contact())
    }

    /// Why the cluster rejects the caller, if it does.
    fn ban_reason(&self, caller: &Hello, info: &NodeInfo) -> Option<String> {
        let banned = self.replicas.registry().ban_reason(&caller.name, caller.node_id).map(|ban| ban.to_string());
        banned.or_else(|| self.replicas.reports.too_old_reason(&caller.name, info))
    }

    /// Whether the cluster rejects the caller of an open stream, and any grace period is over.
    fn must_close(&mut self, caller: &Hello, info: &NodeInfo) -> bool {
        let ban = self.replicas.registry().ban_reason(&caller.name, caller.node_id);
        let is_decommissioned = matches!(ban, Some(BanReason::Decommissioned));
        self.decommissioned_at = is_decommissioned.then(|| self.decommissioned_at.unwrap_or_else(Instant::now));
        match self.decommissioned_at {
            Some(at) => at.elapsed() >= DECOMMISSION_GRACE,
            None => self.ban_reason(caller, info).is_some(),
        }
    }

    /// Whether the caller may send this frame. A node without a cluster may send only HELLO, PING and FORM.
    fn is_allowed(&self, caller: &Hello, frame: &Frame) -> bool {
        match frame.kind() {
            Kind::Hello | Kind::Ping | Kind::Form => self.replicas.identity().is_compatible(caller),
            kind if self.decommissioned_at.is_some() && !FORWARDING.contains(&kind) => false,
            _ => caller.cluster.is_some() && caller.cluster == self.replicas.identity().cluster(),
        }
    }

    async fn refuse(&self, frame: &Frame, failure: Failure) {
        let _ = self.responses.send(frame.response(Err(failure.into()))).await;
    }

    async fn dispatch(&mut self, caller: &Hello, frame: Frame, appends: &mut PendingAppends) {
        match frame.kind() {
            Kind::Append | Kind::Heartbeat => {
                let streams = &self.replicas.leader_streams;
                self.leader_stream.get_or_insert_with(|| (caller.name.clone(), streams.open(&caller.name)));
                if let Some(response) = self.start_append(frame, appends) {
                    let _ = self.responses.send(response).await;
                }
            }
            Kind::Ping | Kind::Hello => {
                let response = frame.response(Ok(self.replicas.identity().hello().encode()));
                let _ = self.responses.send(Frame { report: self.replicas.reports.encode(), ..response }).await;
            }
            _ => {
                let Ok(permit) = self.in_flight.clone().try_acquire_owned() else {
                    return self.refuse(&frame, Failure::Overloaded).await;
                };
                let (replicas, responses, name) = (self.replicas.clone(), self.responses.clone(), caller.name.clone());
                tokio::spawn(async move {
                    let result = handle_request(&replicas, &name, &frame).await;
                    let _ = responses.send(frame.response(result)).await;
                    drop(permit);
                });
            }
        }
    }

    /// Passes an append or heartbeat to its replica. Returns the response, or adds it to `appends` if it is not ready.
    fn start_append(&mut self, mut frame: Frame, appends: &mut PendingAppends) -> Option<Frame> {
        let Ok((request, leader_age_ms)) = decode_append(std::mem::take(&mut frame.payload)) else {
            return Some(frame.response(Err(Failure::Refused.into())));
        };
        let Some(replica) = replica_for(&self.replicas, &frame) else {
            return Some(frame.response(Err(Failure::NoReplica.into())));
        };
        let is_heartbeat = frame.kind() == Kind::Heartbeat;
        let permits = if is_heartbeat {
            self.in_flight.clone()
        } else {
            let permits = self.append_permits.entry((frame.shard, frame.replica));
            permits.or_insert_with(|| Arc::new(Semaphore::new(APPENDS_QUEUED_MAX))).clone()
        };
        let Ok(permit) = permits.try_acquire_owned() else {
            return Some(frame.response(Err(Failure::Overloaded.into())));
        };
        let contact = LeaderContact::now(&replica, &request, leader_age_ms);
        let mut response: BoxFuture<'static, Frame> = Box::pin(async move {
            let result = append(&replica, request, contact, is_heartbeat).await;
            drop(permit);
            frame.response(result)
        });
        // The first poll queues the request in openraft. It must not yield, or a later append could overtake this one.
        let ready = unconstrained(&mut response).now_or_never();
        if ready.is_none() {
            appends.push(response);
        }
        ready
    }
}

/// Freshness information captured when an append arrives.
#[derive(Clone, Copy)]
struct LeaderContact {
    /// Local time at which a quorum last acknowledged the leader, if known.
    at_ms: Option<u64>,
    commit_index: u64,
}

impl LeaderContact {
    fn now(replica: &Replica, request: &Append, leader_age_ms: Option<u64>) -> Self {
        let now_ms = replica.freshness.now_ms();
        #[cfg(kindred_mutants)]
        let leader_age_ms = if kindred_core::mutants::is("age-ignores-leader") { Some(0) } else { leader_age_ms };
        let at_ms = leader_age_ms.and_then(|age_ms| now_ms.checked_sub(age_ms));
        Self { at_ms, commit_index: request.leader_commit.map_or(0, |id| id.index) }
    }

    /// Records contact with the leader, if the replica accepted the append.
    fn record(self, replica: &Replica, appended: &AppendResult) {
        if appended.is_err() {
            return;
        }
        replica.election_timer.record_leader_contact();
        if let Some(at_ms) = self.at_ms {
            replica.freshness.record_append(at_ms, self.commit_index, replica.state.applied_index());
        }
    }
}

async fn append(
    replica: &Replica,
    request: Append,
    contact: LeaderContact,
    is_heartbeat: bool,
) -> Result<Bytes, PeerError> {
    let ends = (request.prev_log_id, request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id));
    let response = replica.raft.append_entries(request).await.map_err(|_| Failure::Unavailable)?;
    let appended = to_append_result(response, ends);
    // A heartbeat follows the last entry that this replica has acknowledged to the same leader.
    if is_heartbeat
        && let Err(StreamAppendError::Conflict(missing)) = &appended
        && let Err(error) = log_went_backwards(missing.index)
    {
        replica.state.health().record_error(&error);
        return Err(Failure::Unavailable.into());
    }
    contact.record(replica, &appended);
    Ok(encode_append_result(&appended))
}

/// Converts a unary append response to a stream result. `before` and `last` are the log ids bounding the request.
fn to_append_result(
    response: AppendEntriesResponse<Types>,
    (before, last): (Option<LogId>, Option<LogId>),
) -> AppendResult {
    match response {
        AppendEntriesResponse::Success => Ok(last),
        AppendEntriesResponse::PartialSuccess(last) => Ok(last),
        AppendEntriesResponse::Conflict => Err(StreamAppendError::Conflict(before.unwrap_or_else(|| log_id(0, 0)))),
        AppendEntriesResponse::HigherVote(vote) => Err(StreamAppendError::HigherVote(vote)),
    }
}

/// The replica that the frame addresses. One that awaits a rebuild no longer votes or acknowledges anything.
fn replica_for(replicas: &Replicas, frame: &Frame) -> Option<Arc<Replica>> {
    let is_usable = |replica: &Arc<Replica>| frame.replica == replica.id && !replica.state.health().is_corrupt();
    replicas.replica(ShardId(frame.shard)).filter(is_usable)
}

/// Handles a request that needs no ordering.
async fn handle_request(replicas: &Arc<Replicas>, caller: &str, frame: &Frame) -> Result<Bytes, PeerError> {
    let (shard, payload) = (ShardId(frame.shard), frame.payload.clone());
    match frame.kind() {
        Kind::Submit => {
            let span = frame.span("serve submit");
            return span.scope(replicas.serve_submit(shard, payload)).await.inspect_err(|e| span.fail(&e.failure));
        }
        Kind::Query => {
            let span = frame.span("serve query");
            return span.scope(replicas.serve_query(shard, payload)).await.inspect_err(|e| span.fail(&e.failure));
        }
        Kind::Read => {
            let span = frame.span("serve query");
            return replicas.serve_read(shard, &payload).inspect_err(|e| span.fail(&e.failure));
        }
        Kind::Map => return Ok(replicas.serve_map()),
        Kind::MayDelete => return replicas.serve_may_delete(shard, payload).await,
        Kind::Join => return replicas.serve_join(shard, caller, payload).await,
        Kind::MayLeave => return replicas.serve_may_leave(shard, payload).await,
        Kind::Form => return replicas.serve_form(payload).await,
        Kind::Heard => return replicas.serve_ack_query(payload).await,
        Kind::Changes => return replicas.serve_changes(shard, caller, payload).await,
        Kind::Health => return replicas.serve_health(payload),
        Kind::Backup => return replicas.serve_backup(shard, caller, payload).await,
        Kind::Announce => return replicas.serve_announce(caller, payload).await,
        Kind::Standing => return replicas.serve_shard_status(shard).await,
        Kind::HandOver => return replicas.serve_transfer_leadership(shard, payload).await,
        _ => {}
    }
    let replica = replica_for(replicas, frame).ok_or(Failure::NoReplica)?;
    let stopped = |_| PeerError::from(Failure::Unavailable);
    match frame.kind() {
        #[cfg(kindred_mutants)]
        Kind::Vote | Kind::PreVote if kindred_core::mutants::is("vote-ignores-log") => {
            let mut request = VoteRequest::<Types>::decode(payload)?;
            request.last_log_id = Some(log_id(u64::MAX, u64::MAX));
            let voted = match frame.kind() {
                Kind::Vote => replica.raft.vote(request).await,
                _ => replica.raft.pre_vote(request).await,
            };
            Ok(voted.map_err(stopped)?.encode())
        }
        Kind::Vote => Ok(replica.raft.vote(VoteRequest::decode(payload)?).await.map_err(stopped)?.encode()),
        Kind::PreVote => {
            let request = VoteRequest::<Types>::decode(payload)?;
            let mut response = replica.raft.pre_vote(request.clone()).await.map_err(stopped)?;
            if request.leadership_transfer {
                response.vote_granted = replicas.leader_streams.grants(&replica, &request, &response);
            } else {
                candidates::on_pre_vote(&replica, &request, &response);
            }
            Ok(response.encode())
        }
        Kind::WouldLead if !replica.may_lead() => Err(Failure::NoKeys.into()),
        Kind::WouldLead if replica.is_stepping_down() => Err(Failure::Unavailable.into()),
        Kind::WouldLead if replica.is_short_of_disk() => Err(Failure::DiskFull.into()),
        Kind::WouldLead => Ok(Bytes::new()),
        Kind::TransferLeader if replica.is_stepping_down() => Err(Failure::Unavailable.into()),
        Kind::TransferLeader => {
            let request = TransferLeaderRequest::decode(payload)?;
            let transferred = replica.raft.handle_transfer_leader(request).await;
            Ok(encode_transfer_result(&transferred.map_err(|_| Failure::Unavailable)?))
        }
        Kind::Snapshot => replica.snapshot_receiver.receive(payload, &replica.state, &replica.raft).await,
        _ => Err(Failure::Refused.into()),
    }
}
