//! Bloom filter over revoked and suspended sessions. Most token checks miss the filter and skip the lookup in the exact
//! set.
//!
//! **Invariant:** it has no false negatives.

use std::sync::atomic::{AtomicU64, Ordering};

use super::fetch::fetch;
use super::tokens::Place;

/// 2 MiB in total. With a million sessions, the false-positive rate is about 1%.
const WORDS: usize = 1 << 18;

/// The top 18 bits of a session's hash select its word.
pub(crate) struct Marks(Vec<AtomicU64>);

impl Default for Marks {
    fn default() -> Self {
        Self((0..WORDS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Marks {
    /// Prefetches the word that [`Self::may_contain`] will read.
    pub(crate) fn fetch(&self, place: Place) {
        fetch(&self.0[marked(place).0]);
    }

    /// If false, the session is neither revoked nor suspended.
    pub(crate) fn may_have(&self, place: Place) -> bool {
        let (word, bits) = marked(place);
        self.0[word].load(Ordering::Acquire) & bits == bits
    }

    pub(crate) fn add(&self, place: Place) {
        let (word, bits) = marked(place);
        self.0[word].fetch_or(bits, Ordering::Release);
    }

    /// Removes `removed` by rebuilding its word from `remaining`, which must include every session with the same top 16
    /// hash bits. Must not run concurrently with another write.
    pub(crate) fn replace(&self, gone: Place, left: impl Iterator<Item = Place>) {
        let (word, _) = marked(gone);
        let bits = left.map(marked).filter(|(of, _)| *of == word).fold(0, |all, (_, bits)| all | bits);
        self.0[word].store(bits, Ordering::Release);
    }
}

/// The word index and a mask of up to three bits.
fn marked(place: Place) -> (usize, u64) {
    let bits = [40, 34, 28].map(|from| 1 << (place >> from & 63));
    ((place >> 46) as usize % WORDS, bits[0] | bits[1] | bits[2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_leaves_takes_no_mark_of_another() {
        // All these hashes map to the same word.
        let (marks, all) = (Marks::default(), (0..256).map(|n| 7 << 46 | n << 30).collect::<Vec<Place>>());
        all.iter().for_each(|place| marks.add(*place));
        for gone in 0..all.len() {
            assert!(all[gone..].iter().all(|place| marks.may_have(*place)));
            marks.replace(all[gone], all[gone + 1..].iter().copied());
        }
        assert!(!all.iter().any(|place| marks.may_have(*place)));
    }
}
