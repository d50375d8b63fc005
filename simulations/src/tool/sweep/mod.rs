//! `sim sweep`: runs many seeds in parallel and aggregates the results.

mod exemptions;
pub mod minimise;
pub mod totals;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use kindred_process::signals;
use serde::Serialize;
use tokio::time::Instant;

use crate::world::Network;

use self::minimise::Reproducer;
use self::totals::{Gate, Totals};
use super::child::{self, Job, RunResult, RunStatus};
use super::list;
use super::output::{self, Exit, Output, duration, exit, print, thousands};
use super::progress::Progress;
use super::run::FaultArgs;
use super::seeds::Seeds;
use super::summary::Violation;
use crate::scenarios::file::Scenario;

/// Maximum number of violations reported per failing seed.
const VIOLATIONS_SHOWN_MAX: usize = 5;
const INTERRUPTED: &str = "interrupted";
/// Stands for every built-in scenario.
const ALL_SCENARIOS: &str = "all";
const REPORT_FILE: &str = "sweep.json";

#[derive(clap::Args)]
pub struct Args {
    /// Scenario name (see `sim scenarios`) or file; `default` is generated entirely from the seed, and `all` runs each
    /// seed of every built-in scenario.
    #[arg(default_value = "default")]
    scenario: String,
    /// Inclusive range of seeds.
    #[arg(long, value_name = "A..B", default_value = "1..100")]
    seeds: Seeds,
    /// Simulated network [default: messages, if the scenario supports it].
    #[arg(long, value_enum)]
    network: Option<Network>,
    /// Parallel processes [default: one per core].
    #[arg(long)]
    jobs: Option<usize>,
    /// Write the report to DIR/sweep.json and the output of failing seeds to DIR/failures/.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Save the histories and summaries of failing seeds in this directory.
    #[arg(long, value_name = "DIR")]
    keep_failures: Option<PathBuf>,
    /// Wall-clock limit per seed, such as 10m, or a number of seconds.
    #[arg(long, value_name = "DURATION", default_value_t = 600, value_parser = kindred_process::duration::seconds)]
    seed_limit: u64,
    /// Start no new seed after this long, such as 20m, or a number of seconds.
    #[arg(long, value_name = "DURATION", value_parser = kindred_process::duration::seconds)]
    time_limit: Option<u64>,
    /// Start no new seed after this many have failed.
    #[arg(long, value_name = "N", default_value_t = 20)]
    failures_max: u64,
    /// Number of failing seeds to reduce to the fewest faults that still fail.
    #[arg(long, value_name = "N", default_value_t = 2)]
    minimise: usize,
    /// Maximum runs for minimising one seed.
    #[arg(long, value_name = "N", default_value_t = 80)]
    minimise_runs: usize,
    /// Coverage that the sweep must reach: `faults` (every kind fired), `points` (a crash at every failpoint),
    /// `operations` (half succeeded), `leaders` (a leader changed), `snapshots` (one was installed),
    /// `milestones` (a drill reached each), `reach` (every RPC and log command succeeded), `checkers` (each judged a
    /// case), or `none` [default: all for `default` over messages, the first six if the seed generates the faults,
    /// none for a scripted or Rust scenario, otherwise operations].
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    gates: Option<Vec<String>>,
    /// Activate a deliberate bug (see `sim mutants --list`); needs a build with `--cfg kindred_mutants`.
    #[arg(long, value_name = "NAME")]
    mutant: Option<String>,
    #[command(flatten)]
    faults: FaultArgs,
}

/// The result of a sweep, as written to the JSON report.
#[derive(Debug, Serialize)]
pub struct Report {
    pub command: String,
    /// The checkout's commit, followed by `+` if it had local changes; `None` outside a checkout.
    pub commit: Option<String>,
    pub scenario: String,
    pub network: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mutant: Option<String>,
    pub seeds: String,
    /// Whether every seed and every gate passed.
    pub passed: bool,
    /// Why the sweep stopped early, if it did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    #[serde(flatten)]
    pub totals: Totals,
    pub jobs: usize,
    pub wall_s: f64,
    /// Simulated seconds per wall-clock second, over all processes.
    pub simulated_s_per_s: f64,
    /// Each failed gate with its reason.
    pub gates_failed: Vec<String>,
    /// The RPCs and log commands that the gate `reach` does not require, each with its reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub exempt: BTreeMap<&'static str, &'static str>,
    /// Runs that had a violation or did not complete, sorted by seed.
    pub failures: Vec<Failure>,
}

#[derive(Debug, Serialize)]
pub struct Failure {
    pub seed: u64,
    pub ended: RunStatus,
    pub what: String,
    /// The first few violations.
    pub violations: Vec<Violation>,
    pub replay: String,
    /// Where the run's history and summary were saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minimised: Option<Reproducer>,
    #[serde(skip)]
    job: Job,
}

