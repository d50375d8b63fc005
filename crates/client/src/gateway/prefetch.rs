//! Memory prefetch in safe Rust.

use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};

/// Loads the word and discards it. The CPU does not stall on an unused result, so the cache line loads while other work
/// runs.
pub(crate) fn prefetch(word: &AtomicU64) {
    black_box(word.load(Ordering::Relaxed));
}
