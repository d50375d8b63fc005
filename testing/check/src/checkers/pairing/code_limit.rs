//! Five wrong codes lock a ticket, and no fewer.
//!
//! Retries with one request id are one attempt. A typed code names no ticket, so a mismatch counts against a ticket
//! only if the account had no other that may have been open. A recovery may lose the count.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::checkers::pairing::outcome_delivery::decided_ticket;
use crate::history::{Operation, Outcome};
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "code_limit";

/// The number of wrong codes that lock a ticket.
pub const WRONG_CODES_MAX: usize = 5;

/// A ticket that `open_code` may have opened.
struct CodeTicket<'t> {
    account: &'t str,
    /// `None` if no reply reported it.
    id: Option<&'t str>,
    /// The earliest and the latest position at which the ticket may have been open.
    from: Position,
    until: Position,
    /// The first mismatch of each request that was surely counted against this ticket, in order of reply.
    mismatches: Vec<&'t Op<'t>>,
}

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for ticket in tickets(timeline) {
        let Some(id) = ticket.id else { continue };
        let mut report = |text: String, events: [u64; 2]| found.push(Violation::new(NAME, id, text, events));
        if let Some(last) = ticket.mismatches.get(WRONG_CODES_MAX - 1) {
            timeline.judge(NAME);
            if let Some(extra) = ticket.mismatches.get(WRONG_CODES_MAX) {
                report(format!("ticket {id} compared {} wrong codes", ticket.mismatches.len()), [last.id, extra.id]);
            }
            let is_accepted = |op: &&Op<'_>| op.answer().is_some_and(|answer| answer.ticket.as_deref() == Some(id));
            let mut accepted = typed_codes(timeline, ticket.account).filter(is_accepted);
            if let Some(op) = accepted.find(|op| last.is_done_before(first_call(timeline, op))) {
                report(format!("ticket {id} accepted its code after {WRONG_CODES_MAX} wrong ones"), [last.id, op.id]);
            }
        }
        let is_locked = |op: &&Op<'_>| decided_ticket(op) == Some(id) && op.reason() == Some("TICKET_LOCKED");
        if let Some(locked) = timeline.operations.iter().find(is_locked) {
            let attempts = possible_mismatches(timeline, &ticket, locked);
            if attempts < WRONG_CODES_MAX {
                report(format!("ticket {id} is locked after at most {attempts} wrong codes"), [locked.id; 2]);
            }
        }
    }
    found
}

/// The tickets that wrong codes have locked, each with the last of those codes.
pub(super) fn locks<'t>(timeline: &'t Timeline<'t>) -> impl Iterator<Item = (&'t str, &'t Op<'t>)> {
    tickets(timeline).into_iter().filter_map(|ticket| Some((ticket.id?, *ticket.mismatches.get(WRONG_CODES_MAX - 1)?)))
}

/// For each ticket, the first wrong code that was surely counted against it.
pub(super) fn first_mismatches<'t>(timeline: &'t Timeline<'t>) -> BTreeMap<&'t str, &'t Op<'t>> {
    tickets(timeline).into_iter().filter_map(|ticket| Some((ticket.id?, *ticket.mismatches.first()?))).collect()
}

fn tickets<'t>(timeline: &'t Timeline<'_>) -> Vec<CodeTicket<'t>> {
    let mut decided: BTreeMap<&str, Position> = BTreeMap::new();
    // By device key and ticket. An unanswered call may have opened another ticket than its retry, in another region.
    let mut by_key: BTreeMap<(&str, Option<&str>), CodeTicket<'t>> = BTreeMap::new();
    for op in &timeline.operations {
        if let Some((ticket, done)) = decided_ticket(op).zip(op.done) {
            decided.entry(ticket).or_insert(done);
        } else if let (Operation::OpenCode { device_key, account }, false) = (op.op, op.is_refused()) {
            let id = op.answer().and_then(|answer| answer.ticket.as_deref());
            let from = first_call(timeline, op);
            let new = CodeTicket { account, id, from, until: Position::MAX, mismatches: Vec::new() };
            by_key.entry((device_key.as_str(), id)).or_insert(new);
        }
    }
    let mut tickets: Vec<_> = by_key.into_values().collect();
    for ticket in &mut tickets {
        let closed = ticket.id.and_then(|id| decided.get(id));
        let closed = closed.filter(|_| !timeline.has_recovery(ticket.from, Position::MAX));
        ticket.until = closed.copied().unwrap_or(Position::MAX);
    }
    let mut mismatches: Vec<_> = timeline.operations.iter().filter(|op| op.reason() == Some("CODE_MISMATCH")).collect();
    mismatches.sort_by_key(|op| op.done);
    for op in mismatches.into_iter().filter(|op| matches!(op.op, Operation::ScanCode { request: Some(_), .. })) {
        let from = first_call(timeline, op);
        let mut open = tickets.iter_mut().filter(|ticket| {
            Some(ticket.account) == op.account && !op.is_done_before(ticket.from) && from < ticket.until
        });
        if let (Some(only), None) = (open.next(), open.next())
            && only.mismatches.iter().all(|counted| counted.op != op.op)
        {
            only.mismatches.push(op);
        }
    }
    tickets.retain(|ticket| !timeline.has_recovery(ticket.from, Position::MAX));
    tickets
}

