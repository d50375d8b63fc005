//! The Prometheus metrics of pairings, which follow from the steps.

use std::collections::BTreeMap;

use ::metrics::{Counter, Histogram, Label};
use kindred_health::funnel::{Ending, timed_stage};
use kindred_health::snapshot::Stage;
use kindred_health::steps::labels::{COHORT, PLATFORM, REGION, common_platform};
use kindred_health::steps::{Labels, Step, StepResult};

use crate::metrics;

/// Keeps the series that every pairing updates, because the registry would hash all their labels each time.
#[derive(Default)]
pub(super) struct Exporter {
    /// By step, and by region, platform and cohort.
    steps: BTreeMap<(Step, [String; 3]), Counter>,
    latencies: BTreeMap<Stage, Histogram>,
}

impl Exporter {
    /// Updates the metrics. App versions are left out, because a series that a client invents would never go away.
    pub(super) fn export(&mut self, labels: &Labels, step: Step, result: StepResult) {
        let Some(stage) = step.stage() else { return };
        if let (StepResult::Succeeded(Some(ms)) | StepResult::Took(ms), Some(stage)) = (result, timed_stage(step)) {
            let register = || ::metrics::histogram!(metrics::PAIRING_STAGE_SECONDS, "stage" => stage_name(stage));
            self.latencies.entry(stage).or_insert_with(register).record(metrics::seconds(ms));
        }
        let segment = || {
            let platform = common_platform(labels.get(PLATFORM).unwrap_or_default());
            [labels.get(REGION).unwrap_or_default(), platform, labels.get(COHORT).unwrap_or("none")].map(str::to_owned)
        };
        let with_segment = |own: Vec<Label>| {
            let segment = [REGION, PLATFORM, COHORT].into_iter().zip(segment());
            Vec::from_iter(own.into_iter().chain(segment.map(|(name, value)| Label::new(name, value))))
        };
        match (result, step_name(step)) {
            (StepResult::Succeeded(_), Some(name)) => {
                let register =
                    || ::metrics::counter!(metrics::PAIRING_STEPS, with_segment(vec![Label::new("step", name)]));
                self.steps.entry((step, segment())).or_insert_with(register).increment(1);
            }
            (StepResult::Lost(reason), _) => {
                let cause = vec![Label::new("stage", stage_name(stage)), Label::new("reason", reason.name())];
                let (name, labels) = match Ending::of(step, reason.is_declined()) {
                    Ending::Failed => (metrics::PAIRING_FAILURES, with_segment(cause)),
                    Ending::Unfinished => (metrics::PAIRING_UNFINISHED, with_segment(cause)),
                    Ending::Declined => (metrics::PAIRING_DECLINED, cause),
                };
                ::metrics::counter!(name, labels).increment(1);
            }
            _ => {}
        }
    }
}

fn step_name(step: Step) -> Option<&'static str> {
    Some(match step {
        Step::Open => "opened",
        Step::Scan => "scanned",
        Step::Approve => "approved",
        Step::Link => "linked",
        Step::HistoryStart => "history_begun",
        Step::History => "history_complete",
        _ => return None,
    })
}

fn stage_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Unknown => "unknown",
        Stage::Open => "open",
        Stage::Scan => "scan",
        Stage::Approve => "approve",
        Stage::Link => "link",
        Stage::History => "history",
        Stage::Session => "session",
    }
}
