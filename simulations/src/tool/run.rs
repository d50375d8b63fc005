//! `sim run`: runs one seed in this process.

use std::path::PathBuf;

use anyhow::Context as _;

use crate::world::Network;
use crate::{run, trace};

use super::child::{Job, NONE};
use super::list;
use super::output::{self, Exit, Output, duration, exit, fields, print, thousands};
use super::summary::{REPLAY, Summary};

/// The filter for `--trace` without a value.
pub const TRACE_DEFAULT: &str =
    "off,kindred_node=debug,kindred_replica=debug,kindred_frontend=debug,kindred_simulations=trace";

#[derive(clap::Args)]
pub struct Args {
    /// Scenario name (see `sim scenarios`) or file; `default` is generated entirely from the seed.
    #[arg(default_value = "default")]
    scenario: String,
    /// Seed for all randomness in the run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Simulated network: `tonic` is gRPC over HTTP/2 and simulated TCP; `messages` skips those layers and is several
    /// times faster [default: messages, if the scenario supports it].
    #[arg(long, value_enum)]
    network: Option<Network>,
    /// Write the history and summary to this directory, replacing earlier ones.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Activate a deliberate bug (see `sim mutants --list`); needs a build with `--cfg kindred_mutants`.
    #[arg(long, value_name = "NAME")]
    mutant: Option<String>,
    #[command(flatten)]
    faults: FaultArgs,
    /// Print events that match this `tracing` filter, with simulated time.
    #[arg(long, value_name = "FILTER", num_args = 0..=1, default_missing_value = TRACE_DEFAULT,
          value_parser = kindred_process::log_filter::flag)]
    trace: Option<String>,
}

/// Selects which of a seed's faults are injected.
#[derive(clap::Args, Clone, Default)]
pub struct FaultArgs {
    /// Inject only these faults, given by kind or by number in the run's fault plan (`pause,#12`), or `none`. The
    /// seed's other random choices stay the same.
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    only_faults: Option<Vec<String>>,
    /// Do not inject these faults.
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    without_faults: Vec<String>,
    /// Inject no faults after this simulated time, such as 30s, or a number of milliseconds.
    #[arg(long, value_name = "TIME", value_parser = kindred_process::duration::millis)]
    until_ms: Option<u64>,
}

impl FaultArgs {
    /// Builds a job with this fault selection. An empty `--only-faults` list disables all faults.
    pub fn job(&self, scenario: &str, seed: u64, network: Network) -> Job {
        let chosen =
            |list: &Vec<String>| list.iter().filter(|word| !word.is_empty() && *word != NONE).cloned().collect();
        Job {
            scenario: scenario.to_owned(),
            seed,
            network: network.as_str().to_owned(),
            only_faults: self.only_faults.as_ref().map(chosen),
            without_faults: self.without_faults.clone(),
            until_ms: self.until_ms,
            ..Job::default()
        }
    }
}

pub fn run(args: Args, output: Output) -> anyhow::Result<u8> {
    if args.trace.is_some() && output == Output::Json {
        return Err(Exit::usage("--trace and --output json both write to standard output; choose one"));
    }
    let network = list::network(&args.scenario, args.network);
    let job = Job { mutant: args.mutant, ..args.faults.job(&args.scenario, args.seed, network) };
    if let Some(filter) = &args.trace {
        trace::init(filter);
    }
    let Job { scenario, seed, mutant, only_faults, without_faults, until_ms, .. } = job.clone();
    let replay_file = args.out.as_ref().map(|out| out.join(REPLAY));
    let run_args = run::Args { scenario, seed, network, out: args.out, mutant, only_faults, without_faults, until_ms };
    // The panic message is already on standard error. The exit code distinguishes a panic from a violation.
    let Ok(summary) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run::run(&run_args))) else {
        return Err(Exit::broken(format!("the run panicked; replay: {}", job.command())));
    };
    if let Some(misuse) = summary.misuse {
        return Err(Exit::usage(misuse));
    }
    if let Some(path) = replay_file {
        std::fs::write(&path, job.command() + "\n").with_context(|| format!("cannot write {}", path.display()))?;
    }
    match output {
        Output::Json => output::json(&serde_json::to_value(&summary)?)?,
        Output::Table => print(text(&summary, &job)),
    }
    if let (Some(broken), true) = (&summary.broken, summary.violations.is_empty()) {
        return Err(Exit::broken(format!("{broken}; replay: {}", job.command())));
    }
    Ok(if summary.ok { exit::OK } else { exit::VIOLATION })
}

/// Formats a run for the terminal. The text is machine-independent, and its last line starts with `ok` or `failed`.
fn text(summary: &Summary, job: &Job) -> String {
    let total = summary.operations_total();
    let faults: u64 = summary.faults.values().sum();
    let operations = format!(
        "{} ({} ok, {} refused, {} unknown)",
        thousands(total.total()),
        thousands(total.ok),
        thousands(total.refused),
        thousands(total.unknown)
    );
    let mut kinds: Vec<_> = summary.faults.iter().filter(|(_, times)| **times > 0).collect();
    kinds.sort_by_key(|(_, times)| std::cmp::Reverse(**times));
    let kinds: Vec<_> = kinds.into_iter().map(|(kind, times)| format!("{kind} {}", thousands(*times))).collect();
    let features: Vec<_> = summary.features.iter().filter(|(_, drawn)| **drawn > 0).map(|(name, _)| &**name).collect();
    let mut text = fields(&[
        ("run", job.command().trim_start_matches("sim run ").to_owned()),
        ("features", if features.is_empty() { "none".to_owned() } else { features.join(", ") }),
        ("simulated", duration(summary.simulated_ms)),
        ("operations", operations),
        (
            "faults",
            if kinds.is_empty() { "none".to_owned() } else { format!("{} ({})", thousands(faults), kinds.join(", ")) },
        ),
        ("leader changes", thousands(summary.leader_changes)),
        ("snapshots installed", thousands(summary.snapshots_installed)),
        ("restarts", thousands(summary.restarts)),
        ("entries applied", thousands(summary.entries_applied)),
        ("digest", summary.digest.clone()),
    ]);
    if summary.vacuous {
        text.push_str("\nvacuous: fewer than half of the operations succeeded, so this run tests little\n");
    }
    for violation in &summary.violations {
        let at = violation.at_us.map(|us| format!(" at {:.3} s", us as f64 / 1e6)).unwrap_or_default();
        text.push_str(&format!("\nviolation of {}{at}\n  {}\n", violation.rule, violation.detail));
    }
    if summary.violations.is_empty() && summary.broken.is_none() {
        text.push_str("\nok\n");
        return text;
    }
    let command = job.command();
    let minimise = command.replacen("sim run", "sim sweep", 1).replacen("--seed ", "--seeds ", 1);
    let explain = command.replacen("sim run", "sim explain", 1);
    text.push_str(&format!("\nreplay    {command}\nminimise  {minimise}\nexplain   {explain}\n"));
    text.push_str(&match &summary.broken {
        Some(broken) => {
            format!("failed: {} violations, and the run did not complete: {broken}\n", summary.violations.len())
        }
        None => format!("failed: {} violations\n", summary.violations.len()),
    });
    text
}
