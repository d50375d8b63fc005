//! Applies handoff commands and timers ([`crate::handoff`]).

use super::{StepResult, Tx};
use crate::account::event_log::EventKind;
use crate::handoff::{Handoff, HandoffStep, Report, SESSION_ENDED, Side, State};
use crate::id::{AccountId, SessionId};
use crate::invariants;
use crate::limits::{HANDOFF_REPORTS_MAX, TICK_INTERVAL_MS};
use crate::model::{Account, Redirect, Rejection, Session};
use crate::mutant;
use crate::outcome::{Aggregate, Outcome};
use crate::state::{Key, ReadError, Record, Timer, record};
use crate::state_machine::command::{Invocation, Principal};
use crate::state_machine::events;

impl Tx<'_> {
    pub(super) fn handoff_step(
        &mut self,
        invocation: &Invocation,
        id: &AccountId,
        companion: &SessionId,
        step: &HandoffStep,
    ) -> StepResult {
        mutant!(crate::mutants::handoff_failure_ends_session(self, invocation, id, companion, step)?);
        self.isolated(id, |tx| {
            let (account, actor) = match tx.authorize(invocation, id, None)? {
                Ok((account, Some(actor))) => (account, actor.id),
                Ok((_, None)) => return Ok(Err(Rejection::CallerNotAllowed)),
                Err(rejection) => return Ok(Err(rejection)),
            };
            // Frontends check the fields first, and name the invalid one.
            if step.invalid_field().is_some() {
                return Ok(Err(Rejection::InvalidRequest("command")));
            }
            let stored = tx.handoff(id, companion)?;
            let mut current = stored.clone();
            if let Some(current) = &mut current {
                current.expire_if_due(tx.now());
            }
            let session = account.session(companion);
            Ok(after_step(current, step, actor, session, tx.now()).map(|next| {
                tx.put_handoff(id, stored, next);
                Outcome::Done
            }))
        })
    }

    /// Records heartbeats and progress. If any of the accounts is migrating or has left, nothing is recorded, and the
    /// frontend sends each report to its account's owner.
    pub(super) fn report_handoffs(&mut self, invocation: &Invocation, reports: &[Report]) -> StepResult {
        if invocation.principal != Principal::Cluster {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        if reports.len() > HANDOFF_REPORTS_MAX {
            return Ok(Err(Rejection::InvalidRequest("command")));
        }
        for report in reports {
            if !self.accepts_handoff_writes(&report.account)? {
                return Ok(Err(Rejection::AccountElsewhere(Redirect::Moving)));
            }
        }
        for report in reports {
            self.isolated(&report.account, |tx| tx.record_report(report))?;
        }
        Ok(Ok(Outcome::Done))
    }

    fn record_report(&mut self, report: &Report) -> Result<(), ReadError> {
        let now_ms = self.now();
        self.update_handoff(&report.account, &report.companion, |handoff| {
            handoff.expire_if_due(now_ms);
            if handoff.accepts(report.attempt) {
                handoff.reported_ms = now_ms;
                handoff.record(report, now_ms);
            }
        })
    }

    /// Expires an open handoff or removes an ended one (I13).
    pub(super) fn on_handoff_timer(&mut self, id: &AccountId, companion: &SessionId) -> Result<(), ReadError> {
        let now_ms = self.now();
        // A timer can outlive its record or its deadline, because a migration does not delete it.
        let Some(due) = self.handoff(id, companion)?.filter(|handoff| handoff.due_ms <= now_ms) else { return Ok(()) };
        mutant! { if crate::mutants::handoff_never_expires(&due) { return Ok(()) } }
        if !self.accepts_handoff_writes(id)? {
            // The record may have been copied already, and must not differ from its copy.
            self.set_timer(now_ms + TICK_INTERVAL_MS, Timer::Handoff(id.clone(), *companion));
        } else if due.is_open() {
            self.isolated(id, |tx| tx.update_handoff(id, companion, |handoff| handoff.expire_if_due(now_ms)))?;
        } else {
            self.put_handoff(id, Some(due), None);
        }
        Ok(())
    }

    /// Records the event of a stall. A report that ends the stall sets the timer again.
    pub(super) fn on_stall_timer(&mut self, id: &AccountId, companion: &SessionId) -> Result<(), ReadError> {
        let open = self.handoff(id, companion)?.filter(Handoff::is_open);
        let Some(stall) = open.and_then(|handoff| handoff.stall(self.now())) else { return Ok(()) };
        if self.accepts_handoff_writes(id)? {
            self.record_event(id, 0, EventKind::HandoffStalled { companion: *companion, owner: stall.owner });
        } else {
            // A migration blocks heartbeats, so the silence may not be the device's.
            self.set_timer(self.now() + TICK_INTERVAL_MS, Timer::HandoffStall(id.clone(), *companion));
        }
        Ok(())
    }

    /// Sets the stall timer for a record that has migrated here, if it is a handoff that has not stalled yet.
    pub(super) fn watch_migrated_handoff(&mut self, key: &Key, record: &Record) {
        if let (Key::Handoff(id, companion), Record::Handoff(handoff)) = (key, record) {
            self.move_stall_timer(id, *companion, None, handoff.first_stall_ms().filter(|at_ms| *at_ms > self.now()));
        }
    }

    fn move_stall_timer(&mut self, id: &AccountId, companion: SessionId, old_ms: Option<u64>, new_ms: Option<u64>) {
        if self.records_events() {
            self.move_timer(Timer::HandoffStall(id.clone(), companion), old_ms, new_ms);
        }
    }

    fn move_timer(&mut self, timer: Timer, old_ms: Option<u64>, new_ms: Option<u64>) {
        if old_ms != new_ms {
            if let Some(due_ms) = old_ms {
                self.delete(Key::Timer(due_ms, timer.clone()));
            }
            if let Some(due_ms) = new_ms {
                self.set_timer(due_ms, timer);
            }
        }
    }

    /// Fails the open handoffs of the sessions that the last command ended, or removes those of a deleted account.
    pub(super) fn end_handoffs(&mut self) -> Result<(), ReadError> {
        let now_ms = self.now();
        for (id, companions) in std::mem::take(&mut self.shrunk_accounts) {
            for companion in companions {
                let Some(stored) = self.handoff(&id, &companion)? else { continue };
                let next = self.account(&id)?.map(|account| after_sign_out(stored.clone(), &account, now_ms));
                self.put_handoff(&id, Some(stored), next);
            }
        }
        Ok(())
    }

    /// Deducts the time for which a migration blocked heartbeats. `migrating` is the account as it was meanwhile.
    pub(super) fn resume_handoffs(&mut self, migrating: &Account) -> Result<(), ReadError> {
        let (Some(outbound), now_ms) = (&migrating.migration.outbound, self.now()) else { return Ok(()) };
        for session in &migrating.sessions {
            self.update_handoff(&migrating.id, &session.id, |handoff| {
                handoff.excuse_silence(now_ms.saturating_sub(outbound.since_ms), now_ms);
            })?;
        }
        Ok(())
    }

    /// Runs a handoff command on one account.
    ///
    /// # Panics
    /// If it changed the account (I12); see [`super::apply`].
    fn isolated<T>(
        &mut self,
        id: &AccountId,
        command: impl FnOnce(&mut Self) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let before = self.account(id)?;
        let result = command(self)?;
        if let Err(violation) = invariants::check_handoff_isolation(before.as_ref(), self.account(id)?.as_ref()) {
            panic!("session-set invariant violated, stopping this replica: {violation}");
        }
        Ok(result)
    }

    fn accepts_handoff_writes(&self, id: &AccountId) -> Result<bool, ReadError> {
        Ok(self.shard.accepts_writes(|| Some(id.slot())) && self.redirect_for(id)?.is_none())
    }

    fn handoff(&self, id: &AccountId, companion: &SessionId) -> Result<Option<Handoff>, ReadError> {
        Ok(record!(Handoff, self.get(&Key::Handoff(id.clone(), *companion))?))
    }

    fn update_handoff(
        &mut self,
        id: &AccountId,
        companion: &SessionId,
        update: impl FnOnce(&mut Handoff),
    ) -> Result<(), ReadError> {
        if let Some(stored) = self.handoff(id, companion)? {
            let mut next = stored.clone();
            update(&mut next);
            self.put_handoff(id, Some(stored), Some(next));
        }
        Ok(())
    }

    /// Replaces or removes a handoff, and moves its timers.
    fn put_handoff(&mut self, id: &AccountId, stored: Option<Handoff>, next: Option<Handoff>) {
        let Some(companion) = stored.as_ref().or(next.as_ref()).map(|handoff| handoff.companion) else { return };
        if stored == next {
            return;
        }
        self.events.extend(events::of_handoff(id, stored.as_ref(), next.as_ref(), self.shard.time_ms));
        let [old_due_ms, new_due_ms] = [&stored, &next].map(|handoff| handoff.as_ref().map(|handoff| handoff.due_ms));
        mutant!(let new_due_ms = new_due_ms.filter(|_| !crate::mutants::ended_handoff_kept(next.as_ref())));
        self.move_timer(Timer::Handoff(id.clone(), companion), old_due_ms, new_due_ms);
        let [old_stall_ms, new_stall_ms] = [&stored, &next].map(|it| it.as_ref().and_then(Handoff::first_stall_ms));
        self.move_stall_timer(id, companion, old_stall_ms, new_stall_ms);
        match next {
            Some(next) => self.put(Key::Handoff(id.clone(), companion), Record::Handoff(next)),
            None => self.delete(Key::Handoff(id.clone(), companion)),
        }
        self.touched.push(Aggregate::Account(id.clone()));
    }
}