impl Failure {
    fn text(&self) -> String {
        let status = match self.ended {
            RunStatus::Ok => "passed",
            RunStatus::Violated => "violated an invariant",
            RunStatus::Refused => "was rejected",
            RunStatus::Broken => "crashed",
            RunStatus::TimedOut => "timed out",
        };
        format!("seed {} {status}: {}\n  {}", self.seed, self.what, self.replay)
    }
}

pub async fn run(args: Args, output: Output) -> anyhow::Result<u8> {
    let gates = gates(&args)?;
    let program = child::current_exe()?;
    let scratch = tempfile::tempdir()?;
    let mut report = sweep(&args, &program, scratch.path()).await?;
    report.gates_failed = report.totals.failed_gates(&gates);
    report.exempt = exemptions::all().filter(|_| gates.contains(&Gate::Reach)).collect();
    let interrupted = report.stopped.as_deref() == Some(INTERRUPTED);
    report.passed = report.failures.is_empty() && report.gates_failed.is_empty() && !interrupted;
    let limit = Duration::from_secs(args.seed_limit);
    let violated = report.failures.iter_mut().filter(|failure| failure.ended == RunStatus::Violated);
    for failure in violated.take(args.minimise) {
        let budget = minimise::Budget { runs: args.minimise_runs, limit, jobs: report.jobs };
        let dir = scratch.path().join(format!("minimise-{}", failure.seed));
        match minimise::minimise(&program, &failure.job, &dir, budget).await {
            Ok(found) => {
                eprintln!("seed {}: {}", failure.seed, found.text());
                failure.minimised = Some(found);
            }
            Err(error) => eprintln!("seed {}: {error:#}", failure.seed),
        }
    }
    if let Some(dir) = &args.out {
        let path = dir.join(REPORT_FILE);
        let text = serde_json::to_string_pretty(&report)? + "\n";
        let written = std::fs::create_dir_all(dir).and_then(|()| std::fs::write(&path, text));
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    match output {
        Output::Json => output::json(&report)?,
        Output::Table => print(text(&report)),
    }
    Ok(exit_code(&report))
}

fn gates(args: &Args) -> anyhow::Result<Vec<Gate>> {
    use clap::ValueEnum as _;
    let scenario = args.scenario.as_str();
    let all = Gate::value_variants().iter().copied();
    let Some(requested) = &args.gates else {
        return Ok(match Scenario::find(scenario) {
            _ if list::is_rust_scenario(scenario) || scenario == ALL_SCENARIOS => Vec::new(),
            // The tonic network counts no RPCs, and some features need the other one.
            Ok(file) if file.is_exhaustive() && args.network != Some(Network::Tonic) => all.collect(),
            Ok(file) if file.is_swarm() => all.filter(|gate| *gate < Gate::Reach).collect(),
            // Each step has its own expected result.
            Ok(file) if file.is_scripted() => Vec::new(),
            _ => vec![Gate::Operations],
        });
    };
    let named = requested.iter().filter(|word| !word.is_empty() && *word != "none");
    let gate = |word: &String| {
        Gate::from_str(word, true).map_err(|_| {
            Exit::usage(format!(
                "unknown gate `{word}`: expected faults, points, operations, leaders, snapshots, milestones, reach, \
                 checkers or none"
            ))
        })
    };
    named.map(gate).collect()
}

async fn sweep(args: &Args, program: &Path, scratch: &Path) -> anyhow::Result<Report> {
    let jobs = args.jobs.unwrap_or_else(child::cores).max(1);
    let start = Instant::now();
    let limit = Duration::from_secs(args.seed_limit);
    let network = list::network(&args.scenario, args.network);
    let kinds = list::fault_kinds(network);
    let mut totals = Totals::new(&kinds);
    let mut failures = Vec::new();
    let scenarios = scenarios(args)?;
    let planned = args.seeds.count() * scenarios.len() as u64;
    let mut progress = Progress::new(planned, "seeds");
    let keep = args.keep_failures.clone().or_else(|| args.out.as_ref().map(|dir| dir.join("failures")));
    let mut runs = args.seeds.iter().flat_map(|seed| scenarios.iter().map(move |scenario| (seed, scenario)));
    let mut running = futures::stream::FuturesUnordered::new();
    let mut stopped = None;
    signals::install(signals::Hangup::Stops)?;
    let mut interrupt = std::pin::pin!(signals::interrupted());
    loop {
        while stopped.is_none() && running.len() < jobs {
            let Some((seed, (scenario, network))) = runs.next() else { break };
            let job = Job { mutant: args.mutant.clone(), ..args.faults.job(scenario, seed, *network) };
            let dir = scratch.join(run_name(args, &job));
            running.push(child::run(program, job, dir, limit));
        }
        let result = tokio::select! {
            biased;
            _ = &mut interrupt => {
                stopped = Some(INTERRUPTED.to_owned());
                break;
            }
            result = running.next() => match result {
                Some(result) => result?,
                None => break,
            },
        };
        if result.status == RunStatus::Refused {
            return Err(result.usage_error());
        }
        totals.add(&result);
        if !matches!(result.status, RunStatus::Ok) {
            let failure = record_failure(&result, keep.as_ref().map(|keep| keep.join(run_name(args, &result.job))))?;
            progress.println(&failure.text());
            failures.push(failure);
        }
        progress.step(status(&totals, start.elapsed()));
        std::fs::remove_dir_all(&result.dir)?;
        if stopped.is_none() {
            stopped = stop_reason(args, failures.len() as u64, start.elapsed());
        }
    }
    progress.finish();
    failures.sort_by_key(|failure| failure.seed);
    let wall_s = start.elapsed().as_secs_f64();
    Ok(Report {
        command: output::command_line(),
        commit: output::commit(),
        scenario: args.scenario.clone(),
        network: network.as_str().to_owned(),
        mutant: args.mutant.clone(),
        seeds: args.seeds.to_string(),
        passed: false,
        stopped: stopped.filter(|_| totals.runs < planned),
        simulated_s_per_s: totals.simulated_ms as f64 / 1000.0 / wall_s.max(0.001),
        totals,
        jobs,
        wall_s,
        gates_failed: Vec::new(),
        exempt: BTreeMap::new(),
        failures,
    })
}

/// The scenarios to run, each with its network.
fn scenarios(args: &Args) -> anyhow::Result<Vec<(String, Network)>> {
    let mut names = vec![args.scenario.clone()];
    if args.scenario == ALL_SCENARIOS {
        names = list::scenarios()?.into_iter().map(|scenario| scenario.name).collect();
        names.retain(|name| args.network.is_none_or(|network| list::can_run(name, network)));
    }
    Ok(names.into_iter().map(|name| (name.clone(), list::network(&name, args.network))).collect())
}

/// The name of the directory for a run's output.
fn run_name(args: &Args, job: &Job) -> String {
    let scenario = if args.scenario == ALL_SCENARIOS { format!("{}-", job.scenario) } else { String::new() };
    format!("{scenario}seed-{}", job.seed)
}

fn stop_reason(args: &Args, failures: u64, elapsed: Duration) -> Option<String> {
    if failures >= args.failures_max {
        return Some(format!("{failures} seeds failed (--failures-max)"));
    }
    let limit = args.time_limit.filter(|limit| elapsed.as_secs() >= *limit)?;
    Some(format!("reached the limit of {limit} s (--time-limit)"))
}

fn record_failure(result: &RunResult, kept: Option<PathBuf>) -> anyhow::Result<Failure> {
    if let Some(to) = &kept {
        copy_dir(&result.dir, to)?;
    }
    let violations = result.summary.iter().flat_map(|summary| &summary.violations);
    Ok(Failure {
        seed: result.job.seed,
        ended: result.status,
        what: result.failure_message(),
        violations: violations.take(VIOLATIONS_SHOWN_MAX).cloned().collect(),
        replay: result.job.command(),
        kept,
        minimised: None,
        job: result.job.clone(),
    })
}

/// Copies the files in a directory, skipping subdirectories.
pub fn copy_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to).with_context(|| format!("cannot create {}", to.display()))?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            let copy = to.join(entry.file_name());
            std::fs::copy(entry.path(), &copy).with_context(|| format!("cannot write {}", copy.display()))?;
        }
    }
    Ok(())
}

