//! The report that a node attaches to handshakes and pings: its build, its settings and its replicas' positions.
//!
//! Peers remember how far each replica's log has reached, and return that in the next handshake. A replica that finds
//! its log shorter was restored from an older copy. It may have forgotten votes and acknowledged entries, so it is
//! rebuilt under a new id. A conflict on a heartbeat shows such a loss too, but not on a former leader or after a
//! change of leader. The handshake comes before any vote.
//!
//! **Invariant:** a replica id never serves again once its log is known to have gone backwards (I26).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::{Build, ClusterVersion};
use kindred_core::id::ShardId;
use kindred_wire::shards::{ArchiveReport, NodeInfo};
use parking_lot::RwLock;
use prost::Message as _;
use tokio::time::Instant;

use crate::identity::Identity;
use crate::identity::hello::Hello;
use crate::transport::direct_addresses::DirectAddresses;
use crate::transport::frames::proto::{NodeReport, ReplicaReport};

/// A peer's report, decoded.
#[derive(Clone)]
pub(crate) struct PeerReport {
    pub(crate) info: NodeInfo,
    pub(crate) replicas: Vec<ReplicaReport>,
    pub(crate) map_epoch: u64,
    pub(crate) key_regions: Vec<String>,
    remembered: Vec<ReplicaReport>,
    direct_address: String,
    relayed_addresses: BTreeMap<String, String>,
    /// The node that a handshake is meant for; empty if the sender does not say.
    pub(crate) recipient: String,
}

