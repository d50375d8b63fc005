//! Fits a model of faults to each outcome of a snapshot. [`crate::anomalies`] and [`crate::diagnosis`] read the same
//! models, so the public status and a user's diagnosis rest on the same evidence.

pub(crate) mod group;
pub(crate) mod regression;
pub(crate) mod sample;

use std::sync::OnceLock;

use self::group::{Dimension, Group, Names};
use self::regression::{Excess, Regression};
use self::sample::Sample;
use crate::outcome::{Outcome, sum};
use crate::snapshot::Snapshot;
use crate::sources::to_set_aside;

/// Most segments that are analysed. Those with the fewest attempts are left out.
pub const CELLS_MAX: usize = 2048;
/// Most simultaneous faults that are told apart.
pub const FAULTS_MAX: usize = 8;
/// The device that is being linked.
pub const COMPANION: &str = "companion";
/// The device that scans and approves, usually the phone.
pub const APPROVER: &str = "approver";

/// Fewest attempts from which the past says anything.
const PAST_ATTEMPTS_MIN: f64 = 20.0;
/// A healthy rate drifts by this much, plus [`DRIFT_SHARE`] of itself.
const DRIFT: f64 = 0.008;
const DRIFT_SHARE: f64 = 0.15;
/// The log-likelihood with which a shorter window shows that a fault has ended.
const RECOVERY_GAIN_MIN: f64 = 5.0;
/// The share of its excess that may remain when a fault has ended.
const RECOVERY_REST_MAX: f64 = 0.3;
/// The preference for a region that has a shard without a leader, as a log-likelihood.
const LEADERLESS_BONUS: f64 = 3.0;

/// A source with this many failures, and this share of all attempts, is so much of the service that it is not ignored.
const DOMINANT_FAILURES_MIN: f64 = 8.0;
const DOMINANT_SHARE: f64 = 1.0 / 3.0;

/// A snapshot and its models, which are fitted on first use.
pub struct Analysis {
    pub snapshot: Snapshot,
    pub(crate) names: Names,
    models: [OnceLock<Model>; Outcome::OF_PAIRINGS.len()],
}

pub(crate) struct Model {
    pub outcome: Outcome,
    pub sample: Sample,
    pub regression: Regression,
    /// Whether the cells have their usual rates.
    pub knows_usual: bool,
}

impl Model {
    /// Whether the source that was set aside is much of the service.
    pub(crate) fn is_dominated(&self) -> bool {
        let all = self.sample.tally(|_| true);
        all.set_aside >= DOMINANT_FAILURES_MIN.max(DOMINANT_SHARE * (all.attempts + all.set_aside))
    }

    /// Compares the group's cells that `selects` with what they would show without a fault in the group.
    pub(crate) fn excess(&self, group: &Group, selects: impl Fn(&Group) -> bool) -> Excess {
        let cells = self.sample.cells.iter().enumerate();
        let cells = cells.filter(|(_, cell)| group.contains(&cell.key) && selects(&cell.key));
        self.regression.excess_without(group, cells.map(|(index, _)| index))
    }
}

impl Default for Analysis {
    fn default() -> Self {
        Self::new(Snapshot::default())
    }
}

impl Analysis {
    pub fn new(snapshot: Snapshot) -> Self {
        let names = Names::new(snapshot.finest_segments().iter().chain(&snapshot.baseline.segments));
        Self { snapshot, names, models: Default::default() }
    }

    /// The model of one of [`Outcome::OF_PAIRINGS`], without the failures of the busiest account or address.
    pub(crate) fn model(&self, outcome: Outcome) -> &Model {
        self.models[outcome as usize].get_or_init(|| self.fit(outcome, self.busiest(outcome), true))
    }

    pub(crate) fn busiest(&self, outcome: Outcome) -> Option<u32> {
        let reasons = self.snapshot.finest_segments().iter().flat_map(|segment| outcome.reasons(segment));
        to_set_aside(reasons.map(|reason| &reason.sources), self.links(), &self.snapshot.link_sources)
    }

