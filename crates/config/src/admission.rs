//! The `[admission]` section: rate limits and overload protection.

use kindred_admission::Config;
use serde::{Deserialize, Serialize};

use super::check::check_range;
use super::integer;

/// Upper bound on every rate: a million per second.
const PER_MINUTE_MAX: u64 = 60_000_000;
const OPEN_TICKETS_MAX: u64 = 10_000_000;

/// The `[admission]` section. The defaults are those of [`kindred_admission::Config`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Admission {
    /// Whether admission control is on. `false` turns off every limit in this section, the queues that protect an
    /// overloaded node, and the throttle on new tickets during an incident. To lift one rate limit, set it to 0
    /// instead.
    pub enabled: bool,
    /// How many QR codes and typed codes the devices of one account may submit per minute. Raise it if one account
    /// links many devices at once.
    #[serde(deserialize_with = "integer")]
    pub account_per_minute: u64,
    /// How many tickets one device key may open per minute. It stops a companion that retries in a loop.
    #[serde(deserialize_with = "integer")]
    pub device_per_minute: u64,
    /// How many tickets may be opened per minute from one IPv4 /24 or IPv6 /56 network. It applies only if the gateway
    /// reports the client's address. Raise it if many users share a NAT.
    #[serde(deserialize_with = "integer")]
    pub address_per_minute: u64,
    /// How many tickets may be opened per minute through one gateway. Gateways whose certificates have the same name
    /// share the allowance, so set it above their combined peak.
    #[serde(deserialize_with = "integer")]
    pub gateway_per_minute: u64,
    /// The most tickets that this node has issued and that could still be open, up to 10000000, or 0 for no limit.
    /// Beyond it, the node refuses new tickets. Raise it if more pages than this show a QR code at once.
    #[serde(deserialize_with = "integer")]
    pub open_tickets_max: u64,
    /// The node queues new pairings once commits take this many times as long as they do without load, from 2 to 100. A
    /// lower value keeps validation faster during an overload, but below 16 few pairings may complete.
    #[serde(deserialize_with = "integer")]
    pub latency_factor: u64,
}

impl Default for Admission {
    fn default() -> Self {
        Config::default().into()
    }
}

impl From<Config> for Admission {
    fn from(config: Config) -> Self {
        Self {
            enabled: config.enabled,
            account_per_minute: config.account_per_minute.into(),
            device_per_minute: config.device_per_minute.into(),
            address_per_minute: config.address_per_minute.into(),
            gateway_per_minute: config.gateway_per_minute.into(),
            open_tickets_max: config.open_tickets_max.into(),
            latency_factor: config.latency_factor.into(),
        }
    }
}

impl Admission {
    /// See [`Config::without_rate_limits`].
    pub fn without_rate_limits() -> Self {
        Config::without_rate_limits().into()
    }

    pub fn check(&self) -> anyhow::Result<()> {
        check_range("admission.latency_factor", self.latency_factor, 2..=100)?;
        [
            ("account_per_minute", self.account_per_minute, PER_MINUTE_MAX),
            ("device_per_minute", self.device_per_minute, PER_MINUTE_MAX),
            ("address_per_minute", self.address_per_minute, PER_MINUTE_MAX),
            ("gateway_per_minute", self.gateway_per_minute, PER_MINUTE_MAX),
            ("open_tickets_max", self.open_tickets_max, OPEN_TICKETS_MAX),
        ]
        .into_iter()
        .try_for_each(|(key, value, max)| check_range(&format!("admission.{key}"), value, 0..=max))
    }

    /// Converts to the node's type. Values that pass [`Self::check`] convert without loss.
    pub fn for_node(&self) -> Config {
        let to_u32 = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
        Config {
            enabled: self.enabled,
            account_per_minute: to_u32(self.account_per_minute),
            device_per_minute: to_u32(self.device_per_minute),
            address_per_minute: to_u32(self.address_per_minute),
            gateway_per_minute: to_u32(self.gateway_per_minute),
            open_tickets_max: to_u32(self.open_tickets_max),
            latency_factor: to_u32(self.latency_factor),
        }
    }
}
