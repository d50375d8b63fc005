//! What a node is configured with: the [`Config`] of `kindred serve`, its [`region_keys`] and its [`certificates`],
//! with the commands `kindred config`, `keys` and `certificates`.
//!
//! Flags override environment variables (`KINDRED_NODE__NAME`), which override the TOML file. Unknown keys are errors,
//! so a misspelled limit never silently falls back to its default.

mod account_recovery;
mod address;
mod admission;
mod backend;
pub mod bootstrap_permit;
pub mod certificates;
mod check;
mod events;
#[cfg(test)]
mod fuzz;
mod limits;
mod load;
mod origin;
mod preflight;
pub mod region_keys;
pub mod show;
mod tls;
mod write;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context as _, anyhow};
use kindred_core::id::ClusterId;
use kindred_process::log_filter::{self, LogFilter};
use kindred_process::size;
use serde::{Deserialize, Deserializer, Serialize, de};

pub use self::account_recovery::AccountRecovery;
pub use self::admission::Admission;
pub use self::backend::Backend;
pub use self::check::check_name;
pub use self::events::{Events, Webhook};
pub use self::limits::Limits;
pub use self::load::Overrides;
pub use self::origin::{Entry, Origin};
pub use self::tls::{Mode, Tls};

/// The value that disables a listener, or splits by size.
pub const OFF: &str = "off";
/// Lower bound on `cluster.split_above` and `raft.snapshot_rate`. A smaller number has probably lost its unit.
const SIZE_MIN: u64 = 64 << 10;

/// `kindred config show` lists what this serializes, so no field of any section may be skipped. The first paragraph of
/// each section's and key's comment appears in docs/reference/configuration.md.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// This section names the node, and says where it runs and where it stores its data. It is required.
    pub node: Node,
    /// These are the addresses on which the node listens, each as `host:port` or `[IPv6]:port`. The defaults accept
    /// only local connections, so change them for a cluster on several machines.
    #[serde(default)]
    pub listen: Listen,
    /// This section describes the cluster that the node forms or joins. It is required.
    pub cluster: Cluster,
    /// This section says how `listen.gateway` and `listen.node` encrypt connections and authenticate callers. It is
    /// required, so that no node runs without TLS by accident.
    ///
    /// An `Option` lets [`Config::check`] explain what is missing.
    #[serde(default)]
    pub tls: Option<Tls>,
    /// These keys set claims of the session tokens that the cluster signs. A node that starts with other values than
    /// the cluster's stays unready. To change one, run `kindred ctl setting set`, then restart the nodes with the new
    /// value, one at a time.
    #[serde(default)]
    pub tokens: Tokens,
    /// This section decides what happens to the id of a deleted account. Give every node the same value.
    #[serde(default)]
    pub accounts: Accounts,
    /// An account recovery lets an owner who has lost the primary device make a new phone the primary, by logging in to
    /// your app. Give every node the same value.
    #[serde(default)]
    pub account_recovery: AccountRecovery,
    /// Your app's backend uses the backend API to list and end sessions and to read events. This section sets the API's
    /// keys, TLS and rate limits. `listen.backend` turns the API on.
    #[serde(default)]
    pub backend: Backend,
    /// The cluster records events, such as links and sign-outs, for webhooks and for the backend API's event stream.
    /// Give every node the same values.
    #[serde(default)]
    pub events: Events,
    /// Each `[webhooks.NAME]` section adds an endpoint that receives events as signed POST requests. There can be 16
    /// endpoints, and a name has 1 to 32 characters of `a-z0-9-`. Give every node the same endpoints, because the
    /// sender is whichever node leads the metadata shard.
    #[serde(default)]
    pub webhooks: BTreeMap<String, Webhook>,
    /// These keys limit the connections and calls on the node's gRPC listeners. Devices connect to gateways, which have
    /// limits of their own, so these rarely need to change.
    #[serde(default)]
    pub limits: Limits,
    /// Admission control limits the rate of new pairings, and sheds the least valuable work during an overload. Each
    /// node counts on its own. A rate of `n` per minute also allows a burst of `n`. A rate can be up to 60000000, and 0
    /// turns that limit off.
    #[serde(default)]
    pub admission: Admission,
    /// These keys tune the replication of every shard. Shorter timings replace a failed leader sooner, and longer ones
    /// tolerate a slower network. If `cluster.regions` lists several regions, the default timings are longer, but only
    /// if you set none of the three. Give every node the same timings.
    #[serde(default)]
    pub raft: Raft,
    /// This section decides when the cluster rebuilds a failed node's replicas on other nodes.
    #[serde(default)]
    pub placement: Placement,
    /// This section configures the log, which the node writes to standard error. Metrics are served on
    /// `listen.operations`, and the `OTEL_*` environment variables configure traces.
    #[serde(default)]
    pub telemetry: Telemetry,
    /// This section is for Kindred's own tests. Leave it out in production.
    #[serde(default)]
    pub testing: Testing,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// The node's unique name in the cluster. It must be listed in `cluster.peers`, unless `node.address` is set. The
    /// data directory records the name, so a node cannot be renamed.
    pub name: String,
    /// The `host:port` at which other nodes reach this node's `listen.node`. Set it on a node that joins an existing
    /// cluster. Without it, the node uses its own entry in `cluster.peers`.
    #[serde(default)]
    pub address: Option<String>,
    /// This node's IP address, which other nodes try before they resolve its host name. Set it if the address changes
    /// at each restart, as in Kubernetes, so that they need not wait for DNS.
    ///
    /// They learn it in the handshake. The port is that of `listen.node`.
    #[serde(default)]
    pub ip: Option<IpAddr>,
    /// The region in which the node runs. It must be one of `cluster.regions`.
    pub region: String,
    /// The node's failure domain within its region, such as an availability zone or a rack. Set it so that the cluster
    /// can spread each shard's voters over zones.
    #[serde(default)]
    pub zone: String,
    /// The directory in which the node stores its replicas and their Raft logs. The node creates it if it is missing.
    /// Put it on a persistent disk, and give each node its own.
    pub data_dir: PathBuf,
    /// The number of threads that serve calls and run Raft, up to 1024. With 0, the node starts one per core. Set it if
    /// the node shares its machine with other busy processes.
    #[serde(default, deserialize_with = "integer")]
    pub worker_threads: usize,
}

