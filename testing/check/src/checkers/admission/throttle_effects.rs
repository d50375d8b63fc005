//! A call that a limit, a queue or a policy refused changes no ticket, session or account (I17).
//!
//! If every attempt at a step was throttled or refused, nothing may show its effect: no stored ticket for an open, no
//! scanned ticket for a scan, no link for an approval, and no tombstone that cites a command.
//!
//! While messages between nodes are duplicated, a shard may refuse one copy of a request and admit the other. Such an
//! attempt counts as unknown, unless a budget of the node that took the call refused it.
//!
//! An open that gets NEW_TICKET after an operator retired a ticket key was admitted: its ticket lost its key before the
//! reply was sent.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::Violation;
use crate::checkers::pairing::ticket_availability::first_retirement;
use crate::history::{Note, Operation, TicketState};
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "throttled_with_effect";

/// A step whose attempts share one effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step<'a> {
    /// By device key.
    Open(&'a str),
    /// By ticket.
    Scan(&'a str),
    /// By ticket.
    Approve(&'a str),
    /// By request id.
    Command(&'a str),
}

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let refused = refused_steps(timeline);
    let mut found = BTreeMap::new();
    let mut shows = |step: Step<'_>, subject: &str, effect: &str| {
        if let Some(Some(op)) = refused.get(&step) {
            let text = format!("every {} was refused, but {subject} {effect}", op.op.name());
            found.insert(subject.to_owned(), Violation::new(NAME, subject, text, [op.id]));
        }
    };
    for (.., note) in &timeline.notes {
        let Note::Tickets { tickets, .. } = note else { continue };
        for stored in tickets {
            let ticket = stored.ticket.as_str();
            if let Some(device_key) = &stored.device_key {
                shows(Step::Open(device_key), ticket, "is a stored ticket of that device");
            }
            if matches!(stored.state, TicketState::Approved | TicketState::Linked) {
                shows(Step::Approve(ticket), ticket, "is stored as approved");
            }
            if matches!(stored.state, TicketState::Scanned | TicketState::Approved | TicketState::Linked) {
                shows(Step::Scan(ticket), ticket, "is stored as scanned");
            }
        }
    }
    for op in timeline.operations.iter().filter(|op| op.answer().is_some()) {
        if let Some(ticket) = op.op.link_ticket() {
            shows(Step::Approve(ticket), ticket, "created a session");
        }
    }
    for (.., tombstone) in timeline.tombstones() {
        shows(Step::Command(&tombstone.command), &tombstone.session, "has a tombstone that cites it");
    }
    found.into_values().collect()
}

/// For each step, its first refusal, or `None` if an attempt may have had an effect.
fn refused_steps<'t>(timeline: &'t Timeline<'t>) -> BTreeMap<Step<'t>, Option<&'t Op<'t>>> {
    let duplicating = duplicating_periods(timeline);
    let retired = first_retirement(timeline);
    let mut steps: BTreeMap<Step<'t>, Option<&'t Op<'t>>> = BTreeMap::new();
    for op in &timeline.operations {
        let done = op.done.unwrap_or(Position::MAX);
        let may_be_duplicated = duplicating.iter().any(|period| period.start < done && op.call < period.end);
        let is_refused = op.is_refused() || op.throttle.is_some_and(|it| it.is_budget() || !may_be_duplicated);
        let step = match op.op {
            Operation::Open { device_key } | Operation::OpenCode { device_key, .. } => Some(Step::Open(device_key)),
            Operation::Scan { ticket, .. } => Some(Step::Scan(ticket)),
            Operation::Approve { ticket, .. } => Some(Step::Approve(ticket)),
            _ => None,
        };
        let has_lost_key = matches!(step, Some(Step::Open(_)))
            && op.reason() == Some("NEW_TICKET")
            && retired.is_some_and(|retired| retired < done);
        if op.is_refused() || op.throttle.is_some() {
            timeline.judges(NAME, !is_refused || has_lost_key);
        }
        for step in step.into_iter().chain(op.op.request().map(Step::Command)) {
            let refusal = steps.entry(step).or_insert(Some(op));
            *refusal = refusal.filter(|_| is_refused && !has_lost_key);
        }
    }
    steps
}

fn duplicating_periods(timeline: &Timeline<'_>) -> Vec<Range<Position>> {
    let mut periods: Vec<Range<Position>> = Vec::new();
    for &(_, position, note) in &timeline.notes {
        match note {
            Note::Fault { fault, .. } if fault == "message_duplicate" => periods.push(position..Position::MAX),
            Note::Healed { fault, .. } if fault == "message_duplicate" => {
                if let Some(open) = periods.iter_mut().find(|period| period.end == Position::MAX) {
                    open.end = position;
                }
            }
            _ => {}
        }
    }
    periods
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::{StoredTicket, Verdict};

    fn store(history: &mut HistoryBuilder, state: TicketState) {
        let ticket = StoredTicket { ticket: "t4".into(), state, session: None, device_key: Some("k4".into()) };
        history.note(Note::Tickets { shard: 100, node: "n1".into(), tickets: vec![ticket] });
    }

    fn open() -> Operation {
        Operation::Open { device_key: "k4".into() }
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn refused_open_stores_no_ticket() {
        let mut history = HistoryBuilder::base();
        history.throttle("web4", open(), "RATE_LIMITED", "device");
        history.refuse("web4", open(), "CLIENT_OUTDATED");
        store(&mut history, TicketState::Open);
        assert_eq!(findings(check, &history), ["throttled_with_effect t4"]);
        history.unanswered("web4", open());
        assert_passes(check, &history);
    }

    #[test]
    fn new_ticket_is_excused_only_by_a_retired_key() {
        for (retires, expected) in [(false, vec!["throttled_with_effect t4"]), (true, vec![])] {
            let mut history = HistoryBuilder::base();
            history.unanswered("operator", Operation::TurnKey { key: "eu.ticket.k1".into(), retires });
            history.refuse("web4", open(), "NEW_TICKET");
            store(&mut history, TicketState::Open);
            assert_eq!(findings(check, &history), expected);
        }
    }

    #[test]
    fn throttled_scan_and_approval_leave_the_ticket_unchanged() {
        let scan = Operation::Scan { account: "a".into(), ticket: "t4".into() };
        let approve = HistoryBuilder::approve("t4", "k4");
        let steps =
            [(scan, TicketState::Open, TicketState::Scanned), (approve, TicketState::Scanned, TicketState::Linked)];
        for (call, before, after) in steps {
            let mut history = HistoryBuilder::base();
            history.throttle("phone", call, "OVERLOADED", "shard");
            store(&mut history, before);
            assert_passes(check, &history);
            store(&mut history, after);
            assert_eq!(findings(check, &history), ["throttled_with_effect t4"]);
        }
    }

    #[test]
    fn throttled_unlink_ends_no_session_unless_it_was_duplicated() {
        for (is_healed, expected) in [(true, 1), (false, 0)] {
            let mut history = HistoryBuilder::base();
            history.fault("message_duplicate");
            if is_healed {
                history.note(Note::Healed { fault: "message_duplicate".into(), node: None, peer: None });
            }
            history.throttle("phone", HistoryBuilder::unlink("s3", "r3"), "OVERLOADED", "shard");
            history.validate("s3", Verdict::SignedOut, 4, Some("r3"));
            assert_eq!(findings(check, &history).len(), expected);
        }
    }
}
