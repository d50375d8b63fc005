//! Hosts all replicas of a node: starts, supervises and rebuilds them, and routes requests to any shard.

mod asked;
pub(crate) mod following;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use kindred_core::env::Env;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::map::ShardMap;
use kindred_core::registry::Registry;
use kindred_store::engine::{Batch, Column, Engine, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::log_writer::LogWriter;
use kindred_wire::gateways::Gateways;
use kindred_wire::net::Net;
use kindred_wire::shards::{BoxFuture, Points};
use kindred_wire::signing::Vault;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::cache::Records;
use crate::codec::Compact as _;
use crate::error::Error;
use crate::forming::Youth;
use crate::frames::proto::peer_server::PeerServer;
use crate::frames::{Frame, Kind, MESSAGE_BYTES_MAX};
use crate::health::Health;
use crate::identity::{Identity, random_id};
use crate::link::Links;
use crate::log_store::{LogStore, put_meta, read_meta};
use crate::maps::Maps;
use crate::network::Network;
use crate::peer::PeerService;
use crate::points::LinkPoints;
use crate::region_keys::Keyring;
use crate::replica::{Parts, Replica};
use crate::state::{Opening, State};
use crate::types::Member;
use crate::verifier::Verifier;

const ASK_WITHIN: Duration = Duration::from_secs(3);
/// Log entries kept behind a snapshot for slightly lagging followers.
const LOG_KEPT_ENTRIES: u64 = 1_024;
/// Writes are refused below this much free space, which leaves room for votes and leadership transfers.
const FREE_BYTES_MIN: u64 = 256 << 20;
const HAND_OVER_WITHIN: Duration = Duration::from_secs(2);
/// How often the supervisor checks replica health and free space.
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(500);

/// Dependencies and configuration of [`Replicas`].
pub struct Options {
    pub engine: Arc<dyn Engine>,
    /// Must write to `engine`.
    pub log_writer: LogWriter,
    pub env: Env,
    pub net: Arc<dyn Net>,
    /// Peer addresses by node name. The listed nodes bootstrap a new cluster; an unlisted node joins it.
    pub book: BTreeMap<String, String>,
    /// How long after start the node may bootstrap a cluster. After that, or if zero, it can only join one.
    pub founds_for: Duration,
    pub name: String,
    /// Advertised peer address.
    pub address: String,
    pub region: RegionIndex,
    /// Empty if the node has no zone.
    pub zone: String,
    /// A voter that is unreachable for this long is replaced.
    pub replace_after: Duration,
    /// The initial shard map.
    pub map: ShardMap,
    pub timings: Timings,
    /// Log entries between snapshots.
    pub snapshot_every: u64,
    pub points: Arc<dyn Points>,
    /// Generates and decrypts the secret keys of the regions whose shards this node may lead.
    pub vault: Arc<dyn Vault>,
}

/// Heartbeat interval and election timeout range.
#[derive(Debug, Clone, Copy)]
pub struct Timings {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
}

/// Status of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub shard: ShardId,
    /// Name of the leader's node, if known.
    pub leader: Option<String>,
    pub term: u64,
    pub applied_index: u64,
    pub replica: u64,
    /// Node names of the voters.
    pub voters: Vec<String>,
    /// Since the process started.
    pub entries_applied: u64,
}

