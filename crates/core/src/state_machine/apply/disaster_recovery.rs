//! Applies repairs after a lossy disaster recovery. See [`crate::disaster_recovery::repair`].

use super::{StepResult, Tx};
use crate::disaster_recovery::incarnation::{self, of};
use crate::disaster_recovery::repair::{LostSession, Repair};
use crate::id::{AccountId, SessionId};
use crate::limits::{LABEL_BYTES_MAX, QUARANTINE_MS, REMINDERS_MAX, REVOCATION_TTL_MS};
use crate::model::{
    Account, Actor, AuditEvent, AuditKind, Device, EndReason, Rejection, Role, Session, Stub, TokenFloor,
};
use crate::outcome::{Outcome, Reply};
use crate::state::{Key, ReadError, Record, Timer, record, recovered};
use crate::state_machine::command::{Command, Invocation, Principal};

impl Tx<'_> {
    pub(super) fn repair(&mut self, invocation: &Invocation, step: &Repair) -> StepResult {
        if invocation.principal != Principal::Cluster {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        match step {
            Repair::Record(ended) => {
                for stub in ended.iter().take(REMINDERS_MAX) {
                    self.record_revocation(stub)?;
                }
            }
            Repair::Revoke { gateway, sessions } => {
                for (account, _) in sessions {
                    if let Some(redirect) = self.redirect_for(account)? {
                        return Ok(Err(Rejection::AccountElsewhere(redirect)));
                    }
                }
                for (account, session) in sessions.iter().take(REMINDERS_MAX) {
                    self.revoke_replayed(invocation, gateway, account, session)?;
                }
            }
            Repair::Publish(sessions) => {
                for session in sessions.iter().take(REMINDERS_MAX) {
                    self.publish_replayed(session)?;
                }
            }
            Repair::Readmit(lost) => return self.readmit(invocation, lost),
            Repair::RequireRenewal(account) => self.require_renewal(account)?,
        }
        Ok(Ok(Outcome::Done))
    }

    pub(super) fn is_in_repair_window(&self) -> bool {
        recovered::is_in_repair_window(&self.shard)
    }

    /// Records an operator's sign-out of a session that the account does not know. It is not published as revoked,
    /// because nothing shows that it is this account's. The token floor denies its token.
    pub(super) fn sign_out_lost(&mut self, invocation: &Invocation, session: &SessionId) -> StepResult {
        if !(self.has_revocation_rules
            && self.is_in_repair_window()
            && matches!(invocation.principal, Principal::Operator(_)))
        {
            return Ok(Err(Rejection::SessionUnknown));
        }
        let reason = match invocation.command {
            Command::Revoke { .. } => EndReason::CredentialCompromised,
            _ => EndReason::AdminRevoked,
        };
        self.record_revocation(&Stub { session: *session, seq: 0, reason, log_index: 0, status_index: 0 })?;
        Ok(self.replayed_revocation(session)?.map(Outcome::EndedBefore).ok_or(Rejection::SessionUnknown))
    }

    /// Extends a sign-out to the tokens of the lost sessions that it was meant to end, but could not name. After a
    /// registration, those of a lost account with the same id would pass for the new one's.
    pub(super) fn cover_lost_sessions(&mut self, invocation: &Invocation, reply: &Reply) -> Result<(), ReadError> {
        use Outcome::{Deleted, EndedBefore, EndedOthers, Registered, Replaced};
        let ends_access = match reply {
            Ok(EndedBefore(_)) => matches!(invocation.principal, Principal::Operator(_)),
            _ => matches!(reply, Ok(EndedOthers { .. } | Replaced { .. } | Deleted { .. } | Registered { .. })),
        };
        match invocation.command.home_account() {
            Some(account) if self.has_revocation_rules && ends_access => self.require_renewal(account),
            _ => Ok(()),
        }
    }

    /// Every epoch of this incarnation is at least its base, so only tokens from before the disaster are affected.
    pub(super) fn require_renewal(&mut self, id: &AccountId) -> Result<(), ReadError> {
        if self.is_in_repair_window() {
            // An imported account may have been through more incarnations than its shard.
            let counter = self.shared_account(id)?.map_or(self.log_index, |account| account.auth_epoch);
            self.token_floors.push(TokenFloor::new(id.clone(), incarnation::initial(0, counter), false));
        }
        Ok(())
    }

    /// Records a revocation from before the disaster recovery, for the later steps and for queries about the session.
    fn record_revocation(&mut self, ended: &Stub) -> Result<(), ReadError> {
        let is_lost = self.is_in_repair_window() && of(ended.log_index) < of(self.log_index);
        if is_lost && self.replayed_revocation(&ended.session)?.is_none() {
            self.put(Key::Replayed(ended.session), Record::Stub(Stub { status_index: 0, ..*ended }));
            self.set_timer(self.now() + REVOCATION_TTL_MS, Timer::ForgottenRemoval(ended.session));
        }
        Ok(())
    }

    fn replayed_revocation(&self, session: &SessionId) -> Result<Option<Stub>, ReadError> {
        Ok(record!(Stub, self.get(&Key::Replayed(*session))?))
    }

    fn revoke_replayed(
        &mut self,
        invocation: &Invocation,
        gateway: &str,
        id: &AccountId,
        session: &SessionId,
    ) -> Result<(), ReadError> {
        let (Some(stub), Some(before)) = (self.replayed_revocation(session)?, self.account(id)?) else { return Ok(()) };
        let Some(position) = before.sessions.iter().position(|s| s.id == *session) else { return Ok(()) };
        let mut account = before.clone();
        let ended = account.sessions.remove(position);
        // The original actor was lost in the disaster recovery.
        let mut actor = if gateway.is_empty() { "recovery".into() } else { format!("recovery: {gateway}") };
        while actor.len() > LABEL_BYTES_MAX {
            actor.pop();
        }
        let tombstone = self.new_tombstone(&account, ended, stub.reason, Actor::Operator(actor), invocation);
        self.commit_set(&before, account, Vec::new(), vec![tombstone], invocation.request);
        // The tombstone supersedes the record.
        self.delete(Key::Replayed(*session));
        Ok(())
    }

    /// Publishes the revocation once, for gateways that missed it. It then belongs to the current incarnation.
    fn publish_replayed(&mut self, session: &SessionId) -> Result<(), ReadError> {
        let recorded = self.replayed_revocation(session)?.filter(|stub| of(stub.log_index) < of(self.log_index));
        if let Some(stub) = recorded {
            let published = Stub { log_index: self.log_index, ..stub };
            self.put(Key::Replayed(*session), Record::Stub(published));
            self.revoked.push(published);
        }
        Ok(())
    }

    /// Restores a lost session under its old id, as a quarantined companion, or restores a lost key rotation.
    /// Idempotent. This only applies stored entries and those of 0.4.0 nodes, so its effect must not change.
    fn readmit(&mut self, invocation: &Invocation, lost: &LostSession) -> StepResult {
        let LostSession { account: id, session, device_key, key_generation, platform, set_version } = lost;
        let Some(before) = self.account(id)? else { return Ok(Err(Rejection::AccountNotFound)) };
        let live = before.sessions.iter().find(|s| s.id == *session);
        if let Some(live) = live.filter(|live| live.device_key == *device_key) {
            return Ok(Ok(Outcome::Session(Box::new(live.to_session()))));
        }
        let may_be_lost = self.is_in_repair_window() && of(*set_version) < of(before.set_version);
        if !may_be_lost || platform.len() > LABEL_BYTES_MAX {
            return Ok(Err(Rejection::SessionUnknown));
        }
        let ended = self.ended_reply(id, session)?;
        if ended.is_ok() {
            return Ok(ended);
        }
        if let Some(stub) = self.replayed_revocation(session)? {
            return Ok(Ok(Outcome::EndedBefore(stub)));
        }
        if before.locked_at_ms.is_some() {
            return Ok(Err(Rejection::AccountLocked));
        }
        if let Some(same) = before.sessions.iter().find(|s| s.device_key == *device_key) {
            return Ok(Err(Rejection::DeviceKeyAlreadyLinked { session: same.id }));
        }
        if let Some(live) = live {
            return Ok(match *key_generation > live.key_generation {
                true => Ok(self.rekey(invocation, &before, lost)),
                false => Err(Rejection::ProofInvalid),
            });
        }
        // An account registered after the disaster recovery is a different account. An UnlinkOthers since then was
        // meant to end this session too, but could not name it.
        if !incarnation::allows_readmission(&before) {
            return Ok(Err(Rejection::SessionUnknown));
        }
        let now = before.sessions.iter().filter(|s| s.role == Role::Companion).count();
        let now = u32::try_from(now).unwrap_or(u32::MAX);
        let max = before.companion_limit;
        if now >= max {
            return Ok(Err(Rejection::CompanionLimitReached { now, max }));
        }
        let mut account = before.clone();
        let new = self.new_session(&mut account, invocation, Role::Companion, *device_key);
        let session = Session {
            id: *session,
            device: Device { platform: platform.clone(), ..Device::default() },
            key_generation: *key_generation,
            quarantine_until_ms: self.now() + QUARANTINE_MS,
            ..new
        };
        account.sessions.push(session.clone().into());
        self.commit_set(&before, account, vec![session.clone()], Vec::new(), invocation.request);
        Ok(Ok(Outcome::Session(Box::new(session))))
    }

    /// Restores a lost key rotation.
    fn rekey(&mut self, invocation: &Invocation, before: &Account, lost: &LostSession) -> Outcome {
        let mut account = before.clone();
        let Some(session) = account.sessions.iter_mut().find(|s| s.id == lost.session) else {
            return Outcome::Done;
        };
        session.device_key = lost.device_key;
        // Several rotations may have been lost, and verifiers have the floor of the last.
        session.key_generation = if self.has_removal_rules { lost.key_generation } else { session.key_generation + 1 };
        session.record_version += 1;
        let session = session.to_session();
        let rotated =
            self.audit_event(before, invocation, AuditKind::KeyRotated, session.key_generation, Some(session.id));
        account.push_audit_event(AuditEvent { actor: Actor::Session(session.id), ..rotated });
        self.commit_records(before, account, Some(&session.id));
        self.revoke_earlier_keys(&session);
        Outcome::Session(Box::new(session))
    }
}
