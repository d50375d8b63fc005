//! Counts what the shards commit. The state machine reports each change once, whatever retried or completed it.

use kindred_core::handoff::{SESSION_ENDED, Side, State};
use kindred_core::id::{ShardId, TicketId};
use kindred_core::state_machine::events::{Event, HandoffEnd, TicketEvent, TicketStep};
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};
use kindred_health::recorder::Observation;
use kindred_health::snapshot::Stage;
use kindred_wire::convert;
use kindred_wire::routing::health::Origin;
use kindred_wire::status::Failure;

use super::classify::{Class, classify};
use super::endings::{device_attempt, ending};
use super::monitor::{Monitor, origin, ticket_origin};
use super::remote::Deferred;

impl Monitor {
    pub(super) fn count_event(&self, shard: ShardId, event: &Event) {
        match event {
            Event::Ticket(event) => self.count_step(event),
            Event::HandoffEnded(end) => self.count_handoff(shard, end),
            Event::SignedOut(reason) => self.count_sign_out(convert::end_reason(*reason).as_str_name()),
        }
    }

    fn count_step(&self, event: &TicketEvent) {
        let origin = ticket_origin(&event.ticket, &event.device, event.terms.as_ref());
        let (observation, stage, ms) = match &event.step {
            TicketStep::Opened => return self.count(&origin, &[Observation::Opened]),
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
                    self.count_ending(&ending(attempt, origin, (stage, failure.reason), class == Class::Declined));
                }
                return;
            }
        };
        self.count(&origin, &[observation, Observation::Latency { stage, ms }]);
    }

    fn count_handoff(&self, shard: ShardId, end: &HandoffEnd) {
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
        match self.handoff_origin(shard, end) {
            Some((origin, Some(id))) if self.is_remote(&id) => self.defer(Deferred::Handoff(id, origin, observations)),
            Some((origin, _)) => self.count(&origin, &observations),
            None => {}
        }
    }

    /// The segment of the ticket that linked the companion, and that ticket's id. If no local replica has the ticket,
    /// the cohort is not known.
    fn handoff_origin(&self, shard: ShardId, end: &HandoffEnd) -> Option<(Origin, Option<TicketId>)> {
        let query = Query::Session(end.account.clone(), end.companion);
        let Answer::Session { status, .. } = self.read_local(shard, query)? else { return None };
        let session = match status {
            SessionStatus::Active(session) | SessionStatus::Suspended { session, .. } => session.into(),
            SessionStatus::Ended(tombstone) => tombstone.session,
            SessionStatus::Unknown | SessionStatus::Stub(_) => return None,
        };
        if let Some(ticket) = session.ticket.and_then(|id| self.local_ticket(&id)) {
            return Some((ticket_origin(&ticket.id, &ticket.requester.device, ticket.terms.as_ref()), session.ticket));
        }
        let region = session.ticket.map(|id| id.region()).or_else(|| self.shards.upgrade()?.map().home(shard))?;
        Some((origin(region, &session.device, session.policy_version, None), session.ticket))
    }
}
