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
    /// `false` turns off admission control, including the incident throttle.
    pub enabled: bool,
    /// Scans and typed codes by one account's devices.
    #[serde(deserialize_with = "integer")]
    pub account_per_minute: u64,
    /// Tickets opened by one device key.
    #[serde(deserialize_with = "integer")]
    pub device_per_minute: u64,
    /// Tickets opened from one IPv4 /24 or IPv6 /56, as the gateway reports it. Raise it if many users share a NAT.
    #[serde(deserialize_with = "integer")]
    pub address_per_minute: u64,
    /// Tickets opened through one certificate name.
    #[serde(deserialize_with = "integer")]
    pub gateway_per_minute: u64,
    /// Tickets that this node issued and that could still be open; up to 10000000.
    #[serde(deserialize_with = "integer")]
    pub open_tickets_max: u64,
    /// New pairings wait once commits take this many times as long as without load; 2 to 100. A lower value keeps
    /// validation faster, but below 16 few pairings may complete during an overload.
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
