//! The story's result: what the steps measured and what the checkers found, as a table or as JSON.

use std::fmt;
use std::path::Path;

use kindred_check::{Report, Violation};
use kindred_health::diagnosis::Diagnosis;
use kindred_health::funnel::Segment;
use kindred_health::snapshot::{Anomaly, Cohort};
use kindred_process::output::fields;
use serde::Serialize;

use crate::demo::narrator::{Step, format_ms};

/// Link success, as the cluster counted it.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Success {
    pub(super) attempts: u64,
    pub(super) linked: u64,
}

impl Success {
    pub(super) fn of<'a>(segments: impl IntoIterator<Item = &'a Segment>) -> Self {
        segments.into_iter().fold(Self::default(), |sum, segment| Self {
            attempts: sum.attempts + segment.attempts(),
            linked: sum.linked + segment.linked,
        })
    }

    pub(super) fn of_arm(segments: &[Segment], cohort: Cohort) -> Self {
        Self::of(segments.iter().filter(|segment| segment.cohort == cohort))
    }

    pub(super) fn since(self, earlier: Self) -> Self {
        let attempts = self.attempts.saturating_sub(earlier.attempts);
        Self { attempts, linked: self.linked.saturating_sub(earlier.linked) }
    }

    pub(super) fn rate(self) -> f64 {
        self.linked as f64 / self.attempts.max(1) as f64
    }
}

impl fmt::Display for Success {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.linked * 100).checked_div(self.attempts) {
            Some(percent) => write!(f, "{percent} % ({} of {})", self.linked, self.attempts),
            None => f.write_str("no attempts"),
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Rollback {
    /// The time from the start of the rollout.
    pub(super) after_ms: u64,
    pub(super) is_automatic: bool,
    /// The guardrail's figures.
    pub(super) note: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Symptom {
    pub(super) name: &'static str,
    /// The time from the start of the fault.
    pub(super) noticed_after_ms: u64,
    pub(super) anomaly: Anomaly,
    /// The public status message.
    pub(super) status: String,
    pub(super) diagnosis: Diagnosis,
    /// The time from the fix.
    pub(super) ended_after_ms: u64,
}

/// What the steps measured. A figure is `None` or 0 if its step was not reached.
#[derive(Debug, Default, Serialize)]
pub(super) struct Figures {
    pub(super) symptoms: Vec<Symptom>,
    pub(super) sessions_unlinked: usize,
    pub(super) normal: Option<Success>,
    pub(super) policy_version: Option<u64>,
    pub(super) candidate: Option<Success>,
    pub(super) control: Option<Success>,
    pub(super) diagnosis: Option<Diagnosis>,
    pub(super) rollback: Option<Rollback>,
    pub(super) recovered: Option<Success>,
    pub(super) devices_refused: usize,
    pub(super) refused_devices_linked: usize,
    pub(super) links_completed: u64,
    pub(super) sessions_before_rollout: usize,
    pub(super) sessions_validated: usize,
    pub(super) sessions_lost: Option<usize>,
}

/// The last line of `--output json`.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    ok: bool,
    #[serde(flatten)]
    figures: Figures,
    operations: u64,
    violations: Vec<Violation>,
    steps: Vec<Step>,
    /// The history's path, if the file is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
}

impl Outcome {
    pub(super) fn new(
        figures: Figures,
        report: Report,
        steps: Vec<Step>,
        history: Option<&Path>,
        error: Option<String>,
    ) -> Self {
        let found = || format!("the checkers found {} violations", report.violations.len());
        let error = error.or_else(|| (!report.is_clean()).then(found));
        let history = history.map(|path| path.display().to_string());
        let Report { operations, violations, .. } = report;
        Self { ok: error.is_none(), figures, operations, violations, steps, history, error }
    }

    pub(super) fn table(&self) -> String {
        fn shown(figure: Option<impl ToString>) -> String {
            figure.map_or_else(|| "not reached".to_owned(), |figure| figure.to_string())
        }
        let figures = &self.figures;
        let cause = figures.diagnosis.as_ref().map(|diagnosis| format!("ROLLOUT of policy {}", diagnosis.subject));
        let rollback = figures.rollback.as_ref().map(|rollback| format!("after {}", format_ms(rollback.after_ms)));
        let lost = figures.sessions_lost.map(|lost| format!("{lost} of {}", figures.sessions_validated));
        let titles: Vec<_> = figures.symptoms.iter().map(|it| format!("  {}", it.anomaly.outcome.title())).collect();
        let symptoms = titles.iter().zip(&figures.symptoms).map(|(title, it)| {
            let noticed = format_ms(it.noticed_after_ms);
            let ended = format_ms(it.ended_after_ms);
            (title.as_str(), format!("{}: noticed after {noticed}, ended {ended} after the fix", it.anomaly.group()))
        });
        let mut rows: Vec<_> = symptoms.collect();
        rows.extend([
            ("  link success before the rollout", shown(figures.normal)),
            ("  with the bad policy", shown(figures.candidate)),
            ("  in its control", shown(figures.control)),
            ("  after the rollback", shown(figures.recovered)),
            ("  diagnosis", shown(cause)),
            ("  automatic rollback", shown(rollback)),
            ("  sessions lost", shown(lost)),
            ("  invariant violations", format!("{} in {} recorded operations", self.violations.len(), self.operations)),
        ]);
        rows.extend(self.history.clone().map(|path| ("  history", path)));
        let mut text = format!("\nResults:\n{}", fields(&rows));
        for violation in &self.violations {
            text += &format!("  VIOLATION {}: {} (events {:?})\n", violation.checker, violation.text, violation.events);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_step_is_not_reported_as_zero_sessions_lost() {
        let error = Some("waited 240 s for the rollback".to_owned());
        let outcome = Outcome::new(Figures::default(), kindred_check::check_history(&[]), Vec::new(), None, error);
        let json = serde_json::json!(outcome);
        assert!(json["ok"] == false && json["sessions_lost"].is_null(), "{json}");
        assert!(outcome.table().lines().any(|line| line.contains("sessions lost") && line.ends_with("not reached")));
    }
}
