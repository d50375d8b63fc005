//! Runs seeds with a mutant until a checker kills it, from several starting seeds. Then reruns them without it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt as _;

use crate::mutants::Mutant;
use crate::world::Network;

use super::report::{Kill, Report, Trial};
use crate::tool::child::{self, Job, RunResult, RunStatus};
use crate::tool::list;
use crate::tool::output::Exit;
use crate::tool::progress::Progress;

/// Distance between starting seeds, large enough that searches do not overlap.
const START_STRIDE: u64 = 100_000;

#[derive(Debug)]
pub struct Plan {
    /// The binary built with mutants.
    pub mutated: PathBuf,
    /// The binary built without mutants.
    pub baseline: PathBuf,
    pub network: Network,
    pub seeds_max: u64,
    pub starts: u64,
    pub jobs: usize,
    /// Wall-clock limit per run.
    pub limit: Duration,
    pub scratch: PathBuf,
}

struct SearchResult {
    mutant: usize,
    kill: Option<Kill>,
    seeds: Vec<Job>,
    broken: u64,
}

/// Searches for every mutant, then reruns all those seeds without a mutant to detect false alarms.
pub async fn search_all(plan: &Plan, mutants: Vec<Mutant>) -> anyhow::Result<Report> {
    let mut progress = Progress::new(mutants.len() as u64 * plan.starts, "searches");
    let searches = mutants
        .iter()
        .enumerate()
        .flat_map(|(index, mutant)| (0..plan.starts).map(move |start| (index, mutant, start)));
    let mut searches = futures::stream::iter(searches.map(|(index, mutant, start)| search(plan, index, mutant, start)))
        .buffer_unordered(plan.jobs);
    let mut results: Vec<SearchResult> = Vec::new();
    while let Some(done) = searches.next().await {
        let done = done?;
        let name = &mutants[done.mutant].name;
        let message = match &done.kill {
            Some(kill) => format!("{name} killed after {} seeds", kill.seeds),
            None => format!("{name} survived {} seeds", done.seeds.len()),
        };
        if done.kill.is_none() {
            progress.println(&message);
        }
        results.push(done);
        progress.step(message);
    }
    drop(searches);
    progress.finish();
    let seeds: BTreeSet<Job> =
        results.iter().flat_map(|done| &done.seeds).map(|job| Job { mutant: None, ..job.clone() }).collect();
    let (clean_runs, alarms, clean_broken) = run_baseline(plan, seeds).await?;
    let mut trials: BTreeMap<usize, Trial> = BTreeMap::new();
    for done in results {
        let trial = trials.entry(done.mutant).or_insert_with(|| Trial::new(mutants[done.mutant].clone()));
        trial.broken += done.broken;
        trial.seeds_run += done.seeds.len() as u64;
        match done.kill {
            Some(kill) => trial.kills.push(kill),
            None => trial.survived += 1,
        }
    }
    Ok(Report::new(plan.seeds_max, plan.starts, trials.into_values().collect(), clean_runs, alarms, clean_broken))
}

/// The rule name reported when a scenario step has an unexpected result. Such a violation does not count as detecting
/// the mutant, because the step may have been written for it.
const SCENARIO_RULE: &str = "scenario";

/// Runs consecutive seeds until one has a violation. Only a checker can kill a mutant; a panic or timeout does not.
async fn search(plan: &Plan, index: usize, mutant: &Mutant, start: u64) -> anyhow::Result<SearchResult> {
    let first = start * START_STRIDE + 1;
    let mut results = SearchResult { mutant: index, kill: None, seeds: Vec::new(), broken: 0 };
    for seed in first..first + plan.seeds_max {
        let job = Job {
            scenario: mutant.scenario.clone(),
            seed,
            network: supported_network(&mutant.scenario, plan.network).as_str().to_owned(),
            mutant: Some(mutant.name.clone()),
            ..Job::default()
        };
        results.seeds.push(job.clone());
        let dir = plan.scratch.join(format!("{}-{seed}", mutant.name));
        let run = child::run(&plan.mutated, job, dir, plan.limit).await?;
        std::fs::remove_dir_all(&run.dir).or_else(|error| if run.dir.exists() { Err(error) } else { Ok(()) })?;
        match run.status {
            RunStatus::Ok => {}
            RunStatus::Violated => {
                let rules = rules(&run);
                if rules.iter().any(|rule| rule != SCENARIO_RULE) {
                    results.kill = Some(Kill { seeds: seed - first + 1, rules, replay: run.job.command() });
                    return Ok(results);
                }
            }
            RunStatus::Refused => {
                return Err(Exit::usage(format!("`{}` was rejected by {}", run.job.command(), plan.mutated.display())));
            }
            RunStatus::Broken | RunStatus::TimedOut => results.broken += 1,
        }
    }
    Ok(results)
}

/// The requested network, or the other one if the scenario does not support it.
fn supported_network(scenario: &str, requested: Network) -> Network {
    match requested {
        Network::Messages if !list::can_run(scenario, requested) => Network::Tonic,
        Network::Tonic if !list::can_run(scenario, requested) => Network::Messages,
        requested => requested,
    }
}

fn rules(run: &RunResult) -> Vec<String> {
    let rules: BTreeSet<_> =
        run.summary.iter().flat_map(|summary| &summary.violations).map(|violation| violation.rule.clone()).collect();
    rules.into_iter().collect()
}

/// Runs seeds without a mutant. Returns the run count, the commands with violations and the count of incomplete runs.
async fn run_baseline(plan: &Plan, seeds: BTreeSet<Job>) -> anyhow::Result<(u64, Vec<String>, u64)> {
    let mut progress = Progress::new(seeds.len() as u64, "seeds without a mutant");
    let mut alarms = Vec::new();
    let mut broken = 0;
    let runs = seeds.len() as u64;
    let jobs = seeds.into_iter().enumerate();
    let jobs = jobs
        .map(|(index, job)| child::run(&plan.baseline, job, plan.scratch.join(format!("clean-{index}")), plan.limit));
    let mut running = futures::stream::iter(jobs).buffer_unordered(plan.jobs);
    while let Some(run) = running.next().await {
        let run = run?;
        let report = |label| progress.println(&format!("{label}: {}\n  {}", run.job.command(), run.failure_message()));
        match run.status {
            RunStatus::Ok => {}
            RunStatus::Violated => {
                report("false alarm or real bug");
                alarms.push(run.job.command());
            }
            _ => {
                report("run without a mutant did not complete");
                broken += 1;
            }
        }
        std::fs::remove_dir_all(&run.dir)?;
        progress.step(format!("{} alarms", alarms.len()));
    }
    progress.finish();
    alarms.sort();
    Ok((runs, alarms, broken))
}
