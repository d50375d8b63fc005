//! What remains only for data that was stored before cluster version 4.
//!
//! A log is never rewritten. A stopped node does not know which of its last entries are committed, and one replica may
//! have applied an entry that another has not. Each entry therefore names its rules, and `state_machine::apply` keeps
//! both sides of these branches:
//!
//! | Stored | Written by | Applied without |
//! |---|---|---|
//! | `Entry::has_revocation_rules` is false | Cluster versions 1 to 3 | Void logins, token floors, generations |
//! | `Entry::is_compact` is false | Any version, in a cluster that began at 1 | Replies inside the ticket |
//! | `Command::Open` has no terms | The same | Terms. `Command::Expire` ends such tickets |
//!
//! `Repair::Readmit` occurs only in stored entries, and in those that the last release proposes. Of the rest, today's
//! nodes write only `Command::Expire`, and a disaster recovery's own entries, which are not compact.
//!
//! A registry step is applied at the cluster version that the registry had then, which the functions here interpret.

use std::collections::BTreeMap;

/// The setting that marks a cluster that began at cluster version 1, where every node stored every shard.
pub const UPGRADED_FROM: &str = "cluster.upgraded_from_version";

/// Whether the recorded settings have [`UPGRADED_FROM`]. The nodes of such a cluster keep every shard until the
/// balancer has made its first assignments.
pub fn is_upgraded(settings: &BTreeMap<String, String>) -> bool {
    settings.contains_key(UPGRADED_FROM)
}

/// Whether a registry at this cluster version assigns shards to nodes.
pub(crate) fn allows_assignments(cluster_version: u32) -> bool {
    cluster_version >= 2
}

/// Whether a registry at this cluster version accepts the renewal interval and the place of unscanned tickets.
pub(crate) fn has_operator_settings(cluster_version: u32) -> bool {
    cluster_version >= 4
}
