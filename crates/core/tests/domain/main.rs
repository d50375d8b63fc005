//! Tests of the state machine. They form one binary, so that `support` is compiled once.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::result_large_err)]

mod admission;
mod arrivals;
mod at_home;
mod bounds;
mod code_admission;
mod codes;
mod connections;
mod guards;
mod install;
mod life;
mod moving;
mod past;
mod presence;
mod queries;
mod reconcile;
mod records;
mod recovery;
mod reference;
mod region_keys;
mod registry;
mod revoked;
mod rules;
mod sets;
mod slots;
mod support;
mod suspensions;
mod tickets;
mod transfer;