/// The replicas of one node.
pub struct Replicas {
    engine: Arc<dyn Engine>,
    pub(crate) log_writer: LogWriter,
    env: Env,
    pub(crate) book: BTreeMap<String, String>,
    pub(crate) youth: Youth,
    pub(crate) address: String,
    region: RegionIndex,
    pub(crate) zone: String,
    pub(crate) replace_after: Duration,
    /// Latest copy from the local replica of the directory shard.
    registry: RwLock<Arc<Registry>>,
    pub(crate) maps: Maps,
    keyring: Arc<Keyring>,
    config: Arc<openraft::Config>,
    identity: Arc<Identity>,
    pub(crate) links: Arc<Links>,
    hosted: RwLock<BTreeMap<ShardId, Hosted>>,
    /// Serializes opening, so that a shard never gets two replica ids on this node.
    opening: tokio::sync::Mutex<()>,
    full: Arc<AtomicBool>,
    verifier: Verifier,
    records: Arc<Records>,
    points: LinkPoints,
    /// Shards whose replica is down. The value is true if its data is corrupt.
    broken: Mutex<BTreeMap<ShardId, bool>>,
    pub(crate) gateways: Arc<Gateways>,
    stopping: watch::Sender<bool>,
    /// Set permanently once the cluster was recovered without this data directory.
    pub(crate) left_behind: watch::Sender<bool>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

struct Hosted {
    replica: Arc<Replica>,
    duties: JoinHandle<()>,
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
        let config = config(options.timings, options.snapshot_every)?;
        let identity = Arc::new(
            Identity::load((options.engine.as_ref(), &options.log_writer), &options.name, &options.env).await?,
        );
        let (verifier, verifying) = Verifier::start();
        let links = Arc::new(Links::start(&identity, &options.net, &options.book));
        let maps = Maps::new(options.map);
        let keyring = Keyring::new(options.vault, maps.latest());
        let replicas = Arc::new(Self {
            engine: options.engine,
            log_writer: options.log_writer,
            env: options.env,
            book: options.book,
            youth: Youth::new(options.founds_for),
            address: options.address,
            region: options.region,
            zone: options.zone,
            replace_after: options.replace_after,
            registry: RwLock::default(),
            keyring: keyring.clone(),
            maps,
            config,
            identity,
            links,
            hosted: RwLock::default(),
            opening: tokio::sync::Mutex::default(),
            full: Arc::default(),
            verifier,
            records: Arc::default(),
            points: LinkPoints::new(options.points),
            broken: Mutex::default(),
            gateways: Arc::default(),
            stopping: watch::Sender::new(false),
            left_behind: watch::Sender::new(false),
            tasks: Mutex::new(vec![verifying]),
        });
        if !replicas.identity.lineage().is_over() {
            replicas.open_stored().await?;
        }
        replicas.spawn(crate::lineage::guard(replicas.clone()));
        replicas.spawn(crate::registry::follow(replicas.clone()));
        replicas.spawn(crate::forming::run(replicas.clone()));
        replicas.spawn(crate::pulse::run(replicas.clone(), options.timings));
        replicas.spawn(supervise(replicas.clone()));
        replicas.spawn(crate::region_keys::keep(replicas.clone(), keyring));
        Ok(replicas)
    }

    /// Opens stored replicas in shard order. Each may hold a newer shard map that lists more of them.
    async fn open_stored(self: &Arc<Self>) -> Result<(), Error> {
        let mut opened = None;
        while let Some((shard, _)) = self.maps.latest().hosted().into_iter().find(|(shard, _)| Some(*shard) > opened) {
            opened = Some(shard);
            // One failed shard does not fail the node; the supervisor retries it.
            if self.stored_id(shard)?.is_some()
                && let Err(error) = self.open(shard).await
            {
                self.failed(shard, &error);
            }
        }
        Ok(())
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().push(tokio::spawn(task));
    }

    /// The gRPC service to mount on the node listener.
    pub fn peer_service(self: &Arc<Self>) -> PeerServer<PeerService> {
        PeerServer::new(PeerService::new(self.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    pub(crate) fn env(&self) -> &Env {
        &self.env
    }

    /// This node as it appears in a Raft membership.
    pub(crate) fn member(&self) -> Member {
        Member { node_id: self.identity.node_id, region: self.region.0, name: self.identity.name.clone() }
    }

    /// Becomes true at shutdown, to end long-lived streams.
    pub(crate) fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    /// Completes once the node learns that the cluster was recovered without it. No replica runs after that.
    pub async fn left_behind(&self) {
        let mut told = self.left_behind.subscribe();
        let _ = told.wait_for(|is_so| *is_so).await;
    }

    pub fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// The latest known node registry.
    pub(crate) fn registry(&self) -> Arc<Registry> {
        self.registry.read().clone()
    }

    pub(crate) fn registry_mut(&self) -> RwLockWriteGuard<'_, Arc<Registry>> {
        self.registry.write()
    }

    pub fn replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        let hosted = self.hosted.read();
        hosted.get(&shard).map(|hosted| hosted.replica.clone())
    }

    /// Ordered by shard.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        let hosted = self.hosted.read();
        hosted.values().map(|hosted| hosted.replica.clone()).collect()
    }

    /// Shards whose local replica holds suspensions.
    pub(crate) fn suspending_shards(&self) -> Vec<ShardId> {
        let hosted = self.hosted.read();
        hosted.iter().filter(|(_, hosted)| hosted.replica.state.suspends()).map(|(shard, _)| *shard).collect()
    }

