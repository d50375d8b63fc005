//! Real processes, RocksDB and sockets. Tests that need the machine to themselves are programs of their own, beside this one.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod accounts;
mod calls;
mod codes;
mod configuration;
mod durability;
mod edge;
mod foreign;
mod homes;
mod membership;
mod nodes;
mod operations;
mod operators;
mod recovery;
mod revocations;
mod secrets;
mod stopping;
mod tls;
mod tokens;
mod watching;
