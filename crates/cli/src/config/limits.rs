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
    /// On `listen.gateway`; lowered to fit the limit on open files.
    #[serde(deserialize_with = "integer")]
    pub connections_max: u64,
    /// On `listen.node`.
    #[serde(deserialize_with = "integer")]
    pub node_connections_max: u64,
    /// Concurrent calls.
    #[serde(deserialize_with = "integer")]
    pub streams_per_connection_max: u64,
    /// A call's headers.
    #[serde(deserialize_with = "integer")]
    pub header_bytes_max: u64,
    /// A public request.
    #[serde(deserialize_with = "integer")]
    pub request_bytes_max: u64,
    /// For TLS, and again for the HTTP/2 preface.
    #[serde(deserialize_with = "integer")]
    pub handshake_ms: u64,
    /// Longest deadline of a call or of a stream's start.
    #[serde(deserialize_with = "integer")]
    pub call_ms: u64,
    /// Idle time before a ping.
    #[serde(deserialize_with = "integer")]
    pub keepalive_interval_ms: u64,
    /// Wait for its reply.
    #[serde(deserialize_with = "integer")]
    pub keepalive_timeout_ms: u64,
    /// Age (±10%) at which a gateway's connection gets GOAWAY.
    #[serde(deserialize_with = "integer")]
    pub connection_age_ms: u64,
    /// The same between nodes.
    #[serde(deserialize_with = "integer")]
    pub node_connection_age_ms: u64,
    /// From GOAWAY to closing.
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
