//! Fits a model of faults to each measure of a snapshot. [`crate::anomalies`] and [`crate::diagnosis`] read the same
//! models, so the public status and a user's diagnosis rest on the same evidence.

pub(crate) mod group;
pub(crate) mod measure;
pub(crate) mod regression;
pub(crate) mod sample;
pub(crate) mod weights;

use std::sync::OnceLock;

use self::group::{Group, Names, POLICY};
use self::measure::Measure;
use self::regression::{Excess, Regression};
use self::sample::{Sample, Suspect};
use self::weights::Weights;
use crate::outcome::sum;
use crate::snapshot::Snapshot;
use crate::steps::{GatewayRefusal, Journey, Loss, Step, StepCount, UserGroup, labels};

/// Most groups of users that are analysed. Those with the fewest attempts are left out.
pub const CELLS_MAX: usize = 2048;
/// The dimension of the whole service.
pub(crate) const ALL: &str = "all";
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
/// The preference for the gateway that refuses, as a log-likelihood.
const LIKELY_BONUS: f64 = 3.0;

/// A source with this many failures, and this share of all attempts, is so much of the service that it is not ignored.
const DOMINANT_FAILURES_MIN: f64 = 8.0;
const DOMINANT_SHARE: f64 = 1.0 / 3.0;

/// A snapshot and its models, which are fitted on first use.
pub struct Analysis {
    pub snapshot: Snapshot,
    pub(crate) names: Names,
    /// The key of each of the snapshot's groups, of its baseline's groups and of its baseline's label totals.
    keys: [Vec<Group>; 3],
    models: Vec<(Measure, OnceLock<Model>)>,
}

