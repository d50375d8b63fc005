//! A primary is replaced without its key only after the full waiting period, with no objection (I27).
//!
//! The primary or an operator can waive that period: for one recovery by approving it, or by signing the primary out.

use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::event_log::EventKind;
use kindred_core::id::{AccountRecoveryId, PublicKey, SessionId};
use kindred_core::model::{AccountRecovery, Actor, AuditKind, Device, Rejection, Role};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state_machine::command::Principal;

use super::access::require_later_login;
use super::account::{Cause, audit_for};
use super::permissions::Caller;
use super::time::DAY_MS;
use super::{Account, Step, hashes, require};

/// The time in which a recovery can be completed, after its waiting period.
const READY_MS: u64 = 7 * DAY_MS;

#[derive(Clone, Copy)]
struct Login {
    age_ms: u64,
    is_undated: bool,
}

impl Account {
    pub(super) fn recover(&mut self, step: &Step<'_>, what: &AccountRecoveryStep) -> Reply {
        let require_key = |key| require(step.invocation.principal == Principal::Key(key), Rejection::ProofInvalid);
        match what {
            AccountRecoveryStep::Start { device_key, device, end_companions, wait_ms } => {
                require_key(*device_key)?;
                self.start_recovery(
                    step,
                    *device_key,
                    device,
                    *end_companions,
                    *wait_ms,
                    Login { age_ms: 0, is_undated: true },
                )
            }
            AccountRecoveryStep::StartAfterLogin {
                device_key,
                device,
                end_companions,
                wait_ms,
                login_age_ms,
                is_undated,
            } => {
                require_key(*device_key)?;
                let login = Login { age_ms: *login_age_ms, is_undated: *is_undated };
                self.start_recovery(step, *device_key, device, *end_companions, *wait_ms, login)
            }
            AccountRecoveryStep::Complete { device_key, ends } => {
                require_key(*device_key)?;
                self.complete_recovery(step, *device_key, ends)
            }
            AccountRecoveryStep::Cancel { recovery } => self.object(step, *recovery),
            AccountRecoveryStep::Approve { recovery } => self.approve_recovery(step, *recovery),
        }
    }

    /// A different key or choice replaces the pending recovery, and waits in full.
    fn start_recovery(
        &mut self,
        step: &Step<'_>,
        device_key: PublicKey,
        device: &Device,
        end_companions: bool,
        wait_ms: u64,
        login: Login,
    ) -> Reply {
        require_later_login(step, login.age_ms, self.logins_revoked_wall_ms)?;
        self.require_unlocked()?;
        self.require_unused(device_key, None)?;
        let may_be_void = step.has_removal_rules && login.is_undated && self.logins_revoked_wall_ms > 0;
        let must_wait = !self.awaits_primary || may_be_void;
        let is_repeat = self.pending(step).is_some_and(|it| {
            let waits_needlessly = step.has_removal_rules && !must_wait && step.now() < it.ready_at_ms;
            (it.device_key, it.end_companions) == (device_key, end_companions) && !waits_needlessly
        });
        if !is_repeat {
            if step.has_removal_rules {
                require_later_login(step, login.age_ms, self.signed_out_wall_ms)?;
            }
            let id = hashes::recovery_id(step);
            let wait_ms = if must_wait { wait_ms } else { 0 };
            self.recovery = Some(AccountRecovery {
                id,
                device_key,
                device: device.clone(),
                end_companions,
                started_wall_ms: step.wall_ms,
                ready_at_ms: step.now() + wait_ms,
                expires_at_ms: step.now() + wait_ms + READY_MS,
                has_objection: false,
                approved_by: None,
            });
            self.audit(step, Actor::Operator("account recovery".into()), AuditKind::RecoveryStarted, None, wait_ms);
            let started = EventKind::RecoveryStarted { recovery: id, device: device.clone(), end_companions, wait_ms };
            self.announce(step, 0, started);
        }
        unfinished(self.recovery.clone())
    }

