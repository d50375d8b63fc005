//! Configuration settings that the nodes of a cluster must share, as text by configuration key.

use std::collections::BTreeMap;

use crate::cluster::shard_map::ShardMap;
use crate::legacy;
use crate::limits::{NODES_MAX, SHARDS_PER_REGION_MAX};

/// The key of the cluster id, which device proofs cover.
pub const CLUSTER_ID: &str = "cluster.id";
/// The key of the list of region names. Nodes record and compare only those with which the cluster was created.
pub const REGIONS: &str = "cluster.regions";
/// The key of the number of shards with which each region starts.
pub const SHARDS_PER_REGION: &str = "cluster.shards_per_region";
/// The key of the tokens' `iss` claim.
pub const ISSUER: &str = "tokens.issuer";
/// The key that configures Token Status Lists.
pub const STATUS_LISTS: &str = "tokens.status_lists";
/// Where a QR ticket is kept until its scan: [`IN_MEMORY`], or by default [`IN_LOG`]. No node configures it.
pub const UNSCANNED_TICKETS: &str = "pairing.unscanned_tickets";
pub const IN_MEMORY: &str = "memory";
pub const IN_LOG: &str = "log";
/// The key of the [renewal interval](crate::cluster::renewal). No node configures it.
pub const RENEWAL_INTERVAL: &str = "tokens.renewal_interval";
/// When an operator last changed that interval, in ms since the Unix epoch.
pub const RENEWAL_INTERVAL_CHANGED: &str = "tokens.renewal_interval_changed_ms";
/// The regions that were added to the running cluster, which the registry copies from the shard map.
pub const ADDED_REGIONS: &str = "cluster.added_regions";
/// Recorded by the restore or recovery of a cluster that has never had a second node.
pub const RESTORED_SINGLE_NODE: &str = "cluster.restored_single_node";
/// Recorded by a restore that is only a drill.
pub const DRILL: &str = "cluster.drill";

/// Settings that determine where data is stored and what devices sign. They never change.
pub const FIXED: [&str; 3] = [CLUSTER_ID, REGIONS, SHARDS_PER_REGION];
/// Settings that an operator may change, first in the node registry and then on each node.
pub const CHANGEABLE: [&str; 2] = [ISSUER, STATUS_LISTS];
/// All settings that an operator may change in the node registry.
pub const SETTABLE: [&str; 4] = [ISSUER, STATUS_LISTS, RENEWAL_INTERVAL, UNSCANNED_TICKETS];

/// Values by configuration key. An optional setting that is not set has an empty value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings(pub BTreeMap<String, String>);

/// A setting that has two values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference<'a> {
    pub key: &'a str,
    pub own: &'a str,
    pub other: &'a str,
}

impl Settings {
    /// The settings from which an initial shard map is derived.
    pub fn of_map(map: &ShardMap) -> Self {
        let regions: Vec<_> = map.region_names().take(map.initial_regions()).collect();
        Self::default().with(REGIONS, regions.join(", ")).with(SHARDS_PER_REGION, map.initial_per_region)
    }

    /// The inverse of [`Self::of_map`]. `None` if a setting is missing or out of range.
    pub fn initial_map(&self) -> Option<ShardMap> {
        let regions: Vec<_> = self.list(REGIONS).take(NODES_MAX + 1).map(str::to_owned).collect();
        let shards = self.0.get(SHARDS_PER_REGION)?.parse().ok()?;
        let is_valid = (1..=NODES_MAX).contains(&regions.len()) && (1..=SHARDS_PER_REGION_MAX).contains(&shards);
        is_valid.then(|| ShardMap::initial(&regions, shards))
    }

    /// The names in a setting that is a list.
    pub fn list(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0.get(key).into_iter().flat_map(|names| names.split(", "))
    }

    /// These configured settings with the regions that the cluster has `recorded`, if one list begins with the other.
    #[must_use]
    pub fn with_regions_of(self, recorded: &Self) -> Self {
        let agrees = self.list(REGIONS).zip(recorded.list(REGIONS)).all(|(own, other)| own == other);
        match recorded.0.get(REGIONS) {
            Some(regions) if agrees => self.with(REGIONS, regions),
            _ => self,
        }
    }

    pub fn with(mut self, key: &str, value: impl ToString) -> Self {
        self.0.insert(key.to_owned(), value.to_string());
        self
    }

    pub fn only(&self, keys: &[&str]) -> Self {
        let selected = self.0.iter().filter(|(key, _)| keys.contains(&key.as_str()));
        Self(selected.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    /// The settings that the node registry records.
    pub fn recorded(&self) -> Self {
        self.only(&[&FIXED[..], &CHANGEABLE[..]].concat())
    }

    /// The settings that a data directory records.
    pub fn of_data_dir(&self) -> Self {
        self.only(&[&FIXED[..], &[legacy::UPGRADED_FROM]].concat())
    }

    /// Whether these recorded settings let leaders hold unscanned QR tickets in memory.
    pub fn holds_tickets(&self) -> bool {
        self.0.get(UNSCANNED_TICKETS).is_some_and(|place| place == IN_MEMORY)
    }

    /// The settings on which the two disagree. A key that only one has belongs to another release and is ignored.
    pub fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Difference<'a>> {
        let shared = self.0.iter().filter_map(|(key, own)| Some(Difference { key, own, other: other.0.get(key)? }));
        shared.filter(|difference| difference.own != difference.other)
    }

    /// The first of the [`FIXED`] settings on which the two disagree.
    pub fn conflict<'a>(&'a self, other: &'a Self) -> Option<Difference<'a>> {
        self.differences(other).find(|difference| FIXED.contains(&difference.key))
    }
}

impl Difference<'_> {
    /// Names the key and both values, each followed by where it is found, such as "on node a".
    pub fn describe(&self, own_place: &str, other_place: &str) -> String {
        let quote = |value: &str| if value.is_empty() { "unset".to_owned() } else { format!("`{value}`") };
        format!("{} is {} {own_place} but {} {other_place}", self.key, quote(self.own), quote(self.other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(regions: [&str; 2], issuer: &str) -> Settings {
        Settings::of_map(&ShardMap::initial(&regions.map(str::to_owned), 1)).with(ISSUER, issuer)
    }

    #[test]
    fn region_order_is_a_conflict() {
        let own = settings(["us", "eu"], "");
        let other = settings(["eu", "us"], "");
        let message = own.conflict(&other).unwrap().describe("here", "on node a");
        assert_eq!(message, "cluster.regions is `us, eu` here but `eu, us` on node a");
    }

    #[test]
    fn changeable_setting_differs_without_a_conflict() {
        let own = settings(["eu", "us"], "");
        let other = settings(["eu", "us"], "https://a").with("later.key", 1);
        let messages: Vec<_> = own.differences(&other).map(|found| found.describe("here", "there")).collect();
        assert_eq!(messages, ["tokens.issuer is unset here but `https://a` there"]);
        assert_eq!(own.conflict(&other), None);
        assert_eq!(other.recorded(), settings(["eu", "us"], "https://a"));
    }
}
