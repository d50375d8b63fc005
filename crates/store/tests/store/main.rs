//! Tests of kindred-store's public API, in one binary to save link time.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod account_migration;
mod account_recovery;
mod activity;
mod audit;
mod bundles;
mod codec;
mod codes;
mod connections;
mod fuzz;
mod golden;
mod handoff;
mod key_types;
mod keys;
mod log_writer;
mod recovery;
mod region_keys;
mod registry;
mod revocations;
mod rollouts;
mod samples;
mod simulated;
mod slot_migration;
mod state;
mod support;
mod suspensions;
