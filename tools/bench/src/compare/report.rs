//! Everything that a comparison has measured. Its JSON form is enough to generate the page and the plot again.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kindred_core::env::Env;
use kindred_process::output::{duration, thousands};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::plan::Plan;
use super::results::{NOT_MEASURED, Results, System, Workload, median};
use super::subject::Programs;
use super::targets;
use crate::page::{self, first_line, machine_facts, optimisation, rocksdb_build, version};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Report {
    /// Whether the run used the small sizes of `--quick`.
    pub(super) quick: bool,
    /// False in a file that was saved during the run.
    pub(super) complete: bool,
    /// Describe the machine, the builds and the command.
    pub(super) facts: BTreeMap<String, String>,
    pub(super) sizes: Sizes,
    pub(super) trials: Vec<Trial>,
    #[serde(rename = "points")]
    pub(super) results: Results,
    pub(super) fill: Vec<FillStep>,
    pub(super) gaps_ms: Gaps,
    pub(super) disk_bytes_per_account: BTreeMap<System, f64>,
    /// Raft terms that Kindred and the baseline started during measurements without faults.
    pub(super) elections: u64,
    /// Measurements that were rejected and then repeated.
    pub(super) repeated: Vec<String>,
    /// Sections and systems that were given up.
    pub(super) failures: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Sizes {
    pub(super) rounds: u32,
    /// Pairings in every store before the first round, and in the large store.
    pub(super) store: u64,
    pub(super) large_store: u64,
    pub(super) imported_accounts: u64,
}

/// The choice of a system's thread setting for one workload.
#[derive(Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) system: System,
    pub(super) workload: Workload,
    setting: String,
    pub(super) chosen: u32,
    /// The best rate with each value. Empty if there was no trial.
    per_second: BTreeMap<u32, f64>,
}

impl Trial {
    pub(super) fn new(system: System, workload: Workload, setting: &str, default: u32) -> Self {
        Self { system, workload, setting: setting.to_owned(), chosen: default, per_second: BTreeMap::new() }
    }

    pub(super) fn record(&mut self, value: u32, per_second: f64) {
        if self.per_second.values().all(|other| per_second > *other) {
            self.chosen = value;
        }
        let best = self.per_second.entry(value).or_default();
        *best = best.max(per_second);
    }
}

impl std::fmt::Display for Trial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let load = if self.workload == Workload::Read { "reads" } else { "writes" };
        let rate = |(value, rate): (&u32, &f64)| format!("{value}: {}/s", thousands(rate.round() as u64));
        let rates: Vec<_> = self.per_second.iter().map(rate).collect();
        let rates = if rates.is_empty() { "no trial".to_owned() } else { rates.join("; ") };
        write!(f, "{}, {load}: {} = {} ({rates})", self.system.name(), self.setting, self.chosen)
    }
}

/// Whole pairings that filled a store.
#[derive(Serialize, Deserialize)]
pub(super) struct FillStep {
    pub(super) system: System,
    /// Pairings in the store after the step.
    pub(super) pairings: usize,
    pub(super) per_second: f64,
    pub(super) server_us: f64,
}

/// The gap in writes after each leader kill.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Gaps {
    kindred: Vec<f64>,
    baseline: Vec<f64>,
    etcd: Vec<f64>,
    /// The errors of kills that gave no measurement. Each starts with the system's name.
    pub(super) rejected: Vec<String>,
}

impl Gaps {
    pub(super) fn record(&mut self, system: System, gap_ms: f64) {
        match system {
            System::Kindred => self.kindred.push(gap_ms),
            System::Baseline => self.baseline.push(gap_ms),
            _ => self.etcd.push(gap_ms),
        }
    }

