//! No ticket is lost, and its stored state matches what clients saw (L1, I6).
//!
//! Uses the `tickets` notes, which list what each replica stores at the end. Every opened ticket is stored on some
//! replica, and every stored ticket can be explained by an Open. A ticket acknowledged as linked, denied or cancelled
//! is in a matching state. A recovery may lose the tickets that its note lists, and the outcome of tickets whose links
//! it lost. A ticket that nobody scanned may be gone [`UNSCANNED_KEPT_US`] after it can have ended (I33).

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::checkers::pairing::deadlines::TICKET_TTL_MIN_US;
use crate::history::{Note, Operation, StoredTicket, TicketState};
use crate::timeline::{Position, Timeline};

pub const NAME: &str = "tickets_lost";

/// Half the retention of an unscanned ticket, to allow for clock jumps.
pub const UNSCANNED_KEPT_US: u64 = 30_000_000;

/// Compares the stored tickets with what clients saw. Does nothing if the history has no `tickets` note.
pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let Some(stored) = stored_tickets(timeline) else { return Vec::new() };
    let mut found = Vec::new();
    let mut opened: BTreeMap<&str, u64> = BTreeMap::new();
    // Each unanswered Open may have created one ticket.
    let mut unanswered = 0;
    for op in timeline.operations.iter().filter(|op| !op.is_refused()) {
        match op.answer() {
            // A scan also reveals a ticket whose Open reply was lost.
            Some(answer) => {
                if let Some(ticket) = answer.ticket.as_deref() {
                    opened.entry(ticket).or_insert(op.id);
                }
            }
            None if matches!(op.op, Operation::Open { .. } | Operation::OpenCode { .. }) => unanswered += 1,
            None => {}
        }
    }
    let mut lost = lost(timeline);
    lost.extend(removable(timeline));
    let gone = opened.iter().filter(|(ticket, _)| !stored.contains_key(*ticket) && !lost.contains(*ticket));
    for (ticket, reported_by) in gone {
        let text = format!("ticket {ticket} was opened, but no replica stores it at the end");
        found.push(Violation::new(NAME, ticket, text, [*reported_by]));
    }
    let unexplained: Vec<_> = stored.keys().filter(|ticket| !opened.contains_key(*ticket)).collect();
    for ticket in unexplained.into_iter().skip(unanswered) {
        let text = format!("ticket {ticket} is stored, but no Open call explains it");
        found.push(Violation::new(NAME, ticket, text, []));
    }
    states_match(timeline, &stored, &mut found);
    found
}

/// Each ticket's copies on all replicas, from the latest note per replica. `None` if there are no notes.
pub(super) fn stored_tickets<'t>(timeline: &'t Timeline<'_>) -> Option<BTreeMap<&'t str, Vec<&'t StoredTicket>>> {
    let mut latest: BTreeMap<(u32, &str), &[StoredTicket]> = BTreeMap::new();
    for (_, _, note) in &timeline.notes {
        if let Note::Tickets { shard, node, tickets } = note {
            latest.insert((*shard, node.as_str()), tickets.as_slice());
        }
    }
    if latest.is_empty() {
        return None;
    }
    let mut stored: BTreeMap<&str, Vec<&StoredTicket>> = BTreeMap::new();
    for ticket in latest.values().copied().flatten() {
        stored.entry(&ticket.ticket).or_default().push(ticket);
    }
    Some(stored)
}

fn lost<'t>(timeline: &'t Timeline<'_>) -> BTreeSet<&'t str> {
    let lost = timeline.notes.iter().filter_map(|(_, _, note)| match note {
        Note::Recovered { tickets, .. } => Some(tickets),
        _ => None,
    });
    lost.flatten().map(String::as_str).collect()
}

/// The tickets that may have been removed by the time of the last listing: unscanned ones that ended long enough ago.
fn removable<'t>(timeline: &'t Timeline<'_>) -> Vec<&'t str> {
    let listed = timeline.notes.iter().rfind(|(.., note)| matches!(note, Note::Tickets { .. }));
    let listed_us = listed.map_or(0, |(at_us, ..)| *at_us);
    // First Open call per device key: an unanswered attempt may have opened the ticket.
    let mut first_calls: BTreeMap<&str, u64> = BTreeMap::new();
    let mut earliest_ends: BTreeMap<&str, u64> = BTreeMap::new();
    let mut scanned = BTreeSet::new();
    for op in &timeline.operations {
        let answered = op.answer().and_then(|answer| answer.ticket.as_deref());
        let (ticket, end_us) = match op.op {
            Operation::Open { device_key } | Operation::OpenCode { device_key, .. } => {
                (answered, *first_calls.entry(device_key).or_insert(op.called_us) + TICKET_TTL_MIN_US)
            }
            Operation::Cancel { ticket } => (Some(ticket.as_str()), op.called_us),
            Operation::Scan { ticket, .. } | Operation::Approve { ticket, .. } | Operation::Deny { ticket, .. } => {
                // A recovery may undo the scan.
                let holds = op.answer().is_some() && !timeline.has_recovery(op.call, Position::MAX);
                scanned.extend(holds.then_some(ticket.as_str()));
                continue;
            }
            _ => continue,
        };
        if let Some(ticket) = ticket {
            let earliest_us = earliest_ends.entry(ticket).or_insert(end_us);
            *earliest_us = end_us.min(*earliest_us);
        }
    }
    earliest_ends.retain(|ticket, end_us| !scanned.contains(ticket) && *end_us + UNSCANNED_KEPT_US <= listed_us);
    earliest_ends.into_keys().collect()
}