fn status(totals: &Totals, elapsed: Duration) -> String {
    let rate = totals.simulated_ms as f64 / 1000.0 / elapsed.as_secs_f64().max(0.001);
    let broken = if totals.broken > 0 { format!(", {} incomplete", totals.broken) } else { String::new() };
    let simulated = duration(totals.simulated_ms);
    let faults = thousands(totals.faults_total());
    format!("{} failed{broken} · {simulated} simulated, {rate:.0} s/s · {faults} faults", totals.violated)
}

fn text(report: &Report) -> String {
    let mut text = format!("{} over {}, seeds {}", report.scenario, report.network, report.seeds);
    if let Some(mutant) = &report.mutant {
        text.push_str(&format!(", with mutant {mutant}"));
    }
    text.push_str(&format!("\n\n{}\n", report.totals.text(report.simulated_s_per_s)));
    for (name, reason) in &report.exempt {
        text.push_str(&format!("exempt: {name}: {reason}\n"));
    }
    for failure in &report.failures {
        text.push_str(&format!("{}\n", failure.text()));
        if let Some(found) = &failure.minimised {
            text.push_str(&format!("  {}\n", found.text().replace('\n', "\n  ")));
        }
        if let Some(kept) = &failure.kept {
            text.push_str(&format!("  saved in {0}; inspect with: sim explain --dir {0}\n", kept.display()));
        }
    }
    if let Some(stopped) = &report.stopped {
        text.push_str(&format!("stopped early: {stopped}\n"));
    }
    for gate in &report.gates_failed {
        text.push_str(&format!("gate failed: {gate}\n"));
    }
    let wall = duration((report.wall_s * 1000.0) as u64);
    text.push_str(&format!("{} in {wall}, {} processes\n", if report.passed { "ok" } else { "failed" }, report.jobs));
    text
}

