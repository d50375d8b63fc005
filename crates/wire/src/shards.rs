//! The interfaces through which a frontend reaches shards, whether they are local, remote or simulated.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use kindred_core::cluster::instance::Instance;
use kindred_core::cluster::membership::{Member, ShardStatus};
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::{Build, ClusterVersion};
use kindred_core::crypto::signatures::SignedMessage;
use kindred_core::crypto::ticket_keys::TicketKeys;
use kindred_core::id::{AccountId, ClusterId, RegionIndex, ShardId};
use kindred_core::outcome::{Aggregate, CommitResult};
use kindred_core::state_machine::command::{Command, Submission};
use kindred_core::state_machine::query::{Answer, Query};

use crate::pb::admin::v1::{
    HoldBackupReply, HoldBackupRequest, InitReply, OpenBackupReply, ReadBackupReply, ReadBackupRequest, TakeBackupReply,
};
use crate::routing::health::{HealthObserver, HealthReply, HealthRequest};
use crate::routing::subscribers::{AckQuery, AckReport, Subscribers};

/// A boxed future, for use in dyn-compatible traits.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Why a shard did not answer. It never implies anything about a session's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ShardError {
    /// The command was not proposed and had no effect.
    #[error("the shard is unavailable; retry in {retry_after_ms} ms")]
    Unavailable { retry_after_ms: u64 },
    /// The queue is full or the request waited too long. The command was not proposed.
    #[error("the shard is overloaded; retry in {retry_after_ms} ms")]
    Overloaded { retry_after_ms: u64 },
    /// The command may have been committed. A retry with the same request id returns the outcome.
    #[error("the outcome is unknown; retry with the same request id")]
    OutcomeUnknown,
    #[error("the shard's disk is full")]
    DiskFull,
}

/// Whether a leader may hold the command briefly, so that it shares a log entry. Admission control must not take that
/// wait for overload.
pub fn may_linger(command: &Command) -> bool {
    matches!(command, Command::Open { .. } | Command::Scan { .. })
}

/// The messages of a backup. An error is the last item.
pub type BackupMessages = Pin<Box<dyn futures::Stream<Item = Result<TakeBackupReply, tonic::Status>> + Send>>;

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// Served by the leader after a ReadIndex.
    Linearizable,
    /// Served by the nearest replica, which reports its staleness.
    Local,
    /// Like `Local`, but served by the presumed leader, which alone knows the tickets in its memory.
    Leader,
}

/// The answer to a query, and how fresh it is.
#[derive(Debug, Clone, PartialEq)]
pub struct ReadResult {
    /// The shard that answered. It differs from the one queried if the slot has migrated.
    pub shard: ShardId,
    pub answer: Answer,
    /// Time since the replica was last known to be up to date with a leader. 0 for linearizable reads.
    pub age_ms: u64,
    /// The shard's replicated clock at the state that was read.
    pub shard_time_ms: u64,
    /// The last log index applied to the state that was read.
    pub applied_index: u64,
}

/// What a node reports about itself to its peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    pub build: Build,
    /// The cluster version of its data directory.
    pub cluster_version: ClusterVersion,
    /// Its values of the shared settings.
    pub settings: Settings,
    pub is_short_of_disk: bool,
    /// Its key file or its order of regions does not fit the stored region keys.
    pub has_wrong_keys: bool,
    /// It has crashed repeatedly and started only recently.
    pub is_crash_looping: bool,
    pub archive: ArchiveReport,
}

/// How a node's part of the log archive is doing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArchiveReport {
    /// The id of the location; 0 if the node knows of none.
    pub id: u64,
    /// How long the oldest change that the node knows to be missing there has waited.
    pub lag_ms: u64,
    /// Its latest upload has succeeded.
    pub is_working: bool,
    /// Why its latest attempt has failed; empty if it has not.
    pub problem: String,
}

