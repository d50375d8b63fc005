//! The `[admission]` table of a scenario file. A limit that it omits has its production default.

use std::num::NonZeroU64;

use kindred_admission::Config;
use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawAdmission {
    /// The table applies only to the seeds that are multiples of this.
    every: Option<NonZeroU64>,
    account_per_minute: Option<u32>,
    device_per_minute: Option<u32>,
    address_per_minute: Option<u32>,
    gateway_per_minute: Option<u32>,
    open_tickets_max: Option<u32>,
}

impl RawAdmission {
    pub(super) fn config(&self, seed: u64) -> Config {
        let default = Config::default();
        if self.every.is_some_and(|every| seed % every != 0) {
            return default;
        }
        Config {
            account_per_minute: self.account_per_minute.unwrap_or(default.account_per_minute),
            device_per_minute: self.device_per_minute.unwrap_or(default.device_per_minute),
            address_per_minute: self.address_per_minute.unwrap_or(default.address_per_minute),
            gateway_per_minute: self.gateway_per_minute.unwrap_or(default.gateway_per_minute),
            open_tickets_max: self.open_tickets_max.unwrap_or(default.open_tickets_max),
            ..default
        }
    }
}