/// Listen addresses, as `host:port`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Listen {
    /// The address of the gRPC client API, which gateways, sidecars and `kindred ctl` take as `--address`. Browsers and
    /// phones connect to `kindred gateway` instead.
    pub gateway: String,
    /// The address for Raft and other traffic between nodes. Only the other nodes need to reach it.
    pub node: String,
    /// The address for `/livez`, `/readyz`, `/startupz` and `/metrics`, or `off`. It serves plain HTTP without
    /// authentication, so keep it on a private network.
    pub operations: String,
    /// The address that serves the tokens' public keys and status lists, or `off`. Set it if your services verify
    /// tokens with an ordinary JWT library. It serves plain HTTP without authentication; put it behind the TLS proxy
    /// for `tokens.issuer`.
    pub web: String,
    /// The address of the private API for your app's backend, or `off`. It requires `backend.keys`. Port 7404 is the
    /// convention.
    pub backend: String,
    /// The path of a file with up to 16 IP addresses, one per line. `listen.gateway` and `listen.node` also listen on
    /// these, each with its own port. The node rereads the file every second, so it can start on loopback and open to
    /// other machines without a restart. A missing file counts as empty.
    pub hosts_file: Option<PathBuf>,
}

impl Default for Listen {
    fn default() -> Self {
        Self {
            gateway: "127.0.0.1:7400".into(),
            node: "127.0.0.1:7401".into(),
            operations: "127.0.0.1:7402".into(),
            web: OFF.into(),
            backend: OFF.into(),
            hosts_file: None,
        }
    }
}

