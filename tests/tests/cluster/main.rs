//! End-to-end tests with real processes, RocksDB and sockets.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod api;
mod cli;
mod gateway;
mod node;
mod replication;
mod security;
mod tools;
mod topology;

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
