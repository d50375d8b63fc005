//! A seed must produce the same trace in every process.

use std::process::Command;

fn run(scenario: &str, seed: u64) -> Vec<u8> {
    let seed = seed.to_string();
    let ran =
        Command::new(env!("CARGO_BIN_EXE_sim")).args(["run", scenario, "--seed", &seed, "--trace"]).output().unwrap();
    let tail = String::from_utf8_lossy(&ran.stdout).lines().rev().take(30).collect::<Vec<_>>().join("\n");
    assert!(ran.status.success(), "sim run {scenario} --seed {seed}\n{tail}\n{}", String::from_utf8_lossy(&ran.stderr));
    ran.stdout
}

fn twice(scenario: &str, seed: u64) {
    let (first, second) = (run(scenario, seed), run(scenario, seed));
    assert!(first.len() > 10_000, "the trace is too short to include network traffic");
    if first != second {
        let (first, second) = (String::from_utf8_lossy(&first), String::from_utf8_lossy(&second));
        let at = first.lines().zip(second.lines()).position(|(a, b)| a != b);
        panic!("sim run {scenario} --seed {seed}: two processes differ from line {at:?}");
    }
}

#[test]
fn a_link_over_tonic_gives_the_same_bytes_in_two_processes() {
    twice("link", 1);
}

#[test]
fn crashes_that_lose_unsynced_writes_give_the_same_bytes_in_two_processes_and_lose_no_session() {
    for seed in 1..=4 {
        twice("crash", seed);
    }
}

#[test]
fn a_link_by_a_typed_code_gives_the_same_bytes_in_two_processes() {
    twice("code", 1);
}

#[test]
fn another_seed_gives_another_run() {
    assert_ne!(run("link", 1), run("link", 2));
}

/// Without `tokio_unstable` the runtime cannot be seeded, and runs would silently become nondeterministic.
#[test]
fn a_build_that_could_not_seed_its_runtime_does_not_compile() {
    // Compilation always fails because no dependencies are passed. Only the presence of this error matters.
    let refuses = |flags: &[&str]| {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/lib.rs");
        let args = ["--edition", "2024", "--crate-type", "lib", "--emit", "metadata", "--out-dir"];
        let compiled =
            Command::new("rustc").args(args).args([env!("CARGO_TARGET_TMPDIR"), source]).args(flags).output();
        String::from_utf8_lossy(&compiled.unwrap().stderr).contains("simulations need `--cfg tokio_unstable`")
    };
    assert!(refuses(&[]));
    assert!(!refuses(&["--cfg", "tokio_unstable"]));
}