impl Listen {
    /// The key and address of each enabled listener, in the order in which a node binds them.
    fn enabled(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let optional =
            [("listen.operations", &self.operations), ("listen.web", &self.web), ("listen.backend", &self.backend)];
        let required = [("listen.node", &self.node), ("listen.gateway", &self.gateway)];
        required.into_iter().chain(optional.into_iter().filter(|(_, address)| *address != OFF))
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// The id by which devices know the cluster, as 32 hexadecimal digits. A new cluster normally generates its own.
    /// Set it only if a new cluster will import another's accounts, to the value that `kindred ctl export` prints. It
    /// cannot change after the first start.
    #[serde(default)]
    pub id: Option<String>,
    /// The names of the cluster's regions, up to 64. The nodes of a new cluster need the same names in the same order.
    /// Afterwards, a node's list may be shorter or longer than the cluster's, as long as it begins with the same names.
    /// Appending a name adds no region; `kindred ctl region add` does.
    ///
    /// The order defines the region indexes.
    pub regions: Vec<String>,
    /// A table that maps node names to the `host:port` of their `listen.node`, with up to 256 entries. A new cluster
    /// consists of exactly these nodes, and each of them needs the same table. A node that is not listed joins the
    /// existing cluster, for which at least one listed node must be running.
    pub peers: BTreeMap<String, String>,
    /// The number of shards with which each region starts, from 1 to 100. Keep 1 for up to three nodes, because more
    /// shards on the same nodes cost more CPU. With more nodes, use the number of nodes in a region. The value must be
    /// the same on every node and can never change, but shards can be split later.
    #[serde(default = "default_shards", deserialize_with = "integer")]
    pub shards_per_region: u32,
    /// The size above which the cluster splits a shard in two, at least 64KiB. A smaller shard is copied to another
    /// node sooner. With `off`, size never causes a split.
    #[serde(default = "Cluster::default_split_above")]
    pub split_above: String,
    /// The path of the file from `kindred keys new`, whose keys encrypt the regions' token and ticket keys. Only the
    /// file's owner may have access to it (mode 0600). The node can lead the shards of a region only if the file has
    /// that region's key.
    pub key_encryption_key: PathBuf,
    /// When empty nodes form a new cluster. With `manual`, they wait for `kindred ctl init`. With `window`, they also
    /// do so at their first start, if that uses up the permit of `kindred keys new`. With `auto`, they do so whenever
    /// all of `peers` are empty, also after they have lost their disks, so use it only for a disposable cluster.
    #[serde(default)]
    pub bootstrap: Bootstrap,
}

/// When empty nodes may form a new cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
pub enum Bootstrap {
    /// Like `Manual`, and once with a [permit](crate::bootstrap_permit).
    #[default]
    Window,
    /// Only when an operator runs `kindred ctl init`.
    Manual,
    /// Whenever all peers are empty.
    Auto,
}

impl Config {
    /// How long after its start this node may form a cluster without an operator's request. It uses up the permit, so
    /// call it only when the node really starts.
    pub fn take_bootstrap_window(&self, env: &kindred_core::env::Env) -> std::time::Duration {
        let is_bootstrap_node = self.cluster.peers.keys().next().is_none_or(|first| *first == self.node.name);
        match self.cluster.bootstrap {
            Bootstrap::Window if is_bootstrap_node => {
                crate::bootstrap_permit::take(&self.cluster.key_encryption_key, env)
            }
            Bootstrap::Window | Bootstrap::Manual => std::time::Duration::ZERO,
            Bootstrap::Auto => std::time::Duration::MAX,
        }
    }
}

impl TryFrom<String> for Bootstrap {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.as_str() {
            "window" => Ok(Self::Window),
            "manual" => Ok(Self::Manual),
            "auto" => Ok(Self::Auto),
            _ => Err(format!("invalid value `{text}`, expected `window`, `manual` or `auto`")),
        }
    }
}

impl Cluster {
    pub fn id(&self) -> anyhow::Result<Option<ClusterId>> {
        let parse = |text: &String| {
            let id = kindred_wire::pasted::hex_id(text).map(ClusterId);
            id.with_context(|| format!("cluster.id {text:?} is not a cluster id; use 32 hexadecimal digits"))
        };
        self.id.as_ref().map(parse).transpose()
    }

