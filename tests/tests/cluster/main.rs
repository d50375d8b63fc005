//! End-to-end tests with real processes, RocksDB and sockets.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod accounts;
mod by_hand;
mod calls;
mod codes;
mod configuration;
mod deployment;
mod durability;
mod edge;
mod foreign;
mod homes;
mod membership;
#[cfg(not(kindred_mutants))]
mod mutants;
mod nodes;
mod operations;
mod operators;
mod recovery;
mod revocations;
mod secrets;
mod shards;
mod stopping;
mod tls;
mod tokens;
mod tools;
mod watching;

use kindred_tests::{Cluster, kindred};
use serde_json::Value;
use tokio::task::{JoinHandle, spawn_blocking};

/// Starts `kindred ctl` in the background. Yields its JSON output, or standard error if it fails.
fn ctl(cluster: &Cluster, args: &[&str]) -> JoinHandle<Result<Value, String>> {
    let mut command = kindred().unwrap();
    command.arg("ctl").args(args).arg("--tls").arg(cluster.tls_dir());
    command.args(["--output", "json", "--address", &cluster.nodes[0].gateway]);
    spawn_blocking(move || match command.output().unwrap() {
        output if output.status.success() => Ok(serde_json::from_slice(&output.stdout).unwrap()),
        output => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    })
}