/// The sweep's exit code. Violations take precedence, then incomplete runs, then failed coverage gates.
fn exit_code(report: &Report) -> u8 {
    if report.totals.violated > 0 {
        exit::VIOLATION
    } else if report.totals.broken > 0 || report.stopped.as_deref() == Some(INTERRUPTED) {
        exit::BROKEN
    } else if !report.gates_failed.is_empty() {
        exit::VACUOUS
    } else {
        exit::OK
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tool::{block_on, fake};

    fn sweep_fake(line: &str) -> Report {
        let scratch = tempfile::tempdir().unwrap();
        let args: Args = fake::parse(line);
        let mut report = block_on(sweep(&args, &fake::program(), scratch.path())).unwrap();
        report.gates_failed = report.totals.failed_gates(&gates(&args).unwrap());
        report
    }

    #[test]
    fn violation_panic_and_timeout_are_distinguished() {
        let report = sweep_fake("mixed --seeds 1..8 --jobs 2 --seed-limit 2");
        let statuses: Vec<_> = report.failures.iter().map(|failure| (failure.seed, failure.ended)).collect();
        assert_eq!(statuses, [(3, RunStatus::Violated), (5, RunStatus::Broken), (7, RunStatus::TimedOut)]);
        assert!(report.failures[1].what.contains("broken on purpose"), "{}", report.failures[1].what);
        assert_eq!((report.totals.runs, report.totals.ok, report.totals.faults["pause"]), (8, 5, 60));
        assert_eq!(exit_code(&report), exit::VIOLATION);
        assert_eq!(report.failures[0].replay, "sim run mixed --seed 3 --network messages");
    }

    #[test]
    fn crashed_run_fails_the_sweep() {
        assert_eq!(exit_code(&sweep_fake("mixed --seeds 4..6")), exit::BROKEN);
        assert_eq!(exit_code(&sweep_fake("mixed --seeds 1..2")), exit::OK);
    }

    #[test]
    fn unfired_fault_fails_the_gate() {
        let report = sweep_fake("mixed --seeds 1..2 --gates operations,leaders,snapshots");
        assert_eq!(exit_code(&report), exit::OK);
        let mut report = sweep_fake("mixed --seeds 1..2 --gates faults");
        report.totals.faults.insert("wipe".to_owned(), 0);
        report.gates_failed = report.totals.failed_gates(&[Gate::Faults]);
        assert_eq!(exit_code(&report), exit::VACUOUS);
        assert!(text(&report).contains("gate failed: faults: these kinds never fired:"), "{}", text(&report));
    }

    #[test]
    fn sweep_stops_at_failures_max() {
        let report = sweep_fake("always --seeds 1..50 --jobs 1 --failures-max 4");
        assert_eq!((report.totals.runs, report.failures.len()), (4, 4));
        assert!(report.stopped.unwrap().contains("--failures-max"));
    }

    #[test]
    fn output_of_failing_seeds_is_saved() {
        let keep = tempfile::tempdir().unwrap();
        let report = sweep_fake(&format!("mixed --seeds 2..3 --keep-failures {}", keep.path().display()));
        let kept = report.failures[0].kept.clone().unwrap();
        assert_eq!(crate::tool::summary::Summary::read(&kept).unwrap().seed, 3);
        assert!(!keep.path().join("seed-2").exists());
    }

    #[test]
    fn child_usage_error_aborts_the_sweep() {
        let scratch = tempfile::tempdir().unwrap();
        let args = fake::parse::<Args>("refused --seeds 1..3");
        let error = block_on(sweep(&args, &fake::program(), scratch.path())).unwrap_err();
        assert_eq!(error.downcast_ref::<Exit>().map(|exit| exit.code), Some(exit::USAGE));
        assert!(error.to_string().contains("no scenario of that name"), "{error}");
    }
}
