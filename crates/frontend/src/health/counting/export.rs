//! The Prometheus metrics that mirror the funnel.

use kindred_health::recorder::{Observation, SegmentKey, common_platform};
use kindred_health::snapshot::{Cohort, Stage};

use crate::metrics;

/// Updates the metrics. App versions are left out, because a series that a client invents would never go away.
pub(super) fn export(key: &SegmentKey, observation: Observation) {
    let segment = |mut labels: Vec<::metrics::Label>| {
        let cohort = match key.cohort() {
            Cohort::None => "none",
            Cohort::Candidate => "candidate",
            Cohort::Control => "control",
        };
        labels.push(::metrics::Label::new("region", key.region().to_owned()));
        labels.push(::metrics::Label::new("platform", common_platform(key.platform())));
        labels.push(::metrics::Label::new("cohort", cohort));
        labels
    };
    let cause = |stage: Stage, reason: &'static str| {
        vec![::metrics::Label::new("stage", stage_name(stage)), ::metrics::Label::new("reason", reason)]
    };
    let step = |step: &'static str| (metrics::PAIRING_STEPS, segment(vec![::metrics::Label::new("step", step)]));
    let (name, labels) = match observation {
        Observation::Opened => step("opened"),
        Observation::OpenedByCode | Observation::ScanDue | Observation::Step(..) => return,
        Observation::Scanned => step("scanned"),
        Observation::Approved => step("approved"),
        Observation::Linked => step("linked"),
        Observation::HistoryBegun => step("history_begun"),
        Observation::HistoryComplete => step("history_complete"),
        Observation::Failed(stage, reason) => (metrics::PAIRING_FAILURES, segment(cause(stage, reason))),
        Observation::Unfinished(stage, reason) => (metrics::PAIRING_UNFINISHED, segment(cause(stage, reason))),
        Observation::Declined(stage, reason) => (metrics::PAIRING_DECLINED, cause(stage, reason)),
        Observation::Latency { stage, ms } => {
            let histogram = ::metrics::histogram!(metrics::PAIRING_STAGE_SECONDS, "stage" => stage_name(stage));
            return histogram.record(metrics::seconds(ms));
        }
    };
    ::metrics::counter!(name, labels).increment(1);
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
