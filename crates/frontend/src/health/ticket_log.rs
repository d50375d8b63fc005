//! What this node remembers of tickets beyond their records: who scanned one that has ended, and the last refusal.
//!
//! Every replica notes the scans that it applies, but only the node that refused a call knows of that.

use std::sync::Arc;

use kindred_core::env::Env;
use kindred_core::id::{AccountId, TicketId};
use kindred_core::state_machine::events::{Event, TicketStep};
use kindred_health::recorder::retries::RecentValues;
use kindred_health::snapshot::Stage;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::TicketNote;
use parking_lot::Mutex;

use crate::health::counting::callers::Callers;

/// Most tickets in an account's lookup.
pub(crate) const TICKETS_MAX: usize = 16;

pub(super) struct TicketLog {
    env: Env,
    callers: Arc<Callers>,
    notes: Mutex<RecentValues<TicketId, TicketNote>>,
}

impl TicketLog {
    pub(super) fn new(env: &Env, callers: Arc<Callers>) -> Self {
        Self { env: env.clone(), callers, notes: Mutex::default() }
    }

    pub(super) fn note_event(&self, event: &Event) {
        let Event::Ticket(event) = event else { return };
        match (&event.step, &event.approver) {
            // The new session names its ticket and its approver, so the note can make room.
            (TicketStep::Linked { .. }, _) => self.notes.lock().remove(&event.ticket),
            (_, Some(approver)) => self.update(event.ticket, |note| {
                (note.account, note.approver) = (approver.account.as_bytes().into(), approver.session.0.into());
            }),
            (_, None) => {}
        }
    }

    /// `account` is the caller's claim.
    pub(super) fn note_refusal(&self, ticket: TicketId, account: &[u8], stage: Stage, reason: Reason) {
        let Some(account) = AccountId::new(account) else { return };
        self.update(ticket, |note| {
            if note.approver.is_empty() || note.account == account.as_bytes() {
                let stage = pb::Stage::from(stage).into();
                let reason = reason.name().to_owned();
                note.refusal = Some(pb::TicketRefusal { stage, reason, wall_ms: note.wall_ms });
                note.account = account.as_bytes().into();
            }
        });
    }

    pub(super) fn note_stuck(&self, ticket: TicketId, account: &AccountId, progress: u64) {
        self.update(ticket, |note| (note.account, note.stuck_at) = (account.as_bytes().into(), Some(progress)));
    }

    fn update(&self, ticket: TicketId, change: impl FnOnce(&mut TicketNote)) {
        let mut notes = self.notes.lock();
        let note = notes.entry(ticket);
        (note.ticket, note.wall_ms) = (ticket.0.into(), self.env.clock.wall_ms());
        change(note);
    }

    /// The note of one ticket, and those of an account's latest. Either id may be empty.
    pub(super) fn find(&self, ticket: &[u8], account: &[u8]) -> Vec<TicketNote> {
        let mut found = Vec::new();
        if let Some(id) = TicketId::from_slice(ticket) {
            let blank = || TicketNote { ticket: ticket.into(), ..TicketNote::default() };
            let note = self.notes.lock().get(&id).cloned().unwrap_or_else(blank);
            found.push(TicketNote { app: self.callers.get(&id.0).and_then(|caller| caller.app.clone()), ..note });
        }
        if !account.is_empty() {
            let notes = self.notes.lock();
            found.extend(notes.newest_first().filter(|note| note.account == account).take(TICKETS_MAX).cloned());
        }
        found
    }
}