    #[cfg(kindred_mutants)]
    fn id_by_mistake(&self, shard: ShardId) -> Option<u64> {
        let name = self.identity.name.as_bytes();
        let hash = kindred_core::canonical::sha256(&[name, &shard.0.to_be_bytes()]);
        let id = hash.0.first_chunk().map(|head| u64::from_be_bytes(*head));
        id.filter(|_| kindred_core::mutants::is("replica-id-reused"))
    }

    fn stored_id(&self, shard: ShardId) -> Result<Option<u64>, Error> {
        read_meta(self.engine.as_ref(), shard, MetaKey::Replica)
    }

    /// Returns the local replica of the shard, creating it with a new random id if needed.
    pub(crate) async fn open(self: &Arc<Self>, shard: ShardId) -> Result<Arc<Replica>, Error> {
        let _opening = self.opening.lock().await;
        if let Some(replica) = self.replica(shard) {
            return Ok(replica);
        }
        if self.identity.lineage().is_over() {
            return Err(Error::Over);
        }
        let Some(cluster) = self.identity.cluster() else { return Err(Error::Raft("this node has no cluster yet".into())) };
        let (_, home) = self.maps.latest().hosted().into_iter().find(|(id, _)| *id == shard).ok_or(Error::Removed)?;
        let id = match self.stored_id(shard)? {
            Some(id) => id,
            None => {
                let id = random_id(&self.env);
                #[cfg(kindred_mutants)]
                let id = self.id_by_mistake(shard).unwrap_or(id);
                self.log_writer.write(vec![put_meta(shard, MetaKey::Replica, &id)]).await?;
                id
            }
        };
        let region = home.unwrap_or(RegionIndex(0));
        let health: Arc<Health> = Arc::default();
        let opening = || Opening {
            engine: self.engine.clone(),
            log_writer: self.log_writer.clone(),
            env: self.env.clone(),
            health: health.clone(),
            records: self.records.clone(),
            points: self.points.clone(),
            maps: self.maps.clone(),
        };
        let state = Arc::new(State::open(opening(), shard, region)?);
        let parts = Parts {
            id,
            home,
            cluster,
            keyring: self.keyring.clone(),
            env: self.env.clone(),
            log: LogStore::open(opening(), shard)?,
            state,
            full: self.full.clone(),
            verifier: self.verifier.clone(),
        };
        let network = Network { links: self.links.clone(), shard: shard.0, raft: Arc::default() };
        let started = Replica::start(parts, self.config.clone(), network).await;
        // openraft reads the log at startup and reports corruption only as text.
        let told = |error: Error| if health.is_damaged() { Error::Damaged(error.to_string()) } else { error };
        let replica = Arc::new(started.map_err(told)?);
        let duties = crate::duties::run(replica.clone(), self.clone());
        let members = crate::members::keep(replica.clone(), self.clone());
        let transfers = crate::transfers::run(replica.clone(), self.clone());
        let duties = tokio::spawn(async move {
            tokio::join!(duties, members, transfers);
        });
        let hosted = Hosted { replica: replica.clone(), duties };
        self.hosted.write().insert(shard, hosted);
        tracing::info!(shard = shard.0, replica = id, "replica started");
        Ok(replica)
    }

    pub(crate) fn is_broken(&self, shard: ShardId) -> bool {
        self.broken.lock().contains_key(&shard)
    }

    /// Records a replica that stopped or could not be opened.
    fn failed(&self, shard: ShardId, error: &Error) {
        tracing::error!(shard = shard.0, %error, "replica failed");
        self.broken.lock().insert(shard, error.is_damage());
    }

    /// Stops a replica. Any of its tasks that still run can no longer write.
    async fn close(&self, shard: ShardId) {
        let hosted = self.hosted.write().remove(&shard);
        if let Some(hosted) = hosted {
            hosted.replica.state.retire();
            hosted.duties.abort();
            hosted.replica.stop().await;
        }
    }