    fn complete_recovery(&mut self, step: &Step<'_>, key: PublicKey, ends: &[SessionId]) -> Reply {
        if let [session] = self.ids(|session| session.role == Role::Primary && session.device_key == key)[..] {
            let set_version = self.set_version;
            let auth_epoch = self.auth_epoch;
            return Ok(Outcome::Replaced { session, tombstones: Vec::new(), set_version, auth_epoch });
        }
        let recovery = match self.recovery.clone().filter(|recovery| recovery.device_key == key) {
            Some(objected) if objected.has_objection => return unfinished(Some(objected)),
            Some(recovery) if step.now() < recovery.expires_at_ms => recovery,
            _ => return unfinished(None),
        };
        self.require_unused(key, None)?;
        if step.now() < recovery.ready_at_ms {
            return unfinished(Some(recovery));
        }
        self.require_unlocked()?;
        let mut primary = self.new_session(step, Role::Primary, key, &recovery.device);
        primary.linked_by = recovery.approved_by;
        let id = primary.id;
        let cause = Cause { actor: Actor::Session(primary.id), ..step.cause() };
        let replaced = self.install_primary(step, &cause, primary, !recovery.end_companions, ends)?;
        self.recovery = None;
        self.audit(step, cause.actor, AuditKind::RecoveryCompleted, Some(id), 0);
        Ok(replaced)
    }

    /// Until the recovery completes, an operator or any live session can object, even in quarantine or an old epoch.
    fn object(&mut self, step: &Step<'_>, id: AccountRecoveryId) -> Reply {
        let mut principal = step.invocation.principal.clone();
        if let Principal::Session { auth_epoch, .. } = &mut principal {
            *auth_epoch = self.auth_epoch;
        }
        if let Caller::Device(_) = self.caller(&principal)? {
            self.require_unlocked()?;
        }
        if let Some(pending) = self.pending(step).filter(|recovery| recovery.id == id) {
            pending.has_objection = true;
            self.audit(step, step.actor(), AuditKind::RecoveryObjected, None, 0);
            self.announce(step, 0, EventKind::RecoveryCancelled { recovery: id, actor: step.actor() });
        }
        unfinished(self.recovery.clone().filter(|recovery| recovery.id == id && recovery.has_objection))
    }

    /// Makes a waiting recovery ready. It can still meet an objection.
    fn approve_recovery(&mut self, step: &Step<'_>, id: AccountRecoveryId) -> Reply {
        self.require_owner(&self.caller(&step.invocation.principal)?)?;
        let Some(pending) = self.pending(step).filter(|recovery| recovery.id == id) else { return unfinished(None) };
        if step.now() < pending.ready_at_ms {
            (pending.ready_at_ms, pending.expires_at_ms) = (step.now(), step.now() + READY_MS);
            pending.approved_by = predecessor(step);
            self.audit(step, step.actor(), AuditKind::RecoveryStarted, None, 0);
        }
        unfinished(self.recovery.clone())
    }

    /// A lock or a change of primary cancels a recovery, because the devices that could object have changed.
    pub(super) fn cancel_recovery(&mut self, step: &Step<'_>) {
        cancel_recovery_for(self, step, &step.cause());
    }

    fn pending(&mut self, step: &Step<'_>) -> Option<&mut AccountRecovery> {
        self.recovery.as_mut().filter(|recovery| !recovery.has_objection && step.now() < recovery.expires_at_ms)
    }
}

pub(super) fn cancel_recovery_for(account: &mut Account, step: &Step<'_>, cause: &Cause) {
    if let Some(recovery) = account.pending(step).map(|pending| pending.id) {
        account.recovery = None;
        audit_for(account, step, cause, AuditKind::RecoveryCancelled, None, 0);
        account.announce(step, 0, EventKind::RecoveryCancelled { recovery, actor: cause.actor.clone() });
    }
}

/// The primary that hands over in this step, which answers for its successor if it turns out to be stolen (I64).
pub(super) fn predecessor(step: &Step<'_>) -> Option<SessionId> {
    match step.invocation.principal {
        Principal::Session { session, .. } if step.has_removal_rules => Some(session),
        _ => None,
    }
}

fn unfinished(recovery: Option<AccountRecovery>) -> Reply {
    Ok(Outcome::AccountRecovery(recovery.map(Box::new)))
}
