//! Creating an account. A deleted id can be registered again, as an account that continues the counters of the deleted
//! one and has nothing else in common with it (I43).

use kindred_core::account::access::Login;
use kindred_core::id::{ClaimId, PublicKey};
use kindred_core::model::{Deletion, Device, Rejection, Role};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state_machine::command::Principal;

use super::access::require_later_login;
use super::account::stub_of;
use super::repair::{INCARNATION, incarnation_base};
use super::{Account, Ended, Status, Step, hashes, require};

const COMPANION_LIMIT_DEFAULT: u32 = 4;
/// The epochs that each account of an id may use.
const EPOCHS_PER_ACCOUNT: u64 = 65_536;

/// The `set_version` of the deletion that a claim follows. A later account of an id has a greater one than an earlier.
pub fn deletion_before(claim: ClaimId) -> Option<u64> {
    let (tag, version) = claim.0.split_last_chunk()?;
    (tag == b"deleted:").then_some(u64::from_be_bytes(*version))
}

/// The first epoch of the account that follows this `set_version`, which is above those of all earlier accounts.
pub(super) fn epoch_after(set_version: u64) -> u64 {
    incarnation_base(set_version) + (set_version % INCARNATION * EPOCHS_PER_ACCOUNT).min(INCARNATION / 2)
}

impl Account {
    pub(super) fn register(
        &mut self,
        step: &Step<'_>,
        claim: ClaimId,
        key: PublicKey,
        device: &Device,
        login: Login,
    ) -> Reply {
        require(step.invocation.principal == Principal::Key(key), Rejection::ProofInvalid)?;
        create(self, step, claim, login)?;
        let primary = self.new_session(step, Role::Primary, key, device);
        let session = primary.id;
        self.change_set(step, &step.cause(), Some(primary), &[]);
        Ok(Outcome::Registered { session, set_version: self.set_version })
    }
}

/// A claim must name the id's latest deletion, if it has one.
pub(super) fn named_deletion(account: &Account, claim: ClaimId) -> Result<Option<Deletion>, Rejection> {
    match (account.status, deletion_before(claim)) {
        (Status::Unregistered, None) => Ok(None),
        (Status::Deleted(deletion), Some(named)) if named == deletion.set_version => Ok(Some(deletion)),
        _ => Err(Rejection::AccountExists),
    }
}

/// Makes the account live, as yet without a session.
pub(super) fn create(account: &mut Account, step: &Step<'_>, claim: ClaimId, login: Login) -> Result<(), Rejection> {
    let deletion = named_deletion(account, claim)?;
    let revoked_ms =
        if account.logins_revoked_wall_ms > 0 { account.logins_revoked_wall_ms } else { login.revoked_wall_ms };
    require_later_login(step, login.age_ms, revoked_ms)?;
    account.logins_revoked_wall_ms = revoked_ms;
    let base = incarnation_base(step.log_index);
    match deletion {
        Some(deletion) => succeed(account, deletion, base),
        None => {
            account.home_epoch = 1;
            account.auth_epoch = base + 1;
            account.next_seq = base + 1;
            account.set_version = base;
        }
    }
    account.status = Status::Live;
    account.claim = claim;
    account.registered_at_ms = step.now();
    account.home = step.shard.region;
    account.companion_limit = COMPANION_LIMIT_DEFAULT;
    account.set_digest = hashes::first_set_digest(&account.id);
    Ok(())
}

/// Erases what is left about the old devices, and catches up with the disaster recoveries since the deletion.
fn succeed(account: &mut Account, deletion: Deletion, base: u64) {
    let mut last_seq = 0;
    for ended in account.ended.values_mut() {
        let stub = match ended {
            Ended::Tombstone(tombstone) => stub_of(tombstone),
            Ended::Stub(stub) => *stub,
        };
        (*ended, last_seq) = (Ended::Stub(stub), last_seq.max(stub.seq));
    }
    account.set_version = deletion.set_version + base.saturating_sub(incarnation_base(deletion.log_index));
    account.next_seq = incarnation_base(account.set_version.max(last_seq)) + last_seq % INCARNATION + 1;
    (account.home_epoch, account.auth_epoch) = (epoch_after(account.set_version), epoch_after(account.set_version));
}
