//! Behaviours that could break a client of release 0.1.0, or widen a right.
//!
//! A cluster that was created at cluster version 2 or later has them all. In one that began at version 1, a node has
//! only those that its configuration enables. No replica reads them when it applies an entry, so nodes may differ.
//!
//! **Invariant:** finalizing an upgrade from cluster version 1 enables no feature (I25).

use std::collections::BTreeSet;

use crate::cluster::settings::{ENABLED_FEATURES, Settings};

/// A behaviour that stays off in a cluster that began at version 1, until the `[upgrade]` section enables it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// New device keys may be P-256.
    P256Keys,
    /// A gateway may start an account recovery.
    AccountRecovery,
    /// New tickets have terms and are compact. Both shorten the time for which their records are kept.
    LinkingPolicies,
    /// The link budgets of admission control apply.
    RateLimits,
    /// The cluster assigns shards to nodes and splits them by itself.
    AutomaticPlacement,
}

/// The features that are enabled, or that a node asks for.
pub type Features = BTreeSet<Feature>;

impl Feature {
    pub const ALL: [Self; 5] =
        [Self::P256Keys, Self::AccountRecovery, Self::LinkingPolicies, Self::RateLimits, Self::AutomaticPlacement];

    /// The configuration key that enables it.
    pub fn key(self) -> &'static str {
        match self {
            Self::P256Keys => "upgrade.p256_keys",
            Self::AccountRecovery => "upgrade.account_recovery",
            Self::LinkingPolicies => "upgrade.linking_policies",
            Self::RateLimits => "upgrade.rate_limits",
            Self::AutomaticPlacement => "upgrade.automatic_placement",
        }
    }

    /// Whether a node with these settings enables it.
    pub fn is_enabled_in(self, settings: &Settings) -> bool {
        settings.0.get(ENABLED_FEATURES).is_some_and(|keys| keys.split(", ").any(|key| key == self.key()))
    }
}

impl Settings {
    pub fn with_features(self, features: &Features) -> Self {
        let keys: Vec<_> = features.iter().map(|feature| feature.key()).collect();
        self.with(ENABLED_FEATURES, keys.join(", "))
    }
}
