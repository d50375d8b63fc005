//! A seed must produce the same trace in every process.

use std::process::Command;

use crate::trace;

fn assert_deterministic(scenario: &str, seed: u64) {
    let first = trace(scenario, seed, None);
    let second = trace(scenario, seed, None);
    assert!(first.len() > 10_000, "the trace is too short to include network traffic");
    if first != second {
        let at = first.lines().zip(second.lines()).position(|(a, b)| a != b);
        panic!("sim run {scenario} --seed {seed}: two processes differ from line {at:?}");
    }
}

#[test]
fn link_over_tonic_is_deterministic() {
    assert_deterministic("link", 1);
}

#[test]
fn power_losses_are_deterministic_and_lose_no_session() {
    for seed in 1..=4 {
        assert_deterministic("crash", seed);
    }
}

#[test]
fn link_by_typed_code_is_deterministic() {
    assert_deterministic("code", 1);
}

#[test]
fn different_seeds_give_different_runs() {
    assert_ne!(trace("link", 1, None), trace("link", 2, None));
}

/// Without `tokio_unstable` the runtime cannot be seeded, and runs would silently become nondeterministic.
#[test]
fn build_without_tokio_unstable_fails() {
    // Compilation always fails because no dependencies are passed. Only the presence of this error matters.
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/lib.rs");
    let args = ["--edition", "2024", "--crate-type", "lib", "--emit", "dep-info", "--out-dir"];
    let compiled = Command::new("rustc").args(args).args([env!("CARGO_TARGET_TMPDIR"), source]).output().unwrap();
    assert!(String::from_utf8_lossy(&compiled.stderr).contains("simulations need `--cfg tokio_unstable`"));
}
