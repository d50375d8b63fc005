//! Replies about the steps of a pairing.

use std::collections::{BTreeMap, BTreeSet};

use kindred_check::timeline::{Op, Timeline};
use kindred_check::{Answer, Operation, Refusal};
use kindred_core::crypto::region_keys::Purpose;
use kindred_core::id::{RequestId, unhex};
use kindred_core::model::{Method, Receipt, Rejection, Ticket, TicketOutcome, TicketState};
use kindred_model::spec::Pairing;
use kindred_wire::token::signing::key_name;

use super::past::{Past, When, ticket_id};
use super::{has_name, require};

pub fn check_answer(past: &Past<'_>, op: &Op<'_>, answer: &Answer) -> Result<(), String> {
    let Some(id) = named_ticket(op.op).or(answer.ticket.as_deref()) else { return Ok(()) };
    let had = |is_match: &dyn Fn(&Ticket) -> bool, otherwise| {
        require(past.any_pairing(id, op, When::Before, |it| it.ticket.as_ref().is_some_and(is_match)), otherwise)
    };
    let has_key = |key: &str| had(&|it| it.device_key.to_string() == key, "the ticket has another device key");
    match op.op {
        Operation::Open { device_key } => has_key(device_key).and(had(&|it| it.method == Method::Qr, "it has a code")),
        Operation::OpenCode { device_key, account } if account.is_empty() => {
            has_key(device_key).and(had(&|it| it.method == Method::UnboundCode, "it has no code without an account"))
        }
        Operation::OpenCode { device_key, account } => has_key(device_key).and(had(
            &|it| matches!(&it.method, Method::Code { account: of, .. } if of.to_string() == *account),
            "it has no code for that account",
        )),
        Operation::ScanCode { wrong: true, .. } => Err("the code was wrong".into()),
        Operation::Scan { .. } | Operation::ScanCode { .. } => {
            let is_scanned =
                |it: &Pairing| it.replies.values().any(|it| it.reply.is_ok() && Some(it.log_index) == answer.log_index);
            require(past.any_pairing(id, op, When::Before, is_scanned), "no such scan had succeeded")?;
            has_key(answer.device_key.as_deref().unwrap_or_default())
        }
        Operation::Approve { device_key, .. } | Operation::WatchLinked { device_key, .. } => {
            let is_told =
                |it: &TicketOutcome| matches!(it, TicketOutcome::Linked(receipt) if is_receipt(receipt, answer));
            has_key(device_key).and(require(has_outcome(past, op, id, When::Before, is_told), "it had no such receipt"))
        }
        Operation::Deny { .. } => had(&|it| it.state == TicketState::Denied, "the ticket had not been denied"),
        Operation::Cancel { .. } => had(&|it| !it.state.is_waiting(), "the ticket could still be approved"),
        _ => Ok(()),
    }
}

pub fn check_refusal(past: &Past<'_>, timeline: &Timeline<'_>, op: &Op<'_>, refusal: &Refusal) -> Result<(), String> {
    let Some(id) = named_ticket(op.op) else { return Ok(()) };
    let reason = refusal.reason.as_str();
    let had = |is_match: &dyn Fn(&Pairing) -> bool| past.any_pairing(id, op, When::Before, is_match);
    let was_in = |state: TicketState| had(&|it| it.ticket.as_ref().is_some_and(|ticket| ticket.state == state));
    let was_decided = |outcome: TicketOutcome| has_outcome(past, op, id, When::Before, |it| *it == outcome);
    let is_explained = match reason {
        "NEW_TICKET" => had(&|it| it.ticket.as_ref().is_some_and(|ticket| is_key_retired(timeline, ticket, op))),
        "TICKET_DENIED" => was_in(TicketState::Denied),
        "TICKET_LOCKED" => was_in(TicketState::Locked),
        "TICKET_CANCELLED" => was_in(TicketState::Cancelled) || was_decided(TicketOutcome::Cancelled),
        "TICKET_EXPIRED" => {
            let was_late = had(&|it| it.replies.values().any(|stored| stored.reply == Err(Rejection::TicketExpired)));
            was_late || was_in(TicketState::Expired) || was_decided(TicketOutcome::Expired)
        }
        "COMPANION_LIMIT_REACHED" | "DEVICE_KEY_ALREADY_LINKED" if op.op.link_ticket().is_some() => {
            has_outcome(past, op, id, When::Before, |outcome| match outcome {
                TicketOutcome::Refused(Rejection::PolicyLimitReached { .. }) => reason == "COMPANION_LIMIT_REACHED",
                TicketOutcome::Refused(why) => has_name(why, reason),
                _ => false,
            })
        }
        _ => true,
    };
    require(is_explained, "the ticket had no such outcome")?;

    // An approval that is refused for good is not the one that links the ticket.
    let Operation::Approve { request, .. } = op.op else { return Ok(()) };
    let request = unhex(request).and_then(|bytes| RequestId::from_slice(&bytes));
    let has_linked = |it: &Pairing| {
        matches!(it.ticket, Some(Ticket { state: TicketState::Linked { .. }, .. }))
            && request.and_then(|request| it.replies.get(&request)).is_some_and(|stored| stored.reply.is_ok())
    };
    let is_final = reason.starts_with("TICKET_") || reason == "EPOCH_CHANGED";
    require(!is_final || !past.any_pairing(id, op, When::After, has_linked), "the approval linked the ticket")
}

