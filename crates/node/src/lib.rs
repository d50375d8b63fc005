//! Assembles a node (replicas, frontend and listeners) from an injected storage engine, clock and network. Start
//! reading at [`Node::start`].
//!
//! ```text
//!   gateways ──gRPC──► authz ──► frontend ──Shards──► replicas ──peer stream──► other nodes
//!                                                        │
//!                                                  Engine, LogWriter
//! ```
//!
//! This crate must not depend on RocksDB, a socket type, TLS or the system clock: the binary and the simulator build
//! the same node from different parts.
//!
//! **Invariant:** every connection has a [`kindred_wire::caller::Caller`], taken from its certificate or, in plaintext
//! mode, from the configuration.

pub mod damage;
pub mod failpoints;
pub mod limits;
pub mod listeners;
pub mod metrics;
pub mod operations;
pub mod readiness;
pub mod vault;
pub mod web;

use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use kindred_core::cluster::settings::{self, Settings};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::Build;
use kindred_core::env::Env;
use kindred_core::id::ClusterId;
use kindred_core::limits::EVENT_RETENTION_MS_DEFAULT;
use kindred_frontend::middleware::router::Services;
use kindred_frontend::tokens::signing::TokenSigner;
use kindred_frontend::{Frontend, ServiceLimits};
use kindred_replica::archive::ArchiveStore;
use kindred_replica::{Replicas, Timings};
use kindred_store::engine::Engine;
use kindred_store::log_writer::LogWriter;
use kindred_wire::caller::Role;
use kindred_wire::net::Net;
use kindred_wire::shards::{FailpointHook, NoFailpoints, Shards};
use kindred_wire::tasks::CriticalTasks;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::codec::CompressionEncoding::Gzip;
use tonic_health::server::health_reporter;

use crate::failpoints::FailpointRegistry;
use crate::listeners::grpc::GrpcServer;
use crate::readiness::Readiness;

pub use kindred_frontend::{DeliveryFailure, FailureKind, HealthHistory, JoinMode, WebhookEndpoint};
pub use kindred_replica::PeerCache;
pub use limits::Limits;

/// Grace period for in-flight calls at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

pub struct Options {
    pub engine: Arc<dyn Engine>,
    /// The group-commit writer for all Raft logs. It must write to `engine`.
    pub log_writer: LogWriter,
    pub env: Env,
    pub net: Arc<dyn Net>,
    pub name: String,
    /// Advertised peer address, `host:port`.
    pub address: String,
    /// The IP address and port at which peers can reach this node without DNS, if it knows them.
    pub direct_address: Option<SocketAddr>,
    /// What the node knew about its peers when it last ran.
    pub peer_cache: PeerCache,
    pub region: String,
    /// The node's availability zone, or empty if it has none.
    pub zone: String,
    /// How long after this start the node counts as crash-looping, so that leadership does not move to it.
    pub probation: Duration,
    /// Peer addresses by node name. The listed nodes bootstrap a new cluster; an unlisted node joins it.
    pub peers: BTreeMap<String, String>,
    /// How long after start the node may bootstrap a cluster without an operator's request.
    pub bootstrap_window: Duration,
    /// A node that is unreachable for this long is replaced as a voter.
    pub replace_after: Duration,
    /// A shard with more bytes is split. `None` turns that off.
    pub split_above: Option<u64>,
    /// Bytes per second of all snapshots that the node sends.
    pub snapshot_rate: u64,
    pub map: ShardMap,
    /// Key-encryption keys for the secret keys of the regions whose shards this node may lead.
    pub keks: vault::Keks,
    /// Listen address for gateways.
    pub listen_gateway: String,
    /// Listen address for other nodes.
    pub listen_node: String,
    pub raft: RaftOptions,
    pub failpoints: FailpointMode,
    /// Connection and request limits for both gRPC listeners.
    pub limits: Limits,
    pub admission: kindred_admission::Config,
    /// Roles for unauthenticated connections. `None` refuses them.
    pub plaintext: Option<Plaintext>,
    /// The health and metrics port. `None` in simulations.
    pub operations: Option<Arc<operations::Operations>>,
    pub tokens: TokenOptions,
    /// Waiting period of the account recoveries that this node starts. `None` disables account recovery.
    pub account_recovery_wait: Option<Duration>,
    /// Whether the id of a deleted account can be registered again through this node.
    pub reuses_deleted_ids: bool,
    /// Whether a login can add a companion through this node.
    pub join: JoinMode,
    pub events: EventOptions,
    /// Writes to the backup location. With `None` the node archives nothing.
    pub archive: Option<Arc<dyn ArchiveStore>>,
    /// The binary, as reported to peers and operators.
    pub build: Build,
    /// The cluster id to present to devices instead of the one generated at bootstrap.
    pub cluster_id: Option<ClusterId>,
    /// Runs the background tasks. The caller must end the process if one of them panics.
    pub critical: CriticalTasks,
}

