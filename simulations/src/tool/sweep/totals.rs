//! Totals over the runs of a sweep, and the coverage gates that they must pass.

use std::collections::BTreeMap;

use clap::ValueEnum;
use kindred_check::CheckerCounts;
use serde::Serialize;

use super::exemptions;
use crate::faults::FAILPOINTS;
use crate::summary::measures_availability;
use crate::tool::child::{RunResult, RunStatus};
use crate::tool::output::{duration, fields, lines, table, thousands};
use crate::tool::summary::OutcomeCounts;

/// Sums over a sweep's runs. Incomplete runs and those in which most operations failed add only to the run counts.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Totals {
    pub runs: u64,
    /// Runs without a violation in which at least half of the operations succeeded.
    pub ok: u64,
    pub violated: u64,
    /// Runs that panicked, were killed or timed out.
    pub broken: u64,
    /// Runs without a violation in which fewer than half of the operations succeeded.
    pub vacuous: u64,
    pub simulated_ms: u64,
    /// Faults by kind, including kinds that never fired.
    pub faults: BTreeMap<String, u64>,
    /// Crashes by failpoint, including failpoints that never fired.
    pub points: BTreeMap<String, u64>,
    /// How often each milestone was reached.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub milestones: BTreeMap<String, u64>,
    /// How many runs drew each feature.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub features: BTreeMap<String, u64>,
    pub operations: BTreeMap<String, OutcomeCounts>,
    /// How often each RPC and each log command succeeded.
    pub rpcs: BTreeMap<String, u64>,
    pub commands: BTreeMap<String, u64>,
    pub checkers: CheckerCounts,
    pub leader_changes: u64,
    pub snapshots_installed: u64,
    pub restarts: u64,
    /// Log entries applied, over all replicas.
    pub entries_applied: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Gate {
    /// Every fault kind fired.
    Faults,
    /// A node crashed at every failpoint.
    Points,
    /// At least half of the operations succeeded, both overall and in at least half of the runs.
    Operations,
    /// A shard changed leader.
    Leaders,
    /// A replica installed a snapshot.
    Snapshots,
    /// Each milestone of the scenario and its drill was reached.
    Milestones,
    /// Every RPC and every log command succeeded, unless it is exempt.
    Reach,
    /// Every checker judged a case.
    Checkers,
}

impl Totals {
    pub fn new(kinds: &[&str]) -> Self {
        let none = |names: &[&str]| names.iter().map(|name| ((*name).to_owned(), 0)).collect();
        Self { faults: none(kinds), points: none(&FAILPOINTS), ..Self::default() }
    }

    pub fn add(&mut self, result: &RunResult) {
        self.runs += 1;
        match result.status {
            RunStatus::Ok if result.summary.as_ref().is_some_and(|summary| summary.vacuous) => {
                self.vacuous += 1;
                return;
            }
            RunStatus::Ok => self.ok += 1,
            RunStatus::Violated => self.violated += 1,
            RunStatus::Broken | RunStatus::TimedOut | RunStatus::Refused => {
                self.broken += 1;
                return;
            }
        }
        let Some(summary) = &result.summary else { return };
        self.simulated_ms += summary.simulated_ms;
        self.leader_changes += summary.leader_changes;
        self.snapshots_installed += summary.snapshots_installed;
        self.restarts += summary.restarts;
        self.entries_applied += summary.entries_applied;
        self.checkers.merge(&summary.checkers);
        for (totals, counts) in [
            (&mut self.faults, &summary.faults),
            (&mut self.points, &summary.points),
            (&mut self.milestones, &summary.milestones),
            (&mut self.features, &summary.features),
            (&mut self.rpcs, &summary.rpcs),
            (&mut self.commands, &summary.commands),
        ] {
            counts.iter().for_each(|(name, times)| *totals.entry(name.clone()).or_default() += times);
        }
        for (op, counts) in &summary.operations {
            self.operations.entry(op.clone()).or_default().add(*counts);
        }
    }

    pub fn faults_total(&self) -> u64 {
        self.faults.values().sum()
    }

    /// Sums the operations sent to nodes, except those of a retry storm.
    pub fn operations_total(&self) -> OutcomeCounts {
        let mut total = OutcomeCounts::default();
        let of_nodes = self.operations.iter().filter(|(op, _)| measures_availability(op));
        of_nodes.for_each(|(_, counts)| total.add(*counts));
        total
    }

