//! Integration tests of the simulator. A full run replaces its process's clocks, so tests start it as a child process.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod cross_region;
mod deletion;
mod determinism;
mod held_tickets;
mod log_purge;
mod mutants;
mod recovery;
mod replication;
mod resharding;
mod shared_entries;
mod tool;
mod truth;
mod watches;
mod workload;
mod world;

/// As in `sim`. The system's allocator is slower.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Runs one seed with `--trace` and returns the output. The run must pass.
fn trace(scenario: &str, seed: u64, filter: Option<&str>) -> String {
    let args = ["run", scenario, "--seed", &seed.to_string(), "--trace"];
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_sim")).args(args).args(filter).output().unwrap();
    let trace = String::from_utf8(output.stdout).unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<_> = trace.lines().collect();
    let tail = lines[lines.len().saturating_sub(40)..].join("\n");
    assert!(output.status.success(), "sim run {scenario} --seed {seed}\n{tail}\n{error}");
    trace
}