/// The settings that a node compares with its peers, its data directory and the node registry.
pub fn shared_settings(
    map: &ShardMap,
    cluster_id: Option<ClusterId>,
    tokens: &TokenOptions,
    raft: RaftOptions,
) -> Settings {
    Settings::of_map(map)
        .with(settings::CLUSTER_ID, cluster_id.map(|id| id.to_string()).unwrap_or_default())
        .with(settings::ISSUER, tokens.issuer.as_deref().unwrap_or_default())
        .with(settings::STATUS_LISTS, tokens.status_lists)
        .with("raft.heartbeat_ms", raft.heartbeat_ms)
        .with("raft.election_min_ms", raft.election_min_ms)
        .with("raft.election_max_ms", raft.election_max_ms)
}

pub struct EventOptions {
    /// How long events are kept. With zero, the shards that this node leads record none.
    pub retention: Duration,
    /// Whether locks have events.
    pub locks: bool,
    /// The endpoints to which this node sends events while it leads the metadata shard.
    pub webhooks: Vec<Arc<dyn WebhookEndpoint>>,
}

impl Default for EventOptions {
    fn default() -> Self {
        Self { retention: Duration::from_millis(EVENT_RETENTION_MS_DEFAULT), locks: false, webhooks: Vec::new() }
    }
}

#[derive(Default)]
pub struct TokenOptions {
    /// The `iss` claim. Derived from the cluster id by default.
    pub issuer: Option<String>,
    /// Whether tokens reference their status lists, which must then be served under the issuer URL.
    pub status_lists: bool,
    /// HTTP listener for public keys and status lists.
    pub web: Option<web::Options>,
}

/// Who controls the failpoints that pause the pairing saga.
#[derive(Clone, Default)]
pub enum FailpointMode {
    #[default]
    Off,
    /// Remote tests control the failpoints through the testing service (proto/kindred/testing/v1).
    Served,
    /// The code that constructs the node controls the failpoints through this hook.
    Injected(Arc<dyn FailpointHook>),
}

/// Roles of unauthenticated connections. Any client of the node listener is treated as a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plaintext {
    /// Role of any client of the gateway listener.
    pub gateway: Role,
}

#[derive(Debug, Clone, Copy)]
pub struct RaftOptions {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    pub snapshot_every_entries: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("region `{0}` is not in the shard map")]
    UnknownRegion(String),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: std::io::Error },
    #[error(transparent)]
    Replica(#[from] kindred_replica::Error),
}

pub struct Node {
    replicas: Arc<Replicas>,
    health_history: Arc<HealthHistory>,
    services: Services,
    gateway_address: String,
    shutting_down: CancellationToken,
    stop: CancellationToken,
    servers: Vec<JoinHandle<()>>,
    /// Health reporting and HTTP tasks, which run until shutdown completes.
    monitors: Vec<JoinHandle<()>>,
}