    /// The median and the longest gap. Fails if a kill was rejected.
    pub(super) fn summary(&self, system: System) -> Result<(f64, f64), String> {
        if let Some(reason) = self.rejected.iter().find(|reason| reason.starts_with(system.name())) {
            return Err(reason.clone());
        }
        let gaps: &[f64] = match system {
            System::Kindred => &self.kindred,
            System::Baseline => &self.baseline,
            System::Etcd => &self.etcd,
            System::Postgres | System::Redis => &[],
        };
        Ok((median(gaps.to_vec()).ok_or(NOT_MEASURED)?, gaps.iter().copied().fold(0.0, f64::max)))
    }
}

impl Report {
    pub(super) fn new(plan: &Plan, programs: &Programs, env: &Env) -> anyhow::Result<Self> {
        let server = plan.local.binary()?;
        let mut facts = machine_facts(&server, env);
        let rounds = format!("{}, of {} links or {} s of reads", plan.rounds, plan.links, plan.read_time.as_secs());
        facts.push(("rounds", rounds));
        if let Some(baseline) = &plan.baseline {
            let build = format!("{}, {}, {}", version(baseline), optimisation(baseline), rocksdb_build(baseline));
            facts.push((System::Baseline.name(), build));
        }
        facts.extend(programs.iter().map(|(system, program)| (system.name(), version(program))));
        let sizes = Sizes {
            rounds: plan.rounds,
            store: plan.store as u64,
            large_store: plan.large_store as u64,
            imported_accounts: plan.imported_accounts as u64,
        };
        let facts = facts.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Ok(Self { quick: plan.is_quick, facts, sizes, ..Self::default() })
    }

    pub(super) fn finish(&mut self, elapsed: Duration) {
        self.complete = true;
        self.facts.insert("duration".to_owned(), duration(elapsed.as_secs() * 1000));
        self.facts.insert("load average at the end".to_owned(), first_line("/proc/loadavg"));
    }

    /// Why results are missing.
    pub(super) fn problems(&self) -> Vec<String> {
        let points = self.results.rejected().into_iter().map(|(point, reason)| format!("{point}: {reason}"));
        points.chain(self.gaps_ms.rejected.iter().chain(&self.failures).cloned()).collect()
    }

    /// What a reader must know before trusting the figures.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.quick {
            notes.push("This is a quick run with small stores and short rounds.".into());
        }
        if !self.complete {
            notes.push("The run had not ended when these results were saved.".to_owned());
        }
        notes.extend(self.problems().iter().map(|problem| format!("Rejected: {problem}")));
        notes.extend(self.repeated.iter().map(|reason| format!("Repeated: {reason}")));
        notes
    }

    pub(super) fn to_json(&self) -> Value {
        let mut value = json!(self);
        value["notes"] = json!(self.notes());
        value["targets"] = targets::to_json(self).into();
        value
    }

    pub(super) fn save(&self, file: &Path) -> anyhow::Result<()> {
        page::save(file, &self.to_json())
    }

    pub(super) fn load(file: &Path) -> anyhow::Result<Self> {
        page::load(file, "compare")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trial_chooses_the_value_with_the_best_rate() {
        let mut trial = Trial::new(System::Etcd, Workload::Link, "GOMAXPROCS", 8);
        assert_eq!(trial.to_string(), "etcd, writes: GOMAXPROCS = 8 (no trial)");
        [(1, 3_000.0), (2, 3_500.0), (2, 900.0), (1, 3_100.0)].into_iter().for_each(|(v, rate)| trial.record(v, rate));
        assert_eq!(trial.to_string(), "etcd, writes: GOMAXPROCS = 2 (1: 3,100/s; 2: 3,500/s)");
    }

    #[test]
    fn rejected_kill_gives_no_gap_for_its_system_only() {
        let mut gaps = Gaps::default();
        [500.0, 900.0, 700.0].into_iter().for_each(|gap_ms| gaps.record(System::Kindred, gap_ms));
        gaps.record(System::Etcd, 1_400.0);
        gaps.rejected.push("etcd: no write succeeded after the kill".to_owned());
        assert_eq!(gaps.summary(System::Kindred), Ok((700.0, 900.0)));
        assert!(gaps.summary(System::Etcd).is_err() && gaps.summary(System::Baseline).is_err());
    }
}