    /// Stops all replicas, including one that is being opened.
    pub(crate) async fn close_all(&self) {
        let _opening = self.opening.lock().await;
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

    pub fn status(&self) -> Vec<Status> {
        self.all().iter().map(|replica| status(replica)).collect()
    }

    /// Stops campaigning, transfers leadership of every shard that this node leads, and ends peer streams.
    pub async fn hand_over(&self) {
        let replicas = self.all();
        futures::future::join_all(replicas.iter().map(|replica| replica.hand_over(&self.links, HAND_OVER_WITHIN)))
            .await;
        self.stopping.send_replace(true);
    }

    /// Stops all replicas and connections.
    pub async fn shutdown(&self) {
        self.stopping.send_replace(true);
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        let hosted = std::mem::take(&mut *self.hosted.write());
        for hosted in hosted.values() {
            hosted.duties.abort();
            hosted.replica.stop().await;
        }
        self.links.stop();
    }
}

/// docs/design/replication.md explains each deviation from openraft's defaults.
fn config(timings: Timings, snapshot_every: u64) -> Result<Arc<openraft::Config>, Error> {
    let config = openraft::Config {
        cluster_name: "kindred".into(),
        heartbeat_interval: timings.heartbeat_ms,
        election_timeout_min: timings.election_min_ms,
        election_timeout_max: timings.election_max_ms,
        enable_pre_vote: Some(true),
        // A restarted leader has no monotonic base for shard time, so it must be elected again.
        enable_leader_restore: Some(false),
        // A leader that can send but not receive must not block elections indefinitely.
        quorum_loss_probe_interval: Some(2 * timings.election_max_ms),
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(snapshot_every),
        max_in_snapshot_log_to_keep: LOG_KEPT_ENTRIES.min(snapshot_every),
        purge_batch_size: 256.min(snapshot_every),
        max_payload_entries: 64,
        ..openraft::Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| Error::Timings(error.to_string()))
}

fn status(replica: &Replica) -> Status {
    let metrics = replica.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    Status {
        shard: replica.shard(),
        leader: replica.leader(),
        term: metrics.current_term,
        applied_index: replica.state.applied_index(),
        replica: replica.id,
        voters: membership.voter_ids().filter_map(|id| Some(membership.get_node(&id)?.name.clone())).collect(),
        entries_applied: replica.state.entries_applied(),
    }
}

/// Monitors free space, and reopens or rebuilds replicas that stopped or are corrupt.
async fn supervise(replicas: Arc<Replicas>) {
    loop {
        tokio::time::sleep(SUPERVISE_INTERVAL).await;
        let full = matches!(replicas.engine.free_bytes(), Ok(Some(bytes)) if bytes < FREE_BYTES_MIN);
        if replicas.full.swap(full, Ordering::Relaxed) != full {
            tracing::warn!(full, "free disk space crossed the threshold below which writes are refused");
        }
        for replica in replicas.all() {
            let damaged = replica.state.health().is_damaged();
            let stopped = replica.stopped();
            if damaged || stopped.is_some() {
                let shard = replica.shard();
                tracing::error!(shard = shard.0, damaged, stopped, "closing failed replica");
                drop(replica);
                replicas.broken.lock().insert(shard, damaged);
                replicas.close(shard).await;
            }
        }
        let broken = replicas.broken.lock().clone();
        for (shard, damaged) in broken {
            match mend(&replicas, shard, damaged).await {
                Ok(()) | Err(Error::Removed) => {
                    replicas.broken.lock().remove(&shard);
                }
                Err(error) => replicas.failed(shard, &error),
            }
        }
    }
}

/// Reopens a replica. A corrupt one is discarded first, but only if the leader confirms a quorum without it.
async fn mend(replicas: &Arc<Replicas>, shard: ShardId, damaged: bool) -> Result<(), Error> {
    if !damaged || replicas.maps.latest().hosted().iter().all(|(id, _)| *id != shard) {
        replicas.open(shard).await?;
        return Ok(());
    }
    if let Some(id) = replicas.stored_id(shard)? {
        let frame = || Frame::request(shard.0, 0, Kind::MayLeave, id.encode());
        let links = replicas.links.all();
        let answers = links.iter().map(|link| link.call(frame(), ASK_WITHIN));
        if !futures::future::join_all(answers).await.iter().any(Result::is_ok) {
            return Err(Error::Damaged(
                "keeping the replica: no leader confirmed a quorum without it".into(),
            ));
        }
    }
    replicas.discard(shard).await?;
    tracing::warn!(shard = shard.0, "discarded corrupt replica; rebuilding it from its peers under a new id");
    metrics::counter!(crate::metrics::REPLICAS_REBUILT).increment(1);
    replicas.open(shard).await?;
    Ok(())
}
