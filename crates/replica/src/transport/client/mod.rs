//! Client side of the peer protocol. Each peer gets one stream, shared by all shards and maintained by one task.

mod pool;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kindred_core::cluster::settings::FIXED;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_wire::calls::calls_to_node;
use kindred_wire::net::Net;
use kindred_wire::shards::NodeInfo;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub use self::pool::PeerPool;
use crate::base::codec::Compact as _;
use crate::base::timings::Timings;
use crate::identity::Identity;
use crate::identity::hello::Hello;
use crate::transport::frames::proto::ReplicaReport;
use crate::transport::frames::proto::peer_client::PeerClient;
use crate::transport::frames::{
    Burst, FRAMES_QUEUED_MAX, Failure, Frame, Frames, Kind, MESSAGE_BYTES_MAX, PeerError, batch_frames,
};
use crate::transport::peer_clock::PeerClock;
use crate::transport::reports::{LogPositions, PeerReport, Reports, is_in_window};
use crate::transport::round_trip::RoundTrip;

/// Delay before a transport error is returned, because openraft retries at once and would spin.
pub const ERROR_DELAY: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_millis(250);
/// Pings are skipped while responses arrive, but not for longer than this. They carry the cluster id, without which
/// the peer refuses everything else, and their responses carry the peer's report.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A stream that is silent for this long is closed, because it may never recover after a partition.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT_BACKOFF_MAX: Duration = Duration::from_millis(500);
/// A peer that is silent for this long is probed on a new connection, because it may have lost its data directory.
pub(crate) const PROBE_AFTER: Duration = Duration::from_millis(600);
const _: () = assert!(2 * PING_INTERVAL.as_millis() < PROBE_AFTER.as_millis(), "pings may be two intervals apart");
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Length limit for a peer's rejection reason.
const REJECTION_CHARS_MAX: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Not connected, or the queue stayed full. The request was definitely not sent.
    #[error("not connected; request not sent")]
    NotSent,
    /// The connection broke after the request was sent.
    #[error("connection lost")]
    ConnectionLost,
    /// The request was sent, but no response arrived in time.
    #[error("request timed out")]
    Timeout,
    #[error("the peer returned {0}")]
    Peer(PeerError),
}

type CallResult = Result<Frame, CallError>;

/// A self-reconnecting connection to one peer.
pub struct PeerConnection {
    name: String,
    /// The peer's addresses, tried in order.
    addresses: Mutex<Vec<String>>,
    identity: Arc<Identity>,
    reports: Arc<Reports>,
    timings: Timings,
    state: Mutex<State>,
    correlation: AtomicU64,
    pub(crate) burst: Burst,
    #[cfg(kindred_mutants)]
    pub(crate) append_acks: crate::mutants::AppendAcks,
}

#[derive(Default)]
struct State {
    queue: Option<mpsc::Sender<Frame>>,
    pending: BTreeMap<u64, oneshot::Sender<CallResult>>,
    peer: Option<Hello>,
    /// The peer's latest report, while connected.
    report: Option<PeerReport>,
    /// The peer's clock, while connected.
    clock: Option<PeerClock>,
    /// How far the peer's logs have reached. Kept across connections.
    positions: LogPositions,
    /// Why the latest connection failed or ended, until the next one succeeds.
    last_error: Option<String>,
    /// Whether the latest attempt at the peer's configured or advertised address showed that no node runs there.
    is_down: bool,
    /// The address of the latest connection that succeeded.
    last_address: Option<String>,
    last_received: Option<Instant>,
}

/// An in-flight request. Dropping it discards the response.
pub struct PendingCall {
    connection: Arc<PeerConnection>,
    correlation: u64,
    response: oneshot::Receiver<CallResult>,
}

impl Future for PendingCall {
    type Output = CallResult;
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<CallResult> {
        Pin::new(&mut self.response).poll(cx).map(|response| response.unwrap_or(Err(CallError::ConnectionLost)))
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.connection.lock().pending.remove(&self.correlation);
    }
}

