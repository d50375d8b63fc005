//! Replies about tickets in a leader's memory, which the reference model does not see (I57).

use std::collections::BTreeMap;

use kindred_check::Operation;
use kindred_check::checkers::pairing::held_tickets::may_be_held;
use kindred_check::checkers::pairing::ticket_availability::{FIRST_REF_US, TICKET_KEY_INFIX};
use kindred_check::timeline::{Op, Timeline};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::ShardId;
use kindred_core::model::Ticket;
use kindred_model::conformance::State;
use kindred_model::spec::Subject;

use super::past::{Past, Span, When, ticket_id};
use super::tickets::named_ticket;
use super::{Claim, Expectation, require};
use crate::world::HeldSalts;

/// The first entry of a term that no completed handover preceded, with the shard map at that time.
pub struct Election {
    pub at_us: u64,
    /// Until then, the deposed leader may still open tickets.
    pub noticed_us: u64,
    pub shard: ShardId,
    pub map: ShardMap,
}

pub struct HeldTickets<'a> {
    past: &'a Past<'a>,
    elections: &'a [Election],
    salts: &'a HeldSalts,
    operations: Vec<&'a Op<'a>>,
    /// The tickets that may have been held, each with the time of its device's first request.
    opened: BTreeMap<&'a str, u64>,
}

impl<'a> HeldTickets<'a> {
    pub fn new(
        past: &'a Past<'a>,
        timelines: &'a [Timeline<'a>; 2],
        elections: &'a [Election],
        salts: &'a HeldSalts,
    ) -> Self {
        let operations: Vec<_> = timelines.iter().flat_map(|timeline| &timeline.operations).collect();
        let mut first_calls = BTreeMap::new();
        let mut opened = BTreeMap::new();
        for op in &operations {
            let Operation::Open { device_key } = op.op else { continue };
            let first_us = *first_calls.entry(device_key).or_insert(op.called_us);
            if let Some(ticket) = op.answer().and_then(|answer| answer.ticket.as_deref())
                && may_be_held(&timelines[0], first_us, op.done_us)
            {
                opened.entry(ticket).or_insert(first_us);
            }
        }
        Self { past, elections, salts, operations, opened }
    }

    /// Whether a ticket in memory explains a reply that the log does not.
    pub fn explains(&self, op: &Op<'_>) -> bool {
        let Some(id) = named_ticket(op.op).or_else(|| op.answer()?.ticket.as_deref()) else { return false };
        let span = op.into();
        match (op.op, op.reason()) {
            (Operation::Open { device_key }, None) => {
                self.may_be_in(id, "OPEN", span)
                    && self.stored(id, span, When::After).flatten().all(|it| it.device_key.to_string() == *device_key)
            }
            (Operation::Cancel { .. }, None) | (_, Some("TICKET_CANCELLED")) => self.may_be_in(id, "CANCELLED", span),
            (_, Some("TICKET_EXPIRED")) => self.may_be_in(id, "EXPIRED", span),
            (_, Some("NEW_TICKET")) => self.may_be_in(id, "OPEN", span) && self.is_key_retired(span),
            _ => false,
        }
    }

    /// Like [`Self::explains`], for a reply to GetTicket. A deposed leader gives a stale one from its memory.
    pub fn explains_lookup(&self, expectation: &Expectation) -> bool {
        let Claim::Ticket { id, state, when, .. } = &expectation.claim else { return false };
        self.may_have_been_in(&id.to_string(), state, expectation.span, *when)
    }

    /// A new ticket is missing only if its QR code was not in the log, and its own shard has lost its leader.
    pub fn check_loss(&self, op: &Op<'_>) -> Result<(), String> {
        let Some((id, first_us)) = named_ticket(op.op).and_then(|id| self.opened.get_key_value(id)) else {
            return Ok(());
        };
        let is_missing = op.reason() == Some("TICKET_NOT_FOUND") && op.done_us < first_us + FIRST_REF_US;
        if !is_missing || self.is_key_retired(op.into()) {
            return Ok(());
        }
        require(self.may_be_in(id, "OPEN", op.into()) || self.scans_lost_copy(id, op), "the ticket was in the log")?;
        let is_cause = |it: &Election| {
            it.at_us <= op.done_us
                && *first_us <= it.noticed_us
                && ticket_id(id).and_then(|id| it.map.ticket(&id)) == Some(it.shard)
        };
        require(self.elections.iter().any(is_cause), "the ticket's shard had kept or handed over its leadership")
    }

    /// Whether the companion may have got its QR code from another copy than the stored one. A late copy of its request
    /// opens a lost ticket again under another salt, and a handover then stores that.
    fn scans_lost_copy(&self, id: &str, op: &Op<'_>) -> bool {
        let shows_code = |open: &&&Op<'_>| {
            matches!(open.op, Operation::Open { .. })
                && open.done_us <= op.called_us
                && open.answer().is_some_and(|answer| answer.ticket.as_deref() == Some(id))
        };
        let has_other_copy = |stored: &Ticket| {
            let answers = self.salts.get(&stored.id).map_or(&[][..], Vec::as_slice);
            let mut opens = self.operations.iter().filter(shows_code);
            opens.any(|open| {
                let is_logged = self.stored(id, (*open).into(), When::Before).any(|ticket| ticket.is_some());
                answering_salts(answers, (*open).into(), is_logged).iter().any(|salt| *salt != stored.reference_salt)
            })
        };
        matches!(op.op, Operation::Scan { .. })
            && self.stored(id, op.into(), When::During).flatten().any(has_other_copy)
    }

    /// Whether the ticket may have been in memory in this state during the call. One that has ended is never scanned.
    fn may_be_in(&self, id: &str, state: &str, span: Span) -> bool {
        self.may_have_been_in(id, state, span, When::During)
    }

    fn may_have_been_in(&self, id: &str, state: &str, span: Span, when: When) -> bool {
        let stays_unscanned = || self.stored(id, span, When::After).flatten().all(Ticket::is_unscanned);
        let is_cancel = |op: &Operation| matches!(op, Operation::Cancel { ticket } if ticket == id);
        self.opened.contains_key(id)
            && self.stored(id, span, when).any(|ticket| ticket.is_none())
            && match state {
                "OPEN" => true,
                "CANCELLED" => self.was_called(span, is_cancel) && stays_unscanned(),
                // The history's checker `expired_early` judges the time.
                "EXPIRED" => stays_unscanned(),
                _ => false,
            }
    }

    fn stored(&self, id: &str, span: Span, when: When) -> impl Iterator<Item = Option<&'a Ticket>> {
        let states = ticket_id(id).map(|id| self.past.states(&Subject::Ticket(id), span, when));
        states.into_iter().flatten().map(|state| match state {
            Some(State::Ticket(pairing)) => pairing.ticket.as_ref(),
            _ => None,
        })
    }

    fn is_key_retired(&self, span: Span) -> bool {
        self.was_called(
            span,
            |op| matches!(op, Operation::TurnKey { key, retires: true } if key.contains(TICKET_KEY_INFIX)),
        )
    }

    fn was_called(&self, span: Span, is_match: impl Fn(&Operation) -> bool) -> bool {
        self.operations.iter().any(|op| op.called_us <= span.done_us && is_match(op.op))
    }
}

