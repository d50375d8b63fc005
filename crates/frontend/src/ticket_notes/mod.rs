//! What this node remembers of tickets beyond their records: who scanned one that has ended, its typed code, and
//! the last refusal.
//!
//! Every replica notes the scans that it applies, but only the node that handed out a code or refused a call knows
//! of that.

mod refusals;

use kindred_core::code::Code;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, TicketId};
use kindred_core::state_machine::events::{TicketEvent, TicketStep};

use kindred_health::snapshot::Stage;
use kindred_wire::app::App;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::{HealthRequest, TicketNote};
use lru::LruCache;
use parking_lot::Mutex;

use self::refusals::Refusals;
use crate::recent::latest;

/// Most tickets in a lookup.
pub(crate) const TICKETS_MAX: usize = 16;

/// What stands for a typed code in notes and between nodes; empty if `text` is no code.
pub(crate) fn code_digest(text: &str) -> Vec<u8> {
    Code::parse(text).map(|code| code.unbound_digest().0.into()).unwrap_or_default()
}

pub(crate) struct TicketNotes {
    env: Env,

    notes: Mutex<LruCache<TicketId, TicketNote>>,
    codes: Mutex<LruCache<[u8; 32], TicketId>>,
    pub(crate) refusals: Mutex<Refusals>,
}

impl TicketNotes {
    pub(crate) fn new(env: &Env) -> Self {
        Self { env: env.clone(), notes: Mutex::new(latest()), codes: Mutex::new(latest()), refusals: Mutex::default() }
    }

    pub(crate) fn note_event(&self, event: &TicketEvent) {
        match (&event.step, &event.approver) {
            // The new session names its ticket and its approver, so the note can make room.
            (TicketStep::Linked { .. }, _) => _ = self.notes.lock().pop(&event.ticket),
            (_, Some(approver)) => self.update(event.ticket, |note| {
                (note.account, note.approver) = (approver.account.as_bytes().into(), approver.session.0.into());
            }),
            (_, None) => {}
        }
    }

    pub(crate) fn note_code(&self, ticket: TicketId, code: &str) {
        if let Ok(digest) = code_digest(code).try_into() {
            self.codes.lock().put(digest, ticket);
        }
    }

    /// `call` says what is known of the refused call.
    pub(crate) fn note_refusal(&self, call: TicketNote, stage: Stage, reason: Reason) {
        let wall_ms = self.env.clock.wall_ms();
        let refusal =
            pb::TicketRefusal { stage: pb::Stage::from(stage).into(), reason: reason.name().to_owned(), wall_ms };
        self.refusals.lock().add(TicketNote { refusal: Some(refusal), wall_ms, ..call });
    }

    pub(crate) fn note_stuck(&self, ticket: TicketId, account: &AccountId, progress: u64) {
        self.update(ticket, |note| (note.account, note.stuck_at) = (account.as_bytes().into(), Some(progress)));
    }

    fn update(&self, ticket: TicketId, change: impl FnOnce(&mut TicketNote)) {
        let mut notes = self.notes.lock();
        let note = notes.get_or_insert_mut(ticket, TicketNote::default);
        (note.ticket, note.wall_ms) = (ticket.0.into(), self.env.clock.wall_ms());
        change(note);
    }

    /// The notes that a request asks for. `approver` knows the app that scanned a ticket.
    pub(crate) fn find(&self, request: &HealthRequest, approver: impl Fn(&TicketId) -> Option<App>) -> Vec<TicketNote> {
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

        let of_code = || self.codes.lock().peek(&<[u8; 32]>::try_from(code.as_slice()).ok()?).copied();
        if let Some(id) = TicketId::from_slice(ticket).or_else(of_code) {
            let blank = || TicketNote { ticket: id.0.into(), ..TicketNote::default() };
            let note = self.notes.lock().peek(&id).cloned().unwrap_or_else(blank);
            found.push(TicketNote { app: approver(&id), ..note });
        }
        if !account.is_empty() {
            found.extend(self.notes.lock().iter().map(|(_, note)| note).filter(is_wanted).take(TICKETS_MAX).cloned());
        }
        found
    }
}
