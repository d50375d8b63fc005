//! The result of an upgrade run.

use kindred_check::Event;
use kindred_process::output::{fields, table};
use serde::Serialize;

use super::metrics::Counters;
use crate::chaos::outcome::{count_operations, unanswered_operations};
use crate::chaos::report::{Report, first_failure};

/// A period with one mix of releases.
#[derive(Debug, Serialize)]
pub(super) struct Phase {
    pub(super) name: String,
    /// Sessions that the recorded workload created.
    pub(super) sessions: usize,
    pub(super) duration_ms: u64,
}

/// What a run has measured so far. It is reported even if the run aborts.
#[derive(Debug, Default, Serialize)]
pub(super) struct RunRecord {
    pub(super) phases: Vec<Phase>,
    pub(super) watch_gaps: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
    #[serde(flatten)]
    pub(super) counters: Counters,
    #[serde(flatten)]
    pub(super) report: Report,
}

/// The result, as printed by `--output json`.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    ok: bool,
    /// Coverage requirements that the run did not meet.
    vacuous: Vec<String>,
    #[serde(flatten)]
    record: RunRecord,
}

impl Outcome {
    pub(super) fn new(mut record: RunRecord, events: &[Event]) -> Self {
        let checks = kindred_check::check_history(events);
        let mut vacuous = unanswered_operations(&count_operations(events));
        let gaps = [
            (checks.durable_after_power_loss != Some(true), "not every session was confirmed after the power loss"),
            (2 * checks.links_completed < checks.links_attempted, "fewer than half of the links were completed"),
            (record.counters.checksum_comparisons == 0, "no state checksum was compared"),
        ];
        vacuous.extend(gaps.into_iter().filter(|(is_gap, _)| *is_gap).map(|(_, text)| text.to_owned()));
        record.report = record.report.with_checks(checks);
        let mut outcome = Self { ok: false, vacuous, record };
        outcome.ok = outcome.failure().is_none();
        outcome
    }

    /// The findings that must be zero.
    fn findings(&self) -> [(&'static str, u64); 5] {
        let RunRecord { report, counters, watch_gaps, .. } = &self.record;
        [
            ("violations", report.violations.len() as u64),
            ("watch gaps", watch_gaps.len() as u64),
            ("node panics", report.panics.len() as u64),
            ("checksum mismatches", counters.checksum_mismatches),
            ("replicas rebuilt", counters.replicas_rebuilt),
        ]
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.record.error.clone().or_else(|| first_failure(&self.findings(), &self.vacuous))
    }

    pub(super) fn table(&self) -> String {
        let RunRecord { phases, report, counters, .. } = &self.record;
        let mut rows = table(&["phase", "sessions", "took"]);
        for Phase { name, sessions, duration_ms } in phases {
            rows.add_row([name.clone(), sessions.to_string(), format!("{} s", duration_ms / 1000)]);
        }
        let mut totals = vec![
            ("links completed", format!("{} of {}", report.links_completed, report.links_attempted)),
            ("checksums compared", counters.checksum_comparisons.to_string()),
        ];
        totals.extend(self.findings().map(|(name, count)| (name, count.to_string())));
        totals.push(("took", format!("{} s", report.duration_ms / 1000)));
        format!("{rows}\n\n{}{}", fields(&totals), report.violation_lines())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(counters: Counters) -> String {
        Outcome::new(RunRecord { counters, ..RunRecord::default() }, &[]).failure().unwrap()
    }

    #[test]
    fn damaged_replicas_and_missing_comparisons_fail_the_run() {
        let none = Counters::default();
        assert_eq!(failure(Counters { checksum_mismatches: 1, ..none }), "checksum mismatches: 1");
        assert_eq!(failure(Counters { replicas_rebuilt: 2, ..none }), "replicas rebuilt: 2");
        for gap in ["no state checksum was compared", "no answer to approve"] {
            assert!(failure(none).contains(gap), "{gap}");
        }
    }
}
