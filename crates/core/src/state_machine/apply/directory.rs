//! Directory shard commands, which map accounts to home regions.

use super::{StepResult, Tx};
use crate::account::reregistration::first_epoch;
use crate::id::{AccountId, ClaimId, RegionIndex};
use crate::model::{DirectoryEntry, DirectoryState, Rejection};
use crate::mutant;
use crate::outcome::Outcome;
use crate::state::{Key, ReadError, Record, record};

impl Tx<'_> {
    pub(crate) fn directory_entry(&self, account: &AccountId) -> Result<Option<DirectoryEntry>, ReadError> {
        let entry = record!(Directory, self.get(&Key::Directory(account.clone()))?);
        Ok(entry.filter(|entry| entry.state != DirectoryState::Unclaimed))
    }

    /// Reserves an account id. The first claim wins, and repeating it returns the same reply.
    pub(super) fn claim(&mut self, account: &AccountId, claim: &ClaimId, home: RegionIndex) -> StepResult {
        mutant!(crate::mutants::unconfirmed_claim_taken_over(self, account)?);
        if let Some(entry) = self.directory_entry(account)? {
            // The frontend has read this deletion in the home region, so the entry may not be marked yet. The epoch is
            // set at once, because a delayed step of the deleted account's migrations must not move the new one.
            if let Some(deleted) = claim.deleted_version().filter(|it| Some(*it) > entry.claim.deleted_version()) {
                let state = DirectoryState::Home { home_epoch: first_epoch(deleted) };
                let entry = DirectoryEntry { claim: *claim, state, ..entry };
                self.put(Key::Directory(account.clone()), Record::Directory(entry.clone()));
                return Ok(Ok(Outcome::Claimed(entry)));
            }
            // The claim of a deleted or lost account cannot be used again.
            let same = entry.claim == *claim && !matches!(entry.state, DirectoryState::Deleted | DirectoryState::Lost);
            return Ok(if same { Ok(Outcome::Claimed(entry)) } else { Err(Rejection::AccountExists) });
        }
        let unclaimed = record!(Directory, self.get(&Key::Directory(account.clone()))?);
        let entry = DirectoryEntry {
            account: account.clone(),
            claim: *claim,
            home,
            state: DirectoryState::Claimed,
            logins_revoked_wall_ms: unclaimed.map_or(0, |entry| entry.logins_revoked_wall_ms),
        };
        self.put(Key::Directory(account.clone()), Record::Directory(entry.clone()));
        Ok(Ok(Outcome::Claimed(entry)))
    }

    /// Marks the claim as confirmed. A claim that did not win changes nothing.
    pub(super) fn confirm_claim(&mut self, account: &AccountId, claim: &ClaimId, home_epoch: u64) -> StepResult {
        let Some(mut entry) = self.directory_entry(account)? else { return Ok(Err(Rejection::AccountNotFound)) };
        if !self.is_claim_of(&entry, claim) {
            return Ok(Err(Rejection::AccountExists));
        }
        let is_unconfirmed = matches!(entry.state, DirectoryState::Claimed | DirectoryState::Lost);
        if is_unconfirmed {
            entry.state = DirectoryState::Home { home_epoch };
        }
        if is_unconfirmed || entry.claim != *claim {
            self.put(Key::Directory(account.clone()), Record::Directory(DirectoryEntry { claim: *claim, ..entry }));
        }
        Ok(Ok(Outcome::Done))
    }

    /// Whether the entry is about the account that has `claim`. An import claims an id like a first registration, so
    /// that it cannot displace an account. The entry learns the imported account's generation from its home region.
    fn is_claim_of(&self, entry: &DirectoryEntry, claim: &ClaimId) -> bool {
        let is_later = claim.deleted_version() > entry.claim.deleted_version();
        entry.claim == *claim || (self.has_removal_rules && is_later && entry.state != DirectoryState::Deleted)
    }

    /// Changes the account's home region in its directory entry, which commits a migration (I16).
    pub(super) fn commit_home(
        &mut self,
        account: &AccountId,
        from: RegionIndex,
        to: RegionIndex,
        home_epoch: u64,
    ) -> StepResult {
        let Some(mut entry) = self.directory_entry(account)? else { return Ok(Err(Rejection::AccountNotFound)) };
        let is_next = match entry.state {
            // The source has the account, so ConfirmClaim is merely late.
            DirectoryState::Claimed | DirectoryState::Lost => true,
            DirectoryState::Home { home_epoch: before } => before < home_epoch,
            DirectoryState::Deleted | DirectoryState::Unclaimed => false,
        };
        if is_next && entry.home == from {
            (entry.home, entry.state) = (to, DirectoryState::Home { home_epoch });
            self.put(Key::Directory(account.clone()), Record::Directory(entry.clone()));
        }
        Ok(Ok(Outcome::Claimed(entry)))
    }

    /// Marks the account as deleted, whether or not its claim was confirmed.
    pub(super) fn mark_deleted(&mut self, account: &AccountId, claim: &ClaimId) -> StepResult {
        let Some(mut entry) = self.directory_entry(account)? else { return Ok(Err(Rejection::AccountNotFound)) };
        if !self.is_claim_of(&entry, claim) {
            return Ok(Err(Rejection::AccountExists));
        }
        entry.claim = *claim;
        entry.state = DirectoryState::Deleted;
        self.put(Key::Directory(account.clone()), Record::Directory(entry));
        Ok(Ok(Outcome::Done))
    }
}