impl PeerConnection {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The peer's hello, while connected.
    pub fn peer(&self) -> Option<Hello> {
        self.lock().peer.clone()
    }

    /// What the peer reports about itself, while connected.
    pub(crate) fn info(&self) -> Option<NodeInfo> {
        self.lock().report.as_ref().map(|report| report.info.clone())
    }

    pub(crate) fn replica_report(&self, shard: ShardId) -> Option<ReplicaReport> {
        let state = self.lock();
        let replicas = &state.report.as_ref()?.replicas;
        replicas.binary_search_by_key(&shard.0, |report| report.shard).ok().map(|at| replicas[at])
    }

    /// Reads the peer's latest report, while connected.
    pub(crate) fn with_report<T>(&self, read: impl FnOnce(&PeerReport) -> T) -> Option<T> {
        self.lock().report.as_ref().map(read)
    }

    /// How far the peer's logs have ever been reported to reach.
    pub(crate) fn positions(&self) -> Vec<ReplicaReport> {
        self.lock().positions.to_vec()
    }

    /// Names the peer and the reason, if the latest attempt to connect failed.
    pub(crate) fn disconnected_reason(&self) -> Option<String> {
        let cause = self.lock().last_error.clone()?;
        Some(format!("no connection to node {} at {}: {cause}", self.name, self.address(0)))
    }

    /// Whether the peer is known not to run, as opposed to being silent or refusing this node.
    pub(crate) fn is_down(&self) -> bool {
        self.lock().is_down
    }

    /// Queues a request. An append passes the time at which its commit index was current, if that is known.
    pub async fn send(
        self: &Arc<Self>,
        mut frame: Frame,
        current_at: Option<Instant>,
    ) -> Result<PendingCall, CallError> {
        let correlation = self.correlation.fetch_add(1, Ordering::Relaxed) + 1;
        frame.correlation = correlation;
        let (tx, response) = oneshot::channel();
        let queue = {
            let mut state = self.lock();
            let queue = state.queue.clone().ok_or(CallError::NotSent)?;
            frame.current_at_ms = current_at.zip(state.clock).map(|(at, clock)| clock.at_least_ms(at));
            state.pending.insert(correlation, tx);
            queue
        };
        // Dropping `call` removes the pending entry.
        let call = PendingCall { connection: self.clone(), correlation, response };
        let from = &self.identity.name;
        tracing::trace!(from, to = self.name, kind = frame.kind().as_str_name(), shard = frame.shard, "asks");
        queue.send(frame).await.map_err(|_| CallError::NotSent)?;
        Ok(call)
    }

    /// Sends a request and waits for the response. Connection errors are delayed by [`ERROR_DELAY`].
    pub async fn call(self: &Arc<Self>, frame: Frame, time_limit: Duration) -> Result<Bytes, CallError> {
        let deadline = Instant::now() + time_limit;
        let call = match timeout_at(deadline, self.send(frame, None)).await {
            Ok(Ok(call)) => call,
            Ok(Err(_)) | Err(_) => {
                sleep(ERROR_DELAY).await;
                return Err(CallError::NotSent);
            }
        };
        match timeout_at(deadline, call).await {
            Ok(Ok(frame)) => frame.result().map_err(CallError::Peer),
            Ok(Err(error)) => {
                sleep(ERROR_DELAY).await;
                Err(error)
            }
            Err(_) => Err(CallError::Timeout),
        }
    }

    fn on_connected(&self, queue: mpsc::Sender<Frame>, peer: Hello, clock_ms: Option<u64>, address: &str) {
        let mut state = self.lock();
        state.clock = clock_ms.map(|reading_ms| PeerClock { reading_ms, arrived: Instant::now() });
        state.last_address = Some(address.to_owned());
        state.queue = Some(queue);
        state.last_received = Some(Instant::now());
        state.peer = Some(peer);
        state.last_error = None;
        state.is_down = false;
    }