/// Describes each device key that has more tickets than its calls of OpenTicket explain.
pub fn unexplained(past: &Past<'_>, timelines: &[Timeline<'_>]) -> Vec<String> {
    let operations = || timelines.iter().flat_map(|timeline| &timeline.operations);
    let mut tickets: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    // The drill `lost_writes` comes after the last call of the history.
    for ticket in past.tickets(operations().map(|op| op.called_us).max().unwrap_or(0)) {
        tickets.entry(ticket.device_key.to_string()).or_default().insert(ticket.id.to_string());
    }
    let mut unanswered: BTreeMap<&str, usize> = BTreeMap::new();
    for op in operations() {
        let Some(key) = op.op.opening_key() else { continue };
        match op.answer().and_then(|answer| answer.ticket.as_ref()) {
            Some(ticket) => _ = tickets.get_mut(key).map(|known| known.remove(ticket)),
            // With NEW_TICKET, the ticket was opened but lost its key before the reply.
            None if op.reason().is_none_or(|reason| reason == "NEW_TICKET") => *unanswered.entry(key).or_default() += 1,
            None => {}
        }
    }
    tickets.retain(|key, others| others.len() > unanswered.get(key.as_str()).copied().unwrap_or(0));
    tickets.iter().map(|(key, others)| format!("no call explains the tickets {others:?} of device key {key}")).collect()
}

/// Whether an operator had asked to retire the ticket's own key by the reply to `refused`.
fn is_key_retired(timeline: &Timeline<'_>, ticket: &Ticket, refused: &Op<'_>) -> bool {
    let Some(suffix) = ticket.key.map(|id| key_name(Purpose::Ticket, "", &id)) else { return false };
    let mut earlier = timeline.operations.iter().take_while(|op| op.called_us <= refused.done_us);
    earlier.any(|op| matches!(op.op, Operation::TurnKey { key, retires: true } if key.ends_with(&suffix)))
}

pub(super) fn named_ticket(op: &Operation) -> Option<&str> {
    match op {
        Operation::Scan { ticket, .. } | Operation::Deny { ticket, .. } | Operation::Cancel { ticket } => Some(ticket),
        _ => op.link_ticket(),
    }
}

/// The account decides first, and the ticket follows.
fn has_outcome(past: &Past<'_>, op: &Op<'_>, id: &str, when: When, is_match: impl Fn(&TicketOutcome) -> bool) -> bool {
    let in_ticket = |pairing: &Pairing| match pairing.ticket.as_ref().map(|ticket| &ticket.state) {
        Some(TicketState::Linked { receipt, .. }) => is_match(&TicketOutcome::Linked(receipt.clone())),
        Some(TicketState::Refused { reason, .. }) => is_match(&TicketOutcome::Refused(reason.clone())),
        _ => false,
    };
    let ticket = ticket_id(id);
    past.any_pairing(id, op, when, in_ticket)
        || past
            .any_account(op, when, |it| ticket.and_then(|id| it.decisions.get(&id)).is_some_and(|(it, _)| is_match(it)))
}

fn is_receipt(receipt: &Receipt, answer: &Answer) -> bool {
    let told = answer.sessions.iter().flatten().map(|member| member.id.clone());
    (answer.session.clone(), answer.seq) == (Some(receipt.session.to_string()), Some(receipt.seq))
        && (answer.set_version, answer.log_index) == (Some(receipt.version_after), Some(receipt.log_index))
        && told.eq(receipt.sessions_after.iter().map(ToString::to_string))
}
