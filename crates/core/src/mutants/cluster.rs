//! Bugs in shard time, region keys, membership, placement and disaster recovery.

use crate::crypto::region_keys::{KeyStage, Purpose, RegionKey};
use crate::model::Account;
use crate::mutants;
use crate::state::Shard;
use crate::state_machine::command::Entry;

/// Shard time advances by all the time that the leader reports, without a cap.
pub(crate) fn apply_uncapped_wall(entry: &Entry, elapsed_ms: u64) -> u64 {
    if mutants::is("apply-uncapped-wall") { entry.elapsed_ms } else { elapsed_ms }
}

/// The idle clock runs without a cap, even while no device reaches the shard.
pub(crate) fn idle_clock_uncapped(shard: &Shard, entry: &Entry, idle_ms: u64) -> u64 {
    if mutants::is("idle-clock-uncapped") { shard.idle_ms + entry.elapsed_ms } else { idle_ms }
}

/// A region key is dropped as soon as its successor is active, while tokens or tickets still need it.
pub(crate) fn key_dropped_early(key: &RegionKey) -> bool {
    let is_dropped = match key.purpose {
        Purpose::Token => mutants::is("signing-key-dropped-early"),
        Purpose::Ticket => mutants::is("ticket-key-dropped-early"),
    };
    is_dropped && matches!(key.stage, KeyStage::Passive { .. })
}

/// A voter is demoted before its replacement votes, or although it has none.
pub(crate) fn demotes_early(voters: usize, has_no_replacement: bool) -> bool {
    (mutants::is("vote-goes-first") && voters > 1) || (mutants::is("drained-below-the-count") && has_no_replacement)
}

/// A node may be drained although too few voters remain.
pub(crate) fn drained_below_the_count() -> bool {
    mutants::is("drained-below-the-count")
}

/// The balancer moves a shard for a difference of one, which the next move undoes. The inner value is the gain.
pub(crate) fn balancer_oscillates(from: (i64, i64), to: (i64, i64)) -> Option<Option<(i64, i64)>> {
    mutants::is("balancer-oscillates").then(|| Some((from.0 - to.0, from.1 - to.1)).filter(|gap| gap.0 > 0))
}

/// The balancer does not count the copies in progress, so it starts any number of them.
pub(crate) fn moves_unlimited() -> bool {
    mutants::is("moves-unlimited")
}

/// After a disaster recovery, an account issues the numbers of its lost sessions again.
pub(crate) fn disaster_recovery_reuses_seq(account: &Account, next_session_seq: u64) -> u64 {
    if mutants::is("recovery-reuses-seq") { account.next_session_seq } else { next_session_seq }
}
