//! Tests of the client library that need no cluster.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod address_change;
mod compatibility;
mod dpop;
mod fuzz;
mod pasted;
