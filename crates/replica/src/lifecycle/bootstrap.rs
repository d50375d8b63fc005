//! Bootstraps a new cluster or joins an existing one. An empty node joins the cluster that its peers belong to, whether
//! or not they know the node.
//!
//! **Invariant:** only the node with the lowest name in `cluster.peers` bootstraps, and only after every configured
//! peer has reported that it is empty. It persists the cluster id before sending it, so it can resume after a crash. If
//! its data directory is lost midway, the peers belong to a cluster that never formed; they hold no data, and the
//! operator wipes them.
//!
//! If every node in `cluster.peers` loses its data while other members survive, the empty nodes could bootstrap a
//! second cluster. Waiting cannot rule that out, because the survivors may be partitioned or start later. Two rules
//! guard against it.
//!
//! **Invariant:** bootstrap is allowed only for [`INIT_VALIDITY`] after an operator's request ([`BootstrapWindow`]). A
//! wiped node has the same configuration and key file as a new one, so neither can carry that permission, and the
//! request is held only in memory. A node starts with the window open only if it has used up a
//! one-time permit, or its cluster is disposable.
//!
//! Members probe silent peers more often than [`BOOTSTRAP_DELAY`], and an empty node joins the cluster that probes it.
//! This second rule limits the harm of a mistaken request, and depends on the network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kindred_core::cluster::renewal::RenewalInterval;
use kindred_core::cluster::settings::{FIXED, IN_MEMORY, RENEWAL_INTERVAL, UNSCANNED_TICKETS};
use kindred_core::env::Env;
use kindred_core::id::{ClusterId, ShardId};
use kindred_core::mutant;
use kindred_store::log_writer::LogWriter;
use kindred_wire::pb::admin::v1::{BootstrapState, InitReply};
use kindred_wire::shards::NodeInfo;
use openraft::errors::{InitializeError, RaftError};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::base::codec::{Compact, Malformed, compact_struct};
use crate::base::types::Member;
use crate::error::Error;
use crate::host::node::LocalNode;
use crate::identity::hello::Hello;
use crate::identity::{ClusterIdentity, DataFormat, Identity};
use crate::lifecycle::Lifecycle;
use crate::lifecycle::shard_sync::ShardSync;
use crate::state::shard_map::SharedShardMap;
use crate::transport::client::{CallError, PROBE_AFTER, PROBE_TIMEOUT, PeerConnection, PeerPool};
use crate::transport::frames::{Failure, Frame, Kind, PeerError};
use crate::transport::reports::{Reports, is_in_window};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum uptime before bootstrap, long enough for an existing cluster to probe this node.
const BOOTSTRAP_DELAY: Duration = Duration::from_millis(1_500);
const _: () = assert!(
    PROBE_AFTER.as_millis() + PROBE_INTERVAL.as_millis() + PROBE_TIMEOUT.as_millis() < BOOTSTRAP_DELAY.as_millis()
);
const _: () = assert!(PROBE_INTERVAL.as_millis() + 2 * PROBE_TIMEOUT.as_millis() < BOOTSTRAP_DELAY.as_millis());
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an operator's request allows bootstrap. `kindred ctl init` repeats it for as long as it runs.
const INIT_VALIDITY: Duration = Duration::from_secs(3);

/// The period in which this node may bootstrap a cluster, and the latest reason why it is not in one yet.
pub(crate) struct BootstrapWindow {
    started: Instant,
    /// How long after `started` the window is open without a request.
    duration: Duration,
    requested_at: Mutex<Option<Instant>>,
    blocked_reason: Mutex<String>,
}

impl BootstrapWindow {
    pub(crate) fn new(duration: Duration) -> Self {
        let blocked_reason = Mutex::new("the node has just started".into());
        Self { started: Instant::now(), duration, requested_at: Mutex::default(), blocked_reason }
    }

    fn is_open(&self) -> bool {
        mutant! { if crate::mutants::bootstraps_at_any_time() { return true } }
        let is_requested = self.requested_at.lock().is_some_and(|at| at.elapsed() < INIT_VALIDITY);
        is_requested || self.started.elapsed() < self.duration
    }