impl PeerReport {
    /// Decodes the `report` field of a frame.
    pub(crate) fn decode(report: &Bytes) -> Option<Self> {
        let report = NodeReport::decode(report.clone()).ok()?;
        let supports = ClusterVersion(report.supported_version);
        let build = Build { version: report.version, commit: report.commit, supports };
        let info = NodeInfo {
            build,
            cluster_version: ClusterVersion(report.cluster_version),
            settings: Settings(report.settings),
            is_short_of_disk: report.is_short_of_disk,
            has_wrong_keys: report.has_wrong_keys,
            is_crash_looping: report.is_crash_looping,
            archive: ArchiveReport {
                id: report.archive_id,
                lag_ms: report.archive_lag_ms,
                is_working: report.is_archive_working,
                problem: report.archive_problem,
            },
        };
        Some(Self {
            info,
            replicas: report.replicas,
            map_epoch: report.map_epoch,
            key_regions: report.key_regions,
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

    pub(crate) fn get(&self, shard: ShardId) -> Option<&ReplicaReport> {
        self.0.get(&shard.0)
    }

    pub(crate) fn to_vec(&self) -> Vec<ReplicaReport> {
        self.0.values().copied().collect()
    }
}

/// The parts of a node's report that the layers above the transport know.
pub(crate) trait ReportSource: Send + Sync {
    fn is_short_of_disk(&self) -> bool;
    fn has_wrong_keys(&self) -> bool;
    fn archive(&self) -> ArchiveReport;
    fn map_epoch(&self) -> u64;
    /// Takes the map with which the cluster was created, where the configuration lists more or fewer regions.
    fn correct_initial_map(&self, initial: ShardMap);
    /// The open replicas, ordered by shard.
    fn replicas(&self) -> Vec<ReplicaReport>;
    /// Marks for a rebuild every replica whose log is shorter than a peer remembers.
    fn check_positions(&self, remembered: &[ReplicaReport]);
}

/// Builds this node's reports and checks those of its peers.
pub struct Reports {
    pub(crate) identity: Arc<Identity>,
    pub(crate) build: Build,
    /// The configured settings, but with the cluster's initial regions once those are known.
    pub(crate) settings: RwLock<Settings>,
    pub(crate) key_regions: Vec<String>,
    pub(crate) direct_addresses: DirectAddresses,
    pub(crate) source: Arc<dyn ReportSource>,
    /// Until then, the node counts as crash-looping.
    pub(crate) probation_end: Instant,
}

impl Reports {
    pub(crate) fn settings(&self) -> Settings {
        self.settings.read().clone()
    }

    /// Adopts the regions with which the cluster was created. The configuration may list more or fewer.
    pub(crate) fn adopt_regions(&self, recorded: &Settings) {
        let mut settings = self.settings.write();
        let adopted = settings.clone().with_regions_of(recorded);
        if adopted != *settings
            && let Some(initial) = adopted.initial_map()
        {
            self.source.correct_initial_map(initial);
            *settings = adopted;
        }
    }

    /// Until its data directory records the regions, a node takes them from an accepted peer whose directory does.
    pub(crate) fn adopt_regions_of(&self, peer: &NodeInfo) {
        if !records_settings(self.identity.recorded_version()) && records_settings(peer.cluster_version) {
            self.adopt_regions(&peer.settings);
        }
    }

    /// Describes a fixed setting on which this node and the peer differ, unless the handshake resolves it.
    pub(crate) fn settings_conflict(&self, name: &str, peer: &NodeInfo) -> Option<String> {
        let one_adopts = records_settings(self.identity.recorded_version()) != records_settings(peer.cluster_version);
        let own = if one_adopts { self.settings().with_regions_of(&peer.settings) } else { self.settings() };
        own.conflict(&peer.settings).map(|conflict| conflict.describe("on this node", &format!("on node {name}")))
    }

    pub(crate) fn info(&self) -> NodeInfo {
        NodeInfo {
            build: self.build.clone(),
            cluster_version: self.identity.recorded_version(),
            settings: self.settings(),
            is_short_of_disk: self.source.is_short_of_disk(),
            has_wrong_keys: self.source.has_wrong_keys(),
            is_crash_looping: Instant::now() < self.probation_end,
            archive: self.source.archive(),
        }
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
        let NodeInfo { build, cluster_version, settings, is_short_of_disk, has_wrong_keys, is_crash_looping, archive } =
            self.info();
        NodeReport {
            version: build.version,
            commit: build.commit,
            supported_version: build.supports.0,
            cluster_version: cluster_version.0,
            settings: settings.0,
            is_short_of_disk,
            has_wrong_keys,
            is_crash_looping,
            archive_id: archive.id,
            archive_lag_ms: archive.lag_ms,
            is_archive_working: archive.is_working,
            archive_problem: archive.problem,
            map_epoch: self.source.map_epoch(),
            key_regions: self.key_regions.clone(),
            replicas: self.source.replicas(),
            ..NodeReport::default()
        }
    }

    /// Takes in the handshake of an accepted peer.
    pub(crate) fn on_handshake(&self, hello: &Hello, peer: &PeerReport) {
        self.adopt_regions_of(&peer.info);
        self.identity.observe_version(hello, peer.info.cluster_version);
        self.source.check_positions(&peer.remembered);
        self.direct_addresses.observe(&hello.name, &peer.direct_address, &peer.relayed_addresses);
    }

    /// Why a peer's binary cannot take part in this node's cluster, if it cannot.
    pub(crate) fn too_old_reason(&self, name: &str, peer: &NodeInfo) -> Option<String> {
        let needed = self.identity.cluster_version();
        (peer.build.supports < needed).then(|| {
            format!("the binary of node {name} is too old: it does not support cluster version {needed}; upgrade it")
        })
    }

    /// Why this node must not exchange anything with the peer, if it must not.
    pub(crate) fn conflict_reason(&self, name: &str, peer: &NodeInfo) -> Option<String> {
        self.settings_conflict(name, peer).or_else(|| self.too_old_reason(name, peer))
    }
}

/// Whether the peer's cluster, if it has one, is known to have reached the previous cluster version. A peer of the last
/// release may still be in an older one, whose members would apply this node's entries differently.
pub(crate) fn is_in_window(peer: &NodeInfo) -> bool {
    peer.cluster_version >= ClusterVersion::PREVIOUS || peer.build.supports > ClusterVersion::PREVIOUS
}

fn records_settings(version: ClusterVersion) -> bool {
    version >= ClusterVersion::PREVIOUS
}
