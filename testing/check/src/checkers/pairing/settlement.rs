//! An approved ticket reaches a terminal state even if no client drives it (L1).
//!
//! Uses the `tickets` notes. No ticket is still APPROVED [`SETTLED_WITHIN_US`] after its last approval and the start
//! of a fault-free period.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::{Note, Operation, StoredTicket, TicketState};
use crate::timeline::Timeline;
use crate::timeline::healthy_periods::healthy_periods;

pub const NAME: &str = "ticket_stuck";

/// The leader takes over an abandoned link after 1.5 s of shard time. The margin covers an election and a second round.
pub const SETTLED_WITHIN_US: u64 = 15_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let listed = timeline.notes.iter().rfind(|(.., note)| matches!(note, Note::Tickets { .. }));
    let (Some((listed_us, position, _)), Some(stored)) = (listed, stored_tickets(timeline)) else { return Vec::new() };
    let Some(healthy) = healthy_periods(timeline).into_iter().find(|healthy| healthy.contains(*position)) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for (ticket, copies) in stored {
        timeline.judge(NAME);
        // A lagging replica, or the source of a slot migration, may have an earlier state.
        let is_approved = copies.iter().any(|copy| copy.state == TicketState::Approved);
        if !is_approved || copies.iter().any(|copy| copy.state.is_terminal()) {
            continue;
        }
        let mut operations = timeline.operations.iter();
        let approval = operations.rfind(|op| matches!(op.op, Operation::Approve { ticket: of, .. } if of == ticket));
        let waited_us = listed_us.saturating_sub(healthy.from_us.max(approval.map_or(0, |op| op.called_us)));
        if waited_us >= SETTLED_WITHIN_US {
            let text = format!("ticket {ticket} is still APPROVED after {} fault-free seconds", waited_us / 1_000_000);
            found.push(Violation::new(NAME, ticket, text, approval.map(|op| op.id)));
        }
    }
    found
}

/// Each ticket's copies on all replicas, from the latest note per replica. `None` if there are no notes.
fn stored_tickets<'t>(timeline: &'t Timeline<'_>) -> Option<BTreeMap<&'t str, Vec<&'t StoredTicket>>> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::StoredTicket;

    /// The findings if the replicas store an abandoned approval in `states`, `after_us` into a fault-free period.
    fn stored_as(states: &[TicketState], after_us: u64) -> Vec<String> {
        let mut history = HistoryBuilder::base();
        history.unanswered("phone", HistoryBuilder::approve("t4", "k4"));
        history.advance(SETTLED_WITHIN_US);
        history.serve();
        history.advance(after_us);
        for (node, state) in states.iter().enumerate() {
            let tickets = vec![StoredTicket { ticket: "t4".into(), state: *state, session: None, device_key: None }];
            history.note(Note::Tickets { shard: 200, node: format!("n{node}"), tickets });
        }
        findings(check, &history)
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn approved_ticket_must_settle_after_healing() {
        use TicketState::{Approved, Refused, Scanned};
        assert_eq!(stored_as(&[Approved], SETTLED_WITHIN_US), ["ticket_stuck t4"]);
        assert_eq!(stored_as(&[Approved], SETTLED_WITHIN_US / 2), NONE);
        assert_eq!(stored_as(&[Approved, Refused], SETTLED_WITHIN_US), NONE, "one replica lags");
        assert_eq!(stored_as(&[Scanned], SETTLED_WITHIN_US), NONE, "the approval never arrived");
    }
}