    fn on_disconnected(&self) {
        let pending = {
            let mut state = self.lock();
            state.queue = None;
            state.peer = None;
            state.report = None;
            std::mem::take(&mut state.pending)
        };
        for (_, response) in pending {
            let _ = response.send(Err(CallError::ConnectionLost));
        }
    }

    fn dispatch(&self, frames: Frames) {
        let arrived = Instant::now();
        let mut state = self.lock();
        state.last_received = Some(arrived);
        state.clock = frames.clock_ms.map(|reading_ms| PeerClock { reading_ms, arrived }.or_tighter(state.clock));
        for frame in frames.frames {
            mutant!(self.append_acks.record(&frame));
            if matches!(frame.kind(), Kind::Hello | Kind::Ping)
                && frame.failure() == Failure::None
                && let Some(report) = PeerReport::decode(&frame.report)
            {
                state.positions.observe(&report.replicas);
                state.report = Some(report);
            }
            if let Some(response) = state.pending.remove(&frame.correlation) {
                let _ = response.send(Ok(frame));
            }
        }
    }

    /// The address for a connection attempt. Attempt 0 uses the one that the peer advertised.
    pub(crate) fn address(&self, attempt: usize) -> String {
        let addresses = self.addresses.lock();
        addresses.get(attempt % addresses.len().max(1)).cloned().unwrap_or_default()
    }

    /// The addresses to dial in turn: the direct ones, then the advertised and the configured one.
    fn candidates(&self) -> Vec<String> {
        let mut candidates = self.reports.direct_addresses.of(&self.name);
        let named = self.addresses.lock();
        candidates.retain(|direct| !named.contains(direct));
        candidates.extend(named.iter().cloned());
        candidates
    }

    /// Stores each newly learned address in `next`. Completes when that should replace the attempt to dial `current`.
    async fn watch_addresses(&self, current: &str, known: &mut Vec<String>, next: &mut Option<String>) {
        loop {
            let new = self.reports.direct_addresses.next_new(&self.name, known).await;
            if new != current {
                *next = Some(new);
                if self.lock().peer.is_none() {
                    return;
                }
            }
        }
    }

    async fn run(self: Arc<Self>, net: Arc<dyn Net>) {
        let mut backoff = ERROR_DELAY;
        let mut attempt = 0;
        // The cause last logged for each address, so that a failure that repeats is logged once.
        let mut logged = BTreeMap::<String, String>::new();
        let mut known = Vec::new();
        let mut next = None::<String>;
        loop {
            let candidates = self.candidates();
            let position = |next: String| candidates.iter().position(|address| *address == next);
            attempt = next.take().and_then(position).unwrap_or(attempt);
            let address = candidates.get(attempt % candidates.len().max(1)).cloned().unwrap_or_default();
            logged.retain(|address, _| candidates.contains(address));
            let ended = tokio::select! {
                biased;
                () = self.watch_addresses(&address, &mut known, &mut next) => continue,
                ended = self.run_connection(net.clone(), &address) => ended,
            };
            let was_connected = ended.is_ok();
            let (Ok(cause) | Err(cause)) = ended;
            // A direct address may be outdated, so its failure says nothing about the peer.
            let is_named = self.addresses.lock().contains(&address);
            if was_connected || is_named {
                let mut state = self.lock();
                (state.last_error, state.is_down) = (Some(cause.clone()), !was_connected && shows_absence(&cause));
            }
            if was_connected {
                logged.clear();
                tracing::warn!(peer = self.name, cause, "lost the connection to a peer");
            } else if logged.insert(address.clone(), cause.clone()).as_ref() != Some(&cause) {
                tracing::warn!(peer = self.name, address, cause, "cannot connect to peer");
            }
            attempt = if was_connected { attempt } else { attempt.wrapping_add(1) };
            self.on_disconnected();
            backoff = if was_connected { ERROR_DELAY } else { (backoff * 2).min(RECONNECT_BACKOFF_MAX) };
            sleep(backoff).await;
        }
    }