impl Node {
    /// Starts the node and returns once all listeners are bound. The health service reports when it is serving.
    // Boxed so that the future is compiled once, in this crate.
    #[inline(never)]
    pub fn start(options: Options) -> LocalBoxFuture<'static, Result<Self, Error>> {
        Box::pin(Self::assemble(options))
    }

    async fn assemble(options: Options) -> Result<Self, Error> {
        metrics::describe();
        metrics::create_alert_series(&options.region);
        let region = options.map.region(&options.region).ok_or_else(|| Error::UnknownRegion(options.region.clone()))?;
        let listen = async |net: &Arc<dyn Net>, address: &String| {
            let bound = net.listen(address.clone()).await;
            bound.map_err(|source| Error::Listen { address: address.clone(), source })
        };
        let node_listener = listen(&options.net, &options.listen_node).await?;
        let gateway_listener = listen(&options.net, &options.listen_gateway).await?;
        let web = match &options.tokens.web {
            Some(port) => Some(listen(&port.net, &port.listen).await?),
            None => None,
        };
        let gateway_address = gateway_listener.local_addr().unwrap_or_else(|_| options.listen_gateway.clone());

        let failpoints =
            matches!(options.failpoints, FailpointMode::Served).then(|| FailpointRegistry::new(&options.name));
        let hook: Arc<dyn FailpointHook> = match (&failpoints, options.failpoints) {
            (Some(failpoints), _) => Arc::new(failpoints.clone()),
            (None, FailpointMode::Injected(hook)) => hook,
            (None, _) => Arc::new(NoFailpoints),
        };
        let vault = Arc::new(vault::KekVault { keks: options.keks, env: options.env.clone() });
        let RaftOptions { heartbeat_ms, election_min_ms, election_max_ms, snapshot_every_entries } = options.raft;
        let replicas = Replicas::start(kindred_replica::Options {
            settings: shared_settings(&options.map, options.cluster_id, &options.tokens, options.raft)
                .with("accounts.join", options.join.name()),
            build: options.build,
            public_id: options.cluster_id,
            critical: options.critical.clone(),
            engine: options.engine,
            log_writer: options.log_writer.clone(),
            env: options.env.clone(),
            net: options.net.clone(),
            bootstrap: kindred_replica::BootstrapOptions {
                seed_peers: options.peers,
                window: options.bootstrap_window,
            },
            node: kindred_replica::NodeOptions {
                name: options.name,
                address: options.address,
                direct_address: options.direct_address,
                region,
                key_regions: vault.keks.regions(),
                zone: options.zone,
                probation: options.probation,
            },
            peer_cache: options.peer_cache,
            replace_after: options.replace_after,
            split_above: options.split_above,
            snapshot_rate: options.snapshot_rate,
            map: options.map,
            timings: Timings { heartbeat_ms, election_min_ms, election_max_ms },
            snapshot_every: snapshot_every_entries,
            event_retention: options.events.retention,
            has_lock_events: options.events.locks,
            archive: options.archive,
            failpoints: hook.clone(),
            vault: vault.clone(),
        })
        .await?;
        let issuer = options.tokens.issuer;
        let status_lists = options.tokens.status_lists;
        let signer = TokenSigner::new(replicas.clone(), options.env.clone(), vault, issuer, status_lists);

        let shutting_down = CancellationToken::new();
        let stop = CancellationToken::new();
        let env = options.env;
        let limits = options.limits;
        let plaintext = options.plaintext;
        let health = health_reporter();
        let bounds = ServiceLimits {
            request_bytes_max: limits.request_bytes_max,
            call_timeout: limits.call_timeout,
            account_recovery_wait: options.account_recovery_wait,
            reuses_deleted_ids: options.reuses_deleted_ids,
            join: options.join,
            admission: options.admission,
        };
        let Frontend { services: public, tasks, history: health_history, webhooks, low_priority } =
            frontend(&replicas, hook, failpoints, &env, signer.clone(), bounds);
        let public = public.with(health.1.max_decoding_message_size(limits.request_bytes_max).accept_compressed(Gzip));
        let role = plaintext.map(|plaintext| plaintext.gateway);
        let (shorten_age, shortened_age) = tokio::sync::watch::channel(None);
        let gateways =
            GrpcServer { shortened_age, low_priority, ..GrpcServer::new("gateway", &public, role, limits, &env) };
        let peers = Services::default().with(replicas.peer_service());
        let nodes = GrpcServer {
            connections_max: limits.node_connections_max,
            connection_age: limits.node_connection_age,
            ..GrpcServer::new("node", &peers, plaintext.map(|_| Role::Node), limits, &env)
        };
        let open = stop.child_token();
        let critical = options.critical;
        let servers = vec![
            critical.spawn("node listener", Arc::new(nodes).run(node_listener, stop.clone())),
            critical.spawn("gateway listener", Arc::new(gateways).run(gateway_listener, open.clone())),
        ];
        let readiness =
            Readiness { replicas: replicas.clone(), net: options.net, shutting_down: shutting_down.clone() };
        let mut monitors = vec![
            critical.spawn("health reporter", readiness.clone().report(health.0, shorten_age)),
            critical.spawn("gateway fencing", close_when_fenced(replicas.clone(), open)),
            critical.spawn("rollouts and pairing health", tasks),
        ];
        for endpoint in options.events.webhooks {
            monitors.push(critical.spawn("webhook sender", webhooks.clone().run(endpoint, options.events.retention)));
        }
        let web = web.map(|listener| web::run(listener, signer, limits.web_connections_max, env.clone()));
        monitors.extend(web.map(|web| critical.spawn("web listener", web)));
        if let Some(operations) = options.operations {
            let handles = operations::NodeHandles { readiness, log_writer: options.log_writer, env };
            monitors.push(critical.spawn("liveness monitor", operations.monitor(handles)));
        }
        Ok(Self { replicas, health_history, services: public, gateway_address, shutting_down, stop, servers, monitors })
    }

    /// The bound address of the gateway listener.
    pub fn gateway_address(&self) -> &str {
        &self.gateway_address
    }

    /// The services of the gateway listener, for callers in this process.
    pub fn services(&self) -> &Services {
        &self.services
    }

    pub fn replicas(&self) -> &Arc<Replicas> {
        &self.replicas
    }

    /// The caller restores it and stores it. Otherwise a restart keeps only the copies on other nodes.
    pub fn health_history(&self) -> &Arc<HealthHistory> {
        &self.health_history
    }

    /// Shuts down gracefully: reports not ready so that no new traffic arrives, transfers leadership, sends GOAWAY,
    /// drains in-flight calls and stops the replicas. Raft membership does not change.
    pub async fn shutdown(self, within: Duration) {
        self.shutting_down.cancel();
        let _ = tokio::time::timeout(within, async {
            self.replicas.transfer_leadership().await;
            self.stop.cancel();
            let aborts: Vec<_> = self.servers.iter().map(JoinHandle::abort_handle).collect();
            let finished = futures::future::join_all(self.servers);
            // Unary calls finish on their own. Watches do not; clients resume them on another node.
            if tokio::time::timeout(SHUTDOWN_GRACE, finished).await.is_err() {
                aborts.iter().for_each(tokio::task::AbortHandle::abort);
            }
            self.replicas.shutdown().await;
        })
        .await;
        self.monitors.iter().for_each(JoinHandle::abort);
    }
}

