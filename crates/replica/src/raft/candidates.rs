//! Decides between voters that campaign at the same time.
//!
//! Two voters whose election timers fire within their one-way delay grant each other's pre-vote, and would then split
//! the vote. Each receives the other's request before the response to its own, so the worse candidate can withdraw: it
//! treats the grants of its round as refusals, which is always safe. A split vote would cost another election timeout,
//! and is common between distant regions. Votes can still split if messages are reordered, or among five voters at
//! unequal distances.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kindred_core::id::RegionIndex;
use openraft::raft::{VoteRequest, VoteResponse};

use crate::base::types::{LogId, Membership, Types};

/// The latest term for which a replica has granted a pre-vote to a better candidate.
#[derive(Clone, Default)]
pub(crate) struct Withdrawals(Arc<AtomicU64>);

impl Withdrawals {
    /// Withdraws the pre-votes in flight, but once per term, because the better candidate may be unable to win, for
    /// example if it can send but not receive.
    pub(crate) fn withdraw(&self, term: u64) {
        self.0.fetch_max(term, Ordering::Relaxed);
    }

    /// Awaits the response to one of the replica's own pre-votes. It is a refusal if the replica withdrew meanwhile.
    pub(crate) async fn refuse_if_withdrawn<E>(
        &self,
        call: impl Future<Output = Result<VoteResponse<Types>, E>>,
    ) -> Result<VoteResponse<Types>, E> {
        let before = self.0.load(Ordering::Relaxed);
        let mut response = call.await?;
        response.vote_granted &= self.0.load(Ordering::Relaxed) == before;
        Ok(response)
    }
}

/// Whether the sender of `request` is a better candidate than replica `own_id`, whose response is `own`.
///
/// Candidates are ordered by the latest log, then the home region, then the replica id. Ids are random, so the last
/// criterion spreads the shards of a lost leader over the other nodes.
pub(crate) fn is_better(
    own_id: u64,
    home: Option<RegionIndex>,
    membership: &Membership,
    request: &VoteRequest<Types>,
    own: &VoteResponse<Types>,
) -> bool {
    let rank = |id: u64, log: Option<LogId>| {
        let home = home.zip(membership.get_node(&id));
        (log, home.is_some_and(|(home, member)| member.region == home.0), Reverse(id))
    };
    rank(request.vote.leader_id.voted_for, request.last_log_id) > rank(own_id, own.last_log_id)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::base::types::Vote;

    #[test]
    fn candidate_that_never_wins_costs_one_round_per_term() {
        let withdrawals = Withdrawals::default();
        let is_granted = |rival_term: Option<u64>| {
            let call = async {
                rival_term.into_iter().for_each(|term| withdrawals.withdraw(term));
                Ok::<_, ()>(VoteResponse::new(Vote::new(4, 1), None, true))
            };
            withdrawals.refuse_if_withdrawn(call).now_or_never().unwrap().unwrap().vote_granted
        };
        let rounds = [None, Some(5), None, Some(5), Some(6), Some(5), Some(6)];
        assert_eq!(rounds.map(is_granted), [true, false, true, true, false, true, true]);
    }
}
