//! Server side of the peer protocol: dispatches the frames of a stream and responds to each.
//!
//! The stream's own task passes appends and heartbeats to openraft, in order; all other requests get a task each. The
//! response stream is returned before the first frame arrives, or a follower could get stuck (see `stream_append` in
//! [`crate::raft::network`]).

mod appends;
pub(crate) mod handshake;
pub mod payloads;
pub(crate) mod requests;
pub(crate) mod shard_requests;

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Stream, StreamExt as _};
use kindred_core::env::Clock;
use kindred_wire::caller::{Caller, Role};
use kindred_wire::shards::{BoxFuture, NodeInfo};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::unconstrained;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use crate::base::codec::Compact as _;
use crate::host::failover::Failover;
use crate::host::running::RunningReplicas;
use crate::identity::Identity;
use crate::identity::hello::Hello;
use crate::peer_service::appends::{LeaderContact, append};
use crate::peer_service::handshake::Handshakes;
use crate::peer_service::requests::{Requests, replica_for};
use crate::raft::network::decode_append;
use crate::replica::audit::with_auditor;
use crate::transport::frames::proto::peer_server;
use crate::transport::frames::{FRAMES_QUEUED_MAX, Failure, Frame, Frames, Kind, batch_frames};

/// Concurrent requests per peer.
const IN_FLIGHT_MAX: usize = 4_096;
/// Maximum unanswered appends for one replica.
const APPENDS_QUEUED_MAX: usize = 128;
/// How long a node that has just been decommissioned may still forward calls, while load balancers stop sending any.
const DECOMMISSION_GRACE: Duration = Duration::from_secs(30);
/// What such a node may send.
const FORWARDING: [Kind; 7] =
    [Kind::Submit, Kind::Query, Kind::Heard, Kind::Read, Kind::Map, Kind::Changes, Kind::MayDelete];

/// The responses to the appends and heartbeats that openraft is processing.
type PendingAppends = FuturesUnordered<BoxFuture<'static, Frame>>;

#[derive(Clone)]
pub struct PeerService {
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) handshakes: Arc<Handshakes>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) failover: Arc<Failover>,
    /// Becomes true at shutdown, to end the streams.
    pub(crate) stopping: watch::Sender<bool>,
}

#[tonic::async_trait]
impl peer_server::Peer for PeerService {
    type ExchangeStream = Pin<Box<dyn Stream<Item = Result<Frames, Status>> + Send>>;

    async fn exchange(&self, request: Request<Streaming<Frames>>) -> Result<Response<Self::ExchangeStream>, Status> {
        let caller = request.extensions().get::<Caller>().filter(|caller| caller.role == Role::Node).cloned();
        let caller = caller.ok_or_else(|| Status::permission_denied("only nodes may call the peer service"))?;
        let (responses, queue) = mpsc::channel(FRAMES_QUEUED_MAX);
        let exchange = PeerStream {
            service: self.clone(),
            authenticated: caller,
            responses,
            append_permits: BTreeMap::new(),
            leader_stream: None,
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            decommissioned_at: None,
        };
        tokio::spawn(exchange.run(request.into_inner()));
        let clock = self.clock.clone();
        let stamp = move |frames| Ok(Frames { clock_ms: Some(clock.monotonic_ms()), ..frames });
        Ok(Response::new(Box::pin(batch_frames(queue).map(stamp))))
    }
}

