//! Counts distinct users in bounded memory, so that retries add nothing, through whichever nodes they come.

use serde::{Deserialize, Serialize};

use crate::limits::USER_HASHES_MAX;
use crate::sources::is_address;

/// The lowest hashes of a set of users, in ascending order. This is a k-minimum-values sketch. Unlike HyperLogLog, it
/// is exact for the few users who decide a verdict, and it shows whether two sets overlap.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Users(pub(crate) Vec<u32>);

impl Users {
    pub(crate) fn insert(&mut self, hash: u32) {
        if let Err(at @ ..USER_HASHES_MAX) = self.0.binary_search(&hash) {
            self.0.truncate(USER_HASHES_MAX - 1);
            self.0.insert(at, hash);
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.0.extend(&other.0);
        // The stable sort merges two sorted runs in linear time.
        self.0.sort();
        self.0.dedup();
        self.0.truncate(USER_HASHES_MAX);
    }

    pub fn count(&self) -> u64 {
        let known = self.0.len() as u64;
        (known.saturating_sub(1) * u64::from(u32::MAX) / u64::from(self.threshold().max(1))).max(known)
    }

    /// Like [`Self::count`] across steps, where one user can be an address at first and an account later.
    pub(crate) fn people(&self) -> u64 {
        let addresses = self.0.iter().filter(|hash| is_address(**hash)).count();
        self.count() * addresses.max(self.0.len() - addresses) as u64 / self.0.len().max(1) as u64
    }

    /// Whether most of these users are among the `others`.
    pub(crate) fn is_mostly_within(&self, others: &Self) -> bool {
        let comparable = || self.0.iter().filter(|hash| **hash <= others.threshold());
        let shared = comparable().filter(|hash| others.0.binary_search(hash).is_ok()).count();
        shared >= 3 && 2 * shared > comparable().count()
    }

    /// The hash up to which the set is complete.
    fn threshold(&self) -> u32 {
        self.0.get(USER_HASHES_MAX - 1).copied().unwrap_or(u32::MAX)
    }
}
