//! Checks linearizability per account by search: the Wing and Gong algorithm with Lowe's memoization ("Testing for
//! linearizability", 2017).
//!
//! This is an independent cross-check of [`crate::checkers::session_set::linearizability`] for short histories. It is
//! slower, but needs no versions and only compares those that are reported. An operation with an unknown outcome may
//! take effect at any time after its call, or never. A read is linearized as soon as it matches the state; since it
//! changes nothing, that rules out no order.

use std::collections::BTreeSet;

use crate::timeline::Timeline;

mod steps;

use steps::{State, Step};

/// The most operations that an account may have to be searched.
pub const OPERATIONS_MAX: usize = 200;
/// The search gives up after visiting this many states.
pub const STATES_MAX: usize = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchResult {
    /// An order exists that is consistent with real time and every reply.
    Linearizable,
    NotLinearizable,
    /// A limit was exceeded, the operations are ambiguous, or the account predates the history.
    Undecided,
}

/// Searches for a linearization of `account`. If `versions` is false, ignores the reported versions.
pub fn search(timeline: &Timeline<'_>, account: &str, versions: bool) -> SearchResult {
    let Some(steps) = steps::for_account(timeline, account, versions) else { return SearchResult::Undecided };
    if steps.len() > OPERATIONS_MAX {
        return SearchResult::Undecided;
    }
    let mut search = Search { steps: &steps, visited: BTreeSet::new() };
    search.extend(StepSet::default(), State::default())
}

/// Bit set of the steps that are already linearized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct StepSet([u64; OPERATIONS_MAX.div_ceil(64)]);

impl StepSet {
    fn contains(&self, index: usize) -> bool {
        self.0.get(index / 64).is_some_and(|bits| bits >> (index % 64) & 1 == 1)
    }

    fn with(mut self, index: usize) -> Self {
        if let Some(bits) = self.0.get_mut(index / 64) {
            *bits |= 1 << (index % 64);
        }
        self
    }
}

struct Search<'s, 'a> {
    steps: &'s [Step<'a>],
    visited: BTreeSet<(StepSet, State<'a>)>,
}

impl<'a> Search<'_, 'a> {
    /// Tries to linearize the remaining steps. The recursion depth is bounded by the number of steps.
    fn extend(&mut self, mut placed: StepSet, state: State<'a>) -> SearchResult {
        let steps = self.steps;
        loop {
            let open = || steps.iter().enumerate().filter(|(index, _)| !placed.contains(*index));
            // The earliest return among the remaining steps. A step called after it cannot come next.
            let Some(limit) = open().filter_map(|(_, step)| step.done).min() else { return SearchResult::Linearizable };
            let can_be_next = |(_, step): &(usize, &Step<'a>)| step.call < limit;
            let read = open().filter(can_be_next).find(|(_, step)| step.is_read() && step.apply(&state).is_some());
            let Some((index, _)) = read else {
                let next: Vec<usize> = open().filter(can_be_next).map(|(index, _)| index).collect();
                return self.branch(placed, state, &next);
            };
            placed = placed.with(index);
        }
    }

    fn branch(&mut self, placed: StepSet, state: State<'a>, next: &[usize]) -> SearchResult {
        if self.visited.len() >= STATES_MAX {
            return SearchResult::Undecided;
        }
        if !self.visited.insert((placed, state.clone())) {
            return SearchResult::NotLinearizable;
        }
        let mut verdict = SearchResult::NotLinearizable;
        for index in next {
            let Some(step) = self.steps.get(*index).filter(|step| !step.is_read()) else { continue };
            let Some(after) = step.apply(&state) else { continue };
            match self.extend(placed.with(*index), after) {
                SearchResult::Linearizable => return SearchResult::Linearizable,
                SearchResult::Undecided => verdict = SearchResult::Undecided,
                SearchResult::NotLinearizable => {}
            }
        }
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::SearchResult::{Linearizable, NotLinearizable, Undecided};
    use super::*;
    use crate::history::Verdict;
    use crate::tests::history_builder::HistoryBuilder;

    #[track_caller]
    fn both(history: &HistoryBuilder) -> (SearchResult, SearchResult) {
        let timeline = Timeline::new(&history.events).unwrap();
        (search(&timeline, "a", true), search(&timeline, "a", false))
    }

    #[test]
    fn valid_history_and_prefixes_are_linearizable() {
        let mut history = HistoryBuilder::valid();
        while history.events.len() > 2 {
            assert_eq!(both(&history), (Linearizable, Linearizable), "after {} events", history.events.len());
            history.events.pop();
        }
    }

    #[test]
    fn impossible_set_is_detected_without_versions() {
        let mut history = HistoryBuilder::base();
        history.list(3, &["s1", "s3"]);
        assert_eq!(both(&history), (NotLinearizable, NotLinearizable));
    }

    #[test]
    fn stale_read_is_not_linearizable() {
        let mut history = HistoryBuilder::base();
        history.end("s2", "r2", 4);
        history.validate("s2", Verdict::Valid, 3, None);
        assert_eq!(both(&history), (NotLinearizable, NotLinearizable));
    }

    #[test]
    fn wrong_version_is_detected_only_with_versions() {
        let mut history = HistoryBuilder::base();
        history.list(2, &["s1", "s2", "s3"]);
        assert_eq!(both(&history), (NotLinearizable, Linearizable));
    }

    #[test]
    fn unknown_mutation_may_apply_late_or_never() {
        let mut history = HistoryBuilder::base();
        history.unanswered("phone", HistoryBuilder::unlink("s2", "r2"));
        history.list(3, &["s1", "s2", "s3"]);
        history.list(4, &["s1", "s3"]);
        assert_eq!(both(&history), (Linearizable, Linearizable));
        history.list(4, &["s1", "s2", "s3"]);
        assert_eq!(both(&history), (NotLinearizable, NotLinearizable));
    }

    #[test]
    fn preexisting_account_is_undecided() {
        let mut history = HistoryBuilder::default();
        history.list(3, &["s1"]);
        assert_eq!(both(&history), (Undecided, Undecided));
    }

    #[test]
    fn many_unknown_mutations_stay_tractable() {
        let mut history = HistoryBuilder::base();
        for number in 4..18 {
            let ticket = format!("t{number}");
            history.unanswered(&ticket, HistoryBuilder::approve(&ticket, &ticket));
        }
        history.list(3, &["s1", "s2"]);
        history.call("reader", HistoryBuilder::list_op());
        assert_eq!(both(&history), (NotLinearizable, NotLinearizable));
    }
}
