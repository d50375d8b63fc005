//! The result of a scaling run.

use kindred_check::Event;
use kindred_launcher::cluster::convergence::Convergence;
use kindred_process::output::{duration, fields, lines, table, thousands};
use serde::Serialize;

use super::validators::Tally;
use crate::chaos::outcome::{OperationCounts, count_operations, unanswered_operations};
use crate::chaos::report::{Report, first_failure};

/// One change of the number of nodes, and the load on the balanced cluster after it.
#[derive(Debug, Serialize)]
pub(super) struct Phase {
    pub(super) name: &'static str,
    pub(super) nodes: usize,
    /// Sessions that the workload created.
    pub(super) sessions: usize,
    pub(super) validations: u64,
    #[serde(flatten)]
    pub(super) convergence: Convergence,
}

impl Phase {
    /// Why the phase does not show that the cluster scales.
    fn gap(&self) -> Option<String> {
        let Self { name, convergence: Convergence { spread, .. }, .. } = self;
        let (fewest, most) = range(&spread.account_replicas);
        if most > fewest + 1 {
            return Some(format!("nodes have {fewest} to {most} replicas of account shards after phase `{name}`"));
        }
        (self.sessions == 0 || self.validations == 0).then(|| format!("no load in phase `{name}`"))
    }
}

/// What a run has measured so far. It is reported even if the run aborts.
#[derive(Debug, Default, Serialize)]
pub(super) struct RunRecord {
    pub(super) phases: Vec<Phase>,
    pub(super) validations: Tally,
    pub(super) sessions: usize,
    pub(super) watch_gaps: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
    #[serde(flatten)]
    pub(super) report: Report,
}

/// The result, as printed by `--output json`.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    ok: bool,
    /// Coverage requirements that the run did not meet.
    vacuous: Vec<String>,
    operations: Vec<OperationCounts>,
    #[serde(flatten)]
    record: RunRecord,
}

impl Outcome {
    pub(super) fn new(mut record: RunRecord, events: &[Event]) -> Self {
        let checks = kindred_check::check_history(events);
        let operations = count_operations(events);
        let mut vacuous = unanswered_operations(&operations);
        let gaps = [
            (2 * checks.links_completed < checks.links_attempted, "fewer than half of the links were completed"),
            (record.validations.answered_by_node.contains(&0), "a node answered no validation"),
        ];
        vacuous.extend(gaps.into_iter().filter(|(is_gap, _)| *is_gap).map(|(_, text)| text.to_owned()));
        vacuous.extend(record.phases.iter().filter_map(Phase::gap));
        record.report = record.report.with_checks(checks);
        let mut outcome = Self { ok: false, vacuous, operations, record };
        outcome.ok = outcome.failure().is_none();
        outcome
    }

    /// The findings that must be zero.
    fn findings(&self) -> [(&'static str, u64); 4] {
        let RunRecord { report, validations, watch_gaps, .. } = &self.record;
        [
            ("violations", report.violations.len() as u64),
            ("unanswered validations", validations.unanswered),
            ("watch gaps", watch_gaps.len() as u64),
            ("node panics", report.panics.len() as u64),
        ]
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.record.error.clone().or_else(|| first_failure(&self.findings(), &self.vacuous))
    }

    pub(super) fn table(&self) -> String {
        let RunRecord { phases, report, validations, sessions, .. } = &self.record;
        let mut rows = table(&[
            "phase",
            ">nodes",
            ">balanced after",
            ">replicas moved",
            ">leader changes",
            ">replicas/node",
            ">leaders/node",
            ">validations",
        ]);
        for (number, Phase { name, nodes, validations, convergence, .. }) in phases.iter().enumerate() {
            // The first phase creates its replicas.
            let moved = if number == 0 { "-".to_owned() } else { convergence.replicas_moved.to_string() };
            rows.add_row([
                (*name).to_owned(),
                nodes.to_string(),
                duration(convergence.duration_ms),
                moved,
                convergence.leader_changes.to_string(),
                range_text(&convergence.spread.account_replicas),
                range_text(&convergence.spread.account_leaders),
                thousands(*validations),
            ]);
        }
        let mut totals = vec![
            ("links completed", format!("{} of {}", report.links_completed, report.links_attempted)),
            ("sessions", sessions.to_string()),
            (
                "validations",
                format!("{}, of which {} local", thousands(validations.total), thousands(validations.local)),
            ),
            ("slowest validation", format!("{} ms", validations.slowest_ms)),
            ("redirected from leaving nodes", validations.redirected.to_string()),
        ];
        totals.extend(self.findings().map(|(name, count)| (name, count.to_string())));
        totals.push(("took", duration(report.duration_ms)));
        format!("{}\n{}{}", lines(&rows), fields(&totals), report.violation_lines())
    }
}

fn range(counts: &[usize]) -> (usize, usize) {
    (counts.iter().copied().min().unwrap_or_default(), counts.iter().copied().max().unwrap_or_default())
}

fn range_text(counts: &[usize]) -> String {
    match range(counts) {
        (fewest, most) if fewest == most => most.to_string(),
        (fewest, most) => format!("{fewest} to {most}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_validations_silent_nodes_and_uneven_replicas_fail_the_run() {
        let failure = |validations, phases| {
            Outcome::new(RunRecord { validations, phases, ..RunRecord::default() }, &[]).failure().unwrap()
        };
        assert_eq!(failure(Tally { unanswered: 2, ..Tally::default() }, vec![]), "unanswered validations: 2");
        let silent = Tally { answered_by_node: vec![5, 0], ..Tally::default() };
        assert!(failure(silent, vec![]).contains("a node answered no validation"));
        let mut convergence = Convergence::default();
        convergence.spread.account_replicas = vec![2, 4, 3];
        let uneven = Phase { name: "grow", nodes: 3, sessions: 1, validations: 1, convergence };
        assert!(failure(Tally::default(), vec![uneven]).contains("nodes have 2 to 4 replicas"));
    }
}
