//! Configuration of `kindred serve`. Flags override environment variables (`KINDRED_NODE__NAME`), which override the
//! TOML file. Unknown keys are errors, so a misspelled limit never silently falls back to its default.

mod check;
mod limits;
mod tls;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use kindred_core::id::{ClusterId, unhex};
use serde::{Deserialize, Deserializer, Serialize, de};

pub use self::check::check_name;
pub use self::limits::Limits;
pub use self::tls::{Mode, Tls};
use crate::log_filter::{self, LogFilter};

/// Address value that disables a listener.
pub const OFF: &str = "off";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub node: Node,
    pub listen: Listen,
    pub cluster: Cluster,
    /// The `[tls]` section. It is required, but an `Option` lets [`Config::check`] explain what is missing.
    #[serde(default)]
    pub tls: Option<Tls>,
    #[serde(default)]
    pub tokens: Tokens,
    #[serde(default)]
    pub limits: Limits,
    #[serde(default)]
    pub raft: Raft,
    #[serde(default)]
    pub placement: Placement,
    #[serde(default)]
    pub telemetry: Telemetry,
    #[serde(default)]
    pub testing: Testing,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    pub name: String,
    /// The `host:port` that other nodes dial. Defaults to this node's entry in `cluster.peers`.
    #[serde(default)]
    pub address: Option<String>,
    /// The node's region, which must be one of `cluster.regions`.
    pub region: String,
    /// Zone within the region; empty for none.
    #[serde(default)]
    pub zone: String,
    pub data_dir: PathBuf,
    /// Number of runtime threads; 0 means one per core.
    #[serde(default, deserialize_with = "integer")]
    pub worker_threads: usize,
}

/// Listen addresses, as `host:port`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    /// Public gRPC API.
    #[serde(default = "default_gateway")]
    pub gateway: String,
    #[serde(default = "default_node")]
    pub node: String,
    /// Health checks and metrics over plain HTTP; `off` disables the listener.
    #[serde(default = "default_operations")]
    pub operations: String,
    /// Public keys and status lists over plain HTTP; `off` disables the listener.
    #[serde(default = "default_web")]
    pub web: String,
}

fn default_web() -> String {
    OFF.into()
}

fn default_operations() -> String {
    "127.0.0.1:7402".into()
}

fn default_gateway() -> String {
    "127.0.0.1:7400".into()
}

fn default_node() -> String {
    "127.0.0.1:7401".into()
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// The id that devices know the cluster by. Only for a new cluster that takes over the accounts of another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Region names. The order defines the region indexes and must never change.
    pub regions: Vec<String>,
    /// Node-to-node addresses by node name. A new cluster consists of exactly these nodes. A node that is not listed
    /// joins their cluster, and needs at least one of them to be running.
    pub peers: BTreeMap<String, String>,
    #[serde(default = "default_shards", deserialize_with = "integer")]
    pub shards_per_region: u32,
    /// Owner-only file with the key-encryption keys of the regions whose shards this node may lead. `kindred keys new`
    /// creates it (docs/how-to/rotate-keys.md).
    pub key_encryption_key: PathBuf,
}

impl Cluster {
    pub fn id(&self) -> anyhow::Result<Option<ClusterId>> {
        let parse = |text: &String| {
            let id = unhex(text).and_then(|bytes| ClusterId::from_slice(&bytes));
            id.with_context(|| format!("cluster.id `{text}` is not a cluster id; use 32 hexadecimal digits"))
        };
        self.id.as_ref().map(parse).transpose()
    }
}

