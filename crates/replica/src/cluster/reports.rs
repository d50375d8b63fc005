//! The report that a node attaches to handshakes and pings: its build, its settings and its replicas' positions.
//!
//! Peers remember how far each replica's log has reached, and return that in the next handshake. A replica that finds
//! its log shorter was restored from an older copy. It may have forgotten votes and acknowledged entries, so it is
//! rebuilt under a new id.
//!
//! **Invariant:** a replica id never serves again once its log is known to have gone backwards (I26).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::version::{Build, ClusterVersion};
use kindred_core::id::ShardId;
use kindred_wire::shards::NodeInfo;
use parking_lot::Mutex;
use prost::Message as _;

use crate::cluster::identity::Identity;
use crate::error::Error;
use crate::host::disk_space::DiskSpace;
use crate::host::region_keys::Keyring;
use crate::raft::log_store::LogStore;
use crate::replica::Replica;
use crate::state::State;
use crate::state::shard_map::SharedShardMap;
use crate::transport::direct_addresses::DirectAddresses;
use crate::transport::frames::proto::{NodeReport, ReplicaReport};

/// A peer's report, decoded.
#[derive(Clone)]
pub(crate) struct PeerReport {
    pub(crate) info: NodeInfo,
    pub(crate) replicas: Vec<ReplicaReport>,
    pub(crate) map_epoch: u64,
    remembered: Vec<ReplicaReport>,
    direct_address: String,
    relayed_addresses: BTreeMap<String, String>,
    /// The node that a handshake is meant for; empty if the sender does not say.
    pub(crate) recipient: String,
}

impl PeerReport {
    /// Decodes the `report` field of a frame, which the first release leaves empty.
    pub(crate) fn decode(report: &Bytes) -> Option<Self> {
        let is_first_release = report.is_empty();
        let report = NodeReport::decode(report.clone()).ok()?;
        let supports = ClusterVersion(report.supported_version);
        let build = Build { version: report.version, commit: report.commit, supports };
        let info = NodeInfo {
            build: if is_first_release { Build::first_release() } else { build },
            cluster_version: ClusterVersion(report.cluster_version).max(ClusterVersion::INITIAL),
            settings: Settings(report.settings),
            is_short_of_disk: report.is_short_of_disk,
            has_wrong_keys: report.has_wrong_keys,
        };
        Some(Self {
            info,
            replicas: report.replicas,
            map_epoch: report.map_epoch,
            remembered: report.remembered,
            direct_address: report.direct_address,
            relayed_addresses: report.relayed_addresses,
            recipient: report.recipient,
        })
    }
}

/// The highest durable index that each replica of one node has reported, by shard.
#[derive(Default)]
pub(crate) struct LogPositions(BTreeMap<u32, ReplicaReport>);

impl LogPositions {
    /// Keeps the higher index for a known replica. A new replica of a shard replaces the earlier one.
    pub(crate) fn observe(&mut self, reports: &[ReplicaReport]) {
        for &ReplicaReport { shard, replica, durable_index, .. } in reports {
            let known = self.0.get(&shard).filter(|known| known.replica == replica);
            let durable_index = durable_index.max(known.map_or(0, |known| known.durable_index));
            self.0.insert(shard, ReplicaReport { shard, replica, durable_index, ..ReplicaReport::default() });
        }
    }

    pub(crate) fn to_vec(&self) -> Vec<ReplicaReport> {
        self.0.values().copied().collect()
    }
}

/// Builds this node's reports and checks those of its peers.
pub struct Reports {
    pub(crate) identity: Arc<Identity>,
    build: Build,
    settings: Settings,
    disk_space: Arc<DiskSpace>,
    keyring: Arc<Keyring>,
    pub(crate) direct_addresses: DirectAddresses,
    shard_map: SharedShardMap,
    replicas: Mutex<Replicas>,
}

#[derive(Default)]
struct Replicas {
    open: BTreeMap<ShardId, LocalReplica>,
    /// What peers remember, for replicas that are opened after the handshake.
    remembered: LogPositions,
}

struct LocalReplica {
    id: u64,
    log: LogStore,
    state: Arc<State>,
    /// Empty until the replica has started.
    running: Weak<Replica>,
}

