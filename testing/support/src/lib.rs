//! Helpers for testing decoders: a seeded byte mutator and a bound on allocations.
//!
//! Linking this crate installs a counting global allocator.
#![allow(clippy::unwrap_used, clippy::expect_used)]

pub mod allocation;
pub mod fuzz;
