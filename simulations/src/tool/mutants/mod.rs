//! `sim mutants`: mutation testing for the checkers. Activates deliberate bugs one at a time; each must be detected.
//!
//! Mutants are compiled only under `--cfg kindred_mutants`, in a separate target directory. The normal binary contains
//! neither their code nor their names, and reads the list from `simulations/mutants/*.toml`.

pub mod build;
pub mod report;
pub mod search;

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use crate::world::Network;

use super::child;
use super::output::{self, Exit, Output, exit, lines, print, table};
use crate::mutants::{Mutant, PendingMutant, Registry};

use report::Report;

/// Location of the registry, relative to the repository root.
const REGISTRY_DIR: &str = "simulations/mutants";

#[derive(clap::Args)]
pub struct Args {
    /// List the mutants (deliberate bugs) without running them.
    #[arg(long)]
    list: bool,
    /// Test only these mutants (deliberate bugs; see --list).
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    only: Vec<String>,
    /// Simulated network to run on.
    #[arg(long, value_enum, default_value_t = Network::Messages)]
    network: Network,
    /// Seeds to try in each search for a deliberate bug before it counts as undetected.
    #[arg(long, value_name = "N", default_value_t = 200)]
    seeds_max: u64,
    /// Independent searches for each deliberate bug; the report gives the median and maximum of the seeds they needed.
    #[arg(long, value_name = "N", default_value_t = 5)]
    starts: u64,
    /// Parallel processes [default: one per core].
    #[arg(long)]
    jobs: Option<usize>,
    /// Wall-clock limit per seed, such as 10m, or a number of seconds.
    #[arg(long, value_name = "DURATION", default_value_t = 600, value_parser = kindred_process::duration::seconds)]
    seed_limit: u64,
    /// Use this binary, built with `--cfg kindred_mutants`, instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Repository root [default: found from the current directory, or where this program was built].
    #[arg(long, value_name = "DIR")]
    repository: Option<PathBuf>,
    /// Where to write the Markdown report, or `none` [default: histories/mutants.md, unless --only is given].
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

#[derive(Serialize)]
struct List<'a> {
    mutants: &'a [Mutant],
    waiting: &'a [PendingMutant],
}

pub async fn run(args: Args, output: Output) -> anyhow::Result<u8> {
    let repository = repository(args.repository.as_deref())?;
    let registry_dir = repository.join(REGISTRY_DIR);
    let Registry { mut mutants, waiting } = Registry::load(&registry_dir)
        .map_err(|error| Exit::usage(format!("{error:#}; see docs/testing.md#mutants")))?;
    if !args.only.is_empty() {
        if let Some(unknown) = args.only.iter().find(|name| mutants.iter().all(|mutant| mutant.name != **name)) {
            return Err(Exit::usage(format!("unknown mutant `{unknown}`; see `sim mutants --list`")));
        }
        mutants.retain(|mutant| args.only.contains(&mutant.name));
    }
    if args.list {
        match output {
            Output::Json => output::json(&List { mutants: &mutants, waiting: &waiting })?,
            Output::Table => print(listing(&mutants, &waiting)),
        }
        return Ok(exit::OK);
    }
    let mutated = match &args.binary {
        Some(binary) => binary.clone(),
        None => build::build(&repository).await?,
    };
    let scratch = tempfile::tempdir()?;
    let plan = search::Plan {
        mutated,
        baseline: child::current_exe()?,
        network: args.network,
        seeds_max: args.seeds_max.max(1),
        starts: args.starts.max(1),
        jobs: args.jobs.unwrap_or_else(child::cores).max(1),
        limit: Duration::from_secs(args.seed_limit),
        scratch: scratch.path().to_owned(),
    };
    let report = search::search_all(&plan, mutants).await?;
    let file = match &args.report {
        Some(path) if path.as_os_str() == "none" => None,
        Some(path) => Some(path.clone()),
        None => args.only.is_empty().then(|| repository.join(report::FILE)),
    };
    if let Some(file) = file {
        file.parent()
            .map_or(Ok(()), std::fs::create_dir_all)
            .and_then(|()| std::fs::write(&file, report.markdown()))
            .map_err(|error| Exit::usage(format!("cannot write {}: {error}", file.display())))?;
    }
    match output {
        Output::Json => output::json(&report)?,
        Output::Table => print(report.text()),
    }
    Ok(exit_code(&report))
}

fn exit_code(report: &Report) -> u8 {
    if !report.survivors.is_empty() || !report.elusive.is_empty() || !report.false_alarms.is_empty() {
        exit::VIOLATION
    } else if report.clean_broken > 0 {
        exit::BROKEN
    } else {
        exit::OK
    }
}

fn listing(mutants: &[Mutant], waiting: &[PendingMutant]) -> String {
    let mut all = table(&["mutant", "bug", "breaks", "scenario"]);
    for mutant in mutants {
        all.add_row([mutant.name.clone(), mutant.bug.clone(), mutant.breaks.join(", "), mutant.scenario.clone()]);
    }
    let mut text = lines(&all);
    if !waiting.is_empty() {
        let mut all = table(&["planned mutant", "missing feature"]);
        for entry in waiting {
            all.add_row([entry.listed.clone(), entry.feature.clone()]);
        }
        text.push_str(&format!("\n{}", lines(&all)));
    }
    text.push_str(&format!("\n{} mutants, {} waiting for features\n", mutants.len(), waiting.len()));
    text
}

/// Finds the repository root: the given path, or else an ancestor of the current directory or the build location.
pub fn repository(requested: Option<&Path>) -> anyhow::Result<PathBuf> {
    let is_root = |dir: &Path| dir.join("simulations/Cargo.toml").is_file();
    let candidates: Vec<PathBuf> = match requested {
        Some(dir) => vec![dir.to_owned()],
        None => {
            let here = std::env::current_dir().unwrap_or_default();
            let built = Path::new(env!("CARGO_MANIFEST_DIR")).parent().map(Path::to_owned);
            here.ancestors().map(Path::to_owned).chain(built).collect()
        }
    };
    candidates.into_iter().find(|dir| is_root(dir)).ok_or_else(|| {
        Exit::usage(
            "cannot find the Kindred sources: run this in a checkout of the repository, or pass --repository DIR",
        )
    })
}
