//! The `[upgrade]` section: what a cluster that began at cluster version 1 may do.

use kindred_core::cluster::features::{Feature, Features};
use serde::{Deserialize, Serialize};

/// The `[upgrade]` section. Any other cluster ignores it, and has all of these.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Upgrade {
    /// Whether devices may use P-256 keys, which the Android library and hardware key stores need. First rebuild any
    /// client that was built with 0.1.0, because it cannot read such keys.
    pub p256_keys: bool,
    /// Whether gateways may start account recoveries. Any holder of a gateway certificate can then start one for any
    /// account.
    pub account_recovery: bool,
    /// Whether linking policies can be rolled out. It also shortens the time for which the records of tickets are kept.
    pub linking_policies: bool,
    /// Whether the rate limits and the limit on open tickets in `[admission]` apply. Changing any value in that section
    /// enables them too.
    pub rate_limits: bool,
    /// Whether the cluster splits shards, spreads leaders and deletes surplus replicas by itself. With more than three
    /// nodes, a disaster recovery then needs the data directories of several nodes. This cannot be undone.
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
