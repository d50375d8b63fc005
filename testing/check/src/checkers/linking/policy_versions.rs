//! Tickets, receipts and policy refusals carry a policy version that was in force (I15).
//!
//! A ticket's policy was rolled out, and is not older than the one that its node knew to be active. The receipt repeats
//! the ticket's version, whatever was rolled out or back in between.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::Outcome;
use crate::timeline::Timeline;
use crate::timeline::linking_views::{LinkingView, first_opens, linking_views};

pub const NAME: &str = "wrong_policy_version";

/// The reasons with which a policy refuses to open a ticket.
const POLICY_REFUSALS: [&str; 2] = ["CLIENT_OUTDATED", "CALLER_NOT_ALLOWED"];

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let views = linking_views(timeline);
    let mut found = Vec::new();
    check_tickets(timeline, &views, &mut found);
    check_receipts(timeline, &mut found);
    for op in timeline.operations.iter().filter(|op| op.op.opening_key().is_some()) {
        if let Outcome::Refused(refusal) = op.outcome
            && POLICY_REFUSALS.contains(&refusal.reason.as_str())
            && !views.is_empty()
            && !refusal.policy_version.is_some_and(|version| was_rolled_out(&views, version))
        {
            let text = format!("a refusal with {} names policy {:?}", refusal.reason, refusal.policy_version);
            found.push(Violation::new(NAME, &refusal.reason, text, [op.id]));
        }
    }
    found
}

fn was_rolled_out(views: &[LinkingView<'_>], version: u64) -> bool {
    views.iter().any(|view| view.state.rollout(version).is_some())
}

fn check_tickets<'t>(timeline: &'t Timeline<'t>, views: &[LinkingView<'t>], found: &mut Vec<Violation>) {
    for open in first_opens(timeline, views) {
        let ticket = open.ticket;
        let version = open.policy_version;
        let active = open.view.map_or(0, |view| view.state.active);
        // A node's note can follow the change by a moment, so a rollback counts until just after the reply.
        let until_us = open.op.done_us + NOTE_DELAY_US;
        let is_reverted = views.iter().any(|view| view.from_us <= until_us && view.state.is_rolled_back(active));
        if version > 0 || active > 0 {
            timeline.judges(NAME, is_reverted);
        }
        let text = if version > 0 && !views.is_empty() && !was_rolled_out(views, version) {
            format!("ticket {ticket} has policy {version}, which was never rolled out")
        } else if version < active && !is_reverted {
            format!("ticket {ticket} has policy {version}, although its node knew that policy {active} was active")
        } else {
            continue;
        };
        found.push(Violation::new(NAME, ticket, text, [open.op.id]));
    }
}

/// The most by which a `linking` note may follow the change that it reports.
const NOTE_DELAY_US: u64 = 100_000;

fn check_receipts(timeline: &Timeline<'_>, found: &mut Vec<Violation>) {
    let mut known: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for op in &timeline.operations {
        let Some(answer) = op.answer() else { continue };
        let (Some(ticket), Some(version)) = (op.op.link_ticket().or(answer.ticket.as_deref()), answer.policy_version)
        else {
            continue;
        };
        let (first, reported_by) = *known.entry(ticket).or_insert((version, op.id));
        if first != version {
            let text = format!("ticket {ticket} had policy {first}, but {} reports policy {version}", op.op.name());
            found.push(Violation::new(NAME, ticket, text, [reported_by, op.id]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::{Answer, Operation, Refusal, RolloutState};

    fn completed_on_n1() -> HistoryBuilder {
        let mut history = HistoryBuilder::base();
        history.linking("n1", 5, 1, &[(1, RolloutState::Completed, 0)]);
        history
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn ticket_has_a_current_policy() {
        let mut history = completed_on_n1();
        history.open_under("n1", "t4", 1);
        history.open_under("n2", "t5", 0);
        assert_passes(check, &history);
        history.open_under("n1", "t6", 0);
        history.open_under("n1", "t7", 2);
        assert_eq!(findings(check, &history), ["wrong_policy_version t6", "wrong_policy_version t7"]);
    }

    #[test]
    fn only_a_rollback_during_the_call_restores_the_older_policy() {
        for (delay_us, expected) in [(0, 0), (2 * NOTE_DELAY_US, 1)] {
            let mut history = completed_on_n1();
            history.open_under("n1", "t4", 0);
            history.advance(delay_us);
            history.linking("n1", 6, 0, &[(1, RolloutState::RolledBack, 0)]);
            assert_eq!(findings(check, &history).len(), expected);
        }
    }

    #[test]
    fn receipt_repeats_the_version_of_its_ticket() {
        for (version, expected) in [(1, 0), (0, 1)] {
            let mut history = completed_on_n1();
            history.open_under("n1", "t4", 1);
            let receipt = Answer { policy_version: Some(version), ..HistoryBuilder::linked("s4", 4, &[]) };
            history.ok("phone", HistoryBuilder::approve("t4", "k-t4"), receipt);
            assert_eq!(findings(check, &history).len(), expected);
        }
    }

    #[test]
    fn policy_refusal_names_its_policy() {
        for (policy_version, expected) in [(Some(1), 0), (Some(0), 1), (None, 1)] {
            let mut history = completed_on_n1();
            let id = history.call("web", Operation::Open { device_key: "k4".into() });
            history.ret(id, Outcome::Refused(Refusal { policy_version, ..Refusal::new("CLIENT_OUTDATED") }));
            assert_eq!(findings(check, &history).len(), expected);
        }
    }
}