fn default_shards() -> u32 {
    1
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Tokens {
    /// The `iss` claim: an https URL without a path. By default it is derived from the cluster id.
    pub issuer: Option<String>,
    /// Whether tokens reference their status lists, which must then be served under the issuer URL.
    pub status_lists: bool,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Raft {
    #[serde(deserialize_with = "integer")]
    pub heartbeat_ms: u64,
    /// Shortest election timeout; also bounds the leader lease.
    #[serde(deserialize_with = "integer")]
    pub election_min_ms: u64,
    #[serde(deserialize_with = "integer")]
    pub election_max_ms: u64,
    #[serde(deserialize_with = "integer")]
    pub snapshot_every_entries: u64,
}

impl Default for Raft {
    fn default() -> Self {
        Self { heartbeat_ms: 75, election_min_ms: 250, election_max_ms: 500, snapshot_every_entries: 20_000 }
    }
}

impl Raft {
    /// Timings for nodes in distant regions, as in docs/reference/configuration.md.
    pub fn across_regions() -> Self {
        Self { heartbeat_ms: 300, election_min_ms: 1_500, election_max_ms: 2_500, ..Self::default() }
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Placement {
    /// A voter that is unreachable for this long is replaced by another node.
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
    /// Log filter, such as `info,kindred_replica=debug`.
    pub log: String,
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
    /// Serves the failpoint service `kindred.testing.v1.Points` on the gateway port, so that tests can pause the saga.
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

/// Flags that override the file and the environment.
#[derive(Debug, Default)]
pub struct Overrides {
    pub name: Option<String>,
    pub data_dir: Option<PathBuf>,
    pub gateway: Option<String>,
    pub node: Option<String>,
}

impl Config {
    pub fn load(file: &Path, overrides: Overrides) -> anyhow::Result<Self> {
        let mut builder = config::Config::builder()
            .add_source(config::File::from(file).format(config::FileFormat::Toml))
            .add_source(environment(std::env::vars()));
        for (key, value) in [
            ("node.name", overrides.name),
            ("node.data_dir", overrides.data_dir.map(|p| p.display().to_string())),
            ("listen.gateway", overrides.gateway),
            ("listen.node", overrides.node),
        ] {
            builder = builder.set_override_option(key, value)?;
        }
        let config: Self = builder
            .build()
            .and_then(config::Config::try_deserialize)
            .map_err(with_hint)
            .with_context(|| format!("configuration {}", file.display()))?;
        config.check()?;
        Ok(config)
    }

    /// The address that other nodes dial. Always `Some` in a validated configuration.
    pub fn address(&self) -> Option<&String> {
        self.node.address.as_ref().or_else(|| self.cluster.peers.get(&self.node.name))
    }
}

fn with_hint(error: config::ConfigError) -> anyhow::Error {
    let message = error.to_string();
    if !message.contains("`ticket_keys`") {
        return error.into();
    }
    anyhow!("{message}: remove this key; the cluster generates its own ticket keys (docs/how-to/rotate-keys.md)")
}

/// Selects only `KINDRED_SECTION__KEY` variables. Others, such as `KINDRED_ADDRESS` and `KINDRED_CONFIG`, set flags.
fn environment(variables: impl Iterator<Item = (String, String)>) -> config::Environment {
    let keys = variables.filter(|(name, _)| name.starts_with("KINDRED_") && name.contains("__"));
    config::Environment::with_prefix("KINDRED").prefix_separator("_").separator("__").source(Some(keys.collect()))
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

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
        [node]
        name = "a"
        region = "eu"
        data_dir = "/tmp/a"
        [listen]
        [cluster]
        regions = ["eu"]
        key_encryption_key = "/tmp/kek"
        [tls]
        mode = "plaintext"
        [cluster.peers]
        a = "127.0.0.1:1"
    "#;

    fn load(text: &str) -> anyhow::Result<Config> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("kindred.toml");
        std::fs::write(&path, text)?;
        Config::load(&path, Overrides::default())
    }

    #[test]
    fn minimal_file_uses_defaults() {
        let config = load(FILE).unwrap();
        assert_eq!(config.listen.gateway, "127.0.0.1:7400");
        assert_eq!(config.raft.heartbeat_ms, 75);
    }

    #[test]
    fn environment_sets_only_section_keys() {
        let variables =
            [("KINDRED_RAFT__HEARTBEAT_MS", "50"), ("KINDRED_ADDRESS", "x:1"), ("KINDRED_CONFIG", "y"), ("HOME", "z")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let built = config::Config::builder()
            .add_source(config::File::from_str(FILE, config::FileFormat::Toml))
            .add_source(environment(variables.into_iter()))
            .build();
        let config: Config = built.unwrap().try_deserialize().unwrap();
        assert_eq!(config.raft.heartbeat_ms, 50);
    }

    #[test]
    fn unknown_key_is_named_in_error() {
        let error = load(&FILE.replace("[listen]", "[listen]\ngatewayy = \"x\"")).unwrap_err();
        assert!(format!("{error:#}").contains("gatewayy"), "{error:#}");
    }

    #[test]
    fn obsolete_ticket_keys_setting_is_explained() {
        let error = load(&FILE.replace("[tls]", "ticket_keys = \"/tmp/keys\"\n[tls]")).unwrap_err();
        assert!(format!("{error:#}").contains("generates its own ticket keys"), "{error:#}");
    }

    #[test]
    fn node_outside_peers_needs_address() {
        assert!(load(&FILE.replace("name = \"a\"", "name = \"b\"")).is_err());
        let config = load(&FILE.replace("name = \"a\"", "name = \"b\"\naddress = \"127.0.0.1:2\"")).unwrap();
        assert_eq!(config.address().unwrap(), "127.0.0.1:2");
        assert_eq!(load(FILE).unwrap().address().unwrap(), "127.0.0.1:1");
    }
}
