//! Integration tests of the public services against in-memory shards. They form one binary, so shared code compiles
//! once.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod account_recovery;
mod admin;
mod bad_input;
mod events;
mod handoff;
mod key_types;
mod lifecycle;
mod logins;
mod manage;
mod middleware;
mod pairing;
mod public_gateway;
mod recovery;
mod relayed_watches;
mod remote_shards;
mod reregistration;
mod revocations;
mod services;
mod session;
mod status;
mod support;
mod watches;
