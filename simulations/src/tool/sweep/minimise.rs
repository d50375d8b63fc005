//! Shrinks a failing seed's faults by delta debugging (Zeller and Hildebrandt, 2002).
//!
//! Omitting a fault does not change the seed's other draws, but it changes later events, so a smaller run may fail
//! differently. It counts only if it violates a rule that the original run violated.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt as _;
use serde::Serialize;

use crate::tool::child::{self, Job, RunResult, RunStatus};
use crate::tool::summary::{PlannedFaultSummary, Summary};

#[derive(Clone, Copy, Debug)]
pub struct Budget {
    pub runs: usize,
    /// Wall-clock limit per run.
    pub limit: Duration,
    pub jobs: usize,
}

/// A reduced set of faults that still fails.
#[derive(Debug, Serialize)]
pub struct Reproducer {
    pub replay: String,
    /// The remaining faults, in time order.
    pub faults: Vec<PlannedFaultSummary>,
    pub faults_before: usize,
    pub runs: usize,
    /// Whether every remaining fault is needed. False if the budget ran out first.
    pub is_least: bool,
}

impl Reproducer {
    pub fn text(&self) -> String {
        let caveat = if self.is_least { "" } else { ", may not be minimal" };
        let left = self.faults.len();
        let before = self.faults_before;
        let runs = self.runs;
        let mut text = format!("fails with {left} of {before} faults ({runs} runs{caveat}): {}", self.replay);
        for fault in &self.faults {
            let at = fault.at_ms as f64 / 1000.0;
            let detail = fault.detail.as_deref().unwrap_or_default();
            let number = fault.index.map(|index| format!("#{index}")).unwrap_or_default();
            text.push_str(format!("\n  {number:>5} {at:>8.3} s  {} {detail}", fault.fault).trim_end());
        }
        text
    }
}

/// Runs the job once to get its fault plan, then with ever smaller subsets. Fails if the job passes.
pub async fn minimise(program: &Path, job: &Job, dir: &Path, budget: Budget) -> anyhow::Result<Reproducer> {
    let original = child::run(program, job.clone(), dir.join("whole"), budget.limit).await?;
    let (RunStatus::Violated, Some(summary)) = (original.status, &original.summary) else {
        return Err(anyhow::anyhow!("cannot minimise: the failure does not reproduce: {}", job.command()));
    };
    let mut plan = plan(summary);
    let faults_before = plan.len();
    let rules = summary.violations.iter().map(|violation| violation.rule.clone()).collect();
    let mut search = Search { program, dir, budget, rules, job: job.clone(), runs: 1 };

    // Faults after the first violation cannot have caused it.
    if let Some(at_us) = summary.violations.iter().filter_map(|violation| violation.at_us).min() {
        let until = at_us / 1000 + 1;
        let earlier: Vec<_> = plan.iter().filter(|fault| fault.at_ms < until).cloned().collect();
        let before = search.job.until_ms.replace(until);
        if before.is_none_or(|before| until < before)
            && search.first_failing(std::slice::from_ref(&earlier)).await?.is_some()
        {
            plan = earlier;
        } else {
            search.job.until_ms = before;
        }
    }
    if search.first_failing(&[Vec::new()]).await?.is_some() {
        plan.clear();
    }
    let plan =
        ddmin(plan, async |candidates: &[Vec<PlannedFaultSummary>]| search.first_failing(candidates).await).await?;
    let is_least = search.runs < budget.runs;
    Ok(Reproducer { replay: search.job_of(&plan).command(), faults: plan, faults_before, runs: search.runs, is_least })
}

/// The planned faults, plus the kinds that fired without a plan entry (knobs, or every kind in a run without a plan).
fn plan(summary: &Summary) -> Vec<PlannedFaultSummary> {
    let is_planned = |kind: &String| summary.plan.iter().any(|planned| planned.fault == *kind);
    let others = summary.faults.iter().filter(|(kind, times)| **times > 0 && !is_planned(kind));
    let others = others.map(|(kind, _)| PlannedFaultSummary { fault: kind.clone(), ..PlannedFaultSummary::default() });
    others.chain(summary.plan.iter().cloned()).collect()
}

struct Search<'a> {
    program: &'a Path,
    dir: &'a Path,
    budget: Budget,
    rules: BTreeSet<String>,
    job: Job,
    runs: usize,
}

