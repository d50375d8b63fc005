//! The demo's result: the figures that the checkers computed from the history, as a table or as JSON.

use std::path::Path;

use kindred_check::{Body, Event, Outcome as CallOutcome, Report, Verdict, Violation};
use kindred_launcher::cluster::REGIONS;
use kindred_process::output::fields;
use serde::Serialize;

use super::narrator::{Step, format_ms};

/// The last line of `--output json`.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    pub(super) ok: bool,
    nodes: usize,
    regions: usize,
    links_attempted: u64,
    links_completed: u64,
    duplicate_sessions: u64,
    siblings_lost: u64,
    signed_out_without_tombstone: u64,
    durability_lost: u64,
    version_conflicts: u64,
    failover_ms: Option<u64>,
    durable_after_power_loss: bool,
    operations: u64,
    validations: Validations,
    violations: Vec<Violation>,
    steps: Vec<Step>,
    /// The history's path, if the file is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Debug, Default, Serialize)]
struct Validations {
    valid: u64,
    signed_out: u64,
    undetermined: u64,
    unanswered: u64,
}

pub(super) struct RunRecord<'a> {
    pub(super) steps: Vec<Step>,
    pub(super) history: Option<&'a Path>,
    pub(super) error: Option<String>,
}

impl Outcome {
    pub(super) fn new(record: RunRecord<'_>, events: &[Event]) -> Self {
        let report: Report = kindred_check::check_history(events);
        let durable = report.durable_after_power_loss == Some(true);
        let complete = report.links_attempted > 0 && report.links_completed == report.links_attempted;
        Self {
            ok: record.error.is_none() && report.is_clean() && durable && complete && report.failover_ms.is_some(),
            nodes: REGIONS.len(),
            regions: REGIONS.len(),
            links_attempted: report.links_attempted,
            links_completed: report.links_completed,
            duplicate_sessions: report.duplicate_sessions,
            siblings_lost: report.siblings_lost,
            signed_out_without_tombstone: report.signed_out_without_tombstone,
            durability_lost: report.durability_lost,
            version_conflicts: report.version_conflicts,
            failover_ms: report.failover_ms,
            durable_after_power_loss: durable,
            operations: report.operations,
            validations: Validations::of(events),
            violations: report.violations,
            steps: record.steps,
            history: record.history.map(|path| path.display().to_string()),
            error: record.error,
        }
    }

    pub(super) fn table(&self) -> String {
        let v = &self.validations;
        let mut text = String::from("\nResults, checked against the recorded history of every call and reply:\n");
        text += &fields(&[
            ("  links completed", format!("{} of {}", self.links_completed, self.links_attempted)),
            ("  duplicate sessions", self.duplicate_sessions.to_string()),
            ("  sibling sessions lost", self.siblings_lost.to_string()),
            ("  signed out without a record", self.signed_out_without_tombstone.to_string()),
            ("  durable after power loss", if self.durable_after_power_loss { "yes" } else { "no" }.to_owned()),
            ("  longest failover", self.failover_ms.map_or_else(|| "not measured".to_owned(), format_ms)),
            (
                "  session validations",
                format!(
                    "{} valid, {} signed out, {} undetermined, {} unanswered",
                    v.valid, v.signed_out, v.undetermined, v.unanswered
                ),
            ),
            ("  operations recorded", self.operations.to_string()),
        ]);
        for violation in &self.violations {
            text += &format!("  VIOLATION {}: {} (events {:?})\n", violation.checker, violation.text, violation.events);
        }
        text
    }

    pub(super) fn failure(&self) -> Option<String> {
        if self.ok {
            return None;
        }
        Some(match &self.error {
            Some(error) => error.clone(),
            None if !self.violations.is_empty() => format!("the checkers found {} violations", self.violations.len()),
            None if self.links_completed < self.links_attempted => "a link was never completed".to_owned(),
            None if !self.durable_after_power_loss => "not every session was confirmed after the power loss".to_owned(),
            None => "no write was acknowledged after a kill".to_owned(),
        })
    }
}

impl Validations {
    fn of(events: &[Event]) -> Self {
        let mut counts = Self::default();
        for event in events {
            let Body::Return { op, outcome } = &event.body else { continue };
            if op != "validate" {
                continue;
            }
            let verdict = match outcome {
                CallOutcome::Ok(answer) => answer.verdict,
                CallOutcome::Refused(_) | CallOutcome::Throttled(_) | CallOutcome::Unknown => None,
            };
            match verdict {
                Some(Verdict::Valid) => counts.valid += 1,
                Some(Verdict::SignedOut) => counts.signed_out += 1,
                Some(_) => counts.undetermined += 1,
                None => counts.unanswered += 1,
            }
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use kindred_check::{Answer, Operation, Recorder};

    use super::*;

    fn record(error: Option<String>) -> RunRecord<'static> {
        RunRecord { steps: Vec::new(), history: Some(Path::new("h.jsonl")), error }
    }

    #[test]
    fn empty_history_fails() {
        let outcome = Outcome::new(record(None), &[]);
        assert!(!outcome.ok && outcome.failure().is_some());
        assert_eq!(Outcome::new(record(Some("broke".into())), &[]).failure().unwrap(), "broke");
    }

    #[test]
    fn json_has_each_figure_once() {
        let recorder = Recorder::in_memory(|| 0);
        let open = recorder.call("web", Operation::Open { device_key: "k".into() });
        recorder.ok(open, Answer::default());
        let line = serde_json::to_string(&Outcome::new(record(None), &recorder.events())).unwrap();
        for figure in [
            "nodes",
            "regions",
            "links_attempted",
            "links_completed",
            "duplicate_sessions",
            "siblings_lost",
            "signed_out_without_tombstone",
            "failover_ms",
            "durable_after_power_loss",
            "steps",
        ] {
            assert_eq!(line.matches(&format!("\"{figure}\":")).count(), 1, "{figure} in {line}");
        }
    }
}
