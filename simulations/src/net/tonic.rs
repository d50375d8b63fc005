//! The full-stack network: tonic's HTTP/2 over turmoil's sockets, plus connection faults that turmoil lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kindred_core::crypto::canonical::sha256;
use kindred_core::id::hex;
use kindred_wire::net::{Listener, Net, Stream};
use kindred_wire::shards::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::clock;
use crate::net::digest::TrafficDigest;

/// Minimum size of a write that counts as a reply. HTTP/2 settings, pings and window updates are smaller.
const REPLY_BYTES_MIN: usize = 80;
/// Once this many streams are tracked, each new one prunes those that have closed.
const PRUNE_THRESHOLD: usize = 256;
/// Minimum and maximum latency without faults. The minimum is one tick, so no message arrives in the tick in which it
/// was sent. Empty ticks are half the cost of simulating an idle cluster.
pub const LATENCY: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(8));

/// Injects faults into the TCP streams of all hosts.
#[derive(Default)]
pub struct Streams {
    open: Mutex<BTreeMap<u64, Weak<Endpoint>>>,
    last_id: Mutex<u64>,
    hosts: Mutex<BTreeMap<String, Arc<Process>>>,
    traffic: Arc<TrafficDigest>,
}

#[derive(Default)]
struct Process {
    muted: AtomicBool,
    refusing: AtomicBool,
    /// Hosts whose connections with this one fail when they are used.
    closing: Mutex<BTreeSet<String>>,
    replies_to_drop: AtomicU32,
    replies_dropped: AtomicU32,
}

struct Endpoint {
    host: String,
    state: Mutex<EndpointState>,
}

#[derive(Default)]
struct EndpointState {
    broken: bool,
    dead: bool,
    wakers: Vec<Waker>,
}

impl Streams {
    pub fn new(traffic: Arc<TrafficDigest>) -> Arc<Self> {
        Arc::new(Self { traffic, ..Self::default() })
    }

    fn process(&self, host: &str) -> Arc<Process> {
        let mut hosts = self.hosts.lock();
        hosts.entry(host.to_owned()).or_default().clone()
    }

    /// Sets whether the host's writes are discarded and its reads hang.
    pub fn set_muted(&self, host: &str, muted: bool) {
        self.process(host).muted.store(muted, Ordering::Relaxed);
    }

    /// Sets whether connections to the host are refused. turmoil leaves those to a stopped host unanswered.
    pub fn set_refusing(&self, host: &str, refusing: bool) {
        self.process(host).refusing.store(refusing, Ordering::Relaxed);
    }

    /// Sets the hosts whose connections with `host`, old and new, fail when they are used.
    pub fn set_closing(&self, host: &str, peers: BTreeSet<String>) {
        *self.process(host).closing.lock() = peers;
    }

    /// Drops the host's next `count` replies to gateways by resetting the connection instead of sending them.
    pub fn drop_replies(&self, host: &str, count: u32) {
        self.process(host).replies_to_drop.fetch_add(count, Ordering::Relaxed);
    }

    pub fn stop_dropping_replies(&self) {
        let hosts = self.hosts.lock();
        hosts.values().for_each(|process| process.replies_to_drop.store(0, Ordering::Relaxed));
    }

    pub fn replies_dropped(&self, host: &str) -> u32 {
        self.process(host).replies_dropped.load(Ordering::Relaxed)
    }

    /// Resets every stream of the host, or with `dead` makes it hang. Returns whether there were any.
    pub fn break_streams(&self, host: &str, dead: bool) -> bool {
        let mut open = self.open.lock();
        open.retain(|_, endpoint| endpoint.strong_count() > 0);
        let mut found = false;
        for endpoint in open.values().filter_map(Weak::upgrade).filter(|endpoint| endpoint.host == host) {
            found = true;
            let mut state = endpoint.state.lock();
            state.dead |= dead;
            state.broken |= !dead;
            state.wakers.drain(..).for_each(Waker::wake);
        }
        found
    }

    fn wrap(self: &Arc<Self>, host: &str, gateway: bool, stream: turmoil::net::TcpStream) -> Stream {
        let end = |address: io::Result<std::net::SocketAddr>| address.map_or_else(|_| "?".into(), |a| a.to_string());
        let label = format!("{} -> {}", end(stream.local_addr()), end(stream.peer_addr()));
        let peer = stream.peer_addr().ok().and_then(|address| turmoil::reverse_lookup(address.ip()));
        let endpoint = Arc::new(Endpoint { host: host.to_owned(), state: Mutex::default() });
        let mut last_id = self.last_id.lock();
        *last_id += 1;
        let mut open = self.open.lock();
        if open.len() >= PRUNE_THRESHOLD {
            open.retain(|_, endpoint| endpoint.strong_count() > 0);
        }
        open.insert(*last_id, Arc::downgrade(&endpoint));
        Stream::new(FaultyStream {
            stream,
            label,
            peer: peer.unwrap_or_default(),
            number: *last_id,
            gateway,
            endpoint,
            process: self.process(host),
            traffic: self.traffic.clone(),
        })
    }
}