impl Search<'_> {
    fn job_of(&self, faults: &[PlannedFaultSummary]) -> Job {
        Job { only_faults: Some(faults.iter().map(PlannedFaultSummary::selector).collect()), ..self.job.clone() }
    }

    /// Returns the index of the first candidate with which the run still fails.
    async fn first_failing(&mut self, candidates: &[Vec<PlannedFaultSummary>]) -> anyhow::Result<Option<usize>> {
        let left = self.budget.runs.saturating_sub(self.runs);
        let job =
            |(index, faults): (usize, &Vec<_>)| (self.job_of(faults), self.dir.join(format!("{}-{index}", self.runs)));
        let jobs: Vec<(Job, PathBuf)> = candidates.iter().take(left).enumerate().map(job).collect();
        let program = self.program;
        let limit = self.budget.limit;
        let runs = jobs.into_iter().map(|(job, dir)| child::run(program, job, dir, limit));
        let mut runs = futures::stream::iter(runs).buffered(self.budget.jobs.max(1)).enumerate();
        while let Some((index, result)) = runs.next().await {
            let result = result?;
            self.runs += 1;
            let fails = self.is_same_failure(&result);
            std::fs::remove_dir_all(&result.dir)?;
            if fails {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    fn is_same_failure(&self, result: &RunResult) -> bool {
        let violations = result.summary.iter().flat_map(|summary| &summary.violations);
        result.status == RunStatus::Violated
            && violations.into_iter().any(|violation| self.rules.contains(&violation.rule))
    }
}

/// Finds a minimal failing subset of `items`. `first_failing` returns the index of the first candidate that fails.
async fn ddmin<T: Clone>(
    mut items: Vec<T>,
    mut first_failing: impl AsyncFnMut(&[Vec<T>]) -> anyhow::Result<Option<usize>>,
) -> anyhow::Result<Vec<T>> {
    let mut parts = 2;
    while items.len() >= 2 {
        let chunks: Vec<Vec<T>> = items.chunks(items.len().div_ceil(parts)).map(<[T]>::to_vec).collect();
        let without = |left_out: usize| {
            let rest = chunks.iter().enumerate().filter(|(index, _)| *index != left_out);
            rest.flat_map(|(_, chunk)| chunk.iter().cloned()).collect::<Vec<T>>()
        };
        // With two chunks, each is the other's complement.
        let complements = if chunks.len() > 2 { chunks.len() } else { 0 };
        let candidates: Vec<Vec<T>> = chunks.iter().cloned().chain((0..complements).map(without)).collect();
        match first_failing(&candidates).await? {
            Some(index) => {
                parts = if index < chunks.len() { 2 } else { (chunks.len() - 1).max(2) };
                items = candidates.into_iter().nth(index).unwrap_or(items);
            }
            None if parts >= items.len() => break,
            None => parts = (parts * 2).min(items.len()),
        }
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tool::{block_on, fake};

    fn minimise_fake(scenario: &str, runs: usize) -> anyhow::Result<Reproducer> {
        let dir = tempfile::tempdir().unwrap();
        let job = Job { scenario: scenario.into(), seed: 1, network: "messages".into(), ..Job::default() };
        let budget = Budget { runs, limit: Duration::from_secs(20), jobs: 2 };
        block_on(minimise(&fake::program(), &job, dir.path(), budget))
    }

    #[test]
    fn failing_seed_is_reduced_to_required_faults() {
        let found = minimise_fake("two-faults", 100).unwrap();
        assert_eq!(found.faults.iter().map(PlannedFaultSummary::selector).collect::<Vec<_>>(), ["#2", "#5"]);
        assert_eq!((found.faults_before, found.is_least), (10, true));
        let expected = "sim run two-faults --seed 1 --network messages --only-faults '#2,#5' --until-ms 20001";
        assert_eq!(found.replay, expected);
    }

    #[test]
    fn failure_without_faults_is_reported() {
        let found = minimise_fake("always", 100).unwrap();
        assert!(found.faults.is_empty() && found.replay.contains("--only-faults none"), "{}", found.replay);
    }

    #[test]
    fn exhausted_budget_is_reported() {
        let found = minimise_fake("two-faults", 6).unwrap();
        assert!(found.runs <= 6 && !found.is_least, "{}", found.text());
    }

    #[test]
    fn passing_seed_cannot_be_minimised() {
        assert!(minimise_fake("mixed", 100).unwrap_err().to_string().contains("does not reproduce"));
    }

    fn run_ddmin(items: Vec<u32>, fails: impl Fn(&[u32]) -> bool) -> (Vec<u32>, usize) {
        let mut tried = 0;
        let found = ddmin(items, async |candidates: &[Vec<u32>]| {
            let first = candidates.iter().position(|candidate| fails(candidate));
            tried += first.map_or(candidates.len(), |index| index + 1);
            Ok(first)
        });
        (futures::executor::block_on(found).unwrap(), tried)
    }

    #[test]
    fn ddmin_finds_two_required_items() {
        let (found, tried) = run_ddmin((0..64).collect(), |set| set.contains(&7) && set.contains(&50));
        assert_eq!(found, [7, 50]);
        assert!(tried < 80, "{tried} runs");
    }

    #[test]
    fn ddmin_finds_one_item_in_few_runs() {
        let (found, tried) = run_ddmin((0..1_000).collect(), |set| set.contains(&613));
        assert_eq!(found, [613]);
        assert!(tried < 25, "{tried} runs");
    }

    #[test]
    fn ddmin_keeps_all_required_items() {
        let (found, _) = run_ddmin((0..5).collect(), |set| set.len() == 5);
        assert_eq!(found, [0, 1, 2, 3, 4]);
    }
}
