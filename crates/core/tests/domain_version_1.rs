//! Repeats the state machine's tests that involve tickets, with the entries of cluster version 1.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::result_large_err)]

#[path = "domain/account/mod.rs"]
mod account;
#[path = "domain/migration/mod.rs"]
mod migration;
#[path = "domain/pairing/mod.rs"]
mod pairing;
#[path = "domain/state_machine/mod.rs"]
mod state_machine;
#[allow(dead_code, unused_imports)] // partly for the tests that are not repeated
#[path = "domain/support/mod.rs"]
mod support;

const IS_COMPACT: bool = false;
