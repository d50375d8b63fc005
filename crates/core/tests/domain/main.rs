//! Tests of the state machine. They form one binary, so that `support` is compiled once.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::result_large_err)]

mod account;
mod bounds;
mod cluster;
mod device_keys;
mod handoff;
mod migration;
mod pairing;
mod recovery;
mod rollouts;
mod state_machine;
mod support;

/// Entries are those of cluster version 2. `domain_version_1.rs` repeats the tests that involve tickets.
const IS_COMPACT: bool = true;
