//! Applies repairs after a lossy recovery. See [`crate::recovery::repair`].

use super::{Step, Tx};
use crate::command::{Envelope, Outcome, Proven};
use crate::id::{AccountId, SessionId};
use crate::incarnation::{self, of};
use crate::limits::{LABEL_BYTES_MAX, QUARANTINE_MS, REMINDERS_MAX, REVOCATION_TTL_MS};
use crate::model::{Account, Actor, Device, Rejection, Role, Session, Stub};
use crate::past::{Changed, RecordChange};
use crate::recall::{Forgotten, Recall};
use crate::state::{Key, ReadError, Record, Timer};

impl Tx<'_> {
    pub(super) fn recall(&mut self, envelope: &Envelope, recall: &Recall) -> Step {
        if envelope.proven != Proven::Cluster {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        match recall {
            Recall::Note(ended) => {
                for stub in ended.iter().take(REMINDERS_MAX) {
                    self.note(stub)?;
                }
            }
            Recall::End { gateway, sessions } => {
                for (account, _) in sessions {
                    if let Some(whereabouts) = self.elsewhere(account)? {
                        return Ok(Err(Rejection::AccountElsewhere(whereabouts)));
                    }
                }
                for (account, session) in sessions.iter().take(REMINDERS_MAX) {
                    self.end_again(envelope, gateway, (account, session))?;
                }
            }
            Recall::Tell(sessions) => {
                for session in sessions.iter().take(REMINDERS_MAX) {
                    self.tell_again(session)?;
                }
            }
            Recall::Readmit(forgotten) => return self.readmit(envelope, forgotten),
        }
        Ok(Ok(Outcome::Done))
    }

    pub(super) fn is_recalling(&self) -> bool {
        incarnation::is_recalling(&self.shard)
    }

    /// Records a revocation from before the recovery, so that the session cannot be readmitted.
    fn note(&mut self, ended: &Stub) -> Result<(), ReadError> {
        let is_lost = self.is_recalling() && of(ended.log_index) < of(self.log_index);
        if is_lost && self.remembered(&ended.session)?.is_none() {
            self.put(Key::Forgotten(ended.session), Record::Stub(Stub { status_index: 0, ..*ended }));
            self.set_timer(self.now() + REVOCATION_TTL_MS, Timer::ForgottenRemoval(ended.session));
        }
        Ok(())
    }

    fn remembered(&self, session: &SessionId) -> Result<Option<Stub>, ReadError> {
        Ok(match self.get(&Key::Forgotten(*session))? {
            Some(Record::Stub(stub)) => Some(stub),
            _ => None,
        })
    }

    fn end_again(
        &mut self,
        envelope: &Envelope,
        gateway: &str,
        (id, session): (&AccountId, &SessionId),
    ) -> Result<(), ReadError> {
        let (Some(stub), Some(before)) = (self.remembered(session)?, self.account(id)?) else { return Ok(()) };
        let Some(position) = before.sessions.iter().position(|s| s.id == *session) else { return Ok(()) };
        let mut account = before.clone();
        let ended = account.sessions.remove(position);
        // The original actor was lost in the recovery.
        let mut actor = if gateway.is_empty() { "recovery".into() } else { format!("recovery: {gateway}") };
        while actor.len() > LABEL_BYTES_MAX {
            actor.pop();
        }
        let tombstone = self.tomb(&account, ended, stub.reason, Actor::Operator(actor), envelope);
        self.commit_set(&before, account, Vec::new(), vec![tombstone], envelope.request);
        // The tombstone supersedes the record.
        self.delete(Key::Forgotten(*session));
        Ok(())
    }

    /// Publishes the revocation once, for gateways that missed it. It then belongs to the current incarnation.
    fn tell_again(&mut self, session: &SessionId) -> Result<(), ReadError> {
        let noted = self.remembered(session)?.filter(|stub| of(stub.log_index) < of(self.log_index));
        if let Some(stub) = noted {
            let told = Stub { log_index: self.log_index, ..stub };
            self.put(Key::Forgotten(*session), Record::Stub(told));
            self.revoked.push(told);
        }
        Ok(())
    }

    /// Restores a lost session under its old id, as a quarantined companion, or restores a lost key rotation.
    /// Idempotent.
    fn readmit(&mut self, envelope: &Envelope, forgotten: &Forgotten) -> Step {
        let Forgotten { account: id, session, device_key, key_generation, platform, set_version } = forgotten;
        let Some(before) = self.account(id)? else { return Ok(Err(Rejection::AccountNotFound)) };
        let held = before.sessions.iter().find(|s| s.id == *session);
        if let Some(held) = held.filter(|held| held.device_key == *device_key) {
            return Ok(Ok(Outcome::Session(Box::new(held.clone()))));
        }
        let may_be_lost = self.is_recalling() && of(*set_version) < of(before.set_version);
        if !may_be_lost || platform.len() > LABEL_BYTES_MAX {
            return Ok(Err(Rejection::SessionUnknown));
        }
        let known = self.ended_before(id, session)?;
        if known.is_ok() {
            return Ok(known);
        }
        if let Some(stub) = self.remembered(session)? {
            return Ok(Ok(Outcome::EndedBefore(stub)));
        }
        if before.locked_at_ms.is_some() {
            return Ok(Err(Rejection::AccountLocked));
        }
        if let Some(same) = before.sessions.iter().find(|s| s.device_key == *device_key) {
            return Ok(Err(Rejection::DeviceKeyAlreadyLinked { session: same.id }));
        }
        if let Some(held) = held {
            return Ok(match *key_generation > held.key_generation {
                true => Ok(self.rekey(envelope, &before, forgotten)),
                false => Err(Rejection::ProofInvalid),
            });
        }
        // An account registered after the recovery is a different account. An UnlinkOthers since the recovery was meant
        // to end this session too, but could not name it.
        if !incarnation::is_open(&before) {
            return Ok(Err(Rejection::SessionUnknown));
        }
        let now = before.sessions.iter().filter(|s| s.role == Role::Companion).count();
        let (now, max) = (u32::try_from(now).unwrap_or(u32::MAX), before.companion_limit);
        if now >= max {
            return Ok(Err(Rejection::CompanionLimitReached { now, max }));
        }
        let mut account = before.clone();
        let new = self.new_session(&mut account, envelope, Role::Companion, *device_key);
        let session = Session {
            id: *session,
            device: Device { platform: platform.clone(), ..Device::default() },
            key_generation: *key_generation,
            quarantine_until_ms: self.now() + QUARANTINE_MS,
            ..new
        };
        account.sessions.push(session.clone());
        self.commit_set(&before, account, vec![session.clone()], Vec::new(), envelope.request);
        Ok(Ok(Outcome::Session(Box::new(session))))
    }

    /// Restores a lost key rotation.
    fn rekey(&mut self, envelope: &Envelope, before: &Account, forgotten: &Forgotten) -> Outcome {
        let mut account = before.clone();
        let Some(session) = account.sessions.iter_mut().find(|s| s.id == forgotten.session) else {
            return Outcome::Done;
        };
        session.device_key = forgotten.device_key;
        session.key_generation += 1;
        session.record_version += 1;
        let session = session.clone();
        let rotated = self.noted(before, envelope, (Changed::KeyRotated, session.key_generation), Some(session.id));
        account.note(RecordChange { actor: Actor::Session(session.id), ..rotated });
        self.commit_records(before, account, Some(&session.id));
        Outcome::Session(Box::new(session))
    }
}
