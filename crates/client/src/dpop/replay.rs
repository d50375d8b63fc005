//! The proofs that were already used (RFC 9449 §11.1).
//!
//! **Invariant:** every accepted proof is either in the cache or older than `floor_ms`, and both are refused. Dropping
//! a proof raises the floor, so a full cache shortens the lifetime of proofs and never permits a replay.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use kindred_core::id::PublicKey;
use sha2::{Digest as _, Sha256};

/// The shortest lifetime under load. A device needs this long to fetch a nonce and use it.
const LIFETIME_MS_MIN: i64 = 10_000;
/// Expired proofs dropped per insertion. More than one, so that the cache shrinks after a burst; few, so that no
/// request pays for the whole burst.
const EXPIRY_BATCH: usize = 8;

/// A hash of a proof's key and `jti`. It covers the key so that no device can use up another's `jti`, and not the
/// signature, which anyone can alter with ECDSA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProofId(pub(super) [u8; 16]);

impl ProofId {
    pub(super) fn new(key: &PublicKey, jti: &str) -> Self {
        let hash = Sha256::new().chain_update(Sha256::digest(key.as_bytes())).chain_update(jti).finalize();
        Self(std::array::from_fn(|at| hash[at]))
    }
}

pub(super) enum Refusal {
    Seen,
    TooOld,
    Full,
}

pub(super) struct ReplayCache {
    ids: BTreeSet<ProofId>,
    oldest_first: BinaryHeap<Reverse<(i64, ProofId)>>,
    floor_ms: i64,
    capacity: usize,
    lifetime_ms: i64,
}

impl ReplayCache {
    pub(super) fn new(capacity: usize, lifetime_ms: i64, floor_ms: i64) -> Self {
        Self { ids: BTreeSet::new(), oldest_first: BinaryHeap::new(), floor_ms, capacity, lifetime_ms }
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn is_too_old(&self, issued_ms: i64) -> bool {
        issued_ms < self.floor_ms
    }

    pub(super) fn insert(&mut self, id: ProofId, issued_ms: i64, now_ms: i64) -> Result<(), Refusal> {
        for _ in 0..EXPIRY_BATCH {
            self.drop_oldest_before(now_ms.saturating_sub(self.lifetime_ms));
        }
        if self.ids.contains(&id) {
            return Err(Refusal::Seen);
        }
        if self.is_too_old(issued_ms) {
            return Err(Refusal::TooOld);
        }
        if self.len() >= self.capacity {
            self.drop_oldest_before(now_ms.saturating_sub(LIFETIME_MS_MIN));
        }
        if self.len() >= self.capacity {
            return Err(Refusal::Full);
        }
        self.ids.insert(id);
        self.oldest_first.push(Reverse((issued_ms, id)));
        Ok(())
    }

    fn drop_oldest_before(&mut self, limit_ms: i64) {
        if let Some(&Reverse((issued_ms, id))) = self.oldest_first.peek()
            && issued_ms < limit_ms
        {
            self.oldest_first.pop();
            self.ids.remove(&id);
            self.floor_ms = self.floor_ms.max(issued_ms + 1);
        }
    }
}