    pub fn failed_gates(&self, gates: &[Gate]) -> Vec<String> {
        let mut failures = Vec::new();
        let unfired = |all: &BTreeMap<String, u64>| -> String {
            all.iter().filter(|(_, times)| **times == 0).map(|(name, _)| &**name).collect::<Vec<_>>().join(", ")
        };
        let kinds = unfired(&self.faults);
        let points = unfired(&self.points);
        if gates.contains(&Gate::Faults) && !kinds.is_empty() {
            failures.push(format!("faults: these kinds never fired: {kinds}"));
        }
        if gates.contains(&Gate::Points) && !points.is_empty() {
            failures.push(format!("points: these failpoints never fired: {points}"));
        }
        let milestones = unfired(&self.milestones);
        if gates.contains(&Gate::Milestones) && !milestones.is_empty() {
            failures.push(format!("milestones: these were never reached: {milestones}"));
        }
        let rpcs = exemptions::required_rpcs().filter(|name| !self.rpcs.contains_key(*name));
        let commands = exemptions::required_commands().filter(|name| !self.commands.contains_key(*name));
        let unreached = rpcs.chain(commands).collect::<Vec<_>>().join(", ");
        if gates.contains(&Gate::Reach) && !unreached.is_empty() {
            failures.push(format!("reach: these RPCs and commands never succeeded: {unreached}"));
        }
        let idle = self.checkers.never_judged().collect::<Vec<_>>().join(", ");
        if gates.contains(&Gate::Checkers) && !idle.is_empty() {
            failures.push(format!("checkers: these never judged a case: {idle}"));
        }
        let total = self.operations_total();
        if gates.contains(&Gate::Operations) && total.ok * 2 < total.total().max(1) {
            failures.push(format!("operations: only {} of {} succeeded, fewer than half", total.ok, total.total()));
        }
        if gates.contains(&Gate::Operations) && 2 * self.vacuous > self.runs {
            failures.push(format!(
                "operations: {} of {} runs were vacuous (fewer than half of their operations succeeded)",
                self.vacuous, self.runs
            ));
        }
        if gates.contains(&Gate::Leaders) && self.leader_changes == 0 {
            failures.push("leaders: no shard changed leader".to_owned());
        }
        if gates.contains(&Gate::Snapshots) && self.snapshots_installed == 0 {
            failures.push("snapshots: no replica installed a snapshot".to_owned());
        }
        failures
    }

