//! The public services over shards in memory. One program, so that what the tests share is compiled once.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod access;
mod admin;
mod approve_many;
mod bad_input;
mod codes;
mod details;
mod life;
mod lost;
mod moves;
mod nodes;
mod presence;
mod reconcile;
mod recovery;
mod revocations;
mod services;
mod support;
mod suspensions;
mod tokens;
mod validate_stream;
