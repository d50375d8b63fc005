//! Checks linearizability per account by search: the Wing and Gong algorithm with Lowe's memoization ("Testing for
//! linearizability", 2017).
//!
//! This is an independent cross-check of [`crate::checkers::session_set::linearizability`] for short histories. It is
//! slower, but needs no versions and only compares those that are reported. An operation with an unknown outcome may
//! take effect at any time after its call, or never. A read is linearized as soon as it matches the state; since it
//! changes nothing, that rules out no order.

use std::collections::BTreeSet;

use crate::timeline::{Position, Timeline};

mod steps;

use steps::{State, Step};

/// Accounts with more operations are not searched.
pub const OPERATIONS_MAX: usize = 200;
/// The search gives up after visiting this many states.
pub const POINTS_MAX: usize = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// An order exists that is consistent with real time and every reply.
    Order,
    NoOrder,
    /// A limit was exceeded, the operations are ambiguous, or the account predates the history.
    Undecided,
}

/// Searches for a linearization of `account`. If `versions` is false, ignores the reported versions.
pub fn search(timeline: &Timeline<'_>, account: &str, versions: bool) -> Found {
    let Some(steps) = steps::of(timeline, account, versions) else { return Found::Undecided };
    if steps.len() > OPERATIONS_MAX {
        return Found::Undecided;
    }
    let mut search = Search { steps: &steps, tried: BTreeSet::new() };
    search.from(Placed::default(), State::default())
}

/// Bit set of the steps that are already linearized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Placed([u64; OPERATIONS_MAX.div_ceil(64)]);

impl Placed {
    fn has(&self, index: usize) -> bool {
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
    tried: BTreeSet<(Placed, State<'a>)>,
}

impl<'a> Search<'_, 'a> {
    /// Tries to linearize the remaining steps. The recursion depth is bounded by the number of steps.
    fn from(&mut self, mut placed: Placed, state: State<'a>) -> Found {
        let steps = self.steps;
        loop {
            let open = || steps.iter().enumerate().filter(|(index, _)| !placed.has(*index));
            // The earliest return among the remaining steps. A step called after it cannot come next.
            let Some(limit) = open().filter_map(|(_, step)| step.done).min() else { return Found::Order };
            let can_be_next = |(_, step): &(usize, &Step<'a>)| step.call < limit;
            let read = open().filter(can_be_next).find(|(_, step)| step.is_read() && step.after(&state).is_some());
            let Some((index, _)) = read else {
                let next: Vec<usize> = open().filter(can_be_next).map(|(index, _)| index).collect();
                return self.branch(placed, state, &next);
            };
            placed = placed.with(index);
        }
    }

    fn branch(&mut self, placed: Placed, state: State<'a>, next: &[usize]) -> Found {
        if self.tried.len() >= POINTS_MAX {
            return Found::Undecided;
        }
        if !self.tried.insert((placed, state.clone())) {
            return Found::NoOrder;
        }
        let mut verdict = Found::NoOrder;
        for index in next {
            let Some(step) = self.steps.get(*index).filter(|step| !step.is_read()) else { continue };
            let Some(after) = step.after(&state) else { continue };
            match self.from(placed.with(*index), after) {
                Found::Order => return Found::Order,
                Found::Undecided => verdict = Found::Undecided,
                Found::NoOrder => {}
            }
        }
        verdict
    }
}

fn earlier(one: Option<Position>, other: Position) -> Option<Position> {
    Some(one.map_or(other, |one| one.min(other)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::history::{Operation, Outcome, Verdict};
    use crate::story::Story;

    #[track_caller]
    fn both(story: &Story) -> (Found, Found) {
        let timeline = Timeline::new(&story.events).unwrap();
        (search(&timeline, "a", true), search(&timeline, "a", false))
    }

    #[test]
    fn a_good_history_has_an_order_wherever_it_breaks_off() {
        let mut story = Story::good();
        while story.events.len() > 2 {
            assert_eq!(both(&story), (Found::Order, Found::Order), "after {} events", story.events.len());
            story.events.pop();
        }
    }

    #[test]
    fn a_set_that_no_order_explains_is_found_without_versions_too() {
        let mut story = Story::family();
        story.list(3, &["s1", "s3"]);
        assert_eq!(both(&story), (Found::NoOrder, Found::NoOrder));
    }

    #[test]
    fn a_read_that_goes_back_has_no_order() {
        let mut story = Story::family();
        story.ok("phone", Story::unlink("s2", "r2"), Story::ended(&[("s2", "r2", 4)]));
        story.validate("s2", Verdict::Valid, 3, None);
        assert_eq!(both(&story), (Found::NoOrder, Found::NoOrder));
    }

    #[test]
    fn versions_tell_what_sets_do_not() {
        let mut story = Story::family();
        story.list(2, &["s1", "s2", "s3"]);
        assert_eq!(both(&story), (Found::NoOrder, Found::Order));
    }

    #[test]
    fn an_unknown_change_may_come_late_or_never() {
        let mut story = Story::family();
        let unlink = story.call("phone", Story::unlink("s2", "r2"));
        story.ret(unlink, Outcome::Unknown);
        story.list(3, &["s1", "s2", "s3"]);
        story.list(4, &["s1", "s3"]);
        assert_eq!(both(&story), (Found::Order, Found::Order));
        story.list(4, &["s1", "s2", "s3"]);
        assert_eq!(both(&story), (Found::NoOrder, Found::NoOrder));
    }

    #[test]
    fn an_account_that_is_older_than_the_history_is_not_judged() {
        let mut story = Story::default();
        story.list(3, &["s1"]);
        assert_eq!(both(&story), (Found::Undecided, Found::Undecided));
    }

    #[test]
    fn many_unknown_changes_are_no_explosion() {
        let mut story = Story::family();
        for number in 4..18 {
            let ticket = format!("t{number}");
            let id = story.call(&ticket, Story::approve(&ticket, &ticket));
            story.ret(id, Outcome::Unknown);
        }
        story.list(3, &["s1", "s2"]);
        let op = Operation::List { account: "a".into(), level: Default::default() };
        story.call("reader", op);
        assert_eq!(both(&story), (Found::NoOrder, Found::NoOrder));
    }
}
