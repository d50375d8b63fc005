//! Applies a [join](crate::account::join).

use super::ticket::check_policy_limit;
use super::{StepResult, Tx};
use crate::account::join::Join;
use crate::account::lifetime;
use crate::account::permissions::{self, Action};
use crate::limits::QUARANTINE_MS;
use crate::model::{Account, Rejection, Role, Session, Tombstone, oversized_field};
use crate::mutant;
use crate::outcome::{Outcome, Reply};
use crate::state::ReadError;
use crate::state_machine::command::{Invocation, Principal};

impl Tx<'_> {
    pub(super) fn join(&mut self, invocation: &Invocation, join: &Join) -> StepResult {
        if invocation.principal != Principal::Key(join.device_key) {
            return Ok(Err(Rejection::ProofInvalid));
        }
        if let Some(field) = oversized_field(&join.device) {
            return Ok(Err(Rejection::InvalidRequest(field)));
        }
        if !lifetime::is_valid(join.session_lifetime_ms) {
            return Ok(Err(Rejection::InvalidRequest("session_lifetime_ms")));
        }
        let Some(account) = self.account(&join.account)? else { return self.join_new_account(invocation, join) };
        if let Some(live) = account.live_sessions().find(|session| session.device_key == join.device_key) {
            return Ok(match live.role {
                Role::Companion => Ok(Outcome::Session(Box::new(live.clone()))),
                Role::Primary => Err(Rejection::DeviceKeyAlreadyLinked { session: live.id }),
            });
        }
        Ok(self.reply_to_ended_key(join)?.unwrap_or_else(|| self.join_account(invocation, join, account)))
    }

    fn join_new_account(&mut self, invocation: &Invocation, join: &Join) -> StepResult {
        let Some(claim) = join.claim.filter(|_| !join.needs_primary && join.home == self.region) else {
            return Ok(Err(Rejection::AccountNotFound));
        };
        if !self.is_vacant(&join.account, &claim)? {
            return Ok(Err(Rejection::AccountExists));
        }
        if let Some(reply) = self.reply_to_ended_key(join)? {
            return Ok(reply);
        }
        let login = self.first_login(&join.account, &join.login)?;
        if login.is_revoked(self.wall_ms) {
            return Ok(Err(Rejection::InvalidRequest("login")));
        }
        if join.companions_max == Some(0) {
            return Ok(Err(Rejection::PolicyLimitReached { now: 0, max: 0 }));
        }
        let empty = self.begin_account(&join.account, &claim, &login)?;
        let empty = Account { awaits_primary: true, never_had_primary: true, ..empty };
        let outcome = self.add_joined(invocation, join, &empty);
        // The tokens of a lost account with the same id must not pass for this one's.
        self.require_renewal(&join.account)?;
        Ok(Ok(outcome))
    }

    fn reply_to_ended_key(&self, join: &Join) -> Result<Option<Reply>, ReadError> {
        let ended = self.ended_by_key(&join.account, &join.device_key)?;
        mutant!(let ended = ended.filter(|_| !crate::mutants::ended_key_rejoins()));
        ended.map(|session| self.ended_reply(&join.account, &session)).transpose()
    }

    fn join_account(&mut self, invocation: &Invocation, join: &Join, before: Account) -> Reply {
        if join.needs_primary && before.primary().is_none() {
            return Err(Rejection::AccountNotFound);
        }
        if before.has_revoked_login(join.login.age_ms, self.wall_ms) {
            return Err(Rejection::InvalidRequest("login"));
        }
        permissions::authorize_key(&before, Action::Join, None)?;
        if before.has_signed_out_login(join.login.age_ms, self.wall_ms) {
            return Err(Rejection::InvalidRequest("login"));
        }
        // This precedes the limit, because an approver can name a session to replace.
        let needs_approval = join.needs_approval && !before.awaits_primary && !before.never_had_primary;
        mutant!(let needs_approval = needs_approval && !crate::mutants::join_skips_approval());
        if needs_approval || (join.is_login_undated && self.doubts_undated_login(&before)) {
            return Err(Rejection::StepUpRequired);
        }
        mutant!(let before = crate::mutants::join_evicts_oldest(self, invocation, before));
        let companions = before.live_sessions().filter(|session| session.role == Role::Companion).count();
        let now = u32::try_from(companions).unwrap_or(u32::MAX);
        if now >= before.companion_limit {
            return Err(Rejection::CompanionLimitReached { now, max: before.companion_limit });
        }
        check_policy_limit(&before, None, join.companions_max)?;
        Ok(self.add_joined(invocation, join, &before))
    }

    /// Such a login may be that of a device which has lost its access. It passes only if the owner might have no other
    /// way in: no device could approve it, and the owner either has no phone or has had no revocation.
    fn doubts_undated_login(&self, account: &Account) -> bool {
        let can_approve = |it| permissions::authorize(account, Action::Link, Some(it), None, self.now()).is_ok();
        let is_revoked = account.logins_revoked_wall_ms > 0;
        let has_lost_device = is_revoked || account.signed_out_wall_ms > 0;
        (is_revoked && !account.never_had_primary) || (has_lost_device && account.live_sessions().any(can_approve))
    }

    /// A device that joined an account without a primary can hold a ready recovery under another key, with which it
    /// would return as the primary after its sign-out (I50).
    pub(super) fn cancel_recovery_of_joined(
        &mut self,
        invocation: &Invocation,
        account: &Account,
        ended: &[Tombstone],
    ) {
        if account.awaits_primary && ended.iter().any(|tombstone| tombstone.session.joined) {
            self.cancel_pending_account_recovery(invocation, account);
        }
    }

    fn add_joined(&mut self, invocation: &Invocation, join: &Join, before: &Account) -> Outcome {
        let quarantine_until_ms = self.now() + QUARANTINE_MS;
        mutant!(let quarantine_until_ms = crate::mutants::join_skips_quarantine(quarantine_until_ms));
        let mut account = before.clone();
        let session = self.new_session(&mut account, invocation, Role::Companion, join.device_key);
        let session = Session {
            device: join.device.clone(),
            joined: true,
            quarantine_until_ms,
            ..session.with_lifetime(join.session_lifetime_ms)
        };
        account.sessions.push(session.clone().into());
        self.commit_set(before, account, vec![session.clone()], Vec::new(), invocation.request);
        Outcome::Session(Box::new(session))
    }
}
