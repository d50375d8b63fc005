//! Counts what the shards commit. The state machine reports each change once, whatever retried or completed it.

use kindred_core::cluster::registry::Registry;
use kindred_core::id::ShardId;
use kindred_core::model::Rejection;
use kindred_core::state_machine::events::{Event, Link, TicketEvent, TicketStep};
use kindred_health::limits::RELINK_MS;
use kindred_health::snapshot::Stage;
use kindred_health::steps::{LossReason, Step, StepResult};
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::Origin;
use kindred_wire::status::Failure;

use super::classify::{Class, classify};
use super::counts::{Counts, origin, ticket_origin};
use super::endings::{device_attempt, ending};
use super::handoffs;
use super::sessions::count_sign_out;
use crate::health::OIDC_PLATFORM;
use crate::health::monitor::Monitor;

/// Every replica sees `events`, and `is_proposer` is true on at most one.
pub(in crate::health) fn count_events(monitor: &Monitor, shard: ShardId, events: &[Event], is_proposer: bool) {
    for event in events {
        if let Event::Ticket(event) = event {
            note_progress(monitor, event, is_proposer);
        }
    }
    let mut events = events.iter().peekable();
    while let Some(event) = events.next() {
        match event {
            Event::Ticket(event) => {
                let linked_ms = events.peek().and_then(|next| linked_at_once(event, next));
                if linked_ms.is_some() {
                    events.next();
                }
                count_ticket(monitor, event, linked_ms, is_proposer);
            }
            Event::HandoffBegan { companion, is_first } => {
                handoffs::began(monitor, shard, companion, *is_first, is_proposer)
            }
            Event::HandoffEnded(end) => handoffs::ended(monitor, shard, end, is_proposer),
            Event::Linked(link) if is_proposer => count_link(monitor, shard, link),
            Event::SignedOut(sign_out) if is_proposer => count_sign_out(monitor, sign_out),
            Event::Linked(_) | Event::SignedOut(_) => {}
        }
    }
}

fn note_progress(monitor: &Monitor, event: &TicketEvent, is_proposer: bool) {
    // From its scan on, a held ticket's steps are in the log.
    let is_missed = |it: &Registry| it.is_partial() || (it.settings.holds_tickets() && event.approver.is_none());
    let is_remembered = is_proposer && monitor.shards.upgrade().is_some_and(|shards| is_missed(&shards.registry()));
    monitor.endings.lock().note_progress(monitor.counts.now_ms(), event, is_remembered);
    monitor.tickets.note_event(event);
}

/// The time from opening to link, if `event` is an approval and `next` its link. The two have the same origin, and
/// describing that costs more than counting, so they are counted together.
fn linked_at_once(event: &TicketEvent, next: &Event) -> Option<u64> {
    let Event::Ticket(next) = next else { return None };
    let (TicketStep::Approved { .. }, TicketStep::Linked { since_open_ms }) = (&event.step, &next.step) else {
        return None;
    };
    (event.ticket == next.ticket).then_some(*since_open_ms)
}

fn count_link(monitor: &Monitor, shard: ShardId, link: &Link) {
    let is_app_login = link.device.platform == OIDC_PLATFORM;
    if !is_app_login {
        handoffs::linked(monitor, shard, &link.companion);
    }
    let (Some(ticket), Some(shards)) = (link.ticket, monitor.shards.upgrade()) else { return };
    let is_repeat = !is_app_login && link.lookalike_age_ms.is_some_and(|age_ms| age_ms < RELINK_MS);
    let result = if is_repeat { StepResult::Lost(LossReason::RepeatedLink) } else { StepResult::Succeeded(None) };
    let home = shards.map().home(shard).map(|home| home.0.into());
    let origin =
        Origin { home, ticket: ticket.0.into(), ..origin(ticket.region(), &link.device, link.policy_version, None) };

    let account = link.companion.account.clone();
    monitor.callers.when_known(monitor, ticket.0, move |monitor, caller| {
        monitor.counts.count(&caller.describe(origin, account.as_bytes()), &[(Step::StayLinked, result)]);
    });
}

/// What a ticket's step means for the wait after its scan.
fn answer(step: &TicketStep) -> Option<StepResult> {
    match step {
        TicketStep::Approved { since_scan_ms } => Some(StepResult::Succeeded(Some(*since_scan_ms))),
        TicketStep::Ended { reason: Rejection::TicketCancelled, .. } => {
            Some(StepResult::Lost(LossReason::Declined(Reason::TicketCancelled)))
        }
        TicketStep::Ended { .. } => Some(StepResult::Succeeded(None)),
        _ => None,
    }
}

fn count_ticket(monitor: &Monitor, event: &TicketEvent, linked_ms: Option<u64>, is_proposer: bool) {
    let counts = &monitor.counts;
    // The answer counts on the node that counted the scan, even after a change of leader.
    answer(&event.step).into_iter().for_each(|result| counts.count_answer(event.ticket, result));
    if !is_proposer {
        return;
    }
    let origin = ticket_origin(&event.ticket, &event.device, event.terms.as_ref());
    if let TicketStep::Opened { is_code } = event.step {
        let origin = Origin { is_code, ..origin };
        return counts.openers.when_known(monitor, event.ticket.0, move |monitor, _| {
            monitor.counts.count(&origin, &[(Step::Open, StepResult::Succeeded(None))]);
        });
    }
    let Some(approver) = event.approver.clone() else { return count_step(counts, origin, event, linked_ms) };
    if matches!(event.step, TicketStep::Scanned { .. }) {
        counts.expect_answer(event.ticket, event.ttl_ms);
        // The account's leader counts the handoff.
        if let (Some(opener), Some(shards)) = (counts.openers.get(&event.ticket.0), monitor.shards.upgrade()) {
            let shard = shards.map().account(approver.home, &approver.account);
            counts.openers.forward(monitor, event.ticket.0, &opener, &[shard]);
        }
    }
    let event = event.clone();
    monitor.callers.when_known(monitor, event.ticket.0, move |monitor, caller| {
        let origin = caller.describe(origin, approver.account.as_bytes());
        count_step(&monitor.counts, Origin { home: Some(approver.home.0.into()), ..origin }, &event, linked_ms);
    });
}

fn count_step(counts: &Counts, origin: Origin, event: &TicketEvent, linked_ms: Option<u64>) {
    let linked = |ms| (Step::Link, StepResult::Succeeded(Some(ms)));
    let approved = (Step::Approve, StepResult::Succeeded(None));
    match &event.step {
        TicketStep::Opened { .. } | TicketStep::Unapproved => {}
        TicketStep::Scanned { since_open_ms, .. } => {
            counts.describe_scan(event.ticket, &origin);
            counts.count(&origin, &[(Step::Scan, StepResult::Succeeded(Some(*since_open_ms)))]);
        }
        TicketStep::Approved { .. } => match linked_ms {
            Some(ms) => counts.count(&origin, &[approved, linked(ms)]),
            None => counts.count(&origin, &[approved]),
        },
        TicketStep::Linked { since_open_ms } => counts.count(&origin, &[linked(*since_open_ms)]),
        TicketStep::Ended { reason, was_scanned, was_approved } => {
            let stage = match (was_scanned, was_approved) {
                (_, true) => Stage::Link,
                (true, false) => Stage::Approve,
                (false, false) => Stage::Scan,
            };
            let failure = Failure::from(reason);
            let attempt = device_attempt(event.device_key.as_bytes());
            if let Some(class) = classify(stage, &failure) {
                counts.count_ending(&ending(attempt, origin, stage, failure.reason, class == Class::Declined));
            }
        }
    }
}
