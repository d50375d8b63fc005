//! Session activity, gateway connections and idle sweeps.

use super::account::actor_of;
use super::{StepResult, Tx};
use crate::account::activity::{IdleAction, due_action};
use crate::account::permissions::{self, Action, Permission};
use crate::disaster_recovery::incarnation;
use crate::id::{AccountId, SessionId};
use crate::limits::{LABEL_BYTES_MAX, SEEN_GRAIN_MS, SEEN_MAX, SWEEP_MAX};
use crate::model::{Activity, AuditKind, Connection, Rejection};
use crate::mutant;
use crate::outcome::{Outcome, SweepResult};
use crate::state::ReadError;
use crate::state_machine::command::{Invocation, Principal};

impl Tx<'_> {
    /// Records each session's activity, at most once a day. Any Touch keeps the idle clock running.
    pub(super) fn touch(&mut self, seen: &[(AccountId, SessionId)]) -> StepResult {
        self.shard.last_activity_ms = self.now();
        for (id, session_id) in seen.iter().take(SEEN_MAX) {
            let writable = self.account(id)?.filter(|account| self.is_writable(account));
            let Some(before) = writable else { continue };
            let Some(position) = before.sessions.iter().position(|s| s.id == *session_id) else { continue };
            let previous = before.sessions[position].activity;
            if previous.warnings == 0 && self.shard.idle_ms < previous.seen_ms + SEEN_GRAIN_MS {
                continue;
            }
            let mut account = before.clone();
            let session = &mut account.sessions[position];
            session.activity = self.seen_now();
            session.record_version += 1;
            if session.status_index == 0 {
                session.status_index = self.next_status_index();
            }
            self.commit_records(&before, account, Some(session_id));
        }
        Ok(Ok(Outcome::Done))
    }

    /// Records a session's gateway connection. The previous gateway sees a higher number and disconnects; the session
    /// does not end. Resuming a replaced connection is rejected, so that two connections cannot keep displacing each
    /// other (I21).
    pub(super) fn connect(
        &mut self,
        invocation: &Invocation,
        id: &AccountId,
        session_id: &SessionId,
        gateway: &str,
        continues: u64,
    ) -> StepResult {
        if invocation.principal != Principal::Token(*session_id) {
            return Ok(Err(Rejection::ProofInvalid));
        }
        if gateway.is_empty() || gateway.len() > LABEL_BYTES_MAX {
            return Ok(Err(Rejection::InvalidRequest("gateway")));
        }
        let Some(before) = self.account(id)? else { return Ok(Err(Rejection::AccountNotFound)) };
        let Some(position) = before.sessions.iter().position(|s| s.id == *session_id) else {
            return self.ended_reply(id, session_id);
        };
        let session = &before.sessions[position];
        if let Err(rejection) =
            permissions::authorize(&before, Action::Connect, Some(session), Some(session), self.now())
        {
            return Ok(Err(rejection));
        }
        let number = session.connection_number();
        // Accept the latest connection or the one that it resumed, since the reply with the latest number may have been
        // lost. Also accept a later connection that a disaster recovery lost. A resumed connection always gets a new
        // number, which copies of the credentials do not know.
        let is_lost = continues > number && incarnation::of(self.log_index) > incarnation::of(number);
        if let Some(current) = session.connection.as_ref().filter(|_| continues != 0 && !is_lost)
            && ![number, current.continues].contains(&continues)
        {
            return Ok(Err(Rejection::ConnectionReplaced(Box::new(current.clone()))));
        }
        let mut account = before.clone();
        mutant! { if let Some(end) = crate::mutants::connect_ends(self, invocation, &before, position) { return end } }
        let session = &mut account.sessions[position];
        let number = number.max(incarnation::initial(0, self.log_index)) + 1;
        let gateway = gateway.to_owned();
        session.connection = Some(Connection { number, continues, gateway, since_wall_ms: self.wall_ms });
        session.record_version += 1;
        let changed = Box::new(session.to_session());
        self.commit_records(&before, account, Some(session_id));
        Ok(Ok(Outcome::Session(changed)))
    }

    pub(super) fn seen_now(&self) -> Activity {
        Activity { seen_ms: self.shard.idle_ms, seen_wall_ms: self.wall_ms, ..Activity::default() }
    }

    /// Performs the idle action that is due for each listed session. No reply is stored: a repeat finds nothing due.
    pub(super) fn sweep(&mut self, invocation: &Invocation, sessions: &[(AccountId, SessionId)]) -> StepResult {
        let swept = sessions.iter().take(SWEEP_MAX).map(|(id, session_id)| self.sweep_one(invocation, id, session_id));
        Ok(Ok(Outcome::Swept(swept.collect::<Result<_, _>>()?)))
    }

    fn sweep_one(
        &mut self,
        invocation: &Invocation,
        id: &AccountId,
        session_id: &SessionId,
    ) -> Result<SweepResult, ReadError> {
        let Some(before) = self.account(id)? else { return Ok(SweepResult::Nothing) };
        // Sessions of a locked account cannot be active. A migrating account is swept at its destination.
        let is_exempt = before.locked_at_ms.is_some() || !self.is_writable(&before);
        let found = before.sessions.iter().position(|s| s.id == *session_id).filter(|_| !is_exempt);
        let Some(position) = found else { return Ok(SweepResult::Nothing) };
        let mut account = before.clone();
        let due = due_action(&before.sessions[position], self.shard.idle_ms);
        mutant!(let due = crate::mutants::idle_sweep_unchecked(due));
        match due {
            IdleAction::Nothing => Ok(SweepResult::Nothing),
            IdleAction::Warning { ends_in_ms } => {
                let session = &mut account.sessions[position];
                session.activity.warnings += 1;
                session.activity.warned_ms = self.shard.idle_ms;
                session.record_version += 1;
                let kind = AuditKind::IdleWarned;
                let warnings = session.activity.warnings.into();
                account.push_audit_event(self.audit_event(&before, invocation, kind, warnings, Some(*session_id)));
                self.commit_records(&before, account, Some(session_id));
                Ok(SweepResult::Warned { ends_in_ms })
            }
            IdleAction::End => {
                let target = Some(&*before.sessions[position]);
                let Ok(Permission::Ends(reason)) =
                    permissions::authorize(&before, Action::Sweep, None, target, self.now())
                else {
                    return Ok(SweepResult::Nothing);
                };
                let session = account.sessions.remove(position);
                let tombstone =
                    self.new_tombstone(&account, session, reason, actor_of(&invocation.principal), invocation);
                self.commit_set(&before, account, Vec::new(), vec![tombstone.clone()], invocation.request);
                Ok(SweepResult::Ended(Box::new(tombstone)))
            }
        }
    }
}
