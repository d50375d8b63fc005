//! Applies the steps of an account recovery ([`crate::account::account_recovery`]).

use std::sync::Arc;

use super::account::actor_of;
use super::{Origin, StepResult, Tx};
use crate::account::account_recovery::{AccountRecoveryStatus, AccountRecoveryStep};
use crate::account::event_log::EventKind;
use crate::account::permissions::{self, Action, Permission};
use crate::crypto::canonical::sha256;
use crate::id::{AccountId, AccountRecoveryId, PublicKey, SessionId};
use crate::limits::{ACCOUNT_RECOVERY_READY_MS, ACCOUNT_RECOVERY_WAIT_MS_MAX, ACCOUNT_RECOVERY_WAIT_MS_MIN};
use crate::model::{
    Account, AccountRecovery, Actor, AuditEvent, AuditKind, Device, Rejection, Role, Session, oversized_field,
};
use crate::outcome::{Outcome, Reply};
use crate::state_machine::command::{Invocation, Principal};

/// Stands for the owner in the audit trail, who has no session when a recovery starts.
const OWNER_ACTOR: &str = "account recovery";

/// The fields of both steps that start a recovery.
struct Start<'a> {
    device_key: &'a PublicKey,
    device: &'a Device,
    end_companions: bool,
    wait_ms: u64,
    login_age_ms: u64,
    is_undated: bool,
}

impl<'a> Start<'a> {
    fn new(device_key: &'a PublicKey, device: &'a Device, end_companions: bool, wait_ms: u64) -> Self {
        Self { device_key, device, end_companions, wait_ms, login_age_ms: 0, is_undated: true }
    }
}

