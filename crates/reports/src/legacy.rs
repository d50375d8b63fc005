//! What remains only for stored data: the health history and saved snapshots of release 0.3.0, which have no steps.

use kindred_health::outcome::sum;
use kindred_health::snapshot::Interval;
use kindred_health::steps::Step;

use crate::health::series::Tally;

/// What the funnel of such a snapshot says about a step.
pub(crate) fn tally(interval: &Interval, step: Step) -> Tally {
    match step {
        Step::Link => Tally { succeeded: interval.linked, lost: sum([interval.failed, interval.unfinished]) },
        Step::History => Tally { succeeded: interval.history_complete, lost: interval.history_failed },
        _ => Tally::default(),
    }
}