    pub fn text(&self, rate: f64) -> String {
        let [runs, ok, violated, broken, vacuous] =
            [self.runs, self.ok, self.violated, self.broken, self.vacuous].map(thousands);
        let mut text = fields(&[
            ("runs", format!("{runs} ({ok} ok, {violated} with violations, {broken} incomplete, {vacuous} vacuous)")),
            ("simulated", format!("{}, {rate:.0} s per second", duration(self.simulated_ms))),
            ("leader changes", thousands(self.leader_changes)),
            ("snapshots installed", thousands(self.snapshots_installed)),
            ("restarts", thousands(self.restarts)),
            ("entries applied", thousands(self.entries_applied)),
        ]);
        let mut operations = table(&["operation", ">ok", ">refused", ">unknown"]);
        let all = ("all sent to nodes".to_owned(), self.operations_total());
        for (op, counts) in self.operations.iter().map(|(op, counts)| (op, *counts)).chain([(&all.0, all.1)]) {
            operations.add_row([
                op.clone(),
                thousands(counts.ok),
                thousands(counts.refused),
                thousands(counts.unknown),
            ]);
        }
        let mut faults = table(&["fault", ">times"]);
        for (kind, times) in &self.faults {
            faults.add_row([kind.clone(), thousands(*times)]);
        }
        faults.add_row(["all".to_owned(), thousands(self.faults_total())]);
        for (point, times) in &self.points {
            faults.add_row([format!("crash at {point}"), thousands(*times)]);
        }
        text.push_str(&format!("\n{}\n{}", lines(&operations), lines(&faults)));
        for (heading, counts) in [("milestone", &self.milestones), ("feature", &self.features)] {
            let mut rows = table(&[heading, ">times"]);
            counts.iter().for_each(|(name, times)| _ = rows.add_row([name.clone(), thousands(*times)]));
            text.extend((!counts.is_empty()).then(|| format!("\n{}", lines(&rows))));
        }
        let mut checkers = table(&["checker", ">judged", ">excused"]);
        for (name, counts) in &self.checkers.0 {
            checkers.add_row([name.clone(), thousands(counts.judged), thousands(counts.excused)]);
        }
        text.extend((!self.checkers.0.is_empty()).then(|| format!("\n{}", lines(&checkers))));
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::tool::child::Job;
    use crate::tool::summary::Summary;

    fn run_result(status: RunStatus, change: impl FnOnce(&mut Summary)) -> RunResult {
        let mut summary =
            Summary { simulated_ms: 1_000, leader_changes: 2, snapshots_installed: 1, ..Summary::default() };
        summary.faults = [("pause".to_owned(), 3)].into();
        summary.points = FAILPOINTS.iter().map(|point| ((*point).to_owned(), 1)).collect();
        summary.operations = [("list".to_owned(), OutcomeCounts { ok: 5, refused: 3, unknown: 1 })].into();
        summary.rpcs = exemptions::required_rpcs().map(|name| (name.to_owned(), 1)).collect();
        summary.commands = exemptions::required_commands().map(|name| (name.to_owned(), 1)).collect();
        summary.checkers.judges("siblings_lost", false);
        change(&mut summary);
        RunResult { job: Job::default(), status, summary: Some(summary), wall: Duration::ZERO, dir: "".into() }
    }

    fn fails(kinds: &[&str], change: impl FnOnce(&mut Summary)) -> Vec<String> {
        let mut totals = Totals::new(kinds);
        totals.add(&run_result(RunStatus::Ok, change));
        totals.failed_gates(Gate::value_variants())
    }

    #[test]
    fn full_coverage_passes_every_gate() {
        assert_eq!(fails(&["pause"], |_| ()), [""; 0]);
    }

    #[test]
    fn each_gate_fails_independently() {
        let one = |failures: Vec<String>, word: &str| {
            assert_eq!(failures.len(), 1, "{failures:?}");
            assert!(failures[0].contains(word), "{failures:?}");
        };
        one(fails(&["pause", "wipe"], |_| ()), "wipe");
        one(fails(&["pause"], |s| _ = s.points.remove("purge.mid")), "purge.mid");
        one(fails(&["pause"], |s| s.milestones = [("guardrail_rollback".to_owned(), 0)].into()), "guardrail_rollback");
        one(fails(&["pause"], |s| _ = s.commands.remove("Move::Fence")), "Move::Fence");
        one(fails(&["pause"], |s| _ = s.rpcs.remove("kindred.session.v1.Session/Pin")), "Session/Pin");
        one(fails(&["pause"], |s| _ = s.checkers.judges("not_served", true)), "not_served");
        one(fails(&["pause"], |s| s.leader_changes = 0), "leader");
        one(fails(&["pause"], |s| s.snapshots_installed = 0), "snapshots");
        one(
            fails(&["pause"], |s| {
                s.operations = [("list".to_owned(), OutcomeCounts { ok: 4, refused: 5, unknown: 0 })].into()
            }),
            "4 of 9",
        );
        one(fails(&["pause"], |s| s.operations.clear()), "0 of 0");
    }

    #[test]
    fn gateway_local_checks_do_not_count() {
        let failures = fails(&["pause"], |s| {
            s.operations.insert("list".to_owned(), OutcomeCounts { ok: 1, refused: 2, unknown: 0 });
            s.operations.insert("check".to_owned(), OutcomeCounts { ok: 9, refused: 0, unknown: 0 });
        });
        assert!(failures.len() == 1 && failures[0].contains("1 of 3"), "{failures:?}");
    }

    #[test]
    fn mostly_vacuous_sweep_fails() {
        let mut totals = Totals::new(&["pause"]);
        totals.add(&run_result(RunStatus::Ok, |_| ()));
        for vacuous in 1..=2 {
            totals.add(&run_result(RunStatus::Ok, |summary| summary.vacuous = true));
            assert_eq!(
                totals.failed_gates(Gate::value_variants()).len(),
                usize::from(vacuous == 2),
                "{:?}",
                totals.failed_gates(Gate::value_variants())
            );
        }
    }

    #[test]
    fn incomplete_and_vacuous_runs_are_only_counted() {
        let mut totals = Totals::new(&["pause"]);
        totals.add(&run_result(RunStatus::TimedOut, |_| ()));
        totals.add(&run_result(RunStatus::Ok, |summary| summary.vacuous = true));
        totals.add(&run_result(RunStatus::Violated, |_| ()));
        let Totals { runs, ok, violated, broken, vacuous, simulated_ms, .. } = totals;
        assert_eq!((runs, ok, violated, broken, vacuous, simulated_ms), (3, 0, 1, 1, 1, 1_000));
    }
}
