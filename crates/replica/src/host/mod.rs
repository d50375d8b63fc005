//! Hosts all replicas of a node: starts, supervises and rebuilds them, and routes requests to any shard.

pub(crate) mod availability;
pub(crate) mod batch_verifier;
mod changes;
pub(crate) mod disk_space;
mod divergence;
mod events;
mod forwarding;
mod gauges;
mod pairing_health;
pub(crate) mod readiness;
pub(crate) mod region_keys;
pub(crate) mod routes;
mod routing;
pub(crate) mod shard_sync;
pub(crate) mod supervisor;
mod verified;

use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::Build;
use kindred_core::env::Env;
use kindred_core::id::{ClusterId, RegionIndex, ShardId};
use kindred_store::engine::{Batch, Column, Engine, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::log_writer::LogWriter;
use kindred_wire::net::Net;
use kindred_wire::routing::health::ObserverSlot;
use kindred_wire::routing::subscribers::Subscribers;
use kindred_wire::shards::{BoxFuture, FailpointHook};
use kindred_wire::tasks::CriticalTasks;
use kindred_wire::token::signing::Vault;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::cluster::bootstrap::{self, BootstrapWindow};
use crate::cluster::identity::{Identity, random_id};
use crate::cluster::reports::Reports;
use crate::cluster::shared_settings::{self, SettingsCheck};
use crate::cluster::{balancer, fencing, membership, registry};
use crate::error::Error;
use crate::failpoints::LinkFailpoints;
use crate::host::availability::{Gate, PeerCache};
use crate::host::batch_verifier::BatchVerifier;
use crate::host::changes::RemoteWatchers;
use crate::host::disk_space::DiskSpace;
use crate::host::region_keys::Keyring;
use crate::host::routes::Routes;
use crate::host::supervisor::Fault;
use crate::leader::{self, slot_migration};
use crate::raft::election::{self, Timings};
use crate::raft::failover::LeaderStreams;
use crate::raft::log_store::LogStore;
use crate::raft::meta::{put_meta, read_meta};
use crate::raft::network::Network;
use crate::raft::purge::{self, Retention};
use crate::raft::snapshot_throttle::SnapshotThrottle;
use crate::raft::types::Member;
use crate::replica::{Replica, ReplicaParts};
use crate::state::cache::RecordCache;
use crate::state::health::Health;
use crate::state::shard_map::SharedShardMap;
use crate::state::{State, StorageContext, checksum};
use crate::transport::client::PeerPool;
use crate::transport::direct_addresses::DirectAddresses;
use crate::transport::frames::MESSAGE_BYTES_MAX;
use crate::transport::frames::proto::peer_server::PeerServer;
use crate::transport::server::PeerService;

const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Options {
    pub engine: Arc<dyn Engine>,
    /// The group-commit writer for all Raft logs. It must write to `engine`.
    pub log_writer: LogWriter,
    pub env: Env,
    pub net: Arc<dyn Net>,
    /// Peer addresses by node name. The listed nodes bootstrap a new cluster; an unlisted node joins it.
    pub seed_peers: BTreeMap<String, String>,
    /// How long after start the node may bootstrap a cluster. After that, or if zero, it can only join one.
    pub bootstrap_window: Duration,
    /// Ignores `bootstrap_window`: only an operator's request lets the node bootstrap a cluster.
    pub manual_bootstrap: bool,
    pub name: String,
    /// Advertised peer address.
    pub address: String,
    /// The IP address and port at which peers can reach this node without DNS, if it knows them.
    pub direct_address: Option<SocketAddr>,
    /// The last [`Replicas::peer_cache`] of the previous run.
    pub peer_cache: PeerCache,
    pub region: RegionIndex,
    /// The node's availability zone, or empty if it has none.
    pub zone: String,
    /// A voter that is unreachable for this long is replaced.
    pub replace_after: Duration,
    /// The initial shard map.
    pub map: ShardMap,
    pub timings: Timings,
    /// Log entries that a purge by count keeps, and entries between such purges.
    pub snapshot_every: u64,
    /// Bytes per second of all snapshots that the node sends.
    pub snapshot_rate: u64,
    /// A shard with more bytes is split. `None` turns that off.
    pub split_above: Option<u64>,
    pub failpoints: Arc<dyn FailpointHook>,
    /// Generates and decrypts the secret keys of the regions whose shards this node may lead.
    pub vault: Arc<dyn Vault>,
    pub build: Build,
    /// The cluster id to present to devices instead of the one generated at bootstrap.
    pub public_id: Option<ClusterId>,
    /// This node's values of the settings that nodes compare.
    pub settings: Settings,
    /// Runs the node-wide background tasks.
    pub critical: CriticalTasks,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    pub shard: ShardId,
    /// Name of the leader's node, if known.
    pub leader: Option<String>,
    pub term: u64,
    pub applied_index: u64,
    pub replica: u64,
    /// Node names of the voters.
    pub voters: Vec<String>,
    /// Log entries applied since the process started.
    pub entries_applied: u64,
}

pub struct Replicas {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) log_writer: LogWriter,
    pub(crate) env: Env,
    pub(crate) seed_peers: BTreeMap<String, String>,
    pub(crate) bootstrap_window: BootstrapWindow,
    pub(crate) address: String,
    region: RegionIndex,
    pub(crate) zone: String,
    pub(crate) replace_after: Duration,
    /// The latest known copy of the node registry.
    pub(crate) registry: RwLock<Arc<Registry>>,
    /// Notified when [`Self::registry`] changes.
    pub(crate) registry_changed: tokio::sync::Notify,
    pub(crate) shard_map: SharedShardMap,
    routes: Routes,
    keyring: Arc<Keyring>,
    raft_config: Arc<openraft::Config>,
    retention: Retention,
    snapshots: Arc<SnapshotThrottle>,
    identity: Arc<Identity>,
    pub(crate) peer_pool: Arc<PeerPool>,
    pub(crate) leader_streams: LeaderStreams,
    hosted: RwLock<BTreeMap<ShardId, HostedReplica>>,
    /// Serializes opening, so that a shard never gets two replica ids on this node.
    open_lock: tokio::sync::Mutex<()>,
    disk_space: Arc<DiskSpace>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) settings_check: SettingsCheck,
    gate: Mutex<Gate>,
    public_id: Option<ClusterId>,
    critical: CriticalTasks,
    verifier: BatchVerifier,
    records: Arc<RecordCache>,
    failpoints: LinkFailpoints,
    /// Shards whose replica is down.
    failed_shards: Mutex<BTreeMap<ShardId, Fault>>,
    pub(crate) gateways: Arc<Subscribers>,
    remote_watchers: RemoteWatchers,
    observer: ObserverSlot,
    /// One permit for each backup that the node may take at once.
    pub(crate) backups: Arc<tokio::sync::Semaphore>,
    pub(crate) backup_sessions: crate::backup::sessions::Sessions,
    /// Becomes true at shutdown, to end long-lived streams.
    pub(crate) stopping: watch::Sender<bool>,
    /// Set permanently once the cluster was recovered without this data directory.
    pub(crate) fenced: watch::Sender<bool>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