    fn hello_frame(&self, kind: Kind) -> Frame {
        let report = (kind == Kind::Hello).then(|| self.reports.encode_handshake(&self.name, self.positions()));
        let report = report.unwrap_or_default();
        Frame { report, ..Frame::to_node(kind, self.identity.hello().encode()) }
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.lock().last_received.is_none_or(|at| at.elapsed() >= PROBE_AFTER)
    }

    /// Sends a hello on a separate connection and returns the response. The hello makes an empty peer join our cluster.
    async fn probe(&self, net: Arc<dyn Net>, address: &str) -> Option<Frame> {
        let calls = calls_to_node(net, address, &self.name).ok()?;
        let (queue, outgoing) = mpsc::channel(1);
        queue.try_send(self.hello_frame(Kind::Hello)).ok()?;
        let mut responses = PeerClient::new(calls).exchange(batch_frames(outgoing)).await.ok()?.into_inner();
        responses.message().await.ok()??.frames.into_iter().next()
    }

    /// Dials and runs one connection. Returns why it ended, or as an error, why the handshake failed.
    async fn run_connection(&self, net: Arc<dyn Net>, address: &str) -> Result<String, String> {
        let calls = calls_to_node(net, address, &self.name).map_err(|error| error.to_string())?;
        let mut client = PeerClient::new(calls)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let (queue, outgoing) = mpsc::channel(FRAMES_QUEUED_MAX);
        queue.try_send(self.hello_frame(Kind::Hello)).map_err(|error| error.to_string())?;
        let timed_out = |_| format!("no response within {} s", CONNECT_TIMEOUT.as_secs());
        let messages = self.burst.clone().batch_frames(outgoing);
        let response = timeout(CONNECT_TIMEOUT, client.exchange(messages)).await.map_err(timed_out)?;
        let mut incoming = response.map_err(describe_status)?.into_inner();
        let first = timeout(CONNECT_TIMEOUT, incoming.message()).await.map_err(timed_out)?;
        let first = first.map_err(describe_status)?.ok_or("the peer closed the connection")?;
        let (peer, NodeInfo { build, settings, .. }) = self.check_hello(&first)?;
        tracing::info!(peer = self.name, version = build.version, commit = build.commit, "connected to a peer");
        for difference in self.reports.settings().differences(&settings).filter(|found| !FIXED.contains(&found.key)) {
            let difference = difference.describe("on this node", &format!("on node {}", self.name));
            tracing::warn!(difference, "a setting that should be the same on all nodes differs");
        }
        self.on_connected(queue.clone(), peer, first.clock_ms, address);
        self.dispatch(first);
        Ok(self.exchange(&queue, incoming).await)
    }

    /// Receives responses and sends pings. Returns why the connection ended.
    async fn exchange(&self, queue: &mpsc::Sender<Frame>, mut incoming: tonic::Streaming<Frames>) -> String {
        let mut last_received = Instant::now();
        let mut last_ping = Instant::now();
        let mut cluster_changes = self.identity.watch_cluster();
        let mut ticks = tokio::time::interval(PING_INTERVAL);
        let mut round_trip = RoundTrip::new(self.timings);
        loop {
            tokio::select! {
                biased;
                message = incoming.message() => {
                    let frames = match message {
                        Ok(Some(frames)) => frames,
                        Ok(None) => return "the peer closed the connection".to_owned(),
                        Err(status) => return describe_status(status),
                    };
                    last_received = Instant::now();
                    let is_pong = |frame: &&Frame| frame.kind() == Kind::Ping && frame.correlation == 0;
                    frames.frames.iter().filter(is_pong).for_each(|_| round_trip.on_response(&self.name));
                    self.dispatch(frames);
                    // A busy stream never reaches the branches below, and the reports need pings too.
                    if last_ping.elapsed() < PING_INTERVAL_MAX {
                        continue;
                    }
                }
                // Announce a new cluster id immediately: the peer refuses our requests until it knows.
                _ = cluster_changes.changed() => {}
                _ = ticks.tick() => {
                    if last_received.elapsed() > IDLE_TIMEOUT {
                        return format!("no response for {} s", IDLE_TIMEOUT.as_secs());
                    }
                    if last_received.elapsed() < PING_INTERVAL {
                        continue;
                    }
                }
            }
            if let Some(reason) = self.info().and_then(|info| self.reports.too_old_reason(&self.name, &info)) {
                return reason;
            }
            last_ping = Instant::now();
            // A full queue needs no ping.
            if queue.try_send(self.hello_frame(Kind::Ping)).is_ok() {
                round_trip.on_ping();
            }
        }
    }

