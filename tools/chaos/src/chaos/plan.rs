//! The order of faults. They are drawn from a shuffled deck that is refilled when empty, so every kind occurs early.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

/// A run with fewer kills could miss a kind of fault.
pub(super) const KILLS_OF_A_DECK: u64 = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// SIGKILL to a follower of a random shard.
    Follower,
    /// SIGKILL to the leader of a random shard.
    Leader,
    /// SIGKILL to a node that is handling a write but leads none of the shards involved.
    Frontend,
    /// SIGKILL to all nodes at once.
    All,
    /// SIGSTOP for longer than the leader's lease, then SIGCONT.
    Freeze,
    /// SIGKILL to a node on which a link is paused at a failpoint.
    At(Point),
}

/// Where a link can be paused. The link is cross-region, so it runs as a saga over two shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Point {
    /// The frontend has learned that the approval is committed.
    Approved,
    /// The leader of the account's shard is about to propose the link.
    Proposed,
    /// A replica has the link entry in memory.
    Appended,
    /// A replica has the link entry on disk.
    Synced,
    /// The frontend has learned that the link is committed, but has not settled the ticket.
    Committed,
    /// A replica has applied the link.
    Applied,
    /// The leader of the account's shard has replied.
    Answered,
    /// The ticket is settled and the frontend is about to notify the companion.
    Settled,
}

impl Point {
    /// In the order in which a link passes them.
    pub(super) const ALL: [Self; 8] = [
        Self::Approved,
        Self::Proposed,
        Self::Appended,
        Self::Synced,
        Self::Committed,
        Self::Applied,
        Self::Answered,
        Self::Settled,
    ];

    /// The name in the failpoint service and in the history.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Approved => "ticket.approved",
            Self::Proposed => "link.proposed",
            Self::Appended => "link.appended",
            Self::Synced => "link.synced",
            Self::Committed => "link.committed",
            Self::Applied => "link.applied",
            Self::Answered => "link.answered",
            Self::Settled => "ticket.settled",
        }
    }
}

impl Fault {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let at_random = [Self::Follower, Self::Leader, Self::Frontend, Self::All, Self::Freeze];
        at_random.into_iter().chain(Point::ALL.map(Self::At))
    }

    /// The name in the history.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::Leader => "leader",
            Self::Frontend => "frontend",
            Self::All => "power_loss",
            Self::Freeze => "freeze",
            Self::At(point) => point.name(),
        }
    }

    fn times_in_a_deck(self) -> usize {
        match self {
            Self::Follower | Self::Frontend => 4,
            Self::Leader => 5,
            Self::Freeze => 2,
            Self::All | Self::At(_) => 1,
        }
    }
}

/// An endless sequence of faults, determined by a seed.
pub(super) struct Plan {
    chance: StdRng,
    deck: Vec<Fault>,
}

impl Plan {
    pub(super) fn new(seed: u64) -> Self {
        Self { chance: StdRng::seed_from_u64(seed), deck: Vec::new() }
    }

    pub(super) fn next(&mut self) -> Fault {
        if self.deck.is_empty() {
            self.deck = Fault::all().flat_map(|fault| std::iter::repeat_n(fault, fault.times_in_a_deck())).collect();
            self.deck.shuffle(&mut self.chance);
        }
        self.deck.pop().unwrap_or(Fault::Follower)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn one_deck_holds_every_kind_and_as_many_kills_as_it_says() {
        let mut plan = Plan::new(7);
        let (mut kinds, mut kills) = (BTreeSet::new(), 0);
        while kinds.is_empty() || !plan.deck.is_empty() {
            let fault = plan.next();
            kinds.insert(fault);
            kills += match fault {
                Fault::All => 3,
                Fault::Freeze => 0,
                _ => 1,
            };
        }
        assert_eq!(kinds, Fault::all().collect());
        assert_eq!(kills, KILLS_OF_A_DECK);
    }

    #[test]
    fn the_same_seed_is_the_same_plan() {
        let of = |seed| {
            let mut plan = Plan::new(seed);
            (0..60).map(|_| plan.next()).collect::<Vec<_>>()
        };
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
    }
}
