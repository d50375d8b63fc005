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