impl Reports {
    pub(crate) fn new(
        identity: Arc<Identity>,
        (build, settings): (Build, Settings),
        disk_space: Arc<DiskSpace>,
        keyring: Arc<Keyring>,
        direct_addresses: DirectAddresses,
        shard_map: SharedShardMap,
    ) -> Self {
        Self { identity, build, settings, disk_space, keyring, direct_addresses, shard_map, replicas: Mutex::default() }
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn info(&self) -> NodeInfo {
        NodeInfo {
            build: self.build.clone(),
            cluster_version: self.identity.cluster_version(),
            settings: self.settings.clone(),
            is_short_of_disk: self.disk_space.is_low(),
            has_wrong_keys: self.keyring.undecryptable_reason().is_some(),
        }
    }

    /// Includes a replica in the reports. Fails if a peer has seen its log longer than it is now.
    pub(crate) fn add_replica(&self, id: u64, log: &LogStore, state: &Arc<State>) -> Result<(), Error> {
        let (replica, mut replicas) =
            (LocalReplica { id, log: log.clone(), state: state.clone(), running: Weak::new() }, self.replicas.lock());
        replicas.remembered.0.get(&state.shard.0).map_or(Ok(()), |remembered| replica.check_position(remembered))?;
        replicas.open.insert(state.shard, replica);
        Ok(())
    }

    /// Includes the leadership of an added replica in the reports.
    pub(crate) fn on_started(&self, replica: &Arc<Replica>) {
        if let Some(local) = self.replicas.lock().open.get_mut(&replica.shard()) {
            local.running = Arc::downgrade(replica);
        }
    }

    pub(crate) fn remove_replica(&self, shard: ShardId) {
        self.replicas.lock().open.remove(&shard);
    }

    /// Encodes this node's report for a ping response or a refused handshake.
    pub(crate) fn encode(&self) -> Bytes {
        self.report().encode_to_vec().into()
    }

    /// Encodes this node's report for a handshake with `recipient`. `remembered` are that node's own positions.
    pub(crate) fn encode_handshake(&self, recipient: &str, remembered: Vec<ReplicaReport>) -> Bytes {
        let others = self.direct_addresses.first_hand().into_iter().filter(|(name, _)| name != recipient);
        let report = NodeReport {
            remembered,
            direct_address: self.direct_addresses.local(),
            relayed_addresses: others.map(|(name, address)| (name, address.to_string())).collect(),
            recipient: recipient.to_owned(),
            ..self.report()
        };
        report.encode_to_vec().into()
    }

    fn report(&self) -> NodeReport {
        let NodeInfo { build, cluster_version, settings, is_short_of_disk, has_wrong_keys } = self.info();
        NodeReport {
            version: build.version,
            commit: build.commit,
            supported_version: build.supports.0,
            cluster_version: cluster_version.0,
            settings: settings.0,
            is_short_of_disk,
            has_wrong_keys,
            map_epoch: self.shard_map.latest().epoch,
            replicas: self.replicas.lock().open.values().map(LocalReplica::report).collect(),
            ..NodeReport::default()
        }
    }

    /// Takes in the handshake of the accepted peer `name`.
    pub(crate) fn on_handshake(&self, name: &str, peer: &PeerReport) {
        self.check_positions(peer);
        self.direct_addresses.observe(name, &peer.direct_address, &peer.relayed_addresses);
    }

    /// Marks for a rebuild every replica whose log is shorter than the peer remembers.
    fn check_positions(&self, peer: &PeerReport) {
        let mut replicas = self.replicas.lock();
        replicas.remembered.observe(&peer.remembered);
        for remembered in &peer.remembered {
            if let Some(replica) = replicas.open.get(&ShardId(remembered.shard))
                && let Err(error) = replica.check_position(remembered)
            {
                replica.state.health().record_error(&error);
            }
        }
    }

    /// Why a peer's binary cannot take part in this node's cluster, if it cannot.
    pub(crate) fn too_old_reason(&self, name: &str, peer: &NodeInfo) -> Option<String> {
        let (supported, needed) = (peer.build.supports, self.identity.cluster_version());
        (supported < needed).then(|| {
            format!(
                "the binary of node {name} is too old: it supports cluster version {supported}, but the cluster has \
                 version {needed}; upgrade it"
            )
        })
    }

    /// Why this node must not exchange anything with the peer, if it must not.
    pub(crate) fn conflict_reason(&self, name: &str, peer: &NodeInfo) -> Option<String> {
        let conflict = self.settings.conflict(&peer.settings);
        let conflict = conflict.map(|conflict| conflict.describe("on this node", &format!("on node {name}")));
        conflict.or_else(|| self.too_old_reason(name, peer))
    }
}

impl LocalReplica {
    fn report(&self) -> ReplicaReport {
        let (checksum, running) = (self.state.checksums.latest(), self.running.upgrade());
        ReplicaReport {
            has_leader: running.as_ref().is_some_and(|replica| replica.has_live_leader()),
            is_readable: running.as_ref().is_some_and(|replica| replica.is_readable()),
            has_suspensions: self.state.has_suspensions(),
            state_bytes: self.state.bytes().unwrap_or(0),
            is_leader: running.is_some_and(|replica| replica.is_leader()),
            shard: self.state.shard.0,
            replica: self.id,
            durable_index: self.log.durable_commit_index(),
            checksum_index: checksum.map_or(0, |checksum| checksum.index),
            checksum: checksum.map_or(0, |checksum| checksum.value),
        }
    }

    fn check_position(&self, remembered: &ReplicaReport) -> Result<(), Error> {
        // After a snapshot, the state can be ahead of the log.
        let last = self.log.last_index().max(self.state.applied_index());
        let is_behind = remembered.replica == self.id && last < remembered.durable_index;
        if is_behind { log_went_backwards(remembered.durable_index) } else { Ok(()) }
    }
}

/// The error for a replica that no longer has the entry at `index`, although it once had it on disk.
pub(crate) fn log_went_backwards(index: u64) -> Result<(), Error> {
    #[cfg(kindred_mutants)]
    if kindred_core::mutants::is("older-copy-accepted") {
        return Ok(());
    }
    Err(Error::Diverged(format!(
        "its log has gone backwards and lacks entry {index}, which it had stored; the data directory was restored from \
         an older copy, or the disk lost writes"
    )))
}
