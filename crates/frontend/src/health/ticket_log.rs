//! What this node remembers of tickets beyond their records: who scanned one that has ended, its typed code, and
//! the last refusal.
//!
//! Every replica notes the scans that it applies, but only the node that handed out a code or refused a call knows
//! of that.

use std::sync::Arc;

use kindred_core::code::Code;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, TicketId};
use kindred_core::state_machine::events::{Event, TicketStep};
use kindred_health::recorder::retries::{LatestValues, RecentValues};
use kindred_health::snapshot::Stage;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::{HealthRequest, TicketNote};
use parking_lot::Mutex;

use super::refusals::Refusals;
use crate::health::counting::callers::Callers;

/// Most tickets in a lookup.
pub(crate) const TICKETS_MAX: usize = 16;

/// What stands for a typed code in notes and between nodes; empty if `text` is no code.
pub(crate) fn code_digest(text: &str) -> Vec<u8> {
    Code::parse(text).map(|code| code.unbound_digest().0.into()).unwrap_or_default()
}

pub(super) struct TicketLog {
    env: Env,
    callers: Arc<Callers>,
    notes: Mutex<RecentValues<TicketId, TicketNote>>,
    codes: Mutex<LatestValues<[u8; 32], TicketId>>,
    pub(super) refusals: Mutex<Refusals>,
}

impl TicketLog {
    pub(super) fn new(env: &Env, callers: Arc<Callers>) -> Self {
        Self { env: env.clone(), callers, notes: Mutex::default(), codes: Mutex::default(), refusals: Mutex::default() }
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

    pub(super) fn note_code(&self, ticket: TicketId, code: &str) {
        if let Ok(digest) = code_digest(code).try_into() {
            self.codes.lock().insert(digest, ticket);
        }
    }

    /// `call` says what is known of the refused call.
    pub(super) fn note_refusal(&self, call: TicketNote, stage: Stage, reason: Reason) {
        let wall_ms = self.env.clock.wall_ms();
        let refusal =
            pb::TicketRefusal { stage: pb::Stage::from(stage).into(), reason: reason.name().to_owned(), wall_ms };
        self.refusals.lock().add(TicketNote { refusal: Some(refusal), wall_ms, ..call });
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

    /// The notes that a request asks for.
    pub(super) fn find(&self, request: &HealthRequest) -> Vec<TicketNote> {
        let HealthRequest { ticket, account, code, around_ms, .. } = request;
        if [ticket, account, code].iter().all(|it| it.is_empty()) && *around_ms == 0 {
            return Vec::new();
        }
        let is_wanted = |note: &&TicketNote| {
            [(ticket, &note.ticket), (account, &note.account), (code, &note.code)]
                .iter()
                .all(|(wanted, its)| wanted.is_empty() || wanted == its)
        };
        let mut refusals = self.refusals.lock();
        refusals.expire(self.env.clock.wall_ms());
        let mut refused: Vec<_> = refusals.newest_first().filter(is_wanted).collect();
        if *around_ms > 0 {
            refused.sort_by_key(|note| note.wall_ms.abs_diff(*around_ms));
        }
        let mut found: Vec<_> = refused.into_iter().take(TICKETS_MAX).cloned().collect();
        drop(refusals);

        let of_code = || self.codes.lock().get(code.as_slice().try_into().ok()?).copied();
        if let Some(id) = TicketId::from_slice(ticket).or_else(of_code) {
            let blank = || TicketNote { ticket: id.0.into(), ..TicketNote::default() };
            let note = self.notes.lock().get(&id).cloned().unwrap_or_else(blank);
            found.push(TicketNote { app: self.callers.get(&id.0).and_then(|caller| caller.app.clone()), ..note });
        }
        if !account.is_empty() {
            found.extend(self.notes.lock().newest_first().filter(is_wanted).take(TICKETS_MAX).cloned());
        }
        found
    }
}
