//! Bloom filter over revoked and suspended sessions. Most token checks miss the filter and skip the lookup in the exact
//! set.
//!
//! **Invariant:** it has no false negatives.

use std::sync::atomic::{AtomicU64, Ordering};

use super::hashes::SessionHash;
use super::prefetch::prefetch;

/// Filter size in 64-bit words (2 MiB). With a million sessions, the false-positive rate is about 1%.
const WORDS: usize = 1 << 18;

/// The Bloom filter's bits. The top 18 bits of a session's hash select the one word that holds its bits.
pub(crate) struct RevocationFilter(Vec<AtomicU64>);

impl Default for RevocationFilter {
    fn default() -> Self {
        Self((0..WORDS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl RevocationFilter {
    pub(crate) fn prefetch(&self, hash: SessionHash) {
        prefetch(&self.0[word_and_mask(hash).0]);
    }

    pub(crate) fn may_contain(&self, hash: SessionHash) -> bool {
        let (word, bits) = word_and_mask(hash);
        self.0[word].load(Ordering::Acquire) & bits == bits
    }

    pub(crate) fn add(&self, hash: SessionHash) {
        let (word, bits) = word_and_mask(hash);
        self.0[word].fetch_or(bits, Ordering::Release);
    }

    /// Removes `removed` by rebuilding its word from `remaining`, which must include every session with the same top 16
    /// hash bits. Must not run concurrently with another write.
    pub(crate) fn remove(&self, removed: SessionHash, remaining: impl Iterator<Item = SessionHash>) {
        let (word, _) = word_and_mask(removed);
        let bits = remaining.map(word_and_mask).filter(|(of, _)| *of == word).fold(0, |all, (_, bits)| all | bits);
        self.0[word].store(bits, Ordering::Release);
    }
}

/// The word index and a mask of up to three bits.
fn word_and_mask(hash: SessionHash) -> (usize, u64) {
    let bits = [40, 34, 28].map(|from| 1 << (hash >> from & 63));
    ((hash >> 46) as usize % WORDS, bits[0] | bits[1] | bits[2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_keeps_other_sessions_bits() {
        // All these hashes map to the same word.
        let filter = RevocationFilter::default();
        let all = (0..256).map(|n| 7 << 46 | n << 30).collect::<Vec<SessionHash>>();
        all.iter().for_each(|hash| filter.add(*hash));
        for removed in 0..all.len() {
            assert!(all[removed..].iter().all(|hash| filter.may_contain(*hash)));
            filter.remove(all[removed], all[removed + 1..].iter().copied());
        }
        assert!(!all.iter().any(|hash| filter.may_contain(*hash)));
    }
}
