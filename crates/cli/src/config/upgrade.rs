//! The `[upgrade]` section: what a cluster that began at cluster version 1 may do.

use kindred_core::cluster::features::{Feature, Features};
use serde::{Deserialize, Serialize};

/// The `[upgrade]` section. Any other cluster ignores it, and has all of these.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Upgrade {
    /// In a cluster upgraded from 0.1.0, accepts new P-256 device keys.
    pub p256_keys: bool,
    /// In such a cluster, lets gateways start account recoveries.
    pub account_recovery: bool,
    /// In such a cluster, allows rollouts, and keeps the records of tickets for a shorter time.
    pub linking_policies: bool,
    /// In such a cluster, applies the rate limits and the bound on open tickets in `[admission]`.
    pub rate_limits: bool,
    /// In such a cluster, deletes surplus replicas, spreads leaders and splits shards.
    pub automatic_placement: bool,
}

impl Upgrade {
    pub fn features(&self) -> Features {
        let is_enabled = |feature: &Feature| match feature {
            Feature::P256Keys => self.p256_keys,
            Feature::AccountRecovery => self.account_recovery,
            Feature::LinkingPolicies => self.linking_policies,
            Feature::RateLimits => self.rate_limits,
            Feature::AutomaticPlacement => self.automatic_placement,
        };
        Feature::ALL.into_iter().filter(is_enabled).collect()
    }
}