/// What one node knows about the cluster without asking a leader. It may be out of date.
#[derive(Debug, Clone, Default)]
pub struct LocalView {
    pub registry: Arc<Registry>,
    /// This node and the peers that it is connected to, by name.
    pub nodes: BTreeMap<String, NodeInfo>,
    /// The members of each shard. Their lag is unknown, and those on connected nodes count as reachable.
    pub members: BTreeMap<ShardId, Vec<Member>>,
    /// How long this node's write to its log has been in progress.
    pub log_write_time: std::time::Duration,
}

/// Commands and queries for every shard of the cluster, from one node. A request for a slot that has migrated is
/// forwarded to the new owner, and waits briefly if the migration is in progress. Afterwards [`Self::map`] is at least
/// as new as the answer.
pub trait ShardData: Send + Sync + 'static {
    fn map(&self) -> Arc<ShardMap>;
    /// This node's region.
    fn region(&self) -> RegionIndex;
    /// Has the leader verify and propose `submission`, and waits for the result.
    fn submit(&self, shard: ShardId, submission: Submission) -> BoxFuture<'_, Result<CommitResult, ShardError>>;
    fn query(
        &self,
        shard: ShardId,
        query: Query,
        consistency: Consistency,
    ) -> BoxFuture<'_, Result<ReadResult, ShardError>>;
}

/// What this node can do for a request without a call to a leader.
pub trait LocalReplicas: ShardData {
    /// Queries this node's replica without waiting or forwarding. `None` unless that replica has a live leader. The
    /// state is committed, but a newer one may exist.
    fn query_applied(&self, shard: ShardId, query: &Query) -> Option<ReadResult>;
    /// Whether this node answers local reads of the shard from its own replica, and not through another node.
    fn has_replica(&self, shard: ShardId) -> bool;
    /// Whether this node believes that it leads the shard. Two nodes may briefly both do so.
    fn is_leader(&self, shard: ShardId) -> bool;
    /// Completes when `aggregate` may have changed since this call, or after `timeout_ms`. Read again in either case.
    /// Call this before reading, so that no change is missed. A timeout of `u64::MAX` costs no timer.
    fn changed(&self, shard: ShardId, aggregate: Aggregate, timeout_ms: u64) -> BoxFuture<'static, ()>;
    /// The log index up to which [`Self::changed`] has announced the shard's changes. `None` while no replica supplies
    /// them; its futures then complete when one does.
    fn notified_index(&self, shard: ShardId) -> Option<u64>;
    /// The shards that hold suspensions for accounts of other regions, according to the nearest replicas. Cheap to
    /// call.
    fn shards_with_suspensions(&self) -> Vec<ShardId>;
    /// The region's ticket keys. Empty if this node cannot decrypt them or has not loaded them yet.
    fn ticket_keys(&self, region: RegionIndex) -> Arc<TicketKeys>;
    /// Verifies a proof that is about to be submitted. A leader on this node does not verify it again.
    fn verify_proof(&self, proof: SignedMessage) -> BoxFuture<'_, bool>;
}

/// The cluster's identity, version, nodes and leaders, as this node knows them.
pub trait ClusterView: Send + Sync + 'static {
    /// The cluster id that devices sign. `None` until this node has joined a cluster, and while its settings differ
    /// from the cluster's.
    fn cluster(&self) -> Option<ClusterId>;
    /// Tells this cluster from others with the same id. Meaningful only once [`Self::cluster`] is known.
    fn instance(&self) -> Instance;
    /// The cluster version that this node has reached, which decides the commands that it may submit.
    fn cluster_version(&self) -> ClusterVersion;
    /// This node's copy of the registry, which may be out of date. Cheap to call.
    fn registry(&self) -> Arc<Registry>;
    /// How long a change takes to reach [`Self::registry`] on a healthy node.
    fn registry_lag(&self) -> std::time::Duration;
    fn node_name(&self) -> String;
    /// The node that leads the shard. `None` without recent contact with a leader that has a quorum.
    fn leader(&self, shard: ShardId) -> Option<String>;
    /// The bytes of the keys and values in the shard's slots, as last measured. `None` before the first measurement.
    fn shard_bytes(&self, shard: ShardId) -> Option<u64>;
    /// The status of a shard's members as its leader sees them. `None` if the leader does not answer.
    fn shard_status(&self, shard: ShardId) -> BoxFuture<'_, Option<ShardStatus>>;
    fn local_view(&self) -> LocalView;
    /// Whether this node or a connected peer has a key-encryption key for the region.
    fn any_node_has_key(&self, region: &str) -> bool;
}

