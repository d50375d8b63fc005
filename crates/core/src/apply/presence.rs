//! Session activity, gateway connections and idle sweeps.

use super::account::actor_of;
use super::{Step, Tx};
use crate::command::{Envelope, Outcome, Proven, Swept};
use crate::id::{AccountId, SessionId};
use crate::incarnation;
use crate::limits::{LABEL_BYTES_MAX, SEEN_GRAIN_MS, SEEN_MAX, SWEEP_MAX};
use crate::model::{Connection, Rejection};
use crate::past::Changed;
use crate::presence::{Due, Presence, due};
use crate::rules::{self, Act, Verdict};
use crate::state::ReadError;

impl Tx<'_> {
    /// Records each session's activity, at most once a day. Any Touch keeps the idle clock running.
    pub(super) fn touch(&mut self, seen: &[(AccountId, SessionId)]) -> Step {
        self.shard.heard_ms = self.now();
        for (id, named) in seen.iter().take(SEEN_MAX) {
            let here = self.account(id)?.filter(|account| self.takes_changes(account));
            let Some(before) = here else { continue };
            let Some(position) = before.sessions.iter().position(|s| s.id == *named) else { continue };
            let known = before.sessions[position].presence;
            if known.warnings == 0 && self.shard.idle_ms < known.seen_ms + SEEN_GRAIN_MS {
                continue;
            }
            let mut account = before.clone();
            let session = &mut account.sessions[position];
            session.presence = self.seen_now();
            session.record_version += 1;
            if session.status_index == 0 {
                session.status_index = self.next_status_index();
            }
            self.commit_records(&before, account, Some(named));
        }
        Ok(Ok(Outcome::Done))
    }

    /// Records a session's gateway connection. The previous gateway sees a higher number and disconnects; the session
    /// does not end. Resuming a replaced connection is rejected, so that two connections cannot keep displacing each
    /// other (I21).
    pub(super) fn connect(
        &mut self,
        envelope: &Envelope,
        (id, named): (&AccountId, &SessionId),
        gateway: &str,
        continues: u64,
    ) -> Step {
        if envelope.proven != Proven::Token(*named) {
            return Ok(Err(Rejection::ProofInvalid));
        }
        if gateway.is_empty() || gateway.len() > LABEL_BYTES_MAX {
            return Ok(Err(Rejection::InvalidRequest("gateway")));
        }
        let Some(before) = self.account(id)? else { return Ok(Err(Rejection::AccountNotFound)) };
        let Some(position) = before.sessions.iter().position(|s| s.id == *named) else {
            return self.ended_before(id, named);
        };
        let session = &before.sessions[position];
        if let Err(rejection) = rules::judge(&before, Act::Connect, Some(session), Some(session), self.now()) {
            return Ok(Err(rejection));
        }
        let number = session.connection_number();
        // Accept the latest connection or the one that it resumed, since the reply with the latest number may have been
        // lost. Also accept a later connection that a recovery lost. A resumed connection always gets a new number,
        // which copies of the credentials do not know.
        let is_lost = continues > number && incarnation::of(self.log_index) > incarnation::of(number);
        if let Some(held) = session.connection.as_ref().filter(|_| continues != 0 && !is_lost)
            && ![number, held.continues].contains(&continues)
        {
            return Ok(Err(Rejection::ConnectionReplaced(Box::new(held.clone()))));
        }
        let mut account = before.clone();
        #[cfg(kindred_mutants)]
        if number > 0 && crate::mutants::is("connection-ends-session") {
            let (session, by) = (account.sessions.remove(position), actor_of(&envelope.proven));
            let tombstone = self.tomb(&account, session, crate::model::EndReason::SelfLogout, by, envelope);
            self.commit_set(&before, account, Vec::new(), vec![tombstone.clone()], envelope.request);
            return Ok(Ok(Outcome::Ended(Box::new(tombstone))));
        }
        let session = &mut account.sessions[position];
        let (number, gateway) = (number.max(incarnation::begun(0, self.log_index)) + 1, gateway.to_owned());
        session.connection = Some(Connection { number, continues, gateway, since_wall_ms: self.wall_ms });
        session.record_version += 1;
        let changed = Box::new(session.clone());
        self.commit_records(&before, account, Some(named));
        Ok(Ok(Outcome::Session(changed)))
    }

    pub(super) fn seen_now(&self) -> Presence {
        Presence { seen_ms: self.shard.idle_ms, seen_wall_ms: self.wall_ms, ..Presence::default() }
    }

    /// Performs the idle action that is due for each listed session. No reply is stored: a repeat finds nothing due.
    pub(super) fn sweep(&mut self, envelope: &Envelope, sessions: &[(AccountId, SessionId)]) -> Step {
        let swept = sessions.iter().take(SWEEP_MAX).map(|(id, named)| self.sweep_one(envelope, id, named));
        Ok(Ok(Outcome::Swept(swept.collect::<Result<_, _>>()?)))
    }

    fn sweep_one(&mut self, envelope: &Envelope, id: &AccountId, named: &SessionId) -> Result<Swept, ReadError> {
        let Some(before) = self.account(id)? else { return Ok(Swept::Nothing) };
        // Sessions of a locked account cannot be active. A migrating account is swept at its destination.
        let is_still = before.locked_at_ms.is_some() || !self.takes_changes(&before);
        let found = before.sessions.iter().position(|s| s.id == *named).filter(|_| !is_still);
        let Some(position) = found else { return Ok(Swept::Nothing) };
        let mut account = before.clone();
        let due = due(&before.sessions[position], self.shard.idle_ms);
        #[cfg(kindred_mutants)]
        let due = if crate::mutants::is("idle-sweep-unchecked") { Due::End } else { due };
        match due {
            Due::Nothing => Ok(Swept::Nothing),
            Due::Warning { ends_in_ms } => {
                let session = &mut account.sessions[position];
                session.presence.warnings += 1;
                session.presence.warned_ms = self.shard.idle_ms;
                session.record_version += 1;
                let warning = (Changed::IdleWarned, session.presence.warnings.into());
                account.note(self.noted(&before, envelope, warning, Some(*named)));
                self.commit_records(&before, account, Some(named));
                Ok(Swept::Warned { ends_in_ms })
            }
            Due::End => {
                let target = Some(&before.sessions[position]);
                let Ok(Verdict::Ends(reason)) = rules::judge(&before, Act::Sweep, None, target, self.now()) else {
                    return Ok(Swept::Nothing);
                };
                let session = account.sessions.remove(position);
                let tombstone = self.tomb(&account, session, reason, actor_of(&envelope.proven), envelope);
                self.commit_set(&before, account, Vec::new(), vec![tombstone.clone()], envelope.request);
                Ok(Swept::Ended(Box::new(tombstone)))
            }
        }
    }
}
