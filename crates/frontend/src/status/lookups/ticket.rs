//! What a ticket's record says: where a pairing is, and who must act next.

use std::time::Duration;

use kindred_core::id::{AccountId, TicketId};
use kindred_core::model::{Method, Ticket, TicketState};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ShardError};
use kindred_wire::status::{Failure, WHY};

use crate::health::counting::counts::cohort;
use crate::request::reply::unexpected;
use crate::routing::ShardRouter;

/// How long to wait for the shard's leader before reading the nearest replica.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn describe_ticket(router: &ShardRouter, id: &TicketId) -> Result<pb::GetTicketReply, Failure> {
    let shard = router.ticket_shard(id)?;
    let query = Query::Ticket(*id);
    let fresh = tokio::time::timeout(LEADER_TIMEOUT, router.query(shard, query.clone(), Consistency::Linearizable));
    let (read, is_stale) = match fresh.await {
        Ok(Ok(read)) => (read, false),
        _ => (router.query(shard, query, Consistency::Local).await?, true),
    };
    let answer = match read.answer {
        Answer::Ticket(Some(answer)) => answer,
        // The nearest replica may not have applied the ticket yet.
        Answer::Ticket(None) if is_stale => return Err(ShardError::Unavailable { retry_after_ms: 500 }.into()),
        Answer::Ticket(None) => {
            let why = "no such ticket: it was never opened, it has ended and was removed, or its shard's leader \
                       failed before anyone scanned it";
            return Err(Failure::new(Reason::TicketNotFound).with(WHY, why));
        }
        _ => return Err(unexpected()),
    };
    let ticket = &answer.ticket;
    let (state, mut explanation) = explain(router, ticket, answer.is_keyless);
    if is_stale && !ticket.state.is_terminal() {
        explanation += " The ticket's shard has no reachable leader, so nothing can happen until it has one.";
    }
    let session = match &ticket.state {
        TicketState::Linked { receipt, .. } => convert::raw(receipt.session.as_bytes()),
        _ => Default::default(),
    };
    let approver = match &ticket.state {
        TicketState::Scanned(scan) | TicketState::Approved { scan, .. } => convert::raw(scan.approver.as_bytes()),
        _ => Default::default(),
    };
    let trial = ticket.terms.as_ref().and_then(|terms| terms.trial);
    Ok(pb::GetTicketReply {
        state: state.into(),
        explanation,
        region: router.region_name(id.region()),
        shard: read.shard.0,
        method: if ticket.method == Method::Qr { "QR" } else { "CODE" }.into(),
        device: Some(convert::device(&ticket.requester.device)),
        location: ticket.requester.location.clone(),
        account: account(ticket).map(|account| convert::raw(account.as_bytes())).unwrap_or_default(),
        session,
        // The shard's clock stands still without a leader.
        age_ms: read.shard_time_ms.saturating_sub(ticket.opened_at_ms).saturating_add(read.age_ms),
        ttl_ms: if is_waiting(ticket) { answer.ticket_ttl_ms } else { 0 },
        policy_version: ticket.policy_version(),
        cohort: pb::Cohort::from(cohort(trial.map(|trial| trial.is_candidate))).into(),
        is_stale,
        ticket: convert::raw(id.as_bytes()),
        approver,
        ..pb::GetTicketReply::default()
    })
}

/// Returns the name of the ticket's state, and what it waits for or why it ended.
fn explain(router: &ShardRouter, ticket: &Ticket, is_keyless: bool) -> (&'static str, String) {
    let (state, text) = match (&ticket.state, &ticket.method) {
        (TicketState::Open, _) if is_keyless => {
            ("OPEN", "Its ticket key was removed, so it cannot be scanned. The companion must open a new ticket.")
        }
        (TicketState::Open, Method::Qr) => {
            ("OPEN", "Waiting for the user to scan the QR code with a device that is signed in.")
        }
        (TicketState::Open, Method::UnboundCode) => {
            ("OPEN", "Waiting for a user of any account to type the code on a device that is signed in.")
        }
        (TicketState::Open, Method::Code { wrong_tries, .. }) => {
            let waiting = "Waiting for the user to type the code on a device that is signed in.";
            return ("OPEN", format!("{waiting} Wrong codes so far: {wrong_tries} of {}.", ticket.code_tries_max()));
        }
        (TicketState::Scanned(scan), _) => {
            let step = if ticket.needs_number_match() { "confirm the number and approve" } else { "approve" };
            let contested = if ticket.contested { " Another account has also scanned it." } else { "" };
            let text = format!("Waiting for the user to {step} on session {}.{contested}", scan.approver);
            return ("SCANNED", text);
        }
        (TicketState::Approved { scan, .. }, _) => {
            let home = router.region_name(scan.home);
            let waiting = format!("Waiting for the account's shard in region {home} to commit the link.");
            let advice = "The user need not act. If this lasts, check that the shard has a leader.";
            return ("APPROVED", format!("{waiting} {advice}"));
        }
        (TicketState::Linked { .. }, _) => ("LINKED", "The device was linked."),
        (TicketState::Refused { reason, .. }, _) => {
            let failure = Failure::from(reason);
            return ("REFUSED", format!("The link was refused ({}): {}.", failure.reason.name(), failure.message()));
        }
        (TicketState::Expired, _) if ticket.is_unscanned() => {
            ("EXPIRED", "It was not scanned in time. The companion must open a new ticket.")
        }
        (TicketState::Expired, _) => {
            ("EXPIRED", "It was not approved and linked in time. The companion must open a new ticket.")
        }
        (TicketState::Denied, _) => ("DENIED", "The user denied the request on the device that scanned it."),
        (TicketState::Cancelled, _) => ("CANCELLED", "The companion cancelled the ticket."),
        (TicketState::Locked, _) => {
            ("LOCKED", "Too many wrong codes were typed. The companion must request a new code.")
        }
    };
    (state, text.to_owned())
}

/// Whether the ticket can still expire.
fn is_waiting(ticket: &Ticket) -> bool {
    matches!(ticket.state, TicketState::Open | TicketState::Scanned(_))
}

fn account(ticket: &Ticket) -> Option<&AccountId> {
    match (&ticket.state, &ticket.method) {
        (TicketState::Scanned(scan) | TicketState::Approved { scan, .. }, _) => Some(&scan.account),
        (TicketState::Linked { account, .. } | TicketState::Refused { account, .. }, _) => Some(account),
        (_, Method::Code { account, .. }) => Some(account),
        (_, Method::Qr | Method::UnboundCode) => None,
    }
}
