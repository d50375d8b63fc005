//! Integration tests of the public services against in-memory shards. They form one binary, so shared code compiles
//! once.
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