pub(crate) struct Model {
    pub measure: Measure,
    /// See [`Measure::normal_rate_max`].
    pub normal_rate_max: f64,
    /// The users for whom each one in the sample stands.
    pub scale: f64,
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
        let names = Names::new(&snapshot.groups);
        let lists = [&snapshot.groups, &snapshot.baseline.groups, &snapshot.baseline.label_totals];
        let keys = lists.map(|groups| groups.iter().map(|group| names.key(&group.labels)).collect());
        let measures = Journey::ALL.into_iter().flat_map(Journey::steps).flat_map(|step| {
            let [now, past, _] = lists.map(|groups| groups.iter().filter_map(|group| group.step(*step)));
            Measure::of_step(*step, now, past)
        });
        let models = measures.map(|measure| (measure, OnceLock::new())).collect();
        Self { snapshot, names, keys, models }
    }

    /// The models of the selected measures, without the failures of the busiest address.
    pub(crate) fn models(&self, selects: impl Fn(&Measure) -> bool) -> impl Iterator<Item = &Model> {
        let selected = self.models.iter().filter(move |(measure, _)| selects(measure));
        selected.map(|(measure, model)| model.get_or_init(|| self.best_fit(measure)))
    }

    pub(crate) fn rows(&self, step: Step) -> impl Iterator<Item = (Group, &StepCount)> + Clone {
        rows(&self.keys[0], &self.snapshot.groups, step)
    }

    /// The measure's losses among the users in `group`.
    pub(crate) fn losses<'a>(&'a self, measure: &'a Measure, group: Group) -> impl Iterator<Item = &'a Loss> + Clone {
        let counts = self.rows(measure.step).filter(move |(key, _)| group.contains(key));
        counts.flat_map(|(_, count)| measure.list(count)).filter(|loss| measure.selects(loss))
    }

    pub(crate) fn weights<'a>(&self, losses: impl Iterator<Item = &'a Loss> + Clone) -> Weights {
        Weights::new(losses, self.links(), &self.snapshot.link_sources)
    }

    pub(crate) fn weights_of(&self, measure: &Measure) -> Weights {
        self.weights(self.rows(measure.step).flat_map(|(_, count)| measure.list(count)))
    }

    pub(crate) fn links(&self) -> u64 {
        self.snapshot.succeeded(Step::Link)
    }

    /// If only a sample of the users have details, that sample is used only where a detail explains a fault.
    fn best_fit(&self, measure: &Measure) -> Model {
        let weights = self.weights_of(measure);
        let rows = self.rows(measure.step);
        let detailed = rows.clone().filter(|(key, _)| key.has_details());
        if detailed.clone().next().is_some() {
            let model = self.fit(measure, Sample::new(detailed.clone(), measure, &weights), true);
            let is_cause =
                |group: Group| group.has_details() && model.regression.gain(&group) >= crate::anomalies::GAIN_MIN;
            if rows.clone().all(|(key, _)| key.has_details()) || model.regression.faults().any(|it| is_cause(it.group))
            {
                let attempts = |(_, count): (Group, &StepCount)| count.attempts();
                let scale = sum(rows.map(attempts)) as f64 / sum(detailed.map(attempts)).max(1) as f64;
                // After a restart, the users without details are those from before it, and may have had no fault.
                let losses = |is_sampled: bool| {
                    let counts = self.rows(measure.step).filter(|(key, _)| key.has_details() || !is_sampled);
                    sum(counts.map(|(_, count)| count.lost())).max(1) as f64
                };
                return Model { scale: scale.min(losses(false) / losses(true)).max(1.0), ..model };
            }
        }
        self.fit(measure, Sample::new(rows.map(|(key, count)| (key.without_details(), count)), measure, &weights), true)
    }

    /// Without `has_groups`, only the whole service can have a fault.
    pub(crate) fn fit(&self, measure: &Measure, mut sample: Sample, has_groups: bool) -> Model {
        let baseline = &self.snapshot.baseline;
        let past = |keys, groups| Sample::new(rows(keys, groups, measure.step), measure, &Weights::default());
        let usual = past(&self.keys[1], &baseline.groups);
        let before = usual.tally(|_| true);
        let knows_usual = baseline.is_established() && before.attempts >= PAST_ATTEMPTS_MIN;
        let drift = DRIFT + DRIFT_SHARE * before.rate();
        let reasons = sample.reasons(|_| true).map(|(reason, _)| measure.normal_rate_max(reason));
        let normal_rate_max = reasons.reduce(f64::max).unwrap_or_else(|| measure.normal_rate_max(""));
        let normal = if knows_usual {
            sample.learn(&usual, &past(&self.keys[2], &baseline.label_totals));
            drift
        } else if before.attempts >= PAST_ATTEMPTS_MIN {
            let highest = (before.failures + 2.0 * before.failures.sqrt() + 3.0) / before.attempts;
            normal_rate_max.min(highest + drift)
        } else {
            normal_rate_max
        };
        let regression = Regression::new(&sample, if has_groups { self.suspects(&sample) } else { Vec::new() }, normal);
        Model { measure: measure.clone(), normal_rate_max, scale: 1.0, regression, sample, knows_usual }
    }

    fn suspects(&self, sample: &Sample) -> Vec<Suspect> {
        let policies = sample.cells.iter().filter_map(|cell| cell.key.get(POLICY));
        let mut suspects = sample.suspects(policies.min_by_key(|name| self.names.text(*name).parse::<u64>().ok()));
        let reason = sample.top_reason(|_| true);
        let is_by_gateway = GatewayRefusal::from_name(reason).is_some_and(|it| it != GatewayRefusal::NoCredit);
        for suspect in suspects.iter_mut().filter(|suspect| suspect.group.rank() == 1) {
            let (dimension, _) = self.names.label(&suspect.group);
            if is_by_gateway && dimension.ends_with(labels::GATEWAY) {
                suspect.penalty -= LIKELY_BONUS;
            }
        }
        suspects
    }

    /// Whether any of the `shorter` windows shows that the fault in `group` of this one's `model` has ended.
    pub(crate) fn has_ended(&self, model: &Model, group: &Group, shorter: &[&Self]) -> bool {
        let measure = &model.measure;
        let all = model.sample.tally(|_| true);
        let inside = model.sample.tally(|key| group.contains(key));
        let usual = model.excess(group, |_| true).expected * inside.attempts;
        shorter.iter().any(|recent| {
            let same = recent.names.key(&self.names.labels(group));
            let sample = Sample::new(recent.rows(measure.step), measure, &recent.weights_of(measure));
            let now = sample.tally(|key| same.contains(key));
            let mut scale = now.attempts / inside.attempts.max(1.0);
            // A policy that was rolled back has no attempts, and neither has a release that was replaced. Other groups
            // may only have been quiet for a moment. A stall counts once, but its user stays stuck.
            let is_long = recent.snapshot.window_seconds >= 300 && measure.step != Step::History;
            if group.get(POLICY).is_some() || is_long {
                scale = scale.max(sample.tally(|_| true).attempts / all.attempts.max(1.0));
            }
            has_subsided(now.failures + now.set_aside, scale * inside.failures, scale * usual)
        })
    }
}

fn rows<'a>(
    keys: &'a [Group],
    groups: &'a [UserGroup],
    step: Step,
) -> impl Iterator<Item = (Group, &'a StepCount)> + Clone {
    keys.iter().zip(groups).filter_map(move |(key, group)| Some((*key, group.step(step)?)))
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
