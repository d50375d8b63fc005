//! Counts what the shards commit. The state machine reports each change once, whatever retried or completed it.

use kindred_core::id::ShardId;
use kindred_core::model::Rejection;
use kindred_core::state_machine::events::{Event, TicketEvent, TicketStep};
use kindred_health::recorder::Observation;
use kindred_health::snapshot::Stage;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::Origin;
use kindred_wire::status::Failure;

use super::classify::{Class, classify};
use super::counts::{Counts, ticket_origin};
use super::endings::{device_attempt, ending, hash};
use super::sessions::count_sign_out;
use crate::health::monitor::Monitor;

/// Every replica sees `event`, and `is_proposer` is true on at most one.
pub(in crate::health) fn count_event(monitor: &Monitor, shard: ShardId, event: &Event, is_proposer: bool) {
    match event {
        Event::Ticket(event) => count_ticket(monitor, event, is_proposer),
        Event::HandoffBegan { companion, is_first } => monitor.handoffs.began(shard, companion, *is_first, is_proposer),
        Event::HandoffEnded(end) => monitor.handoffs.ended(shard, end, is_proposer),
        Event::Linked(companion) if is_proposer => monitor.handoffs.linked(shard, companion),
        Event::SignedOut(sign_out) if is_proposer => count_sign_out(monitor, sign_out),
        Event::Linked(_) | Event::SignedOut(_) => {}
    }
}

fn count_ticket(monitor: &Monitor, event: &TicketEvent, is_proposer: bool) {
    let counts = &monitor.counts;
    let scan = || hash(&[b"scan", event.ticket.as_bytes()]);
    // An unfinished scan counts on the node that counted the scan, even after a change of leader. Otherwise a node
    // that restarts would take away the scans and leave their failures.
    let unfinished = match &event.step {
        TicketStep::Unapproved => Some(Reason::TicketExpired),
        TicketStep::Ended { reason: Rejection::TicketCancelled, was_scanned: true, was_approved: false } => {
            Some(Reason::TicketCancelled)
        }
        _ => None,
    };
    let unfinished = unfinished.filter(|_| counts.is_own_scan(scan()));
    if !is_proposer && unfinished.is_none() {
        return;
    }
    let origin = ticket_origin(&event.ticket, &event.device, event.terms.as_ref());
    let Some(approver) = event.approver.clone() else { return count_step(counts, origin, event) };
    if matches!(event.step, TicketStep::Scanned { .. }) {
        counts.add_own_scan(scan());
    }
    let counts = counts.clone();
    let event = event.clone();
    monitor.callers.when_known(event.ticket.0, move |caller| {
        let home = Some(approver.home.0.into());
        let sources = caller.sources(approver.account.as_bytes());
        let origin = Origin { home, approver: caller.app.clone(), sources, ..origin };
        // A scan and its failure both count at the deadline, so that every window has both or neither.
        if let Some(reason) = unfinished {
            counts.count_after(event.ttl_ms, &origin, &[Observation::Unfinished(Stage::Approve, reason.name())]);
        } else if matches!(event.step, TicketStep::Scanned { .. }) {
            counts.count_after(event.ttl_ms, &origin, &[Observation::ScanDue]);
        }
        if is_proposer {
            count_step(&counts, origin, &event);
        }
    });
}

fn count_step(counts: &Counts, origin: Origin, event: &TicketEvent) {
    let (observation, stage, ms) = match &event.step {
        TicketStep::Opened { is_code: false } => return counts.count(&origin, &[Observation::Opened]),
        TicketStep::Opened { .. } => return counts.count(&origin, &[Observation::Opened, Observation::OpenedByCode]),
        TicketStep::Scanned { since_open_ms, .. } => (Observation::Scanned, Stage::Scan, *since_open_ms),
        TicketStep::Approved { since_scan_ms } => (Observation::Approved, Stage::Approve, *since_scan_ms),
        TicketStep::Linked { since_open_ms } => (Observation::Linked, Stage::Link, *since_open_ms),
        TicketStep::Unapproved => return,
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
            return;
        }
    };
    counts.count(&origin, &[observation, Observation::Latency { stage, ms }]);
}
