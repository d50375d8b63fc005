//! Client side of the peer protocol. Each peer gets one stream, shared by all shards and maintained by one task.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock};
use bytes::Bytes;
use kindred_wire::calls::calls_to_node;
use kindred_wire::net::Net;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::codec::Compact as _;
use crate::frames::proto::peer_client::PeerClient;
use crate::frames::{FRAMES_QUEUED_MAX, Failed, Failure, Frame, Frames, Hello, Kind, MESSAGE_BYTES_MAX, pack};
use crate::identity::Identity;

/// Delay before a transport error is returned, so that callers that retry immediately do not spin.
pub const ERROR_DELAY: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_millis(250);
/// A stream that is silent for this long is closed, because it may never recover after a partition.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const RECONNECT_MAX: Duration = Duration::from_millis(500);
/// A peer that is silent for this long is probed on a new connection, because it may have lost its data directory.
pub(crate) const QUIET_AFTER: Duration = Duration::from_millis(600);
const _: () = assert!(2 * PING_INTERVAL.as_millis() < QUIET_AFTER.as_millis(), "pings may be two intervals apart");
pub(crate) const CALL_WITHIN: Duration = Duration::from_millis(500);
/// Length limit for a peer's rejection reason.
const REFUSAL_CHARS_MAX: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Not connected, or the queue stayed full. The request was definitely not sent.
    #[error("not connected; request not sent")]
    NotSent,
    /// The connection broke after the request was sent.
    #[error("connection lost")]
    Lost,
    /// The request was sent, but no response arrived in time.
    #[error("request timed out")]
    Timeout,
    #[error("the peer returned {0}")]
    Failed(Failed),
}

type Answer = Result<Frame, CallError>;

/// A self-reconnecting connection to one peer.
pub struct Link {
    name: String,
    /// Tried in order.
    addresses: Mutex<Vec<String>>,
    identity: Arc<Identity>,
    state: Mutex<State>,
    correlation: AtomicU64,
}

#[derive(Default)]
struct State {
    queue: Option<mpsc::Sender<Frame>>,
    pending: BTreeMap<u64, oneshot::Sender<Answer>>,
    peer: Option<Hello>,
    trouble: Option<String>,
    heard: Option<Instant>,
    /// Time of the latest successful append response, by shard.
    #[cfg(kindred_mutants)]
    followed: BTreeMap<u32, Instant>,
}

/// An in-flight request. Dropping it discards the response.
pub struct Call {
    link: Arc<Link>,
    correlation: u64,
    answer: oneshot::Receiver<Answer>,
}

impl Future for Call {
    type Output = Answer;
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Answer> {
        Pin::new(&mut self.answer).poll(cx).map(|answer| answer.unwrap_or(Err(CallError::Lost)))
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.link.lock().pending.remove(&self.correlation);
    }
}

impl Link {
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

    /// Queues a request.
    pub async fn send(self: &Arc<Self>, mut frame: Frame) -> Result<Call, CallError> {
        let correlation = self.correlation.fetch_add(1, Ordering::Relaxed) + 1;
        frame.correlation = correlation;
        let (tx, answer) = oneshot::channel();
        let queue = {
            let mut state = self.lock();
            let queue = state.queue.clone().ok_or(CallError::NotSent)?;
            state.pending.insert(correlation, tx);
            queue
        };
        // Dropping `call` removes the pending entry.
        let call = Call { link: self.clone(), correlation, answer };
        let from = &self.identity.name;
        tracing::trace!(from, to = self.name, kind = frame.kind().as_str_name(), shard = frame.shard, "asks");
        queue.send(frame).await.map_err(|_| CallError::NotSent)?;
        Ok(call)
    }

    /// Sends a request and waits for the response. Connection errors are delayed by [`ERROR_DELAY`].
    pub async fn call(self: &Arc<Self>, frame: Frame, within: Duration) -> Result<Bytes, CallError> {
        let deadline = Instant::now() + within;
        let call = match tokio::time::timeout_at(deadline, self.send(frame)).await {
            Ok(Ok(call)) => call,
            Ok(Err(_)) | Err(_) => {
                sleep(ERROR_DELAY).await;
                return Err(CallError::NotSent);
            }
        };
        match tokio::time::timeout_at(deadline, call).await {
            Ok(Ok(frame)) => frame.result().map_err(CallError::Failed),
            Ok(Err(error)) => {
                sleep(ERROR_DELAY).await;
                Err(error)
            }
            Err(_) => Err(CallError::Timeout),
        }
    }

    fn connected(&self, queue: mpsc::Sender<Frame>, peer: Hello) {
        let mut state = self.lock();
        state.queue = Some(queue);
        state.heard = Some(Instant::now());
        state.peer = Some(peer);
        state.trouble = None;
    }

