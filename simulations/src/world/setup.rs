//! Configuration of a world: topology, network and Raft settings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kindred_core::cluster::shard_map::ShardMap;
use kindred_node::vault::Keks;
use kindred_node::{EventOptions, JoinMode, RaftOptions};
use kindred_wire::caller::Role;
use rand::RngExt as _;
use serde::{Deserialize, Serialize};

use crate::clock;

pub const REGION_NAMES: [&str; 9] =
    ["amsterdam", "boston", "chennai", "dublin", "edmonton", "fukuoka", "geneva", "helsinki", "istanbul"];
/// The most regions that a run adds. Each is another Raft group to simulate.
pub const ADDED_REGIONS_MAX: usize = 2;
pub const GATEWAY_PORT: u16 = 7400;
pub const NODE_PORT: u16 = 7401;

/// The simulated network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Network {
    /// gRPC over HTTP/2 and simulated TCP. Exercises every production layer.
    Tonic,
    /// Passes whole messages. Faster, and supports per-message faults.
    #[default]
    Messages,
}

impl Network {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tonic => "tonic",
            Self::Messages => "messages",
        }
    }
}

impl std::str::FromStr for Network {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        [Self::Tonic, Self::Messages]
            .into_iter()
            .find(|network| network.as_str() == name)
            .ok_or_else(|| format!("unknown network `{name}`; expected tonic or messages"))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct RaftSettings {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    pub snapshot_every_entries: u64,
}

impl Default for RaftSettings {
    fn default() -> Self {
        Self { heartbeat_ms: 75, election_min_ms: 250, election_max_ms: 500, snapshot_every_entries: 1_000 }
    }
}

impl RaftSettings {
    /// Switches to the WAN timings of `docs/reference/configuration.md`. The defaults suit a single region.
    #[must_use]
    pub fn with_wan_timings(self) -> Self {
        Self { heartbeat_ms: 300, election_min_ms: 1_500, election_max_ms: 2_500, ..self }
    }

    /// Picks one of the two documented sets of timings: WAN for 80% of the seeds.
    #[must_use]
    pub fn with_documented_timings(self, seed: u64) -> Self {
        if clock::rng(seed, TIMINGS_RNG_STREAM).random_bool(0.2) { self } else { self.with_wan_timings() }
    }

    /// Picks a random snapshot interval and, for 25% of the seeds, nonstandard timings.
    #[must_use]
    pub fn randomized(self, seed: u64) -> Self {
        let mut rng = clock::rng(seed, SETTINGS_RNG_STREAM);
        let snapshot_every_entries = [4, 16, 64, 256, 1_000][rng.random_range(0..5)];
        let heartbeat_ms = [50, 100, 150, 250, 500][rng.random_range(0..5)];
        let election_min_ms = heartbeat_ms * rng.random_range(3..6);
        match rng.random_bool(0.25) {
            true => {
                Self { heartbeat_ms, election_min_ms, election_max_ms: election_min_ms * 2, snapshot_every_entries }
            }
            false => Self { snapshot_every_entries, ..self },
        }
    }

