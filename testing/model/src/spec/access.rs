//! Once an operator has revoked an id, no earlier login registers or recovers it, whether its account exists, was
//! deleted or never existed (I47). Every rule that gives an id a session for a login calls [`require_later_login`].

use kindred_core::id::{AccountId, ClaimId, RegionIndex};
use kindred_core::model::{DirectoryEntry, DirectoryState, EndReason, Rejection, Role, Tombstone};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state_machine::command::Principal;

use super::account::Cause;
use super::account_recovery::cancel_recovery_for;
use super::permissions::Caller;
use super::sign_out::with_reason;
use super::{Account, Model, Status, Step, require};

pub(super) const OLD_LOGIN: Rejection = Rejection::InvalidRequest("login");

/// A revocation that is further in the future than the login is in the past comes from a faulty clock.
pub(super) fn require_later_login(step: &Step<'_>, login_age_ms: u64, revoked_wall_ms: u64) -> Result<(), Rejection> {
    let login_ms = step.wall_ms.saturating_sub(login_age_ms);
    let limit_ms = step.wall_ms.saturating_add(login_age_ms);
    require(revoked_wall_ms <= login_ms || limit_ms <= revoked_wall_ms, OLD_LOGIN)
}

pub(super) fn unclaimed_entry(id: &AccountId) -> DirectoryEntry {
    DirectoryEntry {
        account: id.clone(),
        claim: ClaimId([0; 16]),
        home: RegionIndex(0),
        state: DirectoryState::Unclaimed,
        logins_revoked_wall_ms: 0,
    }
}

/// A device that was removed must not return through a login that it holds, or a recovery that it began (I50).
pub(super) fn shut_out(account: &mut Account, step: &Step<'_>, cause: &Cause, ended: &[Tombstone]) {
    use EndReason as E;
    for Tombstone { session, reason, .. } in ended.iter().filter(|_| step.has_removal_rules) {
        let is_removed = ![E::SelfLogout, E::SessionExpired, E::CompanionIdle, E::PrimaryReplaced, E::AccountDeleted]
            .contains(reason);
        let is_distrusted = *reason == E::CredentialCompromised || session.role == Role::Primary;
        if is_removed && (is_distrusted || session.joined) {
            cancel_recovery_for(account, step, cause);
            if is_distrusted || account.awaits_primary {
                account.logins_revoked_wall_ms = step.wall_ms;
            }
        }
    }
}

impl Model {
    /// The primary stays, and so does the waiting period for replacing it.
    pub(super) fn revoke_access(
        &mut self,
        step: &Step<'_>,
        id: &AccountId,
        end_companions: bool,
        set_version: u64,
    ) -> Reply {
        let account = self.account(id);
        if account.status != Status::Live {
            require(matches!(step.invocation.principal, Principal::Operator(_)), Rejection::AccountNotFound)?;
            account.logins_revoked_wall_ms = step.wall_ms;
            return Ok(Outcome::Done);
        }
        require(matches!(account.caller(&step.invocation.principal)?, Caller::Operator), Rejection::CallerNotAllowed)?;
        let mut tombstones = Vec::new();
        if end_companions {
            account.require_version(set_version)?;
            let ends = with_reason(&account.ids(|session| session.role == Role::Companion), EndReason::AdminRevoked);
            tombstones = account.change_set(step, &step.cause(), None, &ends);
            account.auth_epoch += 1;
        }
        account.logins_revoked_wall_ms = step.wall_ms;
        account.cancel_recovery(step);
        Ok(Outcome::EndedOthers { tombstones, set_version: account.set_version, auth_epoch: account.auth_epoch })
    }

    /// After a claim, only the home region can keep a registration out.
    pub(super) fn revoke_unclaimed(&mut self, step: &Step<'_>, id: &AccountId) -> Reply {
        let entry = self.directory.entry(id.clone()).or_insert_with(|| unclaimed_entry(id));
        if entry.state != DirectoryState::Unclaimed {
            return Ok(Outcome::Claimed(entry.clone()));
        }
        entry.logins_revoked_wall_ms = step.wall_ms;
        Ok(Outcome::Done)
    }
}
