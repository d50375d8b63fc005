//! A ticket can be scanned for as long as the companion displays it (P3).
//!
//! A QR code is derived from a region key that outlives the ticket, even across rotations. So a scan within
//! [`FIRST_REF_US`] of the first Open call must not get TICKET_NOT_FOUND, and no companion may get NEW_TICKET. The
//! exception is an operator retiring a ticket key. A history does not show which key a ticket uses, so any retirement
//! excuses the errors that follow it.

use std::collections::BTreeMap;

use crate::history::{Operation, Outcome};
use crate::report::Violation;
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "ticket_forgotten";

/// A ticket's first ref is displayed for 60 s of shard time, which can gain some seconds when clocks jump.
pub const FIRST_REF_US: u64 = 30_000_000;

/// The part of a ticket key's name between its region and its thumbprint.
const OF_TICKETS: &str = ".ticket.";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let is_retirement = |op: &&Op<'_>| {
        let retires = matches!(op.op, Operation::TurnKey { key, retires: true } if key.contains(OF_TICKETS));
        retires && !op.is_refused()
    };
    let retired = timeline.operations.iter().filter(is_retirement).map(|op| op.call).min();
    // First Open call per device key: an unanswered attempt may have opened the ticket.
    let mut asked: BTreeMap<&str, u64> = BTreeMap::new();
    let mut opened: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    let mut found = Vec::new();
    for op in &timeline.operations {
        if let Operation::Open { device_key } = op.op {
            let first_us = *asked.entry(device_key).or_insert(op.called_us);
            if let Some(ticket) = op.answer().and_then(|answer| answer.ticket.as_deref()) {
                opened.entry(ticket).or_insert((op.id, first_us));
            }
            continue;
        }
        let (Operation::Scan { ticket, .. } | Operation::WatchLinked { ticket, .. }, Outcome::Refused(refusal)) =
            (op.op, op.outcome)
        else {
            continue;
        };
        let Some((told_by, first_us)) = opened.get(ticket.as_str()) else { continue };
        let is_forgotten = match refusal.reason.as_str() {
            "NEW_TICKET" => true,
            "TICKET_NOT_FOUND" => op.done_us < first_us + FIRST_REF_US,
            _ => false,
        };
        if is_forgotten && retired.is_none_or(|retired| op.done.is_some_and(|done| done < retired)) {
            let text = format!("ticket {ticket} was opened and then refused with {}, although no key was retired", refusal.reason);
            found.push(Violation::new(NAME, ticket, text, [*told_by, op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::{found, passes_good};
    use crate::history::{Answer, Refusal};
    use crate::story::Story;

    fn turned(story: &mut Story, key: &str, retires: bool) {
        story.ok("operator", Operation::TurnKey { key: key.into(), retires }, Answer::default());
    }

    /// Opens a ticket, runs `between`, and refuses a scan with `reason` `after_us` later.
    fn told(reason: &str, after_us: u64, between: impl Fn(&mut Story)) -> Vec<String> {
        let mut story = Story::family();
        let answer = Answer { ticket: Some("t4".into()), ..Answer::default() };
        story.ok("web4", Operation::Open { device_key: "k4".into() }, answer);
        let opened_us = story.events.last().map_or(0, |event| event.at_us);
        between(&mut story);
        let scan = story.call("phone", Operation::Scan { account: "a".into(), ticket: "t4".into() });
        story.ret(scan, Outcome::Refused(Refusal { reason: reason.into(), tombstone: None }));
        if let Some(last) = story.events.last_mut() {
            last.at_us = opened_us + after_us;
        }
        found(check, &story)
    }

    #[test]
    fn a_good_history_passes() {
        passes_good(check);
    }

    #[test]
    fn what_is_on_a_screen_is_found_though_keys_take_their_turns() {
        let turns = |story: &mut Story| {
            turned(story, "eu.ticket.x", false);
            turned(story, "eu.x", true);
        };
        assert_eq!(told("TICKET_NOT_FOUND", 1_000_000, turns), ["ticket_forgotten t4"]);
        assert_eq!(told("NEW_TICKET", 2 * FIRST_REF_US, turns), ["ticket_forgotten t4"]);
        assert_eq!(told("TICKET_NOT_FOUND", 2 * FIRST_REF_US, turns), Vec::<String>::new(), "the ref may have expired");
        assert_eq!(told("TICKET_ALREADY_USED", 1_000_000, turns), Vec::<String>::new());
    }

    #[test]
    fn a_retired_key_takes_open_tickets_along() {
        let retires = |story: &mut Story| turned(story, "eu.ticket.x", true);
        assert_eq!(told("TICKET_NOT_FOUND", 1_000_000, retires), Vec::<String>::new());
        assert_eq!(told("NEW_TICKET", 1_000_000, retires), Vec::<String>::new());
    }
}