    pub(crate) fn raft(&self) -> RaftOptions {
        let Self { heartbeat_ms, election_min_ms, election_max_ms, snapshot_every_entries } = *self;
        RaftOptions { heartbeat_ms, election_min_ms, election_max_ms, snapshot_every_entries }
    }
}

/// Random streams of the simulator itself, far above those of processes and clients.
const SETTINGS_RNG_STREAM: u64 = 1 << 40;
const TIMINGS_RNG_STREAM: u64 = (1 << 40) + 3;
pub(crate) const NETWORK_RNG_STREAM: u64 = (1 << 40) + 1;
pub(crate) const FAULT_RNG_STREAM: u64 = (1 << 40) + 2;
pub(crate) const SHAPE_RNG_STREAM: u64 = (1 << 40) + 4;
pub(crate) const FEATURE_RNG_STREAM: u64 = (1 << 40) + 5;
pub(crate) const DISK_RNG_STREAM: u64 = 1 << 41;

#[derive(Clone, Debug, PartialEq)]
pub struct Setup {
    pub seed: u64,
    pub network: Network,
    /// Number of regions, 1 to 9.
    pub regions: usize,
    /// Number of nodes, 1 to 27, assigned to the regions round-robin.
    pub nodes: usize,
    /// Whether the last node is in the first region that the run adds.
    pub has_new_region_node: bool,
    /// How many nodes bootstrap the cluster; `None` means all. The others are added explicitly.
    pub bootstrap_nodes: Option<usize>,
    /// `cluster.peers` of the next node to start.
    pub peers: BTreeSet<usize>,
    /// How long after the start of the run a cluster may be bootstrapped.
    pub bootstrap_window: Duration,
    /// Downtime after which a node's voters are replaced.
    pub replace_after: Duration,
    /// A shard with more bytes is split. `None` turns that off.
    pub split_above: Option<u64>,
    pub reuses_deleted_ids: bool,
    pub join: JoinMode,
    pub event_retention: Duration,
    /// Bytes per second of all snapshots that a node sends.
    pub snapshot_rate: u64,
    /// Number of shards in each region, not counting the metadata shard.
    pub shards_per_region: u32,
    /// Simulated time after which `World::step` fails.
    pub time_limit: Duration,
    pub raft_settings: RaftSettings,
    /// Per node, the regions whose secret keys it can decrypt. A node without an entry can decrypt all.
    pub key_regions: BTreeMap<usize, Vec<usize>>,
    /// The role that nodes grant to every client.
    pub client_role: Role,
    pub admission: kindred_admission::Config,
}

impl Setup {
    /// Three nodes in three regions with one shard each, and a time limit of 120 s.
    pub fn new(seed: u64, network: Network) -> Self {
        Self {
            seed,
            network,
            regions: 3,
            nodes: 3,
            has_new_region_node: false,
            bootstrap_nodes: None,
            peers: BTreeSet::new(),
            bootstrap_window: Duration::from_secs(24 * 3_600),
            replace_after: Duration::from_secs(600),
            split_above: None,
            reuses_deleted_ids: false,
            join: JoinMode::Off,
            event_retention: EventOptions::default().retention,
            snapshot_rate: 32 << 20,
            shards_per_region: 1,
            time_limit: Duration::from_secs(120),
            raft_settings: RaftSettings::default(),
            key_regions: BTreeMap::new(),
            client_role: Role::Operator,
            admission: kindred_admission::Config::default(),
        }
    }

    pub fn region_names(&self) -> Vec<String> {
        REGION_NAMES.iter().take(self.regions.clamp(1, REGION_NAMES.len())).map(|name| (*name).to_owned()).collect()
    }

    pub fn region(&self, node: usize) -> &'static str {
        let initial = self.regions.clamp(1, REGION_NAMES.len());
        REGION_NAMES[if self.is_in_new_region(node) { initial } else { node % initial }]
    }

    fn is_in_new_region(&self, node: usize) -> bool {
        self.has_new_region_node && node + 1 == self.nodes
    }

    /// The initial map according to the node's configuration, which must list the node's own region.
    pub(crate) fn configured_map(&self, node: usize) -> ShardMap {
        let mut regions = self.region_names();
        regions.extend(self.is_in_new_region(node).then(|| self.region(node).to_owned()));
        ShardMap::initial(&regions, self.shards_per_region)
    }

    pub fn name(&self, node: usize) -> String {
        format!("{}-{}", self.region(node), node / self.regions.max(1))
    }

    /// How many nodes bootstrap the cluster. They have the lowest indexes.
    pub fn bootstrap_nodes(&self) -> usize {
        self.bootstrap_nodes.unwrap_or(self.nodes).min(self.nodes)
    }

    /// The node's availability zone. Every region has three.
    pub fn zone(&self, node: usize) -> &'static str {
        ["a", "b", "c"][node / self.regions.max(1) % 3]
    }

    /// The node's address for peers.
    pub fn address(&self, node: usize) -> String {
        format!("{}:{NODE_PORT}", self.name(node))
    }

    /// The node's address for gateways.
    pub fn gateway(&self, node: usize) -> String {
        format!("{}:{GATEWAY_PORT}", self.name(node))
    }

    pub fn map(&self) -> ShardMap {
        ShardMap::initial(&self.region_names(), self.shards_per_region)
    }

    /// The node's key-encryption keys, one per region. A misconfigured node lacks that of its own region.
    pub(crate) fn keks(&self, node: usize, is_misconfigured: bool) -> Keks {
        let has = |region: &usize| {
            self.key_regions.get(&node).is_none_or(|regions| regions.contains(region))
                && !(is_misconfigured && REGION_NAMES[*region] == self.region(node))
        };
        let regions = 0..REGION_NAMES.len().min(self.regions + ADDED_REGIONS_MAX);
        let keks: Vec<_> = regions.filter(has).map(|region| (region, [region as u8 + 1; 32])).collect();
        Keks::new(keks.iter().map(|(region, kek)| (REGION_NAMES[*region], kek)))
    }
}