struct PeerStream {
    service: PeerService,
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
        let Self { service, responses, leader_stream, .. } = self;
        drop(responses);
        if let Some((node, number)) = leader_stream {
            with_auditor(|auditor| auditor.on_leader_stream(&service.identity.name, &node, number, false));
            service.failover.on_stream_closed(&node, number).await;
        }
    }

    async fn serve(&mut self, mut incoming: Streaming<Frames>) {
        let mut peer: Option<(Hello, NodeInfo)> = None;
        let mut appends = PendingAppends::new();
        let mut stopping = self.service.stopping.subscribe();
        let mut stopped = pin!(async move { _ = stopping.wait_for(|stopping| *stopping).await });
        loop {
            let message = tokio::select! {
                biased;
                () = &mut stopped => return,
                Some(response) = appends.next() => {
                    respond_to_appends(response, &mut appends, &self.responses).await;
                    continue;
                }
                message = incoming.message() => message,
            };
            let Ok(Some(frames)) = message else { return };
            for frame in frames.frames {
                let Some((caller, info)) = &mut peer else {
                    peer = self.service.handshakes.accept(&frame, &self.authenticated, &self.responses).await;
                    if peer.is_none() {
                        return;
                    }
                    continue;
                };
                if frame.kind() == Kind::Ping
                    && let Ok(hello) = Hello::decode(frame.payload.clone())
                    && hello.name == caller.name
                    && self.service.identity.is_compatible(&hello)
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

    /// Whether the cluster rejects the caller of an open stream, and any grace period is over.
    fn must_close(&mut self, caller: &Hello, info: &NodeInfo) -> bool {
        let is_decommissioned = self.service.handshakes.is_decommissioned(caller);
        self.decommissioned_at = is_decommissioned.then(|| self.decommissioned_at.unwrap_or_else(Instant::now));
        match self.decommissioned_at {
            Some(at) => at.elapsed() >= DECOMMISSION_GRACE,
            None => self.service.handshakes.ban_reason(caller, info).is_some(),
        }
    }

    /// Whether the caller may send this frame. A node without a cluster may send only the first four kinds.
    fn is_allowed(&self, caller: &Hello, frame: &Frame) -> bool {
        match frame.kind() {
            Kind::Hello | Kind::Ping | Kind::Form | Kind::MayRebuild => self.service.identity.is_compatible(caller),
            kind if self.decommissioned_at.is_some() && !FORWARDING.contains(&kind) => false,
            // This node may have joined another incarnation since the handshake.
            _ => {
                let identity = &self.service.identity;
                caller.cluster.is_some() && caller.cluster == identity.cluster() && identity.is_compatible(caller)
            }
        }
    }

    async fn refuse(&self, frame: &Frame, failure: Failure) {
        let _ = self.responses.send(frame.response(Err(failure.into()))).await;
    }

    async fn dispatch(&mut self, caller: &Hello, frame: Frame, appends: &mut PendingAppends) {
        match frame.kind() {
            Kind::Append | Kind::Heartbeat => {
                if self.leader_stream.is_none() {
                    let PeerService { failover, identity, .. } = &self.service;
                    let number = failover.leader_streams.open(&caller.name);
                    with_auditor(|auditor| auditor.on_leader_stream(&identity.name, &caller.name, number, true));
                    self.leader_stream = Some((caller.name.clone(), number));
                }
                if let Some(response) = self.start_append(frame, appends) {
                    let _ = self.responses.send(response).await;
                }
            }
            Kind::Ping | Kind::Hello => {
                let _ = self.responses.send(self.service.handshakes.ping_response(&frame)).await;
            }
            _ => {
                let Ok(permit) = self.in_flight.clone().try_acquire_owned() else {
                    return self.refuse(&frame, Failure::Overloaded).await;
                };
                let requests = self.service.requests.clone();
                let responses = self.responses.clone();
                let name = caller.name.clone();
                tokio::spawn(async move {
                    let result = requests.handle(&name, &frame).await;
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
        let Some(replica) = replica_for(&self.service.running, &frame) else {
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
        let contact = LeaderContact::now(&replica, &request, leader_age_ms, frame.current_at_ms);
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

/// Queues `first` and every other response that is ready, so that they leave in one message. Shards that got their
/// requests together, or shared a sync, respond within one round of the scheduler.
async fn respond_to_appends(first: Frame, appends: &mut PendingAppends, responses: &mpsc::Sender<Frame>) {
    if !appends.is_empty() {
        tokio::task::yield_now().await;
    }
    let mut next = Some(first);
    while let Some(response) = next {
        let _ = responses.send(response).await;
        next = appends.next().now_or_never().flatten();
    }
}