    pub(crate) fn links(&self) -> u64 {
        sum(self.snapshot.finest_segments().iter().map(|segment| segment.linked))
    }

    /// Without `has_groups`, only the whole service can have a fault.
    pub(crate) fn fit(&self, outcome: Outcome, set_aside: Option<u32>, has_groups: bool) -> Model {
        let snapshot = &self.snapshot;
        let names = &self.names;
        let mut sample = Sample::new(names, snapshot.finest_segments(), outcome, set_aside);
        let past_segments = if sample.cells.is_empty() { &[] } else { snapshot.baseline.segments.as_slice() };
        let past = Sample::new(names, past_segments, outcome, None);
        let before = past.tally(|_| true);
        let knows_usual = snapshot.baseline.is_established() && before.attempts >= PAST_ATTEMPTS_MIN;
        let drift = DRIFT + DRIFT_SHARE * before.rate();
        let normal = if knows_usual {
            sample.learn(&past);
            drift
        } else if before.attempts >= PAST_ATTEMPTS_MIN {
            let highest = (before.failures + 2.0 * before.failures.sqrt() + 3.0) / before.attempts;
            outcome.normal_rate_max().min(highest + drift)
        } else {
            outcome.normal_rate_max()
        };
        let mut suspects = if has_groups { sample.suspects() } else { Vec::new() };
        let leaderless: Vec<_> = snapshot.unavailable_regions.iter().map(|name| Some(names.number(name))).collect();
        for suspect in suspects.iter_mut().filter(|suspect| suspect.group.rank() == 1) {
            if [Dimension::Region, Dimension::HomeRegion].iter().any(|it| leaderless.contains(&suspect.group.get(*it)))
            {
                suspect.penalty -= LEADERLESS_BONUS;
            }
        }
        Model { outcome, regression: Regression::new(&sample, suspects, normal), sample, knows_usual }
    }

    /// Whether any of the `shorter` windows shows that the fault in `group` of this one's `model` has ended.
    pub(crate) fn has_ended(&self, model: &Model, group: &Group, shorter: &[&Self]) -> bool {
        let all = model.sample.tally(|_| true);
        let inside = model.sample.tally(|key| group.contains(key));
        let usual = model.excess(group, |_| true).expected * inside.attempts;
        shorter.iter().any(|recent| {
            let same = Group::new(|it| Some(recent.names.number(self.names.text(group.get(it)?))));
            let sample = &recent.model(model.outcome).sample;
            let now = sample.tally(|key| same.contains(key));
            let mut scale = now.attempts / inside.attempts.max(1.0);
            // A policy that was rolled back has no attempts, and neither has a release that was replaced. Other groups
            // may only have been quiet for a moment. A stall counts once, but its user stays stuck.
            let is_long = recent.snapshot.window_seconds >= 300 && model.outcome != Outcome::HandoffStalled;
            if group.get(Dimension::Policy).is_some() || is_long {
                scale = scale.max(sample.tally(|_| true).attempts / all.attempts.max(1.0));
            }
            has_subsided(now.failures, scale * inside.failures, scale * usual)
        })
    }
}

/// Whether `count` is far below what a fault `would_cause`, and near the `usual`.
pub(crate) fn has_subsided(count: f64, would_cause: f64, usual: f64) -> bool {
    count <= usual + RECOVERY_REST_MAX * (would_cause - usual) && poisson_gain(count, would_cause) >= RECOVERY_GAIN_MIN
}

/// The log-likelihood that a count's own mean adds to the `expected` one.
pub(crate) fn poisson_gain(count: f64, expected: f64) -> f64 {
    let log_ratio = if count > 0.0 { libm::log(count / expected.max(1e-9)) } else { 0.0 };
    count * log_ratio - (count - expected)
}