    /// Opens the window for [`INIT_VALIDITY`].
    pub(crate) fn request(&self) {
        *self.requested_at.lock() = Some(Instant::now());
    }

    pub(crate) fn blocked_reason(&self) -> String {
        self.blocked_reason.lock().clone()
    }

    /// Records why the node has no cluster yet. Returns true if the reason changed.
    fn set_blocked_reason(&self, reason: String) -> bool {
        let mut current = self.blocked_reason.lock();
        let changed = *current != reason;
        *current = reason;
        changed
    }
}

/// Forms or joins a cluster, and answers the node that forms one.
pub(crate) struct Bootstrap {
    pub(crate) log_writer: LogWriter,
    pub(crate) env: Env,
    pub(crate) identity: Arc<Identity>,
    pub(crate) node: Arc<LocalNode>,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) reports: Arc<Reports>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    /// The configured peer addresses by node name. The lowest name is that of the node that bootstraps.
    pub(crate) seed_peers: BTreeMap<String, String>,
    pub(crate) window: BootstrapWindow,
}

impl Bootstrap {
    /// Gets the node into a cluster, then keeps each of its replicas a member of its shard.
    pub(crate) async fn run(self: Arc<Self>, sync: Arc<ShardSync>) {
        loop {
            let identity = self.identity.cluster_identity();
            let step = match identity {
                ClusterIdentity { cluster: Some(_), bootstrapping: false } => break,
                ClusterIdentity { cluster: Some(cluster), bootstrapping: true } => {
                    self.initialize_cluster(cluster).await
                }
                ClusterIdentity { cluster: None, .. } => self.find_cluster().await,
            };
            if let Err(error) = step {
                if self.window.set_blocked_reason(error.to_string()) {
                    tracing::info!(reason = %error, "waiting to bootstrap or join a cluster");
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
        tokio::join!(sync.run(), self.probe_silent_peers());
    }

    /// Probes silent peers, so that a wiped one rejoins before a request can make it start a second cluster.
    async fn probe_silent_peers(&self) {
        loop {
            sleep(PROBE_INTERVAL).await;
            self.peers.probe_silent_peers().await;
        }
    }

    /// Joins a peer's cluster, or starts a new one if all peers are empty and this is the bootstrap node.
    async fn find_cluster(&self) -> Result<(), BootstrapBlocked> {
        let writer = &self.log_writer;
        let mut empty = 0;
        let mut failed = None;
        for peer in self.peers.all() {
            // Ask again: the hello from connection time may be stale.
            let hello = match call_peer(&peer, Kind::Ping, Bytes::new()).await {
                Ok(response) => {
                    Hello::decode(response).map_err(|_| BootstrapBlocked::Malformed(peer.name().to_owned()))?
                }
                Err(error) => {
                    failed = Some(error);
                    continue;
                }
            };
            if hello.incarnations.is_fenced() {
                failed = Some(Error::Fenced.into());
                continue;
            }
            if hello.cluster.is_some() {
                let info = peer.info().ok_or_else(|| lost_connection(&peer))?;
                match self.join_cluster_of(&hello, &info).await {
                    Err(error @ Error::ClusterTooOld(_)) => failed = Some(error.into()),
                    result => return Ok(result?),
                }
                continue;
            }
            empty += 1;
        }
        if let Some(error) = failed {
            let reasons = self.peers.disconnected_reasons();
            return Err(if reasons.is_empty() { error } else { BootstrapBlocked::Disconnected(reasons.join("; ")) });
        }
        let name = &self.identity.name;
        let peers = &self.seed_peers;
        match peers.keys().next() {
            Some(bootstrap_node) if bootstrap_node == name => {}
            Some(bootstrap_node) if peers.contains_key(name) => {
                return Err(BootstrapBlocked::NotBootstrapNode(bootstrap_node.clone()));
            }
            _ => return Err(BootstrapBlocked::NotListed),
        }
        if empty + 1 != peers.len() {
            return Err(BootstrapBlocked::UnlistedPeers);
        }
        if self.window.started.elapsed() < BOOTSTRAP_DELAY {
            return Err(BootstrapBlocked::TooEarly);
        }
        let window = &self.window;
        if !window.is_open() {
            return Err(BootstrapBlocked::AwaitingInit);
        }
        let cluster = ClusterId(self.env.random());
        self.identity.set_cluster(writer, ClusterIdentity { cluster: Some(cluster), bootstrapping: true }).await?;
        window.set_blocked_reason("creating the shards of the new cluster".into());
        tracing::info!(%cluster, "bootstrapping a new cluster");
        Ok(())
    }

    /// Has every node create its replicas, then initializes each Raft group with them.
    async fn initialize_cluster(&self, cluster: ClusterId) -> Result<(), BootstrapBlocked> {
        let mut members: BTreeMap<u32, BTreeMap<u64, Member>> = BTreeMap::new();
        let mut add = |ids: ReplicaIds, member: Member| {
            for (shard, replica) in ids.0 {
                members.entry(shard).or_default().insert(replica, member.clone());
            }
        };
        for peer in self.peers.all() {
            let response = call_peer(&peer, Kind::Form, cluster.encode()).await?;
            let formed =
                FormResponse::decode(response).map_err(|_| BootstrapBlocked::Malformed(peer.name().to_owned()))?;
            add(formed.ids, formed.member);
        }
        add(self.open_all().await?, self.node.member());
        self.start_finalized().await?;
        for (shard, members) in members {
            let replica = self.lifecycle.open(ShardId(shard)).await?;
            match replica.raft.initialize(members).await {
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(error) => return Err(Error::Raft(error.to_string()).into()),
            }
        }
        let formed = ClusterIdentity { cluster: Some(cluster), bootstrapping: false };
        Ok(self.identity.set_cluster(&self.log_writer, formed).await?)
    }

    /// Gives a new cluster the highest version that all its nodes support. [`crate::cluster::shared_settings`] copies
    /// it from this data directory to the node registry, and from there to the other nodes. The long renewal interval
    /// takes the same way to the registry.
    async fn start_finalized(&self) -> Result<(), BootstrapBlocked> {
        let own = self.reports.info();
        let mut version = own.build.supports;
        for peer in self.peers.all() {
            version = version.min(peer.info().ok_or_else(|| lost_connection(&peer))?.build.supports);
        }
        mutant!(let version = crate::mutants::ignore_peer_versions(version, own.build.supports));
        let settings =
            own.settings.only(&FIXED).with(RENEWAL_INTERVAL, RenewalInterval::MAX).with(UNSCANNED_TICKETS, IN_MEMORY);
        let format = DataFormat { version, settings };
        Ok(self.identity.raise_format(&self.log_writer, format).await?)
    }

    async fn open_all(&self) -> Result<ReplicaIds, Error> {
        let mut ids = BTreeMap::new();
        for (shard, _) in self.shard_map.latest().shards() {
            ids.insert(shard.0, self.lifecycle.open(shard).await?.id);
        }
        Ok(ReplicaIds(ids))
    }

    pub(crate) fn progress(&self) -> InitReply {
        let reason = self.window.blocked_reason();
        let state = match self.identity.cluster_identity() {
            ClusterIdentity { cluster: Some(_), bootstrapping: false } => BootstrapState::Formed,
            ClusterIdentity { cluster: Some(_), bootstrapping: true } => BootstrapState::Forming,
            _ if reason == BootstrapBlocked::AwaitingInit.to_string() => BootstrapState::AwaitingInit,
            _ => BootstrapState::Waiting,
        };
        InitReply {
            state: state.into(),
            node: self.identity.name.clone(),
            bootstrap_node: self.seed_peers.keys().next().cloned().unwrap_or_default(),
            waiting_for: if state == BootstrapState::Formed { String::new() } else { reason },
        }
    }

    /// If this node is empty and the peer has a cluster, joins it.
    pub(crate) async fn join_cluster_of(&self, peer: &Hello, info: &NodeInfo) -> Result<(), Error> {
        let Some(cluster) = peer.cluster.filter(|_| self.identity.cluster().is_none()) else { return Ok(()) };
        if !is_in_window(info) {
            return Err(Error::ClusterTooOld(peer.name.clone()));
        }
        self.identity.join(&self.log_writer, peer).await?;
        tracing::info!(%cluster, "joining the cluster of node {}", peer.name);
        Ok(())
    }

    /// A caller of the last release would also accept older binaries, to which this node does not connect.
    fn may_be_formed_by(&self, caller: &str) -> bool {
        let Some(info) = self.peers.get(caller).and_then(|peer| peer.info()) else { return false };
        is_in_window(&info) || self.peers.all().iter().all(|peer| peer.info().is_some())
    }

    /// Handles FORM: joins the cluster and creates a replica of every shard.
    pub(crate) async fn serve_form(&self, caller: &str, payload: Bytes) -> Result<Bytes, PeerError> {
        if self.identity.cluster().is_none() && !self.may_be_formed_by(caller) {
            return Err(Failure::Unavailable.into());
        }
        let cluster = ClusterId::decode(payload)?;
        let to = ClusterIdentity { cluster: Some(cluster), bootstrapping: false };
        self.identity.set_cluster(&self.log_writer, to).await.map_err(|_| Failure::Refused)?;
        match self.open_all().await {
            Ok(ids) => Ok(FormResponse { member: self.node.member(), ids }.encode()),
            Err(error) => {
                tracing::error!(%error, "cannot open the replicas of the new cluster");
                Err(Failure::Unavailable.into())
            }
        }
    }
}

/// Why this node cannot bootstrap or join a cluster yet.
#[derive(Debug, thiserror::Error)]
enum BootstrapBlocked {
    #[error("node {0}: {1}")]
    Peer(String, CallError),
    /// The text names the peers that are not connected, and why.
    #[error("{0}")]
    Disconnected(String),
    #[error("node {0} sent a malformed response")]
    Malformed(String),
    #[error("some empty peers are not listed in cluster.peers")]
    UnlistedPeers,
    #[error("waiting for {0} to bootstrap the cluster once all peers are up and empty; see its /readyz")]
    NotBootstrapNode(String),
    #[error("this node is not in cluster.peers, and no node in it belongs to a cluster yet")]
    NotListed,
    #[error("delaying bootstrap in case an existing cluster contacts this node")]
    TooEarly,
    #[error(
        "all nodes in cluster.peers are empty. To create a new cluster, run `kindred ctl init` against this node. If \
         they have lost an existing cluster, add a running member to cluster.peers or restore a backup instead"
    )]
    AwaitingInit,
    #[error(transparent)]
    Replica(#[from] Error),
}

fn lost_connection(peer: &PeerConnection) -> BootstrapBlocked {
    BootstrapBlocked::Peer(peer.name().to_owned(), CallError::ConnectionLost)
}

async fn call_peer(peer: &Arc<PeerConnection>, kind: Kind, payload: Bytes) -> Result<Bytes, BootstrapBlocked> {
    let response = peer.call(Frame::to_node(kind, payload), RPC_TIMEOUT).await;
    response.map_err(|error| match peer.disconnected_reason() {
        Some(reason) => BootstrapBlocked::Disconnected(reason),
        None => BootstrapBlocked::Peer(peer.name().to_owned(), error),
    })
}

/// A node's replica ids by shard.
pub(crate) struct ReplicaIds(pub(crate) BTreeMap<u32, u64>);

impl Compact for ReplicaIds {
    fn write_to(&self, out: &mut BytesMut) {
        u32::try_from(self.0.len()).unwrap_or(u32::MAX).write_to(out);
        for (shard, replica) in &self.0 {
            shard.write_to(out);
            replica.write_to(out);
        }
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        (0..u32::read_from(input)?)
            .map(|_| Ok((u32::read_from(input)?, u64::read_from(input)?)))
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

pub(crate) struct FormResponse {
    pub(crate) member: Member,
    pub(crate) ids: ReplicaIds,
}

compact_struct!(FormResponse: member, ids);
