//! The events that tell an app's backend what happened to an account (I42), and the progress of its webhooks.
//!
//! Each rule announces its own events. This module numbers them, and has the two that no reply depends on.

use kindred_core::account::event_log::{AccountEvent, EventKind, SessionSummary, WebhookProgress};
use kindred_core::handoff::{Side, State};
use kindred_core::id::{AccountId, SessionId, TicketId};
use kindred_core::model::{Rejection, Requester, Role, Session, Tombstone};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state_machine::command::Command;

use super::handoff::stall_at;
use super::repair::incarnation_base;
use super::{Account, Model, Step, deletion_before, require};

const WEBHOOKS_KEPT: usize = 32;

/// Events and their batches count up by one, and never repeat a number that a disaster recovery has lost.
pub fn number_after(last: u64, log_index: u64) -> u64 {
    last.max(incarnation_base(log_index)) + 1
}

impl Account {
    /// `set_version` is 0 unless the event belongs to a membership change.
    pub(super) fn announce(&mut self, step: &Step<'_>, set_version: u64, kind: EventKind) {
        let Some(events) = step.events else { return };
        self.last_event = number_after(self.last_event, step.log_index);
        events.borrow_mut().push(AccountEvent {
            account: self.id.clone(),
            sequence: self.last_event,
            set_version,
            kind,
            generation: step.has_revocation_rules.then(|| deletion_before(self.claim).unwrap_or(0)),
        });
    }
}

/// One event for each session that has ended, and then one for the session that has begun.
pub(super) fn announce_change(account: &mut Account, step: &Step<'_>, added: &[Session], ended: &[Tombstone]) {
    for Tombstone { session, reason, actor, .. } in ended {
        let kind = EventKind::SessionEnded { session: summary(session), reason: *reason, actor: actor.clone() };
        account.announce(step, account.set_version, kind);
    }
    for new in added {
        let kind = match (new.role, &step.invocation.command) {
            (Role::Companion, _) => EventKind::SessionLinked { session: summary(new), approver: new.linked_by },
            (Role::Primary, Command::Register { .. }) => EventKind::AccountRegistered(summary(new)),
            (Role::Primary, _) => EventKind::PrimaryReplaced(summary(new)),
        };
        account.announce(step, account.set_version, kind);
    }
}

impl Model {
    /// The first notice about a typed code announces it, unless that notice says that it has closed. `requester` is
    /// `None` for one that does.
    pub(super) fn note_code(
        &mut self,
        step: &Step<'_>,
        id: &AccountId,
        ticket: TicketId,
        requester: Option<&Requester>,
    ) -> Reply {
        self.live(id)?;
        if self.noted_codes.insert((id.clone(), ticket))
            && let Some(requester) = requester
        {
            self.live(id)?.announce(step, 0, EventKind::LinkRequested(requester.clone()));
        }
        Ok(Outcome::Done)
    }

    /// Announces an event that the command may or may not have. A shard remembers a code only for a while, and notices
    /// a stall at some Tick. Returns false if the command cannot have this event.
    pub fn announce_optional(&mut self, step: &Step<'_>, id: &AccountId, kind: &EventKind) -> bool {
        let is_allowed = match (&step.invocation.command, kind) {
            (Command::AttachCode { account, requester, .. }, EventKind::LinkRequested(told)) => {
                (account, requester) == (id, told) && step.events.is_some()
            }
            (Command::Tick, EventKind::HandoffStalled { companion, owner }) => {
                self.unannounced_stalls.remove(&(id.clone(), *companion));
                self.stalled_side(id, *companion, step.now()) == Some(*owner)
            }
            _ => false,
        };
        self.writable(step, id).filter(|_| is_allowed).map(|it| it.announce(step, 0, kind.clone())).is_some()
    }

    /// A handoff of this account that was stalled at `now_ms`, and has had no event for that.
    pub fn unannounced_stall(&self, id: &AccountId, now_ms: u64) -> Option<SessionId> {
        let of_account = self.unannounced_stalls.iter().filter(|(account, _)| account == id);
        of_account.map(|(_, companion)| *companion).find(|it| self.stalled_side(id, *it, now_ms).is_some())
    }

    /// Applies a command about a handoff. A new attempt, or the end of a stall, makes the next stall worth an event.
    pub(super) fn watching_for_stall(
        &mut self,
        step: &Step<'_>,
        (id, companion): (&AccountId, SessionId),
        command: impl FnOnce(&mut Self) -> Reply,
    ) -> Reply {
        let observe = |model: &Self| {
            let attempt = model.accounts.get(id).and_then(|it| Some(it.handoffs.get(&companion)?.attempt));
            (attempt, model.stalled_side(id, companion, step.now()).is_some())
        };
        let before = observe(self);
        let reply = command(self);
        if step.events.is_some() && observe(self) != before && !observe(self).1 {
            self.unannounced_stalls.insert((id.clone(), companion));
        }
        reply
    }

    fn stalled_side(&self, id: &AccountId, companion: SessionId, now_ms: u64) -> Option<Side> {
        let handoff = self.accounts.get(id)?.handoffs.get(&companion).filter(|it| it.state == State::Transferring)?;
        Some(stall_at(handoff, now_ms)?.owner)
    }
}

/// A compare-and-set, so that a former sender cannot undo a replay. The endpoint that was saved longest ago makes room.
pub(super) fn save_webhook(step: &mut Step<'_>, name: &str, progress: &WebhookProgress) -> Reply {
    let all = &mut step.shard.webhooks;
    let current = all.get(name).map_or(0, |stored| stored.version);
    require(progress.version == current + 1, Rejection::SetVersionConflict { current })?;
    if current == 0
        && all.len() == WEBHOOKS_KEPT
        && let Some((_, oldest)) = all.iter().map(|(name, stored)| (stored.saved_wall_ms, name.clone())).min()
    {
        all.remove(&oldest);
    }
    all.insert(name.to_owned(), progress.clone());
    Ok(Outcome::Done)
}

fn summary(session: &Session) -> SessionSummary {
    SessionSummary {
        id: session.id,
        role: session.role,
        device: session.device.clone(),
        joined: session.joined,
        lifetime_ms: session.lifetime_ms,
    }
}