    fn disconnected(&self) {
        let pending = {
            let mut state = self.lock();
            state.queue = None;
            state.peer = None;
            std::mem::take(&mut state.pending)
        };
        for (_, answer) in pending {
            let _ = answer.send(Err(CallError::Lost));
        }
    }

    fn dispatch(&self, frames: Frames) {
        let mut state = self.lock();
        state.heard = Some(Instant::now());
        for frame in frames.frames {
            #[cfg(kindred_mutants)]
            if matches!(frame.kind(), Kind::Append | Kind::Heartbeat)
                && matches!(crate::codec::take_appended(frame.payload.clone()), Ok(Ok(_)))
            {
                state.followed.insert(frame.shard, Instant::now());
            }
            if let Some(answer) = state.pending.remove(&frame.correlation) {
                let _ = answer.send(Ok(frame));
            }
        }
    }

    /// When the peer last accepted an append for the shard.
    #[cfg(kindred_mutants)]
    pub(crate) fn followed_at(&self, shard: u32) -> Option<Instant> {
        self.lock().followed.get(&shard).copied()
    }

    /// The address for a connection attempt. Attempt 0 uses the one that the peer advertised.
    pub(crate) fn address(&self, turn: usize) -> String {
        let addresses = self.addresses.lock();
        addresses.get(turn % addresses.len().max(1)).cloned().unwrap_or_default()
    }

    async fn run(self: Arc<Self>, net: Arc<dyn Net>) {
        let mut pause = ERROR_DELAY;
        let mut turn = 0;
        loop {
            let lasted = self.session(net.clone(), &self.address(turn)).await;
            turn = if lasted { turn } else { turn.wrapping_add(1) };
            self.disconnected();
            pause = if lasted { ERROR_DELAY } else { (pause * 2).min(RECONNECT_MAX) };
            sleep(pause).await;
        }
    }

    fn is_quiet(&self) -> bool {
        self.lock().heard.is_none_or(|at| at.elapsed() >= QUIET_AFTER)
    }

    /// Exchanges hellos on a separate connection. An empty peer joins our cluster on receiving ours.
    async fn hail(&self, net: Arc<dyn Net>, address: &str) -> Option<Hello> {
        let calls = calls_to_node(net, address, &self.name).ok()?;
        let (queue, outgoing) = mpsc::channel(1);
        queue.try_send(Frame::to_node(Kind::Hello, self.identity.hello().encode())).ok()?;
        let mut answers = PeerClient::new(calls).exchange(pack(outgoing)).await.ok()?.into_inner();
        let answer = answers.message().await.ok()??.frames.into_iter().next()?;
        Hello::decode(answer.result().ok()?).ok().filter(|hello| hello.name == self.name)
    }

