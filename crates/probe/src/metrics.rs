//! The probe's metrics.

use kindred_telemetry::server::Row;
use metrics::{counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram};

use super::report::{Report, Step};

const ROUNDS: &str = "kindred_probe_rounds_total";
const FAILURES: &str = "kindred_probe_failures_total";
const CONSECUTIVE_FAILURES: &str = "kindred_probe_consecutive_failures";
const STEP_SECONDS: &str = "kindred_probe_step_seconds";

pub const ALL: &[Row] = &[
    (ROUNDS, "counter", "", "Finished rounds"),
    (FAILURES, "counter", "step: sign_in, link, history, call, api, unlink", "Failed rounds, by the step that failed"),
    (CONSECUTIVE_FAILURES, "gauge", "", "Rounds that have failed since the last one that passed"),
    (STEP_SECONDS, "histogram", "step", "Duration of the steps that passed"),
];

pub(super) fn describe() {
    for (name, kind, _, help) in ALL {
        match *kind {
            "counter" => describe_counter!(*name, *help),
            "histogram" => describe_histogram!(*name, *help),
            _ => describe_gauge!(*name, *help),
        }
    }
    // Alerts on an increase need an initial zero sample.
    counter!(ROUNDS).increment(0);
    for step in Step::ALL {
        counter!(FAILURES, "step" => step.name()).increment(0);
    }
}

pub(super) fn record(report: &Report, consecutive_failures: u32) {
    counter!(ROUNDS).increment(1);
    gauge!(CONSECUTIVE_FAILURES).set(f64::from(consecutive_failures));
    for result in &report.steps {
        match result.ok {
            true => histogram!(STEP_SECONDS, "step" => result.step.name()).record(result.duration_ms as f64 / 1_000.0),
            false => counter!(FAILURES, "step" => result.step.name()).increment(1),
        }
    }
}
