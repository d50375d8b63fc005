//! Applies revocations of an id's logins ([`crate::account::access`]).

use super::{StepResult, Tx};
use crate::id::{AccountId, ClaimId, RegionIndex};
use crate::model::{Account, DirectoryEntry, DirectoryState, Rejection, Role, Session};
use crate::mutant;
use crate::outcome::Outcome;
use crate::state::{Key, ReadError, Record, record};
use crate::state_machine::command::{Invocation, Principal};

impl Tx<'_> {
    /// Leaves the primary and the waiting period alone, because whoever has changed a password may not be the owner.
    pub(super) fn revoke_access(
        &mut self,
        invocation: &Invocation,
        id: &AccountId,
        end_companions: bool,
        set_version: u64,
    ) -> StepResult {
        let before = match self.authorize(invocation, id, None)? {
            Ok((account, _)) => account,
            Err(Rejection::AccountNotFound) if matches!(invocation.principal, Principal::Operator(_)) => {
                self.put(Key::LoginsRevoked(id.clone()), Record::LoginsRevoked(self.wall_ms));
                return Ok(Ok(Outcome::Done));
            }
            Err(rejection) => return Ok(Err(rejection)),
        };
        if end_companions && set_version != before.set_version {
            return Ok(Err(Rejection::SetVersionConflict { current: before.set_version }));
        }
        let should_end = |session: &&Session| end_companions && session.role == Role::Companion;
        let tombstones = match self.tombstones_for(invocation, &before, None, should_end) {
            Ok(tombstones) => tombstones,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let auth_epoch = before.auth_epoch + u64::from(end_companions);
        let mut account = Account { auth_epoch, logins_revoked_wall_ms: self.wall_ms, ..before.clone() };
        account.sessions.retain(|session| !should_end(&session.as_ref()));
        let account = self.commit_set(&before, account, Vec::new(), tombstones.clone(), invocation.request);
        let outcome = Outcome::EndedOthers { tombstones, set_version: account.set_version, auth_epoch };
        mutant! { if crate::mutants::recovery_survives_revocation() { return Ok(Ok(outcome)) } }
        self.cancel_pending_account_recovery(invocation, &account);
        Ok(Ok(outcome))
    }

    /// It makes no claim, so the user's first registration still chooses the home region.
    pub(super) fn revoke_unclaimed(&mut self, id: &AccountId) -> StepResult {
        if let Some(claimed) = self.directory_entry(id)? {
            return Ok(Ok(Outcome::Claimed(claimed)));
        }
        let entry = DirectoryEntry {
            account: id.clone(),
            claim: ClaimId([0; ClaimId::LEN]),
            home: RegionIndex(0),
            state: DirectoryState::Unclaimed,
            logins_revoked_wall_ms: self.wall_ms,
        };
        self.put(Key::Directory(id.clone()), Record::Directory(entry));
        Ok(Ok(Outcome::Done))
    }

    /// Keeps the revocation of an account that is being deleted. A deletion by an operator is a revocation itself.
    pub(super) fn keep_login_revocation(&mut self, account: &Account, is_by_operator: bool) {
        mutant! { if crate::mutants::deletion_forgets_revocation() { return } }
        let wall_ms = if is_by_operator { self.wall_ms } else { account.logins_revoked_wall_ms };
        if self.has_revocation_rules && wall_ms > 0 {
            self.put(Key::LoginsRevoked(account.id.clone()), Record::LoginsRevoked(wall_ms));
        }
    }

    pub(super) fn login_revocation(&self, id: &AccountId) -> Result<Option<u64>, ReadError> {
        Ok(record!(LoginsRevoked, self.get(&Key::LoginsRevoked(id.clone()))?))
    }

    /// Removes the revocation of an id that is getting an account, and returns it.
    pub(super) fn take_login_revocation(&mut self, id: &AccountId) -> Result<Option<u64>, ReadError> {
        Ok(self.login_revocation(id)?.inspect(|_| self.delete(Key::LoginsRevoked(id.clone()))))
    }
}