    /// Returns the peer's hello and its report, or why this node cannot work with it.
    fn check_hello(&self, first: &Frames) -> Result<(Hello, NodeInfo), String> {
        let malformed = "the peer sent a malformed handshake";
        let frame = first.frames.first().ok_or(malformed)?;
        if frame.failure() == Failure::ShutOut {
            let reason = rejection_reason(&frame.payload);
            self.identity.set_rejection(Some(reason.clone()));
            return Err(reason);
        }
        let hello = Hello::decode(frame.payload.clone());
        let report = PeerReport::decode(&frame.report).ok_or(malformed)?;
        // Even a refusal may show that the cluster was recovered without this node.
        hello.iter().for_each(|hello| self.identity.observe_incarnation(hello));
        let is_refused = frame.kind() != Kind::Hello || frame.failure() != Failure::None;
        // A refusal without a report says nothing about the peer's version.
        let conflict = self.reports.conflict_reason(&self.name, &report.info);
        match hello {
            Ok(hello) if hello.name != self.name => Err(format!("the node at this address is named {}", hello.name)),
            _ if let Some(reason) = conflict.filter(|_| !is_refused || !frame.report.is_empty()) => Err(reason),
            Ok(hello) if self.identity.is_rival(&hello) && !is_in_window(&report.info) => {
                Err("the peer still serves an older cluster version; restart it with this node's binary".to_owned())
            }
            Ok(hello) if self.identity.is_rival(&hello) => Err(format!(
                "the peer was restored or recovered separately from this node. If each side has every shard, keep one \
                 and empty the data directories of the other. Only after a restore with --nodes, empty them all and \
                 repeat it with one location, --name and --nodes, and with --after-incarnation {}",
                hello.incarnations.own.number
            )),
            _ if is_refused => Err("the peer refused the handshake: it belongs to another cluster or incarnation, \
                                    or the cluster rejects it"
                .to_owned()),
            Err(_) => Err(malformed.to_owned()),
            Ok(hello) if !self.identity.is_compatible(&hello) => {
                Err("the peer has a different cluster, incarnation or protocol version".to_owned())
            }
            Ok(hello) => {
                self.reports.on_handshake(&hello, &report);
                Ok((hello, report.info))
            }
        }
    }
}

pub(crate) fn describe_status(status: tonic::Status) -> String {
    let cause = std::error::Error::source(&status).map_or_else(|| status.message().to_owned(), root_cause);
    // For a peer that was killed, rustls gives a paragraph about TLS shutdown.
    if cause.contains("close_notify") { "the peer closed the connection".to_owned() } else { cause }
}

/// Whether a failure to connect shows that nothing listens at the address, or that its name does not exist. The
/// standard library reports resolver errors only as text, which differs between glibc, musl and macOS.
fn shows_absence(cause: &str) -> bool {
    let absent = ["connection refused", "name or service not known", "no address associated", "name does not resolve"];
    let cause = cause.to_ascii_lowercase();
    absent.iter().any(|text| cause.contains(text)) || cause.contains("nodename nor servname")
}

/// Decodes the reason in a SHUT_OUT response.
pub(crate) fn rejection_reason(detail: &[u8]) -> String {
    String::from_utf8_lossy(detail).chars().take(REJECTION_CHARS_MAX).collect()
}

fn root_cause(mut error: &(dyn std::error::Error + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
