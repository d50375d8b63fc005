//! The `[limits]` section: connection and request limits of the listeners.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::check::check_range;
use super::integer;

/// The `[limits]` section. The defaults are those of [`kindred_node::Limits`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// The most connections that `listen.gateway` holds at once. It closes further ones before the handshake. If you
    /// raise this, also raise the process's limit on open files, or the node lowers the value to fit and warns.
    #[serde(deserialize_with = "integer")]
    pub connections_max: u64,
    /// The most connections that `listen.node` holds at once. Only a very large cluster needs more.
    #[serde(deserialize_with = "integer")]
    pub node_connections_max: u64,
    /// The most concurrent calls (HTTP/2 streams) on one connection. An open watch or revocation feed counts as a call,
    /// so raise it if a gateway of your own holds many watches on one connection.
    #[serde(deserialize_with = "integer")]
    pub streams_per_connection_max: u64,
    /// The largest total size of one call's header names and values, in bytes. Raise it if a proxy adds large headers.
    #[serde(deserialize_with = "integer")]
    pub header_bytes_max: u64,
    /// The largest request message that the public gRPC services accept, in bytes. Raising it does not raise the limits
    /// of single fields, such as the envelope.
    #[serde(deserialize_with = "integer")]
    pub request_bytes_max: u64,
    /// How long a new connection may take for the TLS handshake, and then again for the HTTP/2 preface. Raise it if
    /// connections time out on a slow network.
    #[serde(deserialize_with = "integer")]
    pub handshake_ms: u64,
    /// The longest that a call may run, even if its caller sets a later deadline. For a streaming call, it limits only
    /// the time until the stream starts.
    #[serde(deserialize_with = "integer")]
    pub call_ms: u64,
    /// How long a connection may be idle before the node sends an HTTP/2 ping. Keep it below the idle timeout of any
    /// load balancer or firewall in front of the node.
    #[serde(deserialize_with = "integer")]
    pub keepalive_interval_ms: u64,
    /// How long the node waits for the reply to a keepalive ping before it closes the connection. A lower value detects
    /// dead clients sooner.
    #[serde(deserialize_with = "integer")]
    pub keepalive_timeout_ms: u64,
    /// The age (±10%) at which the node asks a client of `listen.gateway` to reconnect, by sending GOAWAY. Lower it if
    /// clients should present renewed certificates, or reach new nodes behind a load balancer, sooner.
    #[serde(deserialize_with = "integer")]
    pub connection_age_ms: u64,
    /// The age (±10%) at which the node ends a connection from another node, which then reconnects with its current
    /// certificate. Lower it if the nodes' certificates are short-lived.
    #[serde(deserialize_with = "integer")]
    pub node_connection_age_ms: u64,
    /// How long calls in progress may continue after the node has sent GOAWAY. The node then closes the connection, and
    /// clients must resume their streams on a new one.
    #[serde(deserialize_with = "integer")]
    pub connection_grace_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        let limits = kindred_node::Limits::default();
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Self {
            connections_max: limits.connections_max as u64,
            node_connections_max: limits.node_connections_max as u64,
            streams_per_connection_max: limits.streams_per_connection_max.into(),
            header_bytes_max: limits.header_bytes_max.into(),
            request_bytes_max: limits.request_bytes_max as u64,
            handshake_ms: ms(limits.handshake_timeout),
            call_ms: ms(limits.call_timeout),
            keepalive_interval_ms: ms(limits.keepalive_interval),
            keepalive_timeout_ms: ms(limits.keepalive_timeout),
            connection_age_ms: ms(limits.connection_age),
            node_connection_age_ms: ms(limits.node_connection_age),
            connection_grace_ms: ms(limits.connection_grace),
        }
    }
}

impl Limits {
    /// Returns the key, value and allowed range of every limit.
    pub fn bounds(&self) -> [(&'static str, u64, RangeInclusive<u64>); 12] {
        [
            ("connections_max", self.connections_max, 1..=1_000_000),
            ("node_connections_max", self.node_connections_max, 8..=10_000),
            ("streams_per_connection_max", self.streams_per_connection_max, 1..=65_536),
            ("header_bytes_max", self.header_bytes_max, 4_096..=1_048_576),
            ("request_bytes_max", self.request_bytes_max, 131_072..=4_194_304),
            ("handshake_ms", self.handshake_ms, 100..=60_000),
            ("call_ms", self.call_ms, 1_000..=600_000),
            ("keepalive_interval_ms", self.keepalive_interval_ms, 1_000..=3_600_000),
            ("keepalive_timeout_ms", self.keepalive_timeout_ms, 1_000..=60_000),
            ("connection_age_ms", self.connection_age_ms, 1_000..=604_800_000),
            ("node_connection_age_ms", self.node_connection_age_ms, 60_000..=604_800_000),
            ("connection_grace_ms", self.connection_grace_ms, 100..=3_600_000),
        ]
    }

    pub fn check(&self) -> anyhow::Result<()> {
        self.bounds()
            .into_iter()
            .try_for_each(|(key, value, bounds)| check_range(&format!("limits.{key}"), value, bounds))
    }

    /// Converts to the node's type. Values that pass [`Self::check`] convert without loss.
    pub fn for_node(&self) -> kindred_node::Limits {
        let to_usize = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
        let to_u32 = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
        kindred_node::Limits {
            connections_max: to_usize(self.connections_max),
            node_connections_max: to_usize(self.node_connections_max),
            streams_per_connection_max: to_u32(self.streams_per_connection_max),
            header_bytes_max: to_u32(self.header_bytes_max),
            request_bytes_max: to_usize(self.request_bytes_max),
            handshake_timeout: Duration::from_millis(self.handshake_ms),
            call_timeout: Duration::from_millis(self.call_ms),
            keepalive_interval: Duration::from_millis(self.keepalive_interval_ms),
            keepalive_timeout: Duration::from_millis(self.keepalive_timeout_ms),
            connection_age: Duration::from_millis(self.connection_age_ms),
            node_connection_age: Duration::from_millis(self.node_connection_age_ms),
            connection_grace: Duration::from_millis(self.connection_grace_ms),
            ..kindred_node::Limits::default()
        }
    }
}
