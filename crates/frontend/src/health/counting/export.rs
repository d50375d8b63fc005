//! The Prometheus metrics that mirror the funnel.

use std::collections::BTreeMap;

use ::metrics::{Counter, Histogram, Label};
use kindred_health::recorder::{Observation, SegmentKey, common_platform};
use kindred_health::snapshot::{Cohort, Stage};

use crate::metrics;

/// Keeps the series that every pairing updates, because the registry would hash all their labels each time.
#[derive(Default)]
pub(super) struct Exporter {
    /// By region, and by step, platform and cohort.
    steps: BTreeMap<(String, [&'static str; 3]), Counter>,
    latencies: BTreeMap<Stage, Histogram>,
}

impl Exporter {
    /// Updates the metrics. App versions are left out, because a series that a client invents would never go away.
    pub(super) fn export(&mut self, key: &SegmentKey, observation: Observation) {
        let cause = |stage: Stage, reason: &'static str| {
            vec![Label::new("stage", stage_name(stage)), Label::new("reason", reason)]
        };
        let (name, labels) = match observation {
            Observation::Opened => return self.count_step(key, "opened"),
            Observation::OpenedByCode | Observation::ScanDue | Observation::Step(..) => return,
            Observation::Scanned => return self.count_step(key, "scanned"),
            Observation::Approved => return self.count_step(key, "approved"),
            Observation::Linked => return self.count_step(key, "linked"),
            Observation::HistoryBegun => return self.count_step(key, "history_begun"),
            Observation::HistoryComplete => return self.count_step(key, "history_complete"),
            Observation::Failed(stage, reason) => (metrics::PAIRING_FAILURES, with_segment(cause(stage, reason), key)),
            Observation::Unfinished(stage, reason) => {
                (metrics::PAIRING_UNFINISHED, with_segment(cause(stage, reason), key))
            }
            Observation::Declined(stage, reason) => (metrics::PAIRING_DECLINED, cause(stage, reason)),
            Observation::Latency { stage, ms } => {
                let register = || ::metrics::histogram!(metrics::PAIRING_STAGE_SECONDS, "stage" => stage_name(stage));
                return self.latencies.entry(stage).or_insert_with(register).record(metrics::seconds(ms));
            }
        };
        ::metrics::counter!(name, labels).increment(1);
    }

    fn count_step(&mut self, key: &SegmentKey, step: &'static str) {
        let series = (key.region().to_owned(), [step, common_platform(key.platform()), cohort_name(key.cohort())]);
        let register = || {
            let labels = with_segment(vec![Label::new("step", step)], key);
            ::metrics::counter!(metrics::PAIRING_STEPS, labels)
        };
        self.steps.entry(series).or_insert_with(register).increment(1);
    }
}

fn with_segment(mut labels: Vec<Label>, key: &SegmentKey) -> Vec<Label> {
    labels.push(Label::new("region", key.region().to_owned()));
    labels.push(Label::new("platform", common_platform(key.platform())));
    labels.push(Label::new("cohort", cohort_name(key.cohort())));
    labels
}

fn cohort_name(cohort: Cohort) -> &'static str {
    match cohort {
        Cohort::None => "none",
        Cohort::Candidate => "candidate",
        Cohort::Control => "control",
    }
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