/// The handoff after `actor` takes `step`. `companion` is the receiving session, if it is live.
fn after_step(
    current: Option<Handoff>,
    step: &HandoffStep,
    actor: SessionId,
    companion: Option<&Session>,
    now_ms: u64,
) -> Result<Option<Handoff>, Rejection> {
    match step {
        HandoffStep::Begin { manifest, timeouts } => {
            let companion = companion.ok_or(Rejection::SessionUnknown)?.id;
            if companion == actor {
                return Err(Rejection::CallerNotAllowed);
            }
            if current.as_ref().is_some_and(|current| !may_replace(current, actor, now_ms)) {
                return Ok(current);
            }
            let attempt = current.map_or(0, |current| current.attempt) + 1;
            Ok(Some(Handoff::begin((Some(actor), companion), attempt, (manifest.clone(), *timeouts), now_ms)))
        }
        HandoffStep::Skip => {
            let companion = companion.filter(|companion| companion.id == actor).ok_or(Rejection::CallerNotAllowed)?;
            let mut handoff =
                current.unwrap_or_else(|| Handoff::begin((companion.linked_by, actor), 0, Default::default(), now_ms));
            if !matches!(handoff.state, State::Completed | State::Skipped) {
                handoff.end(State::Skipped, now_ms);
            }
            Ok(Some(handoff))
        }
        HandoffStep::Fail { attempt, failure } => match current {
            Some(mut handoff) if handoff.accepts(*attempt) => {
                let by = handoff.side_of(&actor).ok_or(Rejection::CallerNotAllowed)?;
                handoff.end(State::Failed { by, failure: failure.clone() }, now_ms);
                Ok(Some(handoff))
            }
            other => Ok(other),
        },
    }
}

/// Whether `source` may begin the next attempt.
fn may_replace(current: &Handoff, source: SessionId, now_ms: u64) -> bool {
    match current.state {
        State::Failed { .. } | State::Expired(_) => true,
        State::Completed | State::Skipped => false,
        State::Transferring => {
            current.source == Some(source) || current.stall(now_ms).is_some_and(|stall| stall.owner == Side::Source)
        }
    }
}

/// The handoff once only the sessions of `account` are live.
fn after_sign_out(mut handoff: Handoff, account: &Account, now_ms: u64) -> Handoff {
    let is_live = |id: Option<SessionId>| account.sessions.iter().any(|session| Some(session.id) == id);
    let by = if !is_live(Some(handoff.companion)) {
        // No one will fetch them. Without them, the size of an account's handoffs is bounded by its live sessions.
        handoff.manifest.references.clear();
        Side::Companion
    } else if !is_live(handoff.source) {
        Side::Source
    } else {
        return handoff;
    };
    handoff.expire_if_due(now_ms);
    if handoff.is_open() {
        handoff.end(State::Failed { by, failure: SESSION_ENDED.into() }, now_ms);
    }
    handoff
}
