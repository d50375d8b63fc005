//! An in-process node on real sockets. By default its cluster never forms.
#![allow(dead_code, clippy::unwrap_used, clippy::expect_used)]

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::env::{Clock, Entropy, Env};
use kindred_node::{Limits, Node, Options, Plaintext, RaftOptions};
use kindred_store::log_writer::LogWriter;
use kindred_store::simulated::SimEngine;
use kindred_wire::caller::{Caller, Role};
use kindred_wire::net::{Listener, Net, Stream, Tcp, channel};
use kindred_wire::shards::BoxFuture;
use kindred_wire::tasks::CriticalTasks;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

pub const TIMEOUT: Duration = Duration::from_secs(30);

struct TestClock(Instant);

impl Clock for TestClock {
    fn monotonic_ms(&self) -> u64 {
        u64::try_from(self.0.elapsed().as_millis()).unwrap()
    }
    fn wall_ms(&self) -> u64 {
        1_700_000_000_000 + self.monotonic_ms()
    }
}

struct TestEntropy(AtomicU64);

impl Entropy for TestEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        let random = kindred_core::crypto::canonical::sha256(&[&self.0.fetch_add(1, Ordering::Relaxed).to_be_bytes()]);
        bytes.iter_mut().enumerate().for_each(|(at, byte)| *byte = random.0[at % 32]);
    }
}

/// Simulated result of the TLS handshake.
#[derive(Clone)]
pub enum Handshake {
    None,
    Authenticates(Caller),
    Stalls,
    /// Panics in the accept loop.
    Panics,
}

/// TCP with simulated handshakes and an accept counter.
pub struct TestNet {
    pub handshake: Handshake,
    pub accepted: Arc<AtomicU64>,
}

struct TestListener {
    inner: Box<dyn Listener>,
    handshake: Handshake,
    accepted: Arc<AtomicU64>,
}

impl Net for TestNet {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        Tcp.dial(address)
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let bound = Tcp.listen(address);
        let handshake = self.handshake.clone();
        let accepted = self.accepted.clone();
        Box::pin(
            async move { Ok(Box::new(TestListener { inner: bound.await?, handshake, accepted }) as Box<dyn Listener>) },
        )
    }
}

impl Listener for TestListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async { self.inner.accept().await.inspect(|_| _ = self.accepted.fetch_add(1, Ordering::SeqCst)) })
    }
    fn local_addr(&self) -> io::Result<String> {
        self.inner.local_addr()
    }
    fn secure(&self, stream: Stream) -> BoxFuture<'static, io::Result<Stream>> {
        let handshake = self.handshake.clone();
        assert!(!matches!(handshake, Handshake::Panics), "on purpose");
        Box::pin(async move {
            match handshake {
                Handshake::None => Ok(stream),
                Handshake::Authenticates(caller) => Ok(stream.with_caller(caller)),
                Handshake::Stalls | Handshake::Panics => std::future::pending().await,
            }
        })
    }
}

pub struct TestNode {
    pub node: Node,
    pub gateway: String,
    pub peer: String,
    /// Number of connections accepted on both listeners.
    pub accepted: Arc<AtomicU64>,
    pub critical: CriticalTasks,
    /// How long the next sync of the log takes. Later ones take no time.
    pub next_sync: Arc<Mutex<Duration>>,
}

impl TestNode {
    pub async fn start(limits: Limits) -> Self {
        Self::start_with(limits, Handshake::None, Some(Plaintext { gateway: Role::Gateway })).await
    }

    pub async fn start_alone() -> Self {
        Self::start_with_peers(&[], Limits::default(), Handshake::None, Some(Plaintext { gateway: Role::Gateway }))
            .await
    }

    pub async fn dial(&self) -> Stream {
        Tcp.dial(self.gateway.clone()).await.unwrap()
    }

    pub async fn start_with(limits: Limits, handshake: Handshake, plaintext: Option<Plaintext>) -> Self {
        // Nothing listens at b's address, so the cluster never forms.
        Self::start_with_peers(&[("b", "127.0.0.1:1")], limits, handshake, plaintext).await
    }

    pub async fn start_with_peers(
        others: &[(&str, &str)],
        limits: Limits,
        handshake: Handshake,
        plaintext: Option<Plaintext>,
    ) -> Self {
        let engine = SimEngine::new();
        let next_sync = Arc::<Mutex<Duration>>::default();
        let delay = next_sync.clone();
        let critical = CriticalTasks::default();
        let accepted = Arc::new(AtomicU64::new(0));
        let peer = format!("127.0.0.1:{}", free_port());
        let peers = others.iter().copied().chain([("a", peer.as_str())]);
        let peers = peers.map(|(name, address)| (name.to_owned(), address.to_owned())).collect();
        let options = Options {
            engine: engine.clone(),
            log_writer: LogWriter::run_paced_task(engine, None, Arc::new(move || std::mem::take(&mut *delay.lock()))),
            env: Env { clock: Arc::new(TestClock(Instant::now())), entropy: Arc::new(TestEntropy(AtomicU64::new(0))) },
            net: Arc::new(TestNet { handshake, accepted: accepted.clone() }),
            name: "a".into(),
            address: peer.clone(),
            region: "eu".into(),
            zone: String::new(),
            replace_after: Duration::from_secs(600),
            split_above: None,
            probation: std::time::Duration::ZERO,
            snapshot_rate: 32 << 20,
            account_recovery_wait: None,
            reuses_deleted_ids: false,
            join: kindred_node::JoinMode::Off,
            events: Default::default(),
            archive: None,
            admission: kindred_admission::Config::default(),
            peers,
            bootstrap_window: Duration::from_secs(600),
            map: ShardMap::initial(&["eu".to_owned()], 1),
            keks: kindred_node::vault::Keks::new([("eu", &[9; 32])]),
            listen_gateway: "127.0.0.1:0".into(),
            listen_node: peer.clone(),
            raft: RaftOptions {
                heartbeat_ms: 75,
                election_min_ms: 250,
                election_max_ms: 500,
                snapshot_every_entries: 1_000,
            },
            failpoints: kindred_node::FailpointMode::Off,
            limits,
            plaintext,
            operations: None,
            tokens: kindred_node::TokenOptions::default(),
            build: kindred_core::cluster::version::Build::current(""),
            cluster_id: None,
            direct_address: None,
            peer_cache: kindred_node::PeerCache::default(),
            critical: critical.clone(),
        };
        let node = Node::start(options).await.unwrap();
        let gateway = node.gateway_address().to_owned();
        Self { node, gateway, peer, accepted, critical, next_sync }
    }

    /// A client with its own connection.
    pub fn client(&self) -> Channel {
        channel(Arc::new(Tcp), &self.gateway).unwrap()
    }
}

fn free_port() -> u16 {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

/// Checks that the node responds on this connection. NOT_SERVING counts as a response.
pub async fn check_responds(channel: &Channel) -> Result<(), tonic::Status> {
    let check = async { HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await };
    tokio::time::timeout(TIMEOUT, check).await.expect("the health check timed out").map(drop)
}

pub async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
