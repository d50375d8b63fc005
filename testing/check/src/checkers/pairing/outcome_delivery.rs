//! A watching companion is told its ticket's outcome (P3).
//!
//! Once any reply shows that a ticket is decided, its companion waits less than [`DELIVERED_WITHIN_US`] of a fault-free
//! period, on one watch or on several in a row. A recovery may undo the decision.

use std::collections::BTreeMap;

use crate::Violation;
use crate::checkers::account::refusals::TERMINAL_REASONS;
use crate::checkers::pairing::code_limit;
use crate::history::{Operation, Outcome};
use crate::timeline::healthy_periods::healthy_periods;
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "outcome_not_delivered";

/// Long enough for a companion to try two dead connections first.
pub const DELIVERED_WITHIN_US: u64 = 15_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let healthy = healthy_periods(timeline);
    let decided = decisions(timeline);
    // Per fault-free period, ticket and companion: since when it has been waiting.
    let mut waiting = BTreeMap::new();
    let mut found = Vec::new();
    for op in &timeline.operations {
        let (Operation::WatchLinked { ticket, .. }, Some(done)) = (op.op, op.done) else { continue };
        let Some(decision) = decided.get(ticket.as_str()) else { continue };
        let period = healthy.iter().find(|period| period.contains(done));
        timeline.judges(NAME, period.is_none());
        let Some(period) = period else { continue };
        let key = (period.from, ticket, op.client);
        let since_us = *waiting.entry(key).or_insert(op.called_us.max(decision.done_us).max(period.from_us));
        let waited_us = op.done_us.saturating_sub(since_us);
        if waited_us >= DELIVERED_WITHIN_US && !timeline.has_recovery(decision.call, done) {
            let text =
                format!("ticket {ticket} is decided, but {} was not told for {} ms", op.client, waited_us / 1_000);
            found.push(Violation::new(NAME, ticket, text, [decision.id, op.id]));
        }
        if *op.outcome != Outcome::Unknown {
            waiting.remove(&key);
        }
    }
    found
}

/// For each ticket, the first reply that shows it to be decided.
fn decisions<'t>(timeline: &'t Timeline<'_>) -> BTreeMap<&'t str, &'t Op<'t>> {
    let replies = timeline.operations.iter().filter_map(|op| Some((decided_ticket(op)?, op)));
    let mut first: BTreeMap<&str, &Op<'_>> = BTreeMap::new();
    for (ticket, op) in replies.chain(code_limit::locks(timeline)) {
        let known = first.entry(ticket).or_insert(op);
        if op.done < known.done {
            *known = op;
        }
    }
    first
}

/// The ticket that the reply to `op` shows to be decided.
pub(super) fn decided_ticket<'a>(op: &Op<'a>) -> Option<&'a str> {
    let (Operation::Approve { ticket, .. }
    | Operation::Deny { ticket, .. }
    | Operation::Cancel { ticket }
    | Operation::WatchLinked { ticket, .. }) = op.op
    else {
        return None;
    };
    let is_decided = op.answer().is_some() || op.reason().is_some_and(|reason| TERMINAL_REASONS.contains(&reason));
    is_decided.then_some(ticket.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    /// Runs `before`, then watches ticket `t4` without an answer for each of `watches_us`.
    fn watch(before: impl Fn(&mut HistoryBuilder), watches_us: &[u64]) -> Vec<String> {
        let mut history = HistoryBuilder::base();
        history.serve();
        before(&mut history);
        for watch_us in watches_us {
            let call = history.call("web4", Operation::WatchLinked { ticket: "t4".into(), device_key: "k4".into() });
            history.advance(*watch_us);
            history.ret(call, Outcome::Unknown);
        }
        findings(check, &history)
    }

    fn deny(history: &mut HistoryBuilder) {
        history.ok("phone", Operation::Deny { account: "a".into(), ticket: "t4".into() }, Answer::default());
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn companion_is_told_on_one_watch_or_the_next() {
        let half_us = DELIVERED_WITHIN_US / 2;
        assert_eq!(watch(deny, &[half_us]), NONE);
        assert_eq!(watch(deny, &[DELIVERED_WITHIN_US]), ["outcome_not_delivered t4"]);
        assert_eq!(watch(|history| history.link_s4("k4"), &[half_us, half_us]), ["outcome_not_delivered t4"]);
    }

    #[test]
    fn companion_may_wait_for_a_decision_or_during_a_fault() {
        let approve = |history: &mut HistoryBuilder| history.unanswered("phone", HistoryBuilder::approve("t4", "k4"));
        assert_eq!(watch(approve, &[DELIVERED_WITHIN_US]), NONE);
        let partition = |history: &mut HistoryBuilder| {
            deny(history);
            history.fault("partition");
        };
        assert_eq!(watch(partition, &[DELIVERED_WITHIN_US]), NONE);
    }
}