struct HostedReplica {
    replica: Arc<Replica>,
    /// The replica's background tasks. They end only by a panic.
    tasks: JoinHandle<()>,
}

impl Replicas {
    /// Opens the stored replicas. An empty node gets its replicas by bootstrapping or joining a cluster.
    // Boxed because an `async fn` is compiled in the crate that polls it, which would recompile openraft there.
    #[inline(never)]
    pub fn start(options: Options) -> BoxFuture<'static, Result<Arc<Self>, Error>> {
        Box::pin(Self::assemble(options))
    }

    async fn assemble(options: Options) -> Result<Arc<Self>, Error> {
        crate::metrics::describe();
        let raft_config = raft_config(options.timings)?;
        let (engine, supports) = (options.engine.as_ref(), options.build.supports);
        shared_settings::check_data_dir(engine, &options.name, (&options.settings, &options.map), supports)?;
        let identity = Arc::new(Identity::load((engine, &options.log_writer), &options.name, &options.env).await?);
        let (verifier, verifier_task) = BatchVerifier::start(&options.critical);
        let disk_space = Arc::<DiskSpace>::default();
        let shard_map = SharedShardMap::new(options.map);
        let keyring = Keyring::new(options.vault, shard_map.latest());
        let own = (options.build, options.settings);
        let addresses = DirectAddresses::new(options.direct_address, &options.peer_cache.addresses);
        let reports =
            Reports::new(identity.clone(), own, disk_space.clone(), keyring.clone(), addresses, shard_map.clone());
        let reports = Arc::new(reports);
        let peer_pool = Arc::new(PeerPool::new(&reports, &options.net, &options.critical, options.timings));
        options.seed_peers.iter().for_each(|(name, address)| peer_pool.upsert(name, std::slice::from_ref(address)));
        let replicas = Arc::new(Self {
            engine: options.engine,
            log_writer: options.log_writer,
            env: options.env,
            seed_peers: options.seed_peers,
            bootstrap_window: BootstrapWindow::new(options.bootstrap_window, options.manual_bootstrap),
            address: options.address,
            region: options.region,
            zone: options.zone,
            replace_after: options.replace_after,
            registry: RwLock::default(),
            registry_changed: tokio::sync::Notify::new(),
            routes: Routes::default(),
            keyring,
            shard_map,
            raft_config,
            retention: Retention::new(options.snapshot_every),
            snapshots: Arc::new(SnapshotThrottle::new(options.snapshot_rate)),
            identity,
            peer_pool,
            leader_streams: LeaderStreams::new(options.timings),
            hosted: RwLock::default(),
            open_lock: tokio::sync::Mutex::default(),
            disk_space,
            reports,
            settings_check: SettingsCheck::default(),
            gate: Mutex::new(Gate::new(options.peer_cache.cut_off_shards, options.timings)),
            public_id: options.public_id,
            critical: options.critical,
            verifier,
            records: Arc::default(),
            failpoints: LinkFailpoints::new(options.failpoints),
            failed_shards: Mutex::default(),
            gateways: Arc::default(),
            remote_watchers: RemoteWatchers::default(),
            observer: Arc::default(),
            backups: Arc::new(tokio::sync::Semaphore::new(crate::backup::CONCURRENT_MAX)),
            backup_sessions: Default::default(),
            stopping: watch::Sender::new(false),
            fenced: watch::Sender::new(false),
            tasks: Mutex::new(vec![verifier_task]),
        });
        if !replicas.identity.incarnations().is_fenced() {
            replicas.open_all_stored().await?;
            // Without the assignments, the node would create a replica of every shard.
            registry::load_local(&replicas);
        }
        replicas.start_tasks(options.timings);
        replicas.spawn("splitter", crate::cluster::splitter::run(replicas.clone(), options.split_above));
        Ok(replicas)
    }

    fn start_tasks(self: &Arc<Self>, timings: Timings) {
        self.spawn("fencing", fencing::run(self.clone()));
        self.spawn("node registry", registry::run(self.clone()));
        self.spawn("bootstrap", bootstrap::run(self.clone()));
        let host = self.clone();
        let tick_all = move |quiet_ticks| {
            for replica in host.all() {
                let leads = replica.is_leader();
                replica.election_timer.tick(&replica.raft, leads, quiet_ticks);
                if leads {
                    replica.record_leader_age();
                }
            }
        };
        self.spawn("heartbeats", election::run(timings, tick_all));
        self.spawn("replica supervisor", supervisor::run(self.clone()));
        self.spawn("remote changes", changes::run(self.clone()));
        self.spawn("region keys", region_keys::run(self.clone(), self.keyring.clone()));
        self.spawn("balancer", balancer::run(self.clone()));
        self.spawn("shard map", forwarding::follow_maps(self.clone()));
        self.spawn("shared settings", shared_settings::run(self.clone()));
    }

    /// Opens stored replicas in shard order. Each may hold a newer shard map that lists more of them.
    async fn open_all_stored(self: &Arc<Self>) -> Result<(), Error> {
        let mut opened = None;
        while let Some((shard, _)) =
            self.shard_map.latest().hosted().into_iter().find(|(shard, _)| Some(*shard) > opened)
        {
            opened = Some(shard);
            self.open_if_stored(shard).await?;
        }
        Ok(())
    }

    /// Opens the shard's replica if it is only on disk. If that fails, the supervisor retries it.
    pub(crate) async fn open_if_stored(self: &Arc<Self>, shard: ShardId) -> Result<(), Error> {
        if !self.is_running_or_failed(shard) && self.stored_id(shard)?.is_some() {
            match self.open(shard).await {
                Ok(_) | Err(Error::Fenced | Error::ShardRemoved) => {}
                Err(error) => self.record_error(shard, &error),
            }
        }
        Ok(())
    }

    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().push(self.critical.spawn(name, task));
    }

    /// The gRPC service to mount on the node listener.
    pub fn peer_service(self: &Arc<Self>) -> PeerServer<PeerService> {
        PeerServer::new(PeerService::new(self.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// This node as it appears in a Raft membership.
    pub(crate) fn member(&self) -> Member {
        Member { node_id: self.identity.node_id, region: self.region.0, name: self.identity.name.clone() }
    }

    /// Completes once the node learns that the cluster was recovered without it. No replica runs after that.
    pub async fn fenced(&self) {
        let _ = self.fenced.subscribe().wait_for(|fenced| *fenced).await;
    }

    pub fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    fn id_for_devices(&self) -> Option<ClusterId> {
        self.identity.cluster().map(|generated| self.public_id.unwrap_or(generated))
    }

    pub(crate) fn registry(&self) -> Arc<Registry> {
        self.registry.read().clone()
    }

    pub fn replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        self.hosted.read().get(&shard).map(|hosted| hosted.replica.clone())
    }

    pub(crate) fn directory_replica(&self) -> Option<Arc<Replica>> {
        self.replica(*self.shard_map.latest().directory.first()?)
    }

    /// All replicas running on this node, ordered by shard id.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        self.hosted.read().values().map(|hosted| hosted.replica.clone()).collect()
    }

    #[cfg(kindred_mutants)]
    fn mutant_reused_id(&self, shard: ShardId) -> Option<u64> {
        let name = self.identity.name.as_bytes();
        let hash = kindred_core::crypto::canonical::sha256(&[name, &shard.0.to_be_bytes()]);
        let id = hash.0.first_chunk().map(|head| u64::from_be_bytes(*head));
        id.filter(|_| kindred_core::mutants::is("replica-id-reused"))
    }

    fn stored_id(&self, shard: ShardId) -> Result<Option<u64>, Error> {
        read_meta(self.engine.as_ref(), shard, MetaKey::Replica)
    }

    /// Returns the local replica of the shard, creating it with a new random id if needed.
    pub(crate) async fn open(self: &Arc<Self>, shard: ShardId) -> Result<Arc<Replica>, Error> {
        let _guard = self.open_lock.lock().await;
        if let Some(replica) = self.replica(shard) {
            return Ok(replica);
        }
        if self.identity.incarnations().is_fenced() {
            return Err(Error::Fenced);
        }
        let Some(cluster) = self.id_for_devices() else {
            return Err(Error::Raft("this node has no cluster yet".into()));
        };
        let (_, home) =
            self.shard_map.latest().hosted().into_iter().find(|(id, _)| *id == shard).ok_or(Error::ShardRemoved)?;
        let id = match self.stored_id(shard)? {
            Some(id) => id,
            None => {
                let id = random_id(&self.env);
                #[cfg(kindred_mutants)]
                let id = self.mutant_reused_id(shard).unwrap_or(id);
                self.log_writer.write(vec![put_meta(shard, MetaKey::Replica, &id)]).await?;
                id
            }
        };
        self.check_verdict(shard, id)?;
        let region = home.unwrap_or(RegionIndex(0));
        let health: Arc<Health> = Arc::default();
        let context = || StorageContext {
            engine: self.engine.clone(),
            log_writer: self.log_writer.clone(),
            env: self.env.clone(),
            health: health.clone(),
            records: self.records.clone(),
            failpoints: self.failpoints.clone(),
            shard_map: self.shard_map.clone(),
            observer: self.observer.clone(),
        };
        let state = Arc::new(State::open(context(), shard, region)?);
        let log = LogStore::open(context(), shard)?;
        self.reports.add_replica(id, &log, &state)?;
        let parts = ReplicaParts {
            id,
            home,
            cluster,
            keyring: self.keyring.clone(),
            env: self.env.clone(),
            log: log.clone(),
            state,
            identity: self.identity.clone(),
            disk_space: self.disk_space.clone(),
            verifier: self.verifier.clone(),
        };
        let network = Network::new(self.peer_pool.clone(), self.snapshots.clone(), shard.0);
        let started = Replica::start(parts, self.raft_config.clone(), network).await;
        // openraft reads the log at startup and reports corruption only as text.
        let classify = |error: Error| if health.is_corrupt() { Error::Corrupt(error.to_string()) } else { error };
        let replica = Arc::new(started.map_err(classify)?);
        self.reports.on_started(&replica);
        let tasks = tokio::spawn(run_replica_tasks(replica.clone(), log, self.clone()));
        self.hosted.write().insert(shard, HostedReplica { replica: replica.clone(), tasks });
        tracing::info!(shard = shard.0, replica = id, "replica started");
        Ok(replica)
    }

    /// Stops a replica. Any of its tasks that still run can no longer write.
    async fn close(&self, shard: ShardId) {
        let hosted = self.hosted.write().remove(&shard);
        self.reports.remove_replica(shard);
        if let Some(hosted) = hosted {
            hosted.replica.state.retire();
            hosted.tasks.abort();
            hosted.replica.stop().await;
        }
    }

    /// Stops all replicas, including one that is being opened.
    pub(crate) async fn close_all(&self) {
        let _guard = self.open_lock.lock().await;
        for replica in self.all() {
            self.close(replica.shard()).await;
        }
    }

    /// Deletes a replica's data and id.
    async fn discard(&self, shard: ShardId) -> Result<(), Error> {
        self.close(shard).await;
        let (first, _) = keys::state_range(shard, 0);
        let (_, last) = keys::state_range(shard, u32::MAX);
        let mut batch: Batch = vec![
            Write::DeleteRange(Column::State, first, last),
            Write::DeleteRange(Column::Log, keys::log(shard, 0), keys::log_end(shard)),
        ];
        // Delete the id in the same batch, so that leftover data is never opened under any id.
        batch.extend(MetaKey::ALL.map(|key| Write::Delete(Column::Meta, keys::meta(shard, key))));
        // The log writer orders this after everything that the old replica queued.
        self.log_writer.write(batch).await?;
        Ok(())
    }

    pub fn status(&self) -> Vec<ReplicaStatus> {
        self.all().iter().map(|replica| status(replica)).collect()
    }

    /// Stops campaigning, transfers leadership of every shard that this node leads, and ends peer streams.
    pub async fn transfer_leadership(&self) {
        let replicas = self.all();
        futures::future::join_all(
            replicas.iter().map(|replica| replica.step_down(&self.peer_pool, LEADER_TRANSFER_TIMEOUT)),
        )
        .await;
        self.stopping.send_replace(true);
    }

    pub async fn shutdown(&self) {
        self.stopping.send_replace(true);
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        let hosted = std::mem::take(&mut *self.hosted.write());
        for (shard, hosted) in &hosted {
            self.reports.remove_replica(*shard);
            hosted.tasks.abort();
            hosted.replica.stop().await;
        }
        self.peer_pool.stop();
    }
}