fn states_match(timeline: &Timeline<'_>, stored: &BTreeMap<&str, Vec<&StoredTicket>>, found: &mut Vec<Violation>) {
    use TicketState::{Approved, Cancelled, Denied, Expired, Linked};
    for op in &timeline.operations {
        let Some(answer) = op.answer() else { continue };
        let session = answer.session.as_deref();
        if session.is_some_and(|session| timeline.losses.is_lost(session)) {
            continue;
        }
        let (ticket, allowed): (&str, &[TicketState]) = match op.op {
            // The account's shard decides first; the ticket is updated later.
            Operation::Approve { ticket, .. } | Operation::WatchLinked { ticket, .. } if session.is_some() => {
                (ticket, &[Approved, Linked])
            }
            Operation::Deny { ticket, .. } => (ticket, &[Denied]),
            // A cancel may find the ticket already in any terminal state, but must not leave it open. An approved
            // ticket is cancelled at the account first and updated later.
            Operation::Cancel { ticket } => {
                (ticket, &[Approved, Cancelled, Linked, Denied, Expired, TicketState::Refused, TicketState::Locked])
            }
            _ => continue,
        };
        let Some(copies) = stored.get(ticket) else { continue };
        // A lagging replica has an earlier state, so one match is enough. The log check verifies that replicas agree.
        let fits = |stored: &&StoredTicket| {
            let is_same = session.is_none() || stored.session.is_none() || stored.session.as_deref() == session;
            allowed.contains(&stored.state) && (stored.state != Linked || is_same)
        };
        if !copies.iter().any(fits) {
            let states: Vec<_> = copies.iter().map(|stored| (stored.state, stored.session.as_deref())).collect();
            let text =
                format!("{} of ticket {ticket} was acknowledged, but its stored states are {states:?}", op.op.name());
            found.push(Violation::new(NAME, ticket, text, [op.id]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    fn stored(ticket: &str, state: TicketState, session: Option<&str>) -> StoredTicket {
        StoredTicket { ticket: ticket.into(), state, session: session.map(str::to_owned), device_key: None }
    }

    fn opened(ticket: &str) -> HistoryBuilder {
        let mut history = HistoryBuilder::base();
        history.open("web4", ticket, "k4");
        history
    }

    fn listing(history: &mut HistoryBuilder, tickets: Vec<StoredTicket>) {
        history.note(Note::Tickets { shard: 200, node: "n1".into(), tickets });
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn opened_ticket_must_be_stored() {
        let mut history = opened("t4");
        listing(&mut history, vec![stored("t4", TicketState::Expired, None)]);
        assert_passes(check, &history);
        listing(&mut history, Vec::new());
        assert_eq!(findings(check, &history), ["tickets_lost t4"]);
    }

    #[test]
    fn only_an_unscanned_ticket_may_be_removed_and_only_after_a_while() {
        let missing = |is_scanned: bool, after_us| {
            let mut history = opened("t4");
            if is_scanned {
                history.ok("phone", Operation::Scan { account: "a".into(), ticket: "t4".into() }, Answer::default());
            }
            history.ok("web4", Operation::Cancel { ticket: "t4".into() }, Answer::default());
            history.advance(after_us);
            listing(&mut history, Vec::new());
            findings(check, &history)
        };
        assert_eq!(missing(false, UNSCANNED_KEPT_US), NONE);
        assert_eq!(missing(false, UNSCANNED_KEPT_US / 2), ["tickets_lost t4"]);
        assert_eq!(missing(true, 10 * UNSCANNED_KEPT_US), ["tickets_lost t4"]);
    }

    #[test]
    fn only_tickets_lost_in_recovery_may_be_missing() {
        let mut history = opened("t4");
        history.open("web5", "t5", "k5");
        let (node, tickets) = ("n1".to_owned(), vec!["t5".to_owned()]);
        history.note(Note::Recovered { shard: 200, node, log_index: 12, accounts: Vec::new(), tickets });
        listing(&mut history, Vec::new());
        assert_eq!(findings(check, &history), ["tickets_lost t4"]);
    }

    #[test]
    fn stored_ticket_must_have_been_opened() {
        let mut history = opened("t4");
        let tickets = ["t4", "t5"].map(|ticket| stored(ticket, TicketState::Open, None));
        listing(&mut history, tickets.to_vec());
        assert_eq!(findings(check, &history), ["tickets_lost t5"]);
        history.call("web5", Operation::Open { device_key: "k5".into() });
        assert_eq!(findings(check, &history), NONE, "the Open reply may have been lost");
    }

    #[test]
    fn linked_ticket_keeps_its_session() {
        let linked = |state, session| {
            let mut history = opened("t4");
            history.link_s4("k4");
            listing(&mut history, vec![stored("t4", state, session)]);
            findings(check, &history)
        };
        assert_eq!(linked(TicketState::Linked, Some("s4")), NONE);
        assert_eq!(linked(TicketState::Approved, None), NONE);
        assert_eq!(linked(TicketState::Linked, Some("s9")), ["tickets_lost t4"]);
        assert_eq!(linked(TicketState::Cancelled, None), ["tickets_lost t4"]);
    }

    #[test]
    fn cancelled_or_denied_ticket_stays_closed() {
        let cancelled = |op, state| {
            let mut history = opened("t4");
            history.ok("web4", op, Answer::default());
            listing(&mut history, vec![stored("t4", state, None)]);
            findings(check, &history)
        };
        let cancel = || Operation::Cancel { ticket: "t4".into() };
        let deny = || Operation::Deny { account: "a".into(), ticket: "t4".into() };
        assert_eq!(cancelled(cancel(), TicketState::Cancelled), NONE);
        assert_eq!(cancelled(cancel(), TicketState::Scanned), ["tickets_lost t4"]);
        assert_eq!(cancelled(deny(), TicketState::Denied), NONE);
        assert_eq!(cancelled(deny(), TicketState::Linked), ["tickets_lost t4"]);
    }
}
