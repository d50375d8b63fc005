//! End-to-end tests with real processes, RocksDB and sockets.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod api;
mod backup;
mod cli;
mod compatibility;
mod console;
mod custom_cluster;
mod deployment;
mod gateway;
mod linking;
mod node;
mod public_gateway;
mod replication;
mod security;
mod status;
mod support;
mod telemetry;
mod tools;
mod topology;
