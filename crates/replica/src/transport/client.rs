//! Client side of the peer protocol. Each peer gets one stream, shared by all shards and maintained by one task.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kindred_wire::calls::calls_to_node;
use kindred_wire::net::Net;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::cluster::identity::Identity;
use crate::raft::codec::Compact as _;
use crate::transport::frames::proto::peer_client::PeerClient;
use crate::transport::frames::{
    FRAMES_QUEUED_MAX, Failure, Frame, Frames, Hello, Kind, MESSAGE_BYTES_MAX, PeerError, batch_frames,
};

/// Delay before a transport error is returned, so that callers that retry immediately do not spin.
pub const ERROR_DELAY: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_millis(250);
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
    state: Mutex<State>,
    correlation: AtomicU64,
}

#[derive(Default)]
struct State {
    queue: Option<mpsc::Sender<Frame>>,
    pending: BTreeMap<u64, oneshot::Sender<CallResult>>,
    peer: Option<Hello>,
    last_error: Option<String>,
    last_received: Option<Instant>,
    /// Time of the latest successful append response, by shard.
    #[cfg(kindred_mutants)]
    append_acked: BTreeMap<u32, Instant>,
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

    pub async fn send(self: &Arc<Self>, mut frame: Frame) -> Result<PendingCall, CallError> {
        let correlation = self.correlation.fetch_add(1, Ordering::Relaxed) + 1;
        frame.correlation = correlation;
        let (tx, response) = oneshot::channel();
        let queue = {
            let mut state = self.lock();
            let queue = state.queue.clone().ok_or(CallError::NotSent)?;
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
        let call = match timeout_at(deadline, self.send(frame)).await {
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

    fn on_connected(&self, queue: mpsc::Sender<Frame>, peer: Hello) {
        let mut state = self.lock();
        state.queue = Some(queue);
        state.last_received = Some(Instant::now());
        state.peer = Some(peer);
        state.last_error = None;
    }

    fn on_disconnected(&self) {
        let pending = {
            let mut state = self.lock();
            state.queue = None;
            state.peer = None;
            std::mem::take(&mut state.pending)
        };
        for (_, response) in pending {
            let _ = response.send(Err(CallError::ConnectionLost));
        }
    }

    fn dispatch(&self, frames: Frames) {
        let mut state = self.lock();
        state.last_received = Some(Instant::now());
        for frame in frames.frames {
            #[cfg(kindred_mutants)]
            if matches!(frame.kind(), Kind::Append | Kind::Heartbeat)
                && matches!(crate::raft::codec::decode_append_result(frame.payload.clone()), Ok(Ok(_)))
            {
                state.append_acked.insert(frame.shard, Instant::now());
            }
            if let Some(response) = state.pending.remove(&frame.correlation) {
                let _ = response.send(Ok(frame));
            }
        }
    }

    #[cfg(kindred_mutants)]
    pub(crate) fn append_acked_at(&self, shard: u32) -> Option<Instant> {
        self.lock().append_acked.get(&shard).copied()
    }

    /// The address for a connection attempt. Attempt 0 uses the one that the peer advertised.
    pub(crate) fn address(&self, attempt: usize) -> String {
        let addresses = self.addresses.lock();
        addresses.get(attempt % addresses.len().max(1)).cloned().unwrap_or_default()
    }

    async fn run(self: Arc<Self>, net: Arc<dyn Net>) {
        let mut backoff = ERROR_DELAY;
        let mut attempt = 0;
        loop {
            let was_connected = self.run_connection(net.clone(), &self.address(attempt)).await;
            attempt = if was_connected { attempt } else { attempt.wrapping_add(1) };
            self.on_disconnected();
            backoff = if was_connected { ERROR_DELAY } else { (backoff * 2).min(RECONNECT_BACKOFF_MAX) };
            sleep(backoff).await;
        }
    }

    fn hello_frame(&self, kind: Kind) -> Frame {
        Frame::to_node(kind, self.identity.hello().encode())
    }

    fn is_silent(&self) -> bool {
        self.lock().last_received.is_none_or(|at| at.elapsed() >= PROBE_AFTER)
    }

    /// Exchanges hellos on a separate connection. An empty peer joins our cluster on receiving ours.
    async fn probe(&self, net: Arc<dyn Net>, address: &str) -> Option<Hello> {
        let calls = calls_to_node(net, address, &self.name).ok()?;
        let (queue, outgoing) = mpsc::channel(1);
        queue.try_send(self.hello_frame(Kind::Hello)).ok()?;
        let mut responses = PeerClient::new(calls).exchange(batch_frames(outgoing)).await.ok()?.into_inner();
        let response = responses.message().await.ok()??.frames.into_iter().next()?;
        Hello::decode(response.result().ok()?).ok().filter(|hello| hello.name == self.name)
    }

    /// Dials and runs one connection until it ends. Returns true if the handshake succeeded.
    async fn run_connection(&self, net: Arc<dyn Net>, address: &str) -> bool {
        let Ok(calls) = calls_to_node(net, address, &self.name) else { return false };
        let mut client = PeerClient::new(calls)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let (queue, outgoing) = mpsc::channel(FRAMES_QUEUED_MAX);
        let hello = self.hello_frame(Kind::Hello);
        if queue.try_send(hello).is_err() {
            return false;
        }
        let response = match timeout(CONNECT_TIMEOUT, client.exchange(batch_frames(outgoing))).await {
            Ok(Ok(response)) => response,
            Ok(Err(status)) => return self.report_error(&status),
            Err(_) => return false,
        };
        let mut incoming = response.into_inner();
        let Ok(Ok(Some(first))) = timeout(CONNECT_TIMEOUT, incoming.message()).await else { return false };
        let Some(peer) = self.check_hello(&first) else { return false };
        tracing::debug!(peer = self.name, "connected");
        self.on_connected(queue.clone(), peer);
        self.dispatch(first);
        let (mut last_received, mut last_ping) = (Instant::now(), Instant::now());
        let mut cluster_changes = self.identity.watch_cluster();
        let mut ping = tokio::time::interval(PING_INTERVAL);
        loop {
            tokio::select! {
                biased;
                message = incoming.message() => match message {
                    Ok(Some(frames)) => {
                        last_received = Instant::now();
                        self.dispatch(frames);
                    }
                    Ok(None) | Err(_) => return true,
                },
                // Announce a new cluster id immediately: the peer refuses our requests until it knows.
                _ = cluster_changes.changed() => {
                    let _ = queue.try_send(self.hello_frame(Kind::Ping));
                }
                _ = ping.tick() => {
                    if last_received.elapsed() > IDLE_TIMEOUT {
                        tracing::debug!(peer = self.name, "silent");
                        return true;
                    }
                    // Skip the ping while responses arrive, but still send one occasionally. If the ping with our
                    // cluster id was lost, the peer refuses everything else.
                    if last_received.elapsed() < PING_INTERVAL && last_ping.elapsed() < IDLE_TIMEOUT {
                        continue;
                    }
                    last_ping = Instant::now();
                    // A full queue needs no ping.
                    let _ = queue.try_send(self.hello_frame(Kind::Ping));
                }
            }
        }
    }

    /// Logs a connection error when it differs from the previous one. Always returns false.
    fn report_error(&self, status: &tonic::Status) -> bool {
        let cause = std::error::Error::source(status).map_or_else(|| status.message().to_owned(), root_cause);
        let before = self.lock().last_error.replace(cause.clone());
        if before.as_ref() != Some(&cause) {
            tracing::warn!(peer = self.name, cause, "cannot connect to peer");
        }
        false
    }

    /// Returns the peer's hello if it is compatible with this node.
    fn check_hello(&self, first: &Frames) -> Option<Hello> {
        let frame = first.frames.first()?;
        if frame.failure() == Failure::ShutOut {
            self.identity.set_rejection(Some(rejection_reason(&frame.payload)));
            return None;
        }
        if frame.kind() != Kind::Hello || frame.failure() != Failure::None {
            // The cluster may have been recovered without this node.
            if let Ok(hello) = Hello::decode(frame.payload.clone()) {
                self.identity.observe_incarnation(&hello);
            }
            tracing::warn!(peer = self.name, failure = frame.failure().as_str_name(), "peer refused the handshake");
            return None;
        }
        let hello = Hello::decode(frame.payload.clone()).ok()?;
        self.identity.observe_incarnation(&hello);
        if !self.identity.is_compatible(&hello) || hello.name != self.name {
            tracing::warn!(
                peer = self.name,
                says = hello.name,
                format = hello.format,
                "peer has a different cluster, name or protocol version"
            );
            return None;
        }
        Some(hello)
    }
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

type PoolEntry = (Arc<PeerConnection>, JoinHandle<()>);

/// Connections to all configured and registered peers.
pub struct PeerPool {
    identity: Arc<Identity>,
    net: Arc<dyn Net>,
    connections: RwLock<BTreeMap<String, PoolEntry>>,
}

impl PeerPool {
    /// Connects to every listed peer except this node.
    pub fn start(identity: &Arc<Identity>, net: &Arc<dyn Net>, peers: &BTreeMap<String, String>) -> Self {
        let connections = Self { identity: identity.clone(), net: net.clone(), connections: RwLock::default() };
        peers.iter().for_each(|(name, address)| connections.upsert(name, std::slice::from_ref(address)));
        connections
    }

    /// Connects to a new peer, or sets the addresses that a known peer's next connection will use.
    pub fn upsert(&self, name: &str, addresses: &[String]) {
        if name == self.identity.name {
            return;
        }
        let mut connections = self.connections.write();
        if let Some((connection, _)) = connections.get(name) {
            *connection.addresses.lock() = addresses.to_vec();
            return;
        }
        let connection = Arc::new(PeerConnection {
            name: name.to_owned(),
            addresses: Mutex::new(addresses.to_vec()),
            identity: self.identity.clone(),
            state: Mutex::default(),
            correlation: AtomicU64::new(0),
        });
        let task = tokio::spawn(connection.clone().run(self.net.clone()));
        connections.insert(name.to_owned(), (connection, task));
    }

    pub fn remove(&self, name: &str) {
        let removed = self.connections.write().remove(name);
        removed.into_iter().for_each(close_connection);
    }

    pub fn get(&self, name: &str) -> Option<Arc<PeerConnection>> {
        self.connections.read().get(name).map(|(connection, _)| connection.clone())
    }

    /// All peer connections, ordered by node name.
    pub fn all(&self) -> Vec<Arc<PeerConnection>> {
        self.connections.read().values().map(|(connection, _)| connection.clone()).collect()
    }

    /// Probes every peer that has been silent for [`PROBE_AFTER`], connected or not.
    pub(crate) async fn probe_silent_peers(&self) {
        let silent = self.all().into_iter().filter(|connection| connection.is_silent());
        let probes = silent.map(|peer| async move { self.probe(&peer, &peer.address(0), PROBE_TIMEOUT).await });
        futures::future::join_all(probes).await;
    }

    /// Returns the hello of the peer at `address`, using a separate connection.
    pub(crate) async fn probe(
        &self,
        connection: &PeerConnection,
        address: &str,
        time_limit: Duration,
    ) -> Option<Hello> {
        timeout(time_limit, connection.probe(self.net.clone(), address)).await.ok()?
    }

    pub fn stop(&self) {
        let connections = std::mem::take(&mut *self.connections.write());
        connections.into_values().for_each(close_connection);
    }
}

fn close_connection((connection, task): PoolEntry) {
    task.abort();
    connection.on_disconnected();
}

impl Drop for PeerPool {
    fn drop(&mut self) {
        self.stop();
    }
}
