//! `sim explain`: shows a run as a table of events and as an HTML timeline.
//!
//! ```text
//!   DIR/history.jsonl ─┐           ┌─► table   for a terminal
//!   DIR/summary.json  ─┴─► rows  ──┼─► JSON
//!                          lanes ──┴─► page    one self-contained HTML file
//! ```
//!
//! It treats history events as generic JSON, so new operations and notes need no change here.

pub mod lanes;
pub mod page;
pub mod record;
pub mod table;

use std::path::{Path, PathBuf};
use std::time::Duration;

use record::{Row, RunRecord};
use serde::Serialize;
use table::Filter;

use super::list;
use crate::world::Network;

use super::child::{self, Job, RunStatus};
use super::output::{self, Exit, Output, exit, print};
use super::run::FaultArgs;

#[derive(clap::Args)]
pub struct Args {
    /// Scenario name (see `sim scenarios`) or file; `default` is generated entirely from the seed.
    #[arg(default_value = "default")]
    scenario: String,
    /// The seed to run and explain.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Simulated network [default: messages, if the scenario supports it].
    #[arg(long, value_enum)]
    network: Option<Network>,
    /// Activate a deliberate bug (see `sim mutants --list`); needs a build with `--cfg kindred_mutants`.
    #[arg(long, value_name = "NAME")]
    mutant: Option<String>,
    #[command(flatten)]
    faults: FaultArgs,
    /// Explain an earlier run: a directory written by `--out`, or a history file.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["seed", "network", "mutant"])]
    #[arg(conflicts_with_all = ["only_faults", "without_faults", "until_ms"])]
    dir: Option<PathBuf>,
    /// Save the run's history and summary in this directory.
    #[arg(long, value_name = "DIR", conflicts_with = "dir")]
    out: Option<PathBuf>,
    /// Where to write the timeline, or `none` [default: explain-SCENARIO-SEED.html].
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    #[command(flatten)]
    filter: Filter,
    /// Wall-clock limit for the run, such as 10m, or a number of seconds.
    #[arg(long, value_name = "DURATION", default_value_t = 600, value_parser = kindred_process::duration::seconds)]
    seed_limit: u64,
}

#[derive(Serialize)]
struct Document<'a> {
    /// The summary without its null fields.
    summary: serde_json::Value,
    violations: &'a [super::summary::Violation],
    events: Vec<&'a Row>,
    events_left_out: usize,
    page: Option<&'a Path>,
}

/// Explains a run. The exit code is the one that `sim run` would return.
pub async fn run(args: Args, output: Output) -> anyhow::Result<u8> {
    let scratch = tempfile::tempdir()?;
    let (from, broken) = match (&args.dir, &args.out) {
        (Some(path), _) => (path.clone(), None),
        (None, out) => {
            let dir = out.clone().unwrap_or_else(|| scratch.path().to_owned());
            (dir.clone(), run_seed(&args, dir).await?)
        }
    };
    let mut record = RunRecord::read(&from)?;
    record.summary.broken = record.summary.broken.or(broken);
    let page = write_page(&args, &record)?;
    let (rows, omitted) = args.filter.select(&record);
    let mut summary = serde_json::to_value(&record.summary)?;
    summary.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    match output {
        Output::Json => output::json(&Document {
            summary,
            violations: &record.violations,
            events: rows,
            events_left_out: omitted,
            page: page.as_deref(),
        })?,
        Output::Table => {
            print(table::text(&record, &rows, omitted));
            if let Some(page) = &page {
                print(format_args!("\ntimeline: {} (open it in a browser)\n", page.display()));
            }
        }
    }
    match &record.summary.broken {
        _ if !record.violations.is_empty() => Ok(exit::VIOLATION),
        Some(reason) => {
            Err(Exit::broken(format!("the run did not complete, so the events shown are partial: {reason}")))
        }
        None => Ok(exit::OK),
    }
}

/// Runs the seed. Returns the reason if the run did not complete.
async fn run_seed(args: &Args, dir: PathBuf) -> anyhow::Result<Option<String>> {
    let network = list::network(&args.scenario, args.network);
    let job = Job { mutant: args.mutant.clone(), ..args.faults.job(&args.scenario, args.seed, network) };
    let result = child::run(&child::current_exe()?, job, dir, Duration::from_secs(args.seed_limit)).await?;
    match result.status {
        RunStatus::Ok | RunStatus::Violated => Ok(None),
        RunStatus::Refused => Err(result.usage_error()),
        // The partial history is the best clue to the cause.
        _ if result.dir.join(super::summary::HISTORY).exists() => Ok(Some(result.failure_message())),
        _ => Err(Exit::broken(format!(
            "the run did not complete: {}\n  {}",
            result.failure_message(),
            result.job.command()
        ))),
    }
}

fn write_page(args: &Args, record: &RunRecord) -> anyhow::Result<Option<PathBuf>> {
    let path = match &args.html {
        Some(path) if path.as_os_str() == "none" => return Ok(None),
        Some(path) => path.clone(),
        None => PathBuf::from(format!("explain-{}.html", record.name())),
    };
    std::fs::write(&path, page::html(record)?).map_err(|error| {
        Exit::usage(format!("cannot write {}: {error}; pass --html FILE or --html none", path.display()))
    })?;
    Ok(Some(path))
}