async fn run_replica_tasks(replica: Arc<Replica>, log: LogStore, replicas: Arc<Replicas>) {
    tokio::join!(
        leader::run(replica.clone(), replicas.clone()),
        membership::run(replica.clone(), replicas.clone()),
        purge::run(replica.clone(), log, (replicas.peer_pool.clone(), replicas.snapshots.clone()), replicas.retention),
        slot_migration::run(replica.clone(), replicas),
        checksum::run(replica.state.clone()),
    );
}

/// Builds the openraft configuration. docs/design/replication.md explains each deviation from the defaults.
fn raft_config(timings: Timings) -> Result<Arc<openraft::Config>, Error> {
    let config = openraft::Config {
        cluster_name: "kindred".into(),
        // The node sends heartbeats itself. openraft uses this value as their timeout.
        heartbeat_interval: timings.heartbeat_timeout_ms(),
        election_timeout_min: timings.election_min_ms,
        election_timeout_max: timings.election_max_ms,
        enable_pre_vote: Some(true),
        // A restarted leader has no monotonic base for shard time, so it must be elected again.
        enable_leader_restore: Some(false),
        // A leader that can send but not receive must not block elections indefinitely.
        quorum_loss_probe_interval: Some(2 * timings.election_max_ms),
        // openraft counts only entries, so `purge::run` starts all snapshots and purges.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 64,
        ..openraft::Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| Error::Timings(error.to_string()))
}

fn status(replica: &Replica) -> ReplicaStatus {
    let metrics = replica.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    ReplicaStatus {
        shard: replica.shard(),
        leader: replica.leader(),
        term: metrics.current_term,
        applied_index: replica.state.applied_index(),
        replica: replica.id,
        voters: membership.voter_ids().filter_map(|id| Some(membership.get_node(&id)?.name.clone())).collect(),
        entries_applied: replica.state.entries_applied(),
    }
}
