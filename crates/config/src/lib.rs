//! What a node is configured with: the [`Config`] of `kindred serve`, its [`region_keys`] and its [`certificates`],
//! with the commands `kindred config`, `keys` and `certificates`.
//!
//! Flags override environment variables (`KINDRED_NODE__NAME`), which override the TOML file. Unknown keys are errors,
//! so a misspelled limit never silently falls back to its default.

mod account_recovery;
mod accounts;
mod address;
mod admission;
mod backend;
pub mod bootstrap_permit;
pub mod certificates;
mod check;
mod cluster;
mod events;
#[cfg(test)]
mod fuzz;
mod legacy;
mod limits;
mod load;
mod node;
mod origin;
mod preflight;
mod raft;
pub mod region_keys;
pub mod show;
mod telemetry;
mod tls;
mod write;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Deserializer, Serialize, de};

pub use self::account_recovery::AccountRecovery;
pub use self::accounts::{Accounts, Join, Tokens};
pub use self::admission::Admission;
pub use self::backend::Backend;
pub use self::check::check_name;
pub use self::cluster::{Bootstrap, Cluster};
pub use self::events::{Events, Webhook};
pub use self::limits::Limits;
pub use self::load::Overrides;
pub use self::node::{Listen, Node};
pub use self::origin::{Entry, Origin};
pub use self::raft::{Placement, Raft};
pub use self::telemetry::Telemetry;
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

fn at_least_minimum(bytes: u64) -> Result<u64, String> {
    if bytes < SIZE_MIN {
        Err(format!("{bytes} bytes is less than the minimum of {}KiB", SIZE_MIN >> 10))
    } else {
        Ok(bytes)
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