/// Its services are those for gateways and operators, except gRPC health.
fn frontend(
    replicas: &Arc<Replicas>,
    hook: Arc<dyn FailpointHook>,
    failpoints: Option<FailpointRegistry>,
    env: &Env,
    signer: Arc<TokenSigner>,
    bounds: ServiceLimits,
) -> Frontend {
    let shards: Arc<dyn Shards> = replicas.clone();
    let frontend = kindred_frontend::frontend(shards, hook, env.clone(), signer, bounds);
    let Some(failpoints) = failpoints else { return frontend };
    let replicas = replicas.clone();
    let status: failpoints::StatusSource = Arc::new(move || shard_status(&replicas));
    Frontend { services: frontend.services.with(failpoints::Service::new(failpoints, status)), ..frontend }
}

/// Closes the gateway listener once the cluster was recovered without this node. Clients accept the node's UNDETERMINED
/// replies as answers, whereas a refused connection makes them try another node.
async fn close_when_fenced(replicas: Arc<Replicas>, open: CancellationToken) {
    replicas.fenced().await;
    open.cancel();
}

fn shard_status(replicas: &Replicas) -> Vec<failpoints::pb::ShardStatus> {
    let status = replicas.status().into_iter();
    status
        .map(|s| failpoints::pb::ShardStatus {
            shard: s.shard.0,
            leader: s.leader.unwrap_or_default(),
            term: s.term,
            applied_index: s.applied_index,
            replica: s.replica,
            voters: s.voters,
            entries_applied: s.entries_applied,
        })
        .collect()
}