impl Tx<'_> {
    pub(super) fn account_recovery(
        &mut self,
        invocation: &Invocation,
        id: &AccountId,
        step: &AccountRecoveryStep,
    ) -> StepResult {
        let Some(account) = self.account(id)? else { return Ok(Err(Rejection::AccountNotFound)) };
        if step.new_key().is_some_and(|key| invocation.principal != Principal::Key(*key)) {
            return Ok(Err(Rejection::ProofInvalid));
        }
        match step {
            AccountRecoveryStep::Start { device_key, device, end_companions, wait_ms } => {
                let start = Start::new(device_key, device, *end_companions, *wait_ms);
                Ok(self.start_account_recovery(invocation, &account, &start))
            }
            AccountRecoveryStep::StartAfterLogin {
                device_key,
                device,
                end_companions,
                wait_ms,
                login_age_ms,
                is_undated,
            } => {
                let start = Start::new(device_key, device, *end_companions, *wait_ms);
                let start = Start { login_age_ms: *login_age_ms, is_undated: *is_undated, ..start };
                Ok(self.start_account_recovery(invocation, &account, &start))
            }
            AccountRecoveryStep::Complete { device_key, ends } => {
                Ok(self.complete_account_recovery(invocation, &account, device_key, ends))
            }
            AccountRecoveryStep::Cancel { recovery } => self.object_to_account_recovery(invocation, &account, recovery),
            AccountRecoveryStep::Approve { recovery } => self.approve_account_recovery(invocation, &account, recovery),
        }
    }

    fn start_account_recovery(&mut self, invocation: &Invocation, before: &Account, start: &Start<'_>) -> Reply {
        let Start { device_key, device, end_companions, wait_ms, login_age_ms, is_undated } = *start;
        if before.has_revoked_login(login_age_ms, self.wall_ms) {
            return Err(Rejection::InvalidRequest("login"));
        }
        permissions::authorize_key(before, Action::RecoverAccount, None)?;
        if let Some(field) = oversized_field(device) {
            return Err(Rejection::InvalidRequest(field));
        }
        if wait_ms > 0 && !(ACCOUNT_RECOVERY_WAIT_MS_MIN..=ACCOUNT_RECOVERY_WAIT_MS_MAX).contains(&wait_ms) {
            return Err(Rejection::InvalidRequest("command"));
        }
        if let Some(same) = before.sessions.iter().find(|session| session.device_key == *device_key) {
            return Err(Rejection::DeviceKeyAlreadyLinked { session: same.id });
        }
        let skips_wait = before.skips_recovery_wait(self.has_removal_rules && is_undated);
        // A different choice waits in full, because devices that did not object were shown the earlier one. A dated
        // login replaces the waiting recovery of an undated one.
        if let Some(running) = before.pending_account_recovery(self.now())
            && (running.device_key, running.end_companions) == (*device_key, end_companions)
            && !(self.has_removal_rules && skips_wait && self.now() < running.ready_at_ms)
        {
            return Ok(outcome(Some(running)));
        }
        if self.has_removal_rules && before.has_signed_out_login(login_age_ms, self.wall_ms) {
            return Err(Rejection::InvalidRequest("login"));
        }
        let mut id = [0; AccountRecoveryId::LEN];
        id.copy_from_slice(&sha256(&[b"account recovery", self.entropy.as_bytes()]).0[..AccountRecoveryId::LEN]);
        let wait_ms = if skips_wait { 0 } else { wait_ms };
        let ready_at_ms = self.now() + wait_ms;
        let recovery = AccountRecovery {
            id: AccountRecoveryId(id),
            device_key: *device_key,
            device: device.clone(),
            end_companions,
            started_wall_ms: self.wall_ms,
            ready_at_ms,
            expires_at_ms: ready_at_ms + ACCOUNT_RECOVERY_READY_MS,
            has_objection: false,
            approved_by: None,
        };
        let event = self.audit_event(before, invocation, AuditKind::RecoveryStarted, wait_ms, None);
        self.put_account_recovery(
            before,
            Some(&recovery),
            AuditEvent { actor: Actor::Operator(OWNER_ACTOR.into()), ..event },
        );
        let started =
            EventKind::RecoveryStarted { recovery: recovery.id, device: device.clone(), end_companions, wait_ms };
        self.record_event(&before.id, 0, started);
        Ok(outcome(Some(&recovery)))
    }

    /// Idempotent by device key, so its reply is not stored.
    fn complete_account_recovery(
        &mut self,
        invocation: &Invocation,
        before: &Account,
        device_key: &PublicKey,
        ends: &[SessionId],
    ) -> Reply {
        let recovery = match before.account_recovery_status(device_key, self.now()) {
            AccountRecoveryStatus::Ready(recovery) => recovery,
            AccountRecoveryStatus::Recovered(session) => {
                let Account { set_version, auth_epoch, .. } = *before;
                return Ok(Outcome::Replaced { session, tombstones: Vec::new(), set_version, auth_epoch });
            }
            AccountRecoveryStatus::Waiting(recovery) | AccountRecoveryStatus::Objected(recovery) => {
                return Ok(outcome(Some(recovery)));
            }
            AccountRecoveryStatus::KeyLinked(session) => return Err(Rejection::DeviceKeyAlreadyLinked { session }),
            AccountRecoveryStatus::Absent => return Ok(outcome(None)),
        };
        permissions::authorize_key(before, Action::RecoverAccount, None)?;
        let ending = recovery.sessions_to_end(before);
        if !ending.iter().map(|session| &session.id).eq(ends) {
            return Err(Rejection::SetVersionConflict { current: before.set_version });
        }
        let reason_for = |session| match permissions::authorize_key(before, Action::RecoverAccount, Some(session))? {
            Permission::Ends(reason) => Ok((session, reason)),
            Permission::Allow | Permission::Skip => Err(Rejection::CallerNotAllowed),
        };
        let ending: Vec<_> = ending.into_iter().map(reason_for).collect::<Result<_, _>>()?;

        let mut account = Account { auth_epoch: before.auth_epoch + 1, awaits_primary: false, ..before.clone() };
        account.sessions.retain(|session| !ends.contains(&session.id));
        let primary = self.new_session(&mut account, invocation, Role::Primary, *device_key);
        let primary = Session { device: recovery.device.clone(), linked_by: recovery.approved_by, ..primary };
        account.sessions.push(primary.clone().into());
        // The new primary is the actor, so that a signed-out device can name the phone that took over.
        let session = primary.id;
        let actor = Actor::Session(primary.id);
        let tombstones: Vec<_> = ending
            .into_iter()
            .map(|(ended, reason)| self.new_tombstone(before, ended.clone(), reason, actor.clone(), invocation))
            .collect();
        let account = self.commit_set(before, account, vec![primary], tombstones.clone(), invocation.request);
        let event = self.audit_event(&account, invocation, AuditKind::RecoveryCompleted, 0, Some(session));
        let Account { set_version, auth_epoch, .. } =
            *self.put_account_recovery(&account, None, AuditEvent { actor, ..event });
        Ok(Outcome::Replaced { session, tombstones, set_version, auth_epoch })
    }

    /// An objection counts until the recovery completes, even after the waiting period.
    fn object_to_account_recovery(
        &mut self,
        invocation: &Invocation,
        before: &Account,
        id: &AccountRecoveryId,
    ) -> StepResult {
        // A stale `auth_epoch` must not cost a device its objection. The recovery id already dates the request.
        let mut invocation = invocation.clone();
        if let Principal::Session { auth_epoch, .. } = &mut invocation.principal {
            *auth_epoch = before.auth_epoch;
        }
        if let Err(rejection) = self.authorize(&invocation, &before.id, None)? {
            return Ok(Err(rejection));
        }
        Ok(Ok(match before.account_recovery.as_deref().filter(|recovery| recovery.id == *id) {
            Some(pending) if pending.is_pending(self.now()) => {
                let objected = AccountRecovery { has_objection: true, ..pending.clone() };
                let event = self.audit_event(before, &invocation, AuditKind::RecoveryObjected, 0, None);
                self.record_event(
                    &before.id,
                    0,
                    EventKind::RecoveryCancelled { recovery: *id, actor: event.actor.clone() },
                );
                self.put_account_recovery(before, Some(&objected), event);
                outcome(Some(&objected))
            }
            other => outcome(other.filter(|recovery| recovery.has_objection)),
        }))
    }

    /// Ends the waiting period. The new device still completes the recovery, and until then any session can object.
    fn approve_account_recovery(
        &mut self,
        invocation: &Invocation,
        before: &Account,
        id: &AccountRecoveryId,
    ) -> StepResult {
        let approved_by = match self.authorize(invocation, &before.id, None)? {
            Ok((_, actor)) => actor.filter(|_| self.has_removal_rules).map(|primary| primary.id),
            Err(rejection) => return Ok(Err(rejection)),
        };
        Ok(Ok(match before.pending_account_recovery(self.now()).filter(|recovery| recovery.id == *id) {
            Some(waiting) if self.now() < waiting.ready_at_ms => {
                let ready_at_ms = self.now();
                let expires_at_ms = self.now() + ACCOUNT_RECOVERY_READY_MS;
                let ready = AccountRecovery { ready_at_ms, expires_at_ms, approved_by, ..waiting.clone() };
                let event = self.audit_event(before, invocation, AuditKind::RecoveryStarted, 0, None);
                self.put_account_recovery(before, Some(&ready), event);
                outcome(Some(&ready))
            }
            other => outcome(other),
        }))
    }

    /// Cancels the pending recovery, if there is one, as a side effect of the command in `invocation`.
    pub(super) fn cancel_pending_account_recovery(&mut self, invocation: &Invocation, account: &Account) {
        self.cancel_recovery_as(invocation.into(), actor_of(&invocation.principal), account);
    }

    /// Returns the account if it had a pending recovery.
    pub(super) fn cancel_recovery_as(&mut self, by: Origin, actor: Actor, account: &Account) -> Option<Arc<Account>> {
        let recovery = account.pending_account_recovery(self.now())?.id;
        self.record_event(&account.id, 0, EventKind::RecoveryCancelled { recovery, actor: actor.clone() });
        let event = self.audit_event_as(account, by, actor, AuditKind::RecoveryCancelled);
        Some(self.put_account_recovery(account, None, event))
    }

    /// Raises `record_version`, which notifies the account's watches.
    fn put_account_recovery(
        &mut self,
        before: &Account,
        recovery: Option<&AccountRecovery>,
        event: AuditEvent,
    ) -> Arc<Account> {
        let mut account = Account { account_recovery: recovery.cloned().map(Box::new), ..before.clone() };
        account.push_audit_event(event);
        self.commit_records(before, account, None)
    }
}

fn outcome(recovery: Option<&AccountRecovery>) -> Outcome {
    Outcome::AccountRecovery(recovery.cloned().map(Box::new))
}