/// State that each node keeps in memory and shares with its peers: revocation acknowledgements and pairing health.
pub trait PeerExchange: Send + Sync + 'static {
    /// The gateways subscribed to the revocation feed at this node.
    fn subscribers(&self) -> &Arc<Subscribers>;
    /// Names of the other nodes.
    fn peers(&self) -> Vec<String>;
    /// Runs `query` against the revocation subscribers of another node. `None` if that node does not answer.
    fn peer_acks(&self, peer: String, query: AckQuery) -> BoxFuture<'_, Option<AckReport>>;
    /// Passes applied events and peers' health requests to `observer`. Only the first call has an effect.
    fn set_observer(&self, observer: Arc<dyn HealthObserver>);
    /// The other nodes that are not decommissioned, and whether [`Self::peer_health`] can reach each one now.
    fn health_peers(&self) -> BTreeMap<String, bool>;
    /// Sends `request` to another node's observer. `None` if that node does not answer within a second.
    fn peer_health(&self, peer: String, request: HealthRequest) -> BoxFuture<'_, Option<HealthReply>>;
}

/// Operator actions that are not log commands.
pub trait NodeControl: Send + Sync + 'static {
    /// Briefly allows a node with manual bootstrap to form a cluster.
    fn request_bootstrap(&self);
    /// Whether this node belongs to a cluster, and otherwise what it waits for.
    fn bootstrap_status(&self) -> InitReply;
    /// Transfers leadership to the voter on the named node. Returns true once the leader has changed.
    fn transfer_leader(&self, shard: ShardId, to: String) -> BoxFuture<'_, bool>;
    /// Starts a backup of every shard, with all writes that were acknowledged before this call.
    fn backup(&self) -> BoxFuture<'_, Result<BackupMessages, tonic::Status>>;
    /// Like [`Self::backup`], but leaves each shard's snapshot on the node that took it.
    fn open_backup(&self) -> BoxFuture<'_, Result<OpenBackupReply, tonic::Status>>;
    /// Reads a page of such a snapshot, here or on a peer.
    fn read_backup(&self, request: ReadBackupRequest) -> BoxFuture<'_, Result<ReadBackupReply, tonic::Status>>;
    /// Keeps or releases the snapshots of one node.
    fn hold_backup(&self, request: HoldBackupRequest) -> BoxFuture<'_, Result<HoldBackupReply, tonic::Status>>;
}

/// Everything that a node offers its frontend. Code that needs less takes one of the parts.
pub trait Shards: LocalReplicas + ClusterView + PeerExchange + NodeControl {}

impl<T: LocalReplicas + ClusterView + PeerExchange + NodeControl> Shards for T {}

/// Failpoints at which a test can pause the pairing saga.
pub trait FailpointHook: Send + Sync + 'static {
    /// Completes at once unless a test has armed `point` for `account`.
    fn reach(&self, point: &'static str, account: &AccountId, log_index: u64) -> BoxFuture<'static, ()>;

    /// Returns true if any failpoint is armed. Check it first if finding the account for `reach` is expensive.
    fn is_armed(&self) -> bool {
        false
    }
}

/// The production hook: no failpoint is ever armed.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoFailpoints;

impl FailpointHook for NoFailpoints {
    fn reach(&self, _: &'static str, _: &AccountId, _: u64) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}