    pub fn default_split_above() -> String {
        "4GiB".into()
    }

    /// In bytes; `None` if it is off.
    pub fn split_above(&self) -> anyhow::Result<Option<u64>> {
        let bytes = size::parse_or_off(&self.split_above).and_then(|bytes| bytes.map(at_least_minimum).transpose());
        bytes.map_err(|cause| anyhow!("cluster.split_above: {cause}"))
    }
}

fn at_least_minimum(bytes: u64) -> Result<u64, String> {
    if bytes < SIZE_MIN {
        Err(format!("{bytes} bytes is less than the minimum of {}KiB", SIZE_MIN >> 10))
    } else {
        Ok(bytes)
    }
}

fn default_shards() -> u32 {
    1
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Tokens {
    /// The `iss` claim of every token: `https://`, a lowercase host and an optional port, without a path or trailing
    /// slash. Set it to the public URL of `listen.web` if verifiers discover the keys through the issuer. Without it,
    /// the issuer is `https://CLUSTER_ID.kindred.invalid`.
    pub issuer: Option<String>,
    /// Whether tokens name a Token Status List, from which a verifier without the revocation feed can learn that a
    /// session has ended. It requires `tokens.issuer`. First route `/statuslists/` under the issuer to `listen.web`,
    /// because verifiers reject a token whose list they cannot fetch.
    pub status_lists: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Accounts {
    /// Whether the id of a deleted account can be registered again, as a new account. Turn it on if a user who deletes
    /// an account can come back with the same id.
    pub reuse_deleted_ids: bool,
    /// Whether a fresh login can add a companion beside the account's devices: `off`, `approval` or `allowed`. With
    /// `approval`, one of those devices must approve, unless the account is new or awaits a primary. With `allowed`,
    /// whoever steals a login gets a session at once. Give all nodes the same value.
    pub join: Join,
}

/// Whether a login can add a companion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
#[non_exhaustive]
pub enum Join {
    #[default]
    Off,
    Approval,
    Allowed,
}

impl Join {
    pub fn for_node(self) -> kindred_node::JoinMode {
        match self {
            Self::Off => kindred_node::JoinMode::Off,
            Self::Approval => kindred_node::JoinMode::Approval,
            Self::Allowed => kindred_node::JoinMode::Allowed,
        }
    }
}

impl TryFrom<String> for Join {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Ok(match text.parse()? {
            kindred_node::JoinMode::Approval => Self::Approval,
            kindred_node::JoinMode::Allowed => Self::Allowed,
            _ => Self::Off,
        })
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Raft {
    /// The interval at which a leader sends heartbeats to its followers, at least 1ms. Keep it at or below 500ms,
    /// because a voter that is silent for a second counts as down.
    #[serde(deserialize_with = "integer")]
    pub heartbeat_ms: u64,
    /// The lower bound of the random election timeout. It must be at least twice `raft.heartbeat`. Raise it, together
    /// with `raft.election_max`, if a slow network or disk causes needless elections.
    #[serde(deserialize_with = "integer")]
    pub election_min_ms: u64,
    /// The upper bound of the random election timeout, and also the length of the leader lease. It must be above
    /// `raft.election_min`, and at most 1m. A higher value leaves a shard unavailable for longer after its leader
    /// fails.
    #[serde(deserialize_with = "integer")]
    pub election_max_ms: u64,
    /// How many entries a replica adds to its Raft log between two purges, and how many a purge keeps, from 1 to
    /// 10000000. A higher value takes more disk, but lets a follower lag further before it needs a snapshot.
    /// A log that grows large in bytes is purged earlier.
    #[serde(deserialize_with = "integer")]
    pub snapshot_every_entries: u64,
    /// The bandwidth that all snapshots sent by this node share, at least 64KiB/s. Raise it to rebuild and move
    /// replicas faster. Lower it if those copies slow down other traffic.
    pub snapshot_rate: String,
}

impl Default for Raft {
    fn default() -> Self {
        Self {
            heartbeat_ms: 75,
            election_min_ms: 250,
            election_max_ms: 500,
            snapshot_every_entries: 20_000,
            snapshot_rate: "32MiB/s".into(),
        }
    }
}

impl Raft {
    /// In bytes per second.
    pub fn snapshot_rate(&self) -> anyhow::Result<u64> {
        let text = self.snapshot_rate.trim();
        let bytes = size::parse(text.strip_suffix("/s").unwrap_or(text)).and_then(at_least_minimum);
        bytes.map_err(|cause| anyhow!("raft.snapshot_rate: {cause}"))
    }

    /// The default for a cluster with several regions. It tolerates a round trip of 400 ms.
    pub fn with_multi_region_timings(self) -> Self {
        Self { heartbeat_ms: 100, election_min_ms: 500, election_max_ms: 1_000, ..self }
    }

    /// Timings for the slowest links, as in docs/reference/configuration.md.
    pub fn across_regions() -> Self {
        Self { heartbeat_ms: 300, election_min_ms: 1_500, election_max_ms: 2_500, ..Self::default() }
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Placement {
    /// How long a node may be unreachable before the cluster moves its votes and replicas to other nodes, from 5s to
    /// 7d. Keep it well above the time that a restart takes, so that a restart does not cause shards to be copied.
    #[serde(deserialize_with = "integer")]
    pub replace_after_ms: u64,
}

impl Default for Placement {
    fn default() -> Self {
        Self { replace_after_ms: 600_000 }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Telemetry {
    /// Which messages the node logs: a level (`error`, `warn`, `info`, `debug` or `trace`) and optional `module=level`
    /// directives, as in `warn,kindred_replica=debug`. The syntax is that of `EnvFilter` in the `tracing-subscriber`
    /// crate.
    pub log: String,
    /// The format of the log: `text` for people, or `json`, with one object per line, for a log collector.
    pub log_format: String,
}

impl Default for Telemetry {
    fn default() -> Self {
        Self { log: log_filter::DEFAULT.into(), log_format: "text".into() }
    }
}

/// The `[testing]` section, for tests only.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Testing {
    /// Whether `listen.gateway` serves the failpoint API, with which a test can pause a link halfway. Never enable it
    /// in production.
    ///
    /// The service is `kindred.testing.v1.Points`.
    pub points: bool,
}

impl Telemetry {
    pub fn filter(&self) -> anyhow::Result<tracing_subscriber::EnvFilter> {
        Ok(self.log_filter()?.env_filter())
    }

    fn log_filter(&self) -> anyhow::Result<LogFilter> {
        LogFilter::parse(&self.log).map_err(|cause| anyhow!("telemetry.log: {cause}"))
    }
}

impl Config {
    /// The address that other nodes dial. Always `Some` in a validated configuration.
    pub fn address(&self) -> Option<&String> {
        self.node.address.as_ref().or_else(|| self.cluster.peers.get(&self.node.name))
    }

    /// `node.ip` with the port of `listen.node`.
    pub fn direct_address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.node.ip?, address::Address::parse(&self.listen.node)?.port))
    }
}

/// Deserializes an integer, also from a string as environment variables supply it. The `config` crate would round
/// fractions and read `true` as 1.
fn integer<'de, D: Deserializer<'de>, T: TryFrom<i128>>(deserializer: D) -> Result<T, D::Error> {
    struct IntegerVisitor;
    impl de::Visitor<'_> for IntegerVisitor {
        type Value = i128;
        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("an integer")
        }
        fn visit_i64<E: de::Error>(self, value: i64) -> Result<i128, E> {
            Ok(value.into())
        }
        fn visit_u64<E: de::Error>(self, value: u64) -> Result<i128, E> {
            Ok(value.into())
        }
        fn visit_i128<E: de::Error>(self, value: i128) -> Result<i128, E> {
            Ok(value)
        }
        fn visit_str<E: de::Error>(self, value: &str) -> Result<i128, E> {
            value.parse().map_err(|_| E::invalid_value(de::Unexpected::Str(value), &self))
        }
    }
    let value = deserializer.deserialize_any(IntegerVisitor)?;
    T::try_from(value).map_err(|_| de::Error::custom(format!("{value} is out of range")))
}
