//! Tests of kindred-store's public API, in one binary to save link time.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod bundles;
mod codec;
mod codes;
mod connections;
mod fuzz;
mod golden;
mod keys;
mod log_writer;
mod moving;
mod past;
mod presence;
mod recall;
mod region_keys;
mod registry;
mod revoked;
mod samples;
mod simulated;
mod state;
mod suspensions;
mod transfer;