fn typed_codes<'t>(timeline: &'t Timeline<'t>, account: &'t str) -> impl Iterator<Item = &'t Op<'t>> {
    timeline.of_account(account).filter(|op| matches!(op.op, Operation::ScanCode { .. }))
}

fn first_call(timeline: &Timeline<'_>, op: &Op<'_>) -> Position {
    timeline.of_account(op.account.unwrap_or_default()).find(|first| first.op == op.op).map_or(op.call, |op| op.call)
}

/// The number of requests that may have been counted against the ticket by the reply to `locked`.
fn possible_mismatches(timeline: &Timeline<'_>, ticket: &CodeTicket<'_>, locked: &Op<'_>) -> usize {
    let may_count = |op: &&Op<'_>| match op.outcome {
        Outcome::Throttled(_) | Outcome::Unknown => true,
        Outcome::Refused(refusal) => refusal.reason == "CODE_MISMATCH" && !op.is_done_before(ticket.from),
        Outcome::Ok(_) => false,
    };
    let attempts = typed_codes(timeline, ticket.account).filter(|op| !locked.is_done_before(op.call)).filter(may_count);
    let request = |op: &Op<'_>| match op.op {
        Operation::ScanCode { request: Some(_), .. } => first_call(timeline, op),
        _ => op.call,
    };
    attempts.map(request).collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    fn code(wrong: bool, request: usize) -> Operation {
        Operation::ScanCode { account: "a".into(), wrong, request: Some(format!("r{request}")), ticket: None }
    }

    fn reply(ticket: &str) -> Answer {
        Answer { ticket: Some(ticket.into()), ..Answer::default() }
    }

    fn open(history: &mut HistoryBuilder, ticket: &str) {
        history.ok(
            "web",
            Operation::OpenCode { device_key: format!("k-{ticket}"), account: "a".into() },
            reply(ticket),
        );
    }

    fn mistype(history: &mut HistoryBuilder, requests: impl IntoIterator<Item = usize>) {
        requests.into_iter().for_each(|request| history.refuse("phone", code(true, request), "CODE_MISMATCH"));
    }

    fn mistyped(requests: impl IntoIterator<Item = usize>) -> HistoryBuilder {
        let mut history = HistoryBuilder::base();
        open(&mut history, "t4");
        mistype(&mut history, requests);
        history
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn no_code_is_compared_after_the_fifth_wrong_one() {
        assert_passes(check, &mistyped([1, 2, 3, 4, 5, 5]));
        assert_eq!(findings(check, &mistyped(1..=6)), ["code_limit t4"]);
        for (wrong, expected) in [(4, 0), (5, 1)] {
            let mut history = mistyped(1..=wrong);
            history.ok("phone", code(false, 9), reply("t4"));
            assert_eq!(findings(check, &history).len(), expected, "{wrong} wrong codes");
        }
    }

    #[test]
    fn mismatch_counts_only_against_the_sole_open_ticket() {
        let second_ticket = |is_first_cancelled| {
            let mut history = mistyped([]);
            if is_first_cancelled {
                history.ok("web", Operation::Cancel { ticket: "t4".into() }, Answer::default());
            }
            open(&mut history, "t5");
            mistype(&mut history, 1..=6);
            findings(check, &history)
        };
        assert_eq!(second_ticket(false), NONE);
        assert_eq!(second_ticket(true), ["code_limit t5"]);
    }

    #[test]
    fn retry_costs_no_attempt() {
        for (last, expected) in [(5, 0), (4, 1)] {
            let mut history = mistyped(1..=4);
            history.unanswered("phone", code(true, last));
            history.refuse(
                "web",
                Operation::WatchLinked { ticket: "t4".into(), device_key: "k".into() },
                "TICKET_LOCKED",
            );
            assert_eq!(findings(check, &history).len(), expected, "last request {last}");
        }
    }
}
