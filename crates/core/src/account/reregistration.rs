//! Registering a deleted id again, as a new account.
//!
//! The new account replaces the deletion record, so it has the same home region. The stubs of the old sessions stay.
//! Its claim names the deletion, so every frontend derives the same one, and any two claims on an id can be ordered.
//!
//! **Invariant:** no session, approval, indexed code or delayed command of a deleted account applies to a later one
//! (I43).

use crate::crypto::canonical::sha256;
use crate::disaster_recovery::incarnation;
use crate::id::{ClaimId, Digest};
use crate::limits::INCARNATION_NUMBERS;
use crate::model::Account;

/// The first half of such a claim. Every other claim is a hash.
const TAG: &[u8; 8] = b"deleted:";
/// The epochs that each account of an id may use.
const EPOCHS_PER_ACCOUNT: u64 = 1 << 16;

impl ClaimId {
    /// The claim of the account that follows the deletion with this `set_version`.
    pub fn after_deletion(set_version: u64) -> Self {
        let mut claim = [0; Self::LEN];
        claim[..TAG.len()].copy_from_slice(TAG);
        claim[TAG.len()..].copy_from_slice(&set_version.to_be_bytes());
        Self(claim)
    }

    /// The `set_version` of the deletion that this claim follows; `None` for the first account of an id.
    pub fn deleted_version(&self) -> Option<u64> {
        Some(u64::from_be_bytes(self.0.strip_prefix(TAG)?.try_into().ok()?))
    }
}

/// The first `home_epoch`, `auth_epoch` and `record_version` of an account that begins after this `set_version`.
///
/// A deletion record has no epochs, but former home regions remember them. `set_version` rises from one account of an
/// id to the next, so a multiple of it exceeds the epochs of all earlier ones.
pub fn first_epoch(set_version: u64) -> u64 {
    let count = (set_version % INCARNATION_NUMBERS * EPOCHS_PER_ACCOUNT).min(INCARNATION_NUMBERS / 2);
    incarnation::with_incarnation(count, incarnation::of(set_version))
}

impl Account {
    /// Tells apart the accounts of a reused id. It is 0 for the first, and greater for each later one.
    pub fn generation(&self) -> u64 {
        self.claim.deleted_version().unwrap_or(0)
    }

    /// The key of a typed code in this account's index. An entry can outlive the account that it was made for.
    pub fn code_index_digest(&self, lookup: Digest) -> Digest {
        match self.claim.deleted_version() {
            Some(_) => sha256(&[self.claim.as_bytes(), lookup.as_bytes()]),
            None => lookup,
        }
    }
}
