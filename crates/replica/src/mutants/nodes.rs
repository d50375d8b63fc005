//! Mistakes in bootstrapping and supervising a node.

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::mutants;

use crate::replica::Replica;

/// Lets wiped nodes bootstrap a second cluster.
pub(crate) fn bootstraps_at_any_time() -> bool {
    mutants::is("founds-again")
}

/// Starts a new cluster at a version that some of its nodes do not support.
pub(crate) fn ignore_peer_versions(common: ClusterVersion, own: ClusterVersion) -> ClusterVersion {
    if mutants::is("bootstrap-ignores-versions") { own } else { common }
}

/// Makes a critical task panic when the node loses contact with the metadata shard's leader.
pub(crate) fn panic_on_stale_registry(has_compared: bool, is_current: bool) {
    if has_compared && mutants::is("settings-task-panics") {
        assert!(is_current, "the registry is stale");
    }
}

/// Reopens a healthy replica that has only lost contact with its leader.
pub(crate) fn reopens_cut_off_replica(replica: &Replica) -> bool {
    mutants::is("cut-off-replica-reopened")
        && replica.state.entries_applied() > 100
        && !replica.has_recent_leader_contact()
}

/// Leaves a diverged replica in service.
pub(crate) fn skips_checksum_comparison() -> bool {
    mutants::is("checksums-not-compared")
}

/// Compares checksums of different log indexes, so that healthy replicas are rebuilt.
pub(crate) fn compares_any_index() -> bool {
    mutants::is("checksums-of-any-index")
}

/// Keeps the leadership on a node that is short of disk space.
pub(crate) fn leads_with_full_disk() -> bool {
    mutants::is("leader-keeps-a-full-disk")
}