    /// Dials and runs one connection until it ends. Returns true if the handshake succeeded.
    async fn session(&self, net: Arc<dyn Net>, address: &str) -> bool {
        let Ok(calls) = calls_to_node(net, address, &self.name) else { return false };
        let mut client = PeerClient::new(calls)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let (queue, outgoing) = mpsc::channel(FRAMES_QUEUED_MAX);
        let hello = Frame::to_node(Kind::Hello, self.identity.hello().encode());
        if queue.try_send(hello).is_err() {
            return false;
        }
        let answer = match timeout(CONNECT_TIMEOUT, client.exchange(pack(outgoing))).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(status)) => return self.trouble(&status),
            Err(_) => return false,
        };
        let mut incoming = answer.into_inner();
        let Ok(Ok(Some(first))) = timeout(CONNECT_TIMEOUT, incoming.message()).await else { return false };
        let Some(peer) = self.greeted(&first) else { return false };
        tracing::debug!(peer = self.name, "connected");
        self.connected(queue.clone(), peer);
        self.dispatch(first);
        let (mut heard, mut pinged) = (Instant::now(), Instant::now());
        let mut belonging = self.identity.watch();
        let mut ping = tokio::time::interval(PING_INTERVAL);
        loop {
            tokio::select! {
                biased;
                message = incoming.message() => match message {
                    Ok(Some(frames)) => {
                        heard = Instant::now();
                        self.dispatch(frames);
                    }
                    Ok(None) | Err(_) => return true,
                },
                // Announce a new cluster id immediately: the peer refuses our requests until it knows.
                _ = belonging.changed() => {
                    let _ = queue.try_send(Frame::to_node(Kind::Ping, self.identity.hello().encode()));
                }
                _ = ping.tick() => {
                    if heard.elapsed() > SILENCE_MAX {
                        tracing::debug!(peer = self.name, "silent");
                        return true;
                    }
                    // Skip the ping while responses arrive, but still send one occasionally. If the ping with our
                    // cluster id was lost, the peer refuses everything else.
                    if heard.elapsed() < PING_INTERVAL && pinged.elapsed() < SILENCE_MAX {
                        continue;
                    }
                    pinged = Instant::now();
                    // A full queue needs no ping.
                    let _ = queue.try_send(Frame::to_node(Kind::Ping, self.identity.hello().encode()));
                }
            }
        }
    }

    /// Logs a connection error when it differs from the previous one. Always returns false.
    fn trouble(&self, status: &tonic::Status) -> bool {
        let cause = std::error::Error::source(status).map_or_else(|| status.message().to_owned(), deepest);
        let before = self.lock().trouble.replace(cause.clone());
        if before.as_ref() != Some(&cause) {
            tracing::warn!(peer = self.name, cause, "cannot connect to peer");
        }
        false
    }

    /// Returns the peer's hello if it is compatible with this node.
    fn greeted(&self, first: &Frames) -> Option<Hello> {
        let frame = first.frames.first()?;
        if frame.failure() == Failure::ShutOut {
            self.identity.is_told(Some(refusal(&frame.payload)));
            return None;
        }
        if frame.kind() != Kind::Hello || frame.failure() != Failure::None {
            // The cluster may have been recovered without this node.
            if let Ok(hello) = Hello::decode(frame.payload.clone()) {
                self.identity.heed(&hello);
            }
            tracing::warn!(peer = self.name, failure = frame.failure().as_str_name(), "peer refused the handshake");
            return None;
        }
        let hello = Hello::decode(frame.payload.clone()).ok()?;
        self.identity.heed(&hello);
        if !self.identity.compatible(&hello) || hello.name != self.name {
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
pub(crate) fn refusal(detail: &[u8]) -> String {
    String::from_utf8_lossy(detail).chars().take(REFUSAL_CHARS_MAX).collect()
}

fn deepest(mut error: &(dyn std::error::Error + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// A connection and its maintenance task.
type Kept = (Arc<Link>, JoinHandle<()>);

/// Connections to all configured and registered peers.
pub struct Links {
    identity: Arc<Identity>,
    net: Arc<dyn Net>,
    links: RwLock<BTreeMap<String, Kept>>,
}

impl Links {
    /// Connects to every listed peer except this node.
    pub fn start(identity: &Arc<Identity>, net: &Arc<dyn Net>, book: &BTreeMap<String, String>) -> Self {
        let links = Self { identity: identity.clone(), net: net.clone(), links: RwLock::default() };
        book.iter().for_each(|(name, address)| links.know(name, std::slice::from_ref(address)));
        links
    }

    /// Connects to a new peer, or sets the addresses that a known peer's next connection will use.
    pub fn know(&self, name: &str, addresses: &[String]) {
        if name == self.identity.name {
            return;
        }
        let mut links = self.links.write();
        if let Some((link, _)) = links.get(name) {
            *link.addresses.lock() = addresses.to_vec();
            return;
        }
        let link = Arc::new(Link {
            name: name.to_owned(),
            addresses: Mutex::new(addresses.to_vec()),
            identity: self.identity.clone(),
            state: Mutex::default(),
            correlation: AtomicU64::new(0),
        });
        let task = tokio::spawn(link.clone().run(self.net.clone()));
        links.insert(name.to_owned(), (link, task));
    }

    pub fn forget(&self, name: &str) {
        let forgotten = self.links.write().remove(name);
        forgotten.into_iter().for_each(end);
    }

    pub fn get(&self, name: &str) -> Option<Arc<Link>> {
        self.links.read().get(name).map(|(link, _)| link.clone())
    }

    /// Ordered by name.
    pub fn all(&self) -> Vec<Arc<Link>> {
        let links = self.links.read();
        links.values().map(|(link, _)| link.clone()).collect()
    }

    /// Probes every peer that has been silent for [`PROBE_AFTER`], connected or not.
    pub(crate) async fn call_the_quiet(&self) {
        let quiet = self.all().into_iter().filter(|link| link.is_quiet());
        futures::future::join_all(
            quiet.map(|link| async move { self.hail(&link, &link.address(0), CALL_WITHIN).await }),
        )
        .await;
    }

    /// Returns the hello of the peer at `address`, using a separate connection.
    pub(crate) async fn hail(&self, link: &Link, address: &str, within: Duration) -> Option<Hello> {
        timeout(within, link.hail(self.net.clone(), address)).await.ok()?
    }

    pub fn stop(&self) {
        let links = std::mem::take(&mut *self.links.write());
        links.into_values().for_each(end);
    }
}

fn end((link, task): (Arc<Link>, JoinHandle<()>)) {
    task.abort();
    link.disconnected();
}

impl Drop for Links {
    fn drop(&mut self) {
        self.stop();
    }
}
