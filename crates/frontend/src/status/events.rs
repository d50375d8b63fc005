//! Counts what the shards commit. The state machine reports each change once, whatever retried or completed it.

use kindred_core::handoff::{SESSION_ENDED, Side, State};
use kindred_core::id::{ShardId, TicketId};
use kindred_core::state_machine::events::{Event, HandoffEnd, TicketEvent, TicketStep};
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};
use kindred_health::recorder::Observation;
use kindred_health::snapshot::Stage;
use kindred_wire::convert;
use kindred_wire::routing::health::Origin;
use kindred_wire::shards::Shards;
use kindred_wire::status::Failure;

use super::classify::{Class, classify};
use super::counts::{Counts, origin, ticket_origin};
use super::endings::{Deferred, device_attempt, ending};
use super::monitor::Monitor;
use super::ticket_reads::{is_remote, local_ticket, read_local};

pub(super) fn count_event(monitor: &Monitor, shard: ShardId, event: &Event) {
    match event {
        Event::Ticket(event) => count_step(&monitor.counts, event),
        Event::HandoffEnded(end) => count_handoff(monitor, shard, end),
        Event::SignedOut(reason) => monitor.counts.count_sign_out(convert::end_reason(*reason).as_str_name()),
    }
}

fn count_step(counts: &Counts, event: &TicketEvent) {
    let origin = ticket_origin(&event.ticket, &event.device, event.terms.as_ref());
    let (observation, stage, ms) = match &event.step {
        TicketStep::Opened => return counts.count(&origin, &[Observation::Opened]),
        TicketStep::Scanned { since_open_ms, .. } => (Observation::Scanned, Stage::Scan, *since_open_ms),
        TicketStep::Approved { since_scan_ms } => (Observation::Approved, Stage::Approve, *since_scan_ms),
        TicketStep::Linked { since_open_ms } => (Observation::Linked, Stage::Link, *since_open_ms),
        TicketStep::Ended { reason, was_scanned, was_approved } => {
            let stage = match (was_scanned, was_approved) {
                (_, true) => Stage::Link,
                (true, false) => Stage::Approve,
                (false, false) => Stage::Scan,
            };
            let (failure, attempt) = (Failure::from(reason), device_attempt(event.device_key.as_bytes()));
            if let Some(class) = classify(stage, &failure) {
                counts.count_ending(&ending(attempt, origin, stage, failure.reason, class == Class::Declined));
            }
            return;
        }
    };
    counts.count(&origin, &[observation, Observation::Latency { stage, ms }]);
}

fn count_handoff(monitor: &Monitor, shard: ShardId, end: &HandoffEnd) {
    let failed = |reason| Observation::Failed(Stage::History, reason);
    let declined = |reason| Observation::Declined(Stage::History, reason);
    let observations = match &end.state {
        State::Transferring => return,
        State::Completed => {
            vec![Observation::HistoryComplete, Observation::Latency { stage: Stage::History, ms: end.took_ms }]
        }
        State::Skipped => vec![declined("SKIPPED")],
        State::Failed { failure, .. } if failure == SESSION_ENDED => vec![declined("SESSION_ENDED")],
        State::Failed { by: Side::Source, .. } => vec![failed("SOURCE_FAILED")],
        State::Failed { by: Side::Companion, .. } => vec![failed("COMPANION_FAILED")],
        State::Expired(stall) => vec![failed(match stall.map(|stall| stall.owner) {
            Some(Side::Source) => "SOURCE_STALLED",
            Some(Side::Companion) => "COMPANION_STALLED",
            None => "EXPIRED",
        })],
    };
    let Some(shards) = monitor.shards.upgrade() else { return };
    match handoff_origin(shards.as_ref(), shard, end) {
        Some((origin, Some(id))) if is_remote(shards.as_ref(), &id) => {
            monitor.endings.defer(Deferred::Handoff(id, origin, observations))
        }
        Some((origin, _)) => monitor.counts.count(&origin, &observations),
        None => {}
    }
}

/// The segment of the ticket that linked the companion, and that ticket's id. If no local replica has the ticket,
/// the cohort is not known.
fn handoff_origin(shards: &dyn Shards, shard: ShardId, end: &HandoffEnd) -> Option<(Origin, Option<TicketId>)> {
    let query = Query::Session(end.account.clone(), end.companion);
    let Answer::Session { status, .. } = read_local(shards, shard, query)? else { return None };
    let session = match status {
        SessionStatus::Active(session) | SessionStatus::Suspended { session, .. } => session.into(),
        SessionStatus::Ended(tombstone) => tombstone.session,
        SessionStatus::Unknown | SessionStatus::Stub(_) => return None,
    };
    if let Some(ticket) = session.ticket.and_then(|id| local_ticket(shards, &id)) {
        return Some((ticket_origin(&ticket.id, &ticket.requester.device, ticket.terms.as_ref()), session.ticket));
    }
    let region = session.ticket.map(|id| id.region()).or_else(|| shards.map().home(shard))?;
    Some((origin(region, &session.device, session.policy_version, None), session.ticket))
}
