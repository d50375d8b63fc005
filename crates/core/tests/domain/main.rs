//! Tests of the state machine. They form one binary, so that `support` is compiled once.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::result_large_err)]

mod account;
mod bounds;
mod cluster;
mod device_keys;
mod disaster_recovery;
mod fuzz;
mod handoff;
mod migration;
mod pairing;
mod rollouts;
mod state_machine;
mod support;

/// Set in the process that repeats the tests with the entries of cluster version 1.
const VERSION_1_VAR: &str = "KINDRED_TEST_CLUSTER_VERSION_1";

/// Whether entries open compact tickets, as they do from cluster version 2.
fn is_compact() -> bool {
    static IS_COMPACT: std::sync::LazyLock<bool> =
        std::sync::LazyLock::new(|| std::env::var_os(VERSION_1_VAR).is_none());
    *IS_COMPACT
}

#[test]
fn tests_with_tickets_also_pass_at_cluster_version_1() {
    let mut tests = std::process::Command::new(std::env::current_exe().unwrap());
    let output =
        tests.args(["account::", "migration::", "pairing::", "state_machine::"]).env(VERSION_1_VAR, "1").output();
    let output = output.unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("test pairing::"), "{report}");
}