/// One host's view of the turmoil network.
pub struct SimNet {
    host: String,
    gateway_port: u16,
    streams: Arc<Streams>,
}

impl SimNet {
    /// Creates the view for `host`. Connections accepted on `gateway_port` count as client connections.
    pub fn new(host: &str, gateway_port: u16, streams: Arc<Streams>) -> Self {
        Self { host: host.to_owned(), gateway_port, streams }
    }
}

impl Net for SimNet {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        let streams = self.streams.clone();
        let host = self.host.clone();
        Box::pin(async move {
            let target = address.rsplit_once(':').map_or(address.as_str(), |(name, _)| name);
            let connected = if streams.process(target).refusing.load(Ordering::Relaxed) {
                Err(io::ErrorKind::ConnectionRefused.into())
            } else {
                turmoil::net::TcpStream::connect(address).await
            };
            match connected {
                Ok(stream) => Ok(streams.wrap(&host, false, stream)),
                Err(error) => {
                    // turmoil refuses at once, so a retry loop would otherwise spin without advancing simulated time.
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    Err(error)
                }
            }
        })
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let streams = self.streams.clone();
        let host = self.host.clone();
        let port = self.gateway_port;
        Box::pin(async move {
            let listener = turmoil::net::TcpListener::bind(address).await?;
            let gateway = listener.local_addr()?.port() == port;
            Ok(Box::new(SimListener { listener, streams, host, gateway }) as Box<dyn Listener>)
        })
    }
}

struct SimListener {
    listener: turmoil::net::TcpListener,
    streams: Arc<Streams>,
    host: String,
    gateway: bool,
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move { Ok(self.streams.wrap(&self.host, self.gateway, self.listener.accept().await?.0)) })
    }

    fn local_addr(&self) -> io::Result<String> {
        Ok(self.listener.local_addr()?.to_string())
    }
}

/// A TCP stream that applies injected faults and records every write in the digest and the traffic.
struct FaultyStream {
    stream: turmoil::net::TcpStream,
    label: String,
    /// The name of the host at the other end.
    peer: String,
    number: u64,
    gateway: bool,
    endpoint: Arc<Endpoint>,
    process: Arc<Process>,
    traffic: Arc<TrafficDigest>,
}

enum StreamStatus {
    Healthy,
    Dead,
    Broken,
}

impl FaultyStream {
    fn status(&self, cx: &Context<'_>) -> StreamStatus {
        let mut state = self.endpoint.state.lock();
        state.broken |= self.process.closing.lock().contains(&self.peer);
        if state.broken {
            return StreamStatus::Broken;
        }
        if !state.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            state.wakers.push(cx.waker().clone());
        }
        if state.dead || self.process.muted.load(Ordering::Relaxed) {
            StreamStatus::Dead
        } else {
            StreamStatus::Healthy
        }
    }

    /// Decides whether this write is a reply to drop. If so, breaks the connection.
    fn drop_reply(&self, bytes: usize) -> bool {
        let armed = &self.process.replies_to_drop;
        if !self.gateway || bytes < REPLY_BYTES_MIN || armed.load(Ordering::Relaxed) == 0 {
            return false;
        }
        armed.fetch_sub(1, Ordering::Relaxed);
        self.process.replies_dropped.fetch_add(1, Ordering::Relaxed);
        self.endpoint.state.lock().broken = true;
        true
    }
}

fn reset() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

impl AsyncRead for FaultyStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.status(cx) {
            StreamStatus::Healthy => Pin::new(&mut self.stream).poll_read(cx, buf),
            StreamStatus::Dead => Poll::Pending,
            StreamStatus::Broken => Poll::Ready(Err(reset())),
        }
    }
}

impl AsyncWrite for FaultyStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.status(cx) {
            StreamStatus::Dead => return Poll::Ready(Ok(buf.len())),
            StreamStatus::Broken => return Poll::Ready(Err(reset())),
            StreamStatus::Healthy if self.drop_reply(buf.len()) => return Poll::Ready(Err(reset())),
            StreamStatus::Healthy => {}
        }
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        if let Poll::Ready(Ok(n)) = &written {
            self.traffic.record(clock::now_us(), self.number, 0, [&buf[..*n]]);
            tracing::trace!(ends = self.label, bytes = n, digest = hex(&sha256(&[&buf[..*n]]).0[..4]), "wrote");
        }
        written
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
