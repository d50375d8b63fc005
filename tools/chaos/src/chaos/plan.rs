//! The order of faults. They are drawn from a shuffled deck that is refilled when empty, so every kind occurs early.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use crate::failpoint::Failpoint;

/// The kills in one full deck of faults. A run with fewer could miss a kind of fault.
pub(super) const KILLS_PER_DECK: u64 = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// SIGKILL to a follower of a random shard.
    Follower,
    /// SIGKILL to the leader of a random shard.
    Leader,
    /// SIGKILL to a node that is handling a write but leads none of the shards involved.
    Frontend,
    /// SIGKILL to all nodes at once.
    PowerLoss,
    /// SIGSTOP for longer than the leader's lease, then SIGCONT.
    Freeze,
    /// SIGKILL to a node on which a link is paused at a failpoint.
    At(Failpoint),
}

impl Fault {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let at_random = [Self::Follower, Self::Leader, Self::Frontend, Self::PowerLoss, Self::Freeze];
        at_random.into_iter().chain(Failpoint::ALL.map(Self::At))
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::Leader => "leader",
            Self::Frontend => "frontend",
            Self::PowerLoss => "power_loss",
            Self::Freeze => "freeze",
            Self::At(point) => point.name(),
        }
    }

    fn copies_per_deck(self) -> usize {
        match self {
            Self::Follower | Self::Frontend => 4,
            Self::Leader => 5,
            Self::Freeze => 2,
            Self::PowerLoss | Self::At(_) => 1,
        }
    }
}

/// An endless sequence of faults, determined by a seed.
pub(super) struct Plan {
    rng: StdRng,
    deck: Vec<Fault>,
}

impl Plan {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), deck: Vec::new() }
    }

    pub(super) fn next(&mut self) -> Fault {
        if self.deck.is_empty() {
            self.deck = Fault::all().flat_map(|fault| std::iter::repeat_n(fault, fault.copies_per_deck())).collect();
            self.deck.shuffle(&mut self.rng);
        }
        self.deck.pop().unwrap_or(Fault::Follower)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn deck_has_every_fault_and_the_stated_kills() {
        let mut plan = Plan::new(7);
        let mut kinds = BTreeSet::new();
        let mut kills = 0;
        while kinds.is_empty() || !plan.deck.is_empty() {
            let fault = plan.next();
            kinds.insert(fault);
            kills += match fault {
                Fault::PowerLoss => 3,
                Fault::Freeze => 0,
                _ => 1,
            };
        }
        assert_eq!(kinds, Fault::all().collect());
        assert_eq!(kills, KILLS_PER_DECK);
    }

    #[test]
    fn seed_determines_the_plan() {
        let faults_for = |seed| {
            let mut plan = Plan::new(seed);
            (0..60).map(|_| plan.next()).collect::<Vec<_>>()
        };
        assert_eq!(faults_for(1), faults_for(1));
        assert_ne!(faults_for(1), faults_for(2));
    }
}
