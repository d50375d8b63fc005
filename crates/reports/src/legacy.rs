//! What remains only for stored data: the health history and saved snapshots of release 0.3.0, which have no steps.

use kindred_health::outcome::sum;
use kindred_health::snapshot::Interval;
use kindred_health::steps::Step;

/// The successes and losses that the funnel of such a snapshot has for a step.
pub(crate) fn tally(interval: &Interval, step: Step) -> (u64, u64) {
    match step {
        Step::Link => (interval.linked, sum([interval.failed, interval.unfinished])),
        Step::History => (interval.history_complete, interval.history_failed),
        _ => (0, 0),
    }
}