/// The salts of the copies in memory from which `open` may have been answered. `answers` lacks the replies that a copy
/// repeats to a retry, so a call that made no copy and found none in the log was answered by the latest one.
fn answering_salts(answers: &[(u64, u64)], open: Span, is_logged: bool) -> Vec<u64> {
    let until_return = answers.iter().filter(|(at_us, _)| *at_us <= open.done_us);
    let (earlier, during): (Vec<_>, Vec<_>) = until_return.partition(|(at_us, _)| *at_us < open.called_us);
    let repeated = earlier.last().filter(|_| during.is_empty() && !is_logged);
    during.iter().chain(repeated).map(|(_, salt): &(u64, u64)| *salt).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST: u64 = 7;
    const STORED: u64 = 8;
    const ANSWERS: [(u64, u64); 2] = [(15, LOST), (35, STORED)];

    #[test]
    fn copy_whose_answer_was_lost_does_not_excuse_the_code_of_the_retry() {
        assert_eq!(answering_salts(&ANSWERS, Span { called_us: 10, done_us: 20 }, false), [LOST]);
        assert_eq!(answering_salts(&ANSWERS, Span { called_us: 30, done_us: 40 }, false), [STORED]);
    }

    #[test]
    fn retry_gets_the_code_of_the_earlier_copy_unless_the_log_has_the_ticket() {
        let retry = Span { called_us: 20, done_us: 30 };
        assert_eq!(answering_salts(&ANSWERS, retry, false), [LOST]);
        assert!(answering_salts(&ANSWERS, retry, true).is_empty());
    }
}
