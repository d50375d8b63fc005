//! A ticket can be scanned for as long as the companion displays it (P3).
//!
//! A QR code is derived from a region key that outlives the ticket, even across rotations. So a scan within
//! [`FIRST_REF_US`] of the first Open call must not get TICKET_NOT_FOUND, and no companion may get NEW_TICKET. The
//! exception is an operator retiring a ticket key. A history does not show which key a ticket uses, so any retirement
//! excuses the errors that follow it. The simulator compares those with the ticket's key in the reference model.
//!
//! A fault may also lose an unscanned ticket that its leader [holds in memory](super::held_tickets).

use std::collections::BTreeMap;

use super::held_tickets::may_be_lost;
use crate::Violation;
use crate::history::Operation;
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "ticket_forgotten";

/// How long a ticket's first QR code must be scannable: half its 60 s display time, to allow for clock jumps.
pub const FIRST_REF_US: u64 = 30_000_000;

/// The part of a ticket key's name between its region and its thumbprint.
pub const TICKET_KEY_INFIX: &str = ".ticket.";

/// When an operator first asked to retire a ticket key.
pub(crate) fn first_retirement(timeline: &Timeline<'_>) -> Option<Position> {
    let is_retirement = |op: &&Op<'_>| {
        let retires = matches!(op.op, Operation::TurnKey { key, retires: true } if key.contains(TICKET_KEY_INFIX));
        retires && !op.is_refused()
    };
    timeline.operations.iter().filter(is_retirement).map(|op| op.call).min()
}

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let retired = first_retirement(timeline);
    // First Open call per device key: an unanswered attempt may have opened the ticket.
    let mut first_calls: BTreeMap<&str, u64> = BTreeMap::new();
    let mut opened: BTreeMap<&str, (&Op<'_>, u64)> = BTreeMap::new();
    let mut found = Vec::new();
    for op in &timeline.operations {
        if let Operation::Open { device_key } = op.op {
            let first_us = *first_calls.entry(device_key).or_insert(op.called_us);
            if let Some(ticket) = op.answer().and_then(|answer| answer.ticket.as_deref()) {
                opened.entry(ticket).or_insert((op, first_us));
            }
            continue;
        }
        let (Operation::Scan { ticket, .. } | Operation::WatchLinked { ticket, .. }) = op.op else { continue };
        let Some((open, first_us)) = opened.get(ticket.as_str()) else { continue };
        let reason = op.reason().unwrap_or_default();
        let is_unavailable = match reason {
            "NEW_TICKET" => true,
            "TICKET_NOT_FOUND" => op.done_us < first_us + FIRST_REF_US,
            _ => false,
        };
        let is_lost = reason == "TICKET_NOT_FOUND" && may_be_lost(timeline, ticket, *first_us, open, op);
        if timeline.judges(NAME, is_lost || retired.is_some_and(|retired| !op.is_done_before(retired)))
            && is_unavailable
        {
            let text =
                format!("ticket {ticket} was opened and then refused with {reason}, although no key was retired");
            found.push(Violation::new(NAME, ticket, text, [open.id, op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::pairing::held_tickets::IN_MEMORY;
    use crate::checkers::testing::*;
    use crate::history::{Answer, Note};

    /// Opens a ticket, runs `between`, and refuses a scan with `reason` `after_us` later.
    fn refuse_scan(reason: &str, after_us: u64, between: impl Fn(&mut HistoryBuilder)) -> Vec<String> {
        let mut history = HistoryBuilder::base();
        history.open("web4", "t4", "k4");
        let opened_us = history.events.last().map_or(0, |event| event.at_us);
        between(&mut history);
        history.refuse("phone", Operation::Scan { account: "a".into(), ticket: "t4".into() }, reason);
        if let Some(last) = history.events.last_mut() {
            last.at_us = opened_us + after_us;
        }
        findings(check, &history)
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn displayed_ticket_survives_key_rotation() {
        let rotations = |history: &mut HistoryBuilder| {
            history.rotate_region_key("eu.ticket.x", false);
            history.rotate_region_key("eu.x", true);
        };
        assert_eq!(refuse_scan("TICKET_NOT_FOUND", 1_000_000, rotations), ["ticket_forgotten t4"]);
        assert_eq!(refuse_scan("NEW_TICKET", 2 * FIRST_REF_US, rotations), ["ticket_forgotten t4"]);
        assert_eq!(refuse_scan("TICKET_NOT_FOUND", 2 * FIRST_REF_US, rotations), NONE, "the ref may be old");
        assert_eq!(refuse_scan("TICKET_ALREADY_USED", 1_000_000, rotations), NONE);
    }

    #[test]
    fn only_a_fault_loses_a_held_ticket_and_only_before_its_scan() {
        let is_excused = |reason, is_held, has_fault, is_scanned| {
            let between = |history: &mut HistoryBuilder| {
                history.events.retain(|event| !matches!(event.body, crate::Body::Note(_)));
                if is_held {
                    history.note(Note::Step { name: IN_MEMORY.into(), ms: 0 });
                }
                if is_scanned {
                    history.ok(
                        "phone",
                        Operation::Scan { account: "a".into(), ticket: "t4".into() },
                        Answer::default(),
                    );
                }
                if has_fault {
                    history.note(Note::Freeze { node: "n1".into() });
                }
            };
            refuse_scan(reason, 1_000_000, between).is_empty()
        };
        assert!(is_excused("TICKET_NOT_FOUND", true, true, false));
        assert!(!is_excused("NEW_TICKET", true, true, false));
        assert!(!is_excused("TICKET_NOT_FOUND", false, true, false));
        assert!(!is_excused("TICKET_NOT_FOUND", true, false, false));
        assert!(!is_excused("TICKET_NOT_FOUND", true, true, true));
    }

    #[test]
    fn healed_fault_or_returning_node_loses_no_ticket() {
        let is_excused = |notes: &[Note]| {
            let mut history = HistoryBuilder::base();
            history.note(Note::Step { name: IN_MEMORY.into(), ms: 0 });
            history.fault("partition");
            for note in notes {
                history.note(note.clone());
            }
            history.advance(FIRST_REF_US);
            history.open("web4", "t4", "k4");
            history.note(Note::Restart { node: "n1".into() });
            history.note(Note::Thaw { node: "n2".into() });
            history.refuse("phone", Operation::Scan { account: "a".into(), ticket: "t4".into() }, "TICKET_NOT_FOUND");
            findings(check, &history).is_empty()
        };
        assert!(is_excused(&[]));
        assert!(!is_excused(&[Note::Healed { fault: "partition".into(), node: None, peer: None }]));
    }

    #[test]
    fn key_retirement_may_drop_open_tickets() {
        let retires = |history: &mut HistoryBuilder| history.rotate_region_key("eu.ticket.x", true);
        assert_eq!(refuse_scan("TICKET_NOT_FOUND", 1_000_000, retires), NONE);
        assert_eq!(refuse_scan("NEW_TICKET", 1_000_000, retires), NONE);
    }
}
