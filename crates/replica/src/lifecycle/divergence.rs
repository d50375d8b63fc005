//! Compares each replica's state checksum with those that its peers report for the same log index (I14).

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::id::ShardId;
use kindred_core::mutant;

use crate::error::Error;
use crate::metrics::{CHECKSUM_COMPARISONS, CHECKSUM_MISMATCHES};
use crate::replica::Replica;
use crate::state::checksum::Checksum;
use crate::transport::client::PeerPool;

/// The log index at which each replica was last compared with each peer, so that a mismatch is reported once.
#[derive(Default)]
pub(super) struct Comparisons(BTreeMap<(ShardId, String), u64>);

impl Comparisons {
    /// Reports new mismatches, and marks the replica for a rebuild if a majority of the voters agree against it.
    pub(super) fn check(&mut self, peers: &PeerPool, replica: &Replica) {
        mutant! { if crate::mutants::skips_checksum_comparison() { return } }
        let (shard, Some(Checksum { index, value })) = (replica.shard(), replica.state.checksums.latest()) else {
            return;
        };
        let mut others = BTreeMap::new();
        for peer in peers.all() {
            let Some(other) = peer.replica_report(shard) else { continue };
            let is_comparable = other.checksum_index == index;
            mutant!(let is_comparable = is_comparable || crate::mutants::compares_any_index());
            if !is_comparable {
                continue;
            }
            others.insert(other.replica, other.checksum);
            if self.0.insert((shard, peer.name().to_owned()), index) != Some(index) {
                metrics::counter!(CHECKSUM_COMPARISONS).increment(1);
                if other.checksum != value {
                    metrics::counter!(CHECKSUM_MISMATCHES).increment(1);
                    tracing::error!(shard = shard.0, index, peer = peer.name(), "state checksums differ");
                }
            }
        }
        let voters = || replica.members().into_iter().filter(|member| member.is_voter).map(|member| member.replica);
        if others.values().any(|other| *other != value) && is_outvoted(value, &others, &voters().collect()) {
            let cause = format!("its state at log index {index} differs from that of a majority of the voters");
            replica.state.health().record_error(&Error::Diverged(cause));
        }
    }
}

/// Whether a majority of `voters` share one checksum that is not `own`. Without one, nothing shows who is right.
fn is_outvoted(own: u64, others: &BTreeMap<u64, u64>, voters: &BTreeSet<u64>) -> bool {
    let votes: Vec<_> = voters.iter().filter_map(|voter| others.get(voter)).filter(|other| **other != own).collect();
    votes.iter().any(|value| votes.iter().filter(|other| *other == value).count() * 2 > voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_voters_outvotes_a_replica() {
        let outvoted = |others: &[(u64, u64)]| is_outvoted(7, &others.iter().copied().collect(), &[1, 2, 3].into());
        assert!(outvoted(&[(2, 8), (3, 8)]));
        assert!(!outvoted(&[(2, 8)]), "one of three voters");
        assert!(!outvoted(&[(2, 8), (3, 9)]), "the others disagree");
        assert!(!outvoted(&[(2, 8), (3, 7)]), "the other replica is the odd one");
        assert!(!outvoted(&[(2, 8), (4, 8), (5, 8)]), "learners do not count");
    }
}
