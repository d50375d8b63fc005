//! The `sim` command line: runs and sweeps seeds, checks determinism, explains a run and tests the checkers.
//!
//! ```text
//!   sim run      one seed, in this process ──────────────► run::run
//!   sim sweep ┐
//!   sim twice ├─ one child process per seed: child ─► `sim run … --out DIR` ─► DIR/{summary.json,history.jsonl}
//!   sim mutants ┘
//!   sim explain  DIR ─► table, page          sim judge  FILE ─► kindred_check
//! ```
//!
//! This module owns child processes, aggregation and reports. It must not know how a run works: it only reads a run's
//! output, so it cannot change what a seed does.
//!
//! Start with [`child`], then [`sweep`] and [`explain`].

pub mod child;
pub mod explain;
#[cfg(test)]
mod fake;
pub mod format;
pub mod judge;
pub mod list;
pub mod mutants;
pub mod output;
pub mod progress;
pub mod run;
pub mod seeds;
pub mod summary;
pub mod sweep;
pub mod twice;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use output::Output;

/// Deterministic simulation of Kindred clusters: the production node code runs in simulated time with network, disk and
/// clock faults. All randomness comes from the seed, so every failure can be replayed.
///
/// Exit codes: 0 success · 1 invariant violation, non-determinism or undetected deliberate bug · 2 invalid arguments or
/// file · 3 a run panicked or timed out · 4 a sweep missed its required coverage.
#[derive(Parser)]
#[command(name = "sim", version, max_term_width = 110)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Output format: a table, or one JSON document on standard output.
    #[arg(long, global = true, value_enum, default_value_t)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Run one seed of a scenario in this process.
    Run(run::Args),
    /// Run many seeds, each in its own process, and aggregate the results.
    Sweep(sweep::Args),
    /// Check determinism: run each seed in two processes and compare the output byte for byte.
    Twice(twice::Args),
    /// Show a run as a table of events and an HTML timeline.
    Explain(explain::Args),
    /// Activate deliberate bugs one at a time and check that each is detected.
    Mutants(mutants::Args),
    /// List the scenarios.
    Scenarios,
    /// Check a recorded history of client operations for invariant violations (docs/testing.md#histories).
    Judge(judge::Args),
}

pub fn main() -> ExitCode {
    // The simulator has its own exit codes. The shared entry point only handles a closed standard output.
    let mut code = None;
    let unfinished = kindred_process::main(|| {
        code = Some(output::finish(dispatch(kindred_process::output::parse_args())));
        Ok(())
    });
    code.unwrap_or(unfinished)
}

fn dispatch(Cli { command, output }: Cli) -> anyhow::Result<u8> {
    match command {
        Command::Run(args) => run::run(args, output),
        Command::Sweep(args) => block_on(sweep::run(args, output)),
        Command::Twice(args) => block_on(twice::run(args, output)),
        Command::Explain(args) => block_on(explain::run(args, output)),
        Command::Mutants(args) => block_on(mutants::run(args, output)),
        Command::Scenarios => list::run(output),
        Command::Judge(args) => judge::run(&args, output),
    }
}

/// Runs a subcommand that waits for child processes. `sim run` does not use it, because a world has its own runtimes.
fn block_on<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(command)
}

#[test]
fn references_are_current() {
    kindred_references::commands::check_tool::<Cli>("sim");
}
