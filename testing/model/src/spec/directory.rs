//! The account directory gives each id one claim and one home region at a time (I16, I39).

use kindred_core::id::{AccountId, ClaimId, RegionIndex};
use kindred_core::model::{DirectoryEntry, DirectoryState as S, Rejection};
use kindred_core::outcome::{Outcome, Reply};

use super::access::unclaimed_entry;
use super::registration::{deletion_before, epoch_after};
use super::{Model, Step, require};

impl Model {
    /// The first claim wins, until one follows a later deletion. That one keeps the home region, under an epoch that no
    /// delayed migration of the deleted account can exceed (I43).
    pub(super) fn claim(&mut self, id: &AccountId, claim: ClaimId, home: RegionIndex) -> Reply {
        let entry = self.directory.entry(id.clone()).or_insert_with(|| unclaimed_entry(id));
        if entry.state == S::Unclaimed {
            *entry = DirectoryEntry { claim, home, state: S::Claimed, ..entry.clone() };
        }
        if let Some(deleted) = deletion_before(claim).filter(|_| deletion_before(claim) > deletion_before(entry.claim))
        {
            (entry.claim, entry.state) = (claim, S::Home { home_epoch: epoch_after(deleted) });
        }
        require(entry.claim == claim && !matches!(entry.state, S::Deleted | S::Lost), Rejection::AccountExists)?;
        Ok(Outcome::Claimed(entry.clone()))
    }

    pub(super) fn confirm_claim(&mut self, step: &Step<'_>, id: &AccountId, claim: ClaimId, home_epoch: u64) -> Reply {
        let entry = self.claimed(step, id, claim)?;
        if matches!(entry.state, S::Claimed | S::Lost) {
            entry.state = S::Home { home_epoch };
        }
        Ok(Outcome::Done)
    }

    pub(super) fn mark_deleted(&mut self, step: &Step<'_>, id: &AccountId, claim: ClaimId) -> Reply {
        self.claimed(step, id, claim)?.state = S::Deleted;
        Ok(Outcome::Done)
    }

    /// The compare-and-set that commits a migration. The reply tells the caller whether it took effect.
    pub(super) fn change_home(&mut self, id: &AccountId, from: RegionIndex, to: RegionIndex, home_epoch: u64) -> Reply {
        let entry =
            self.directory.get_mut(id).filter(|it| it.state != S::Unclaimed).ok_or(Rejection::AccountNotFound)?;
        let is_later = match entry.state {
            S::Claimed | S::Lost => true,
            S::Home { home_epoch: current } => current < home_epoch,
            S::Deleted | S::Unclaimed => false,
        };
        if is_later && entry.home == from {
            (entry.home, entry.state) = (to, S::Home { home_epoch });
        }
        Ok(Outcome::Claimed(entry.clone()))
    }

    /// The home region may report a later generation than the id's claim has, because an import keeps it.
    fn claimed(&mut self, step: &Step<'_>, id: &AccountId, claim: ClaimId) -> Result<&mut DirectoryEntry, Rejection> {
        let entry =
            self.directory.get_mut(id).filter(|it| it.state != S::Unclaimed).ok_or(Rejection::AccountNotFound)?;
        if step.has_removal_rules && entry.state != S::Deleted && deletion_before(claim) > deletion_before(entry.claim)
        {
            entry.claim = claim;
        }
        require(entry.claim == claim, Rejection::AccountExists)?;
        Ok(entry)
    }
}
