//! Picks the fault that affects one client, or finds that the client's groups are healthy.

use super::{ATTEMPTS_MIN, Cause, Evidence, GROUP_ATTEMPTS_MIN, GROUP_FAILURES_MIN, Report, SAME_ERROR_SHARE_MIN};
use crate::analysis::group::{
    APPROVER_PLATFORM, APPROVER_VERSION, Group, HOME_REGION, Name, Names, PLATFORM, POLICY, REGION, VERSION, cause_of,
};
use crate::analysis::regression::Fault;
use crate::analysis::{Analysis, Model};
use crate::snapshot::Stage;
use crate::steps::Labels;

/// The smallest effect that counts as a fault, however significant a smaller one is.
const EFFECT_MIN: f64 = 0.015;
/// The same for the whole service, above its normal rate.
const SERVICE_EFFECT_MIN: f64 = 0.005;
/// The smallest probability of being in a faulty group that is taken into account.
const EXPOSURE_MIN: f64 = 0.02;
/// Fewest users with which a cause is named.
const FAULT_FAILURES_MIN: f64 = 5.5;
/// Fewest failures that put a group's health in doubt.
const SUSPICIOUS_FAILURES_MIN: f64 = 3.0;
/// The log-likelihood of an excess that does so. It is far from proof, which is not needed to withhold a verdict.
const SUSPICIOUS_GAIN_MIN: f64 = 2.0;
/// The excess over a normal rate at which the service is failing, even if no cause can be named.
const FAILING_EXCESS: f64 = 0.15;
/// Another cause is not ruled out if it scores less than this much lower.
const RIVAL_MARGIN: f64 = 2.0;
/// Fewest failures with which a cause is named although another is not ruled out.
const CONTESTED_FAILURES_MIN: f64 = 20.0;
/// Added to each share of the client's error, because a client and the server may see one failure differently.
const ERROR_SMOOTHING: f64 = 0.05;

/// What one measure's model says about one client.
#[derive(Clone, Copy, Debug)]
pub(super) enum Finding {
    Fault {
        group: Group,
        rival: Option<Group>,
    },
    /// One of the client's groups does measurably worse, but no cause is established.
    Suspicious,
    Healthy,
    /// One of the client's groups has too few attempts.
    Inconclusive,
}

/// One client's view of one measure in one window.
#[derive(Clone, Copy)]
pub(super) struct Attribution<'a> {
    pub analysis: &'a Analysis,
    pub model: &'a Model,
    pub finding: Finding,
    report: &'a Report,
    client: Group,
    labels: &'a Labels,
}

impl<'a> Attribution<'a> {
    pub fn new(analysis: &'a Analysis, model: &'a Model, report: &'a Report, labels: &'a Labels) -> Self {
        let stated = analysis.names.key(labels);
        let client = Group::new(|dimension| {
            let is_listed = |name: Name| model.sample.cells.iter().any(|cell| cell.key.get(dimension) == Some(name));
            let name = stated.get(dimension)?;
            let is_counted = model.sample.cells.iter().any(|cell| cell.key.get(dimension).is_some());
            let is_other = dimension != POLICY && !is_listed(name) && is_listed(Names::OTHER);
            (is_counted || model.sample.cells.is_empty()).then_some(if is_other { Names::OTHER } else { name })
        });
        let this = Self { analysis, model, finding: Finding::Inconclusive, report, client, labels };
        Self { finding: this.find(), ..this }
    }

    fn find(&self) -> Finding {
        let Model { sample, regression, .. } = self.model;
        if sample.tally(|_| true).attempts < ATTEMPTS_MIN as f64 {
            return if self.is_mostly_failing() { Finding::Suspicious } else { Finding::Inconclusive };
        }
        let Some(group) = self.likeliest_fault() else { return self.health() };
        let tally = sample.tally(|key| group.contains(key));
        let rival = regression.rival(&group).filter(|(_, margin)| *margin < RIVAL_MARGIN).map(|(rival, _)| rival);
        let is_contested = rival.is_some() && tally.failures < CONTESTED_FAILURES_MIN;
        let is_small = tally.attempts < GROUP_ATTEMPTS_MIN as f64 && tally.failures < GROUP_FAILURES_MIN as f64 - 0.5;
        // A few unlucky users can seem to have something in common, when there are so many dimensions.
        let is_chance = tally.failures < FAULT_FAILURES_MIN
            || (group.has_details() && regression.gain(&group) < crate::anomalies::GAIN_MIN);
        if group.is_placeholder() || is_small || is_contested || is_chance {
            return Finding::Suspicious;
        }
        Finding::Fault { group, rival }
    }

    /// Whether the whole service does far worse than any healthy one, whatever the cause.
    pub fn is_mostly_failing(&self) -> bool {
        let (failures, attempts) = self.model.sample.tally(|_| true).shown();
        let rate_max = self.model.normal_rate_max + FAILING_EXCESS;
        failures >= GROUP_FAILURES_MIN && failures as f64 >= rate_max * attempts as f64
    }

    fn faults(&self) -> impl Iterator<Item = Fault> + '_ {
        self.model.regression.faults().filter(|fault| fault.effect >= EFFECT_MIN)
    }

    fn is_unaffected(&self, key: &Group) -> bool {
        !self.faults().any(|fault| fault.group.contains(key))
    }

    /// The share of the selected failures that have the client's error.
    pub fn same_error_share(&self, selects: impl Fn(&Group) -> bool) -> f64 {
        let own = self
            .model
            .sample
            .reasons(&selects)
            .find(|(reason, _)| reason.eq_ignore_ascii_case(self.report.error.trim()));
        own.map_or(0.0, |(_, count)| count / self.model.sample.tally(&selects).failures.max(1.0))
    }

    fn is_error_vague(&self) -> bool {
        ["", "TIMEOUT", "TICKET_EXPIRED", "SIGNED_OUT"]
            .iter()
            .any(|it| self.report.error.trim().eq_ignore_ascii_case(it))
    }

    /// The probability that the client is in `group`. It is 0 or 1 unless the report leaves a dimension open.
    fn exposure(&self, group: &Group) -> f64 {
        if group.contains(&self.client) {
            return 1.0;
        }
        // Few users have all of the client's details.
        let like = Group::new(|it| self.client.get(it).filter(|_| !it.is_detail() || group.get(it).is_some()));
        let peers = self.model.sample.tally(|key| like.contains(key));
        let exposed = self.model.sample.tally(|key| like.contains(key) && group.contains(key));
        exposed.attempts / peers.attempts.max(1.0)
    }

    /// The fault most likely to have given this client its error, by Bayes' rule.
    fn likeliest_fault(&self) -> Option<Group> {
        let regression = &self.model.regression;
        let background = self.same_error_share(|key| self.is_unaffected(key)) + ERROR_SMOOTHING;
        let usual = self.model.sample.tally(|key| self.is_unaffected(key)).rate();
        let faults = self.faults().filter_map(|Fault { group, effect }| {
            let exposure = self.exposure(&group);
            let share = self.same_error_share(|key| group.contains(key));
            let weight = exposure * effect * (share + ERROR_SMOOTHING);
            let is_likely = weight > usual * background;
            // A client that only waited, or was signed out, does not know how the server saw its attempt.
            let fits = share >= SAME_ERROR_SHARE_MIN || self.is_error_vague();
            let is_possible = match group.dimension() {
                // A companion cannot know these, and it is not told to look elsewhere for that reason.
                Some(APPROVER_PLATFORM | APPROVER_VERSION | HOME_REGION)
                    if fits && self.report.stage != Stage::Open =>
                {
                    exposure >= EXPOSURE_MIN
                }
                Some(POLICY) => is_likely && fits,
                _ => is_likely,
            };
            (exposure >= 1.0 || is_possible).then_some((group, weight))
        });
        let is_service = regression.service_effect() >= SERVICE_EFFECT_MIN;
        let service = is_service.then_some((Group::default(), regression.shared_rate() * background));
        faults.chain(service).max_by(|a, b| a.1.total_cmp(&b.1)).map(|(group, _)| group)
    }

    /// The client's group in each dimension that its report gives, and the whole service.
    fn client_groups(&self) -> Vec<Group> {
        let has_policy = self.model.sample.cells.iter().any(|cell| cell.key.get(POLICY) == self.client.get(POLICY));
        let dimensions = [REGION, HOME_REGION, PLATFORM, VERSION, APPROVER_PLATFORM, APPROVER_VERSION];
        let groups = dimensions.into_iter().chain(has_policy.then_some(POLICY)).map(|it| self.client.project(&[it]));
        groups.filter(|group| group.rank() > 0).chain([Group::default()]).collect()
    }

    /// Judges the client's groups, leaving out other clients' faults.
    fn health(&self) -> Finding {
        // The client may be in a faulty group of a dimension that its report leaves open.
        let may_explain = |Fault { group, effect }| {
            let exposure = self.exposure(&group);
            exposure * effect >= EFFECT_MIN || (exposure >= EXPOSURE_MIN && self.is_error_vague())
        };
        if self.model.is_dominated() || self.faults().any(may_explain) {
            return Finding::Suspicious;
        }
        let mut finding = Finding::Healthy;
        for group in self.client_groups() {
            let tally = self.model.sample.tally(|key| group.contains(key) && self.is_unaffected(key));
            let excess = self.model.excess(&group, |key| self.is_unaffected(key));
            let is_worse = excess.rate >= EFFECT_MIN.max(excess.expected / 5.0) && excess.gain >= SUSPICIOUS_GAIN_MIN;
            if is_worse && tally.failures >= SUSPICIOUS_FAILURES_MIN {
                return Finding::Suspicious;
            }
            if tally.attempts < GROUP_ATTEMPTS_MIN as f64 {
                finding = Finding::Inconclusive;
            }
        }
        finding
    }

    /// The figures of the faulty group and its rival, then of the client's other groups.
    pub fn evidence(&self) -> Vec<Evidence> {
        let mut groups: Vec<_> = match self.finding {
            Finding::Fault { group, rival } => [group].into_iter().chain(rival).collect(),
            _ => Vec::new(),
        };
        for group in self.client_groups() {
            if groups.iter().all(|listed| listed.dimension() != group.dimension()) {
                groups.push(group);
            }
        }
        groups.iter().map(|group| self.figures(group)).collect()
    }

    fn figures(&self, group: &Group) -> Evidence {
        let (failures, attempts) = self.model.sample.tally(|key| group.contains(key)).shown();
        let (other_failures, other_attempts) = self.model.sample.tally(|key| !group.contains(key)).shown();
        let (dimension, value) = self.analysis.names.label(group);
        let unlisted = group.dimension().filter(|it| group.get(*it) == Some(Names::UNLISTED));
        // The reply is public, so it names no server and none of the app's own labels.
        let value = if cause_of(dimension).0 == Cause::Server { "" } else { value };
        Evidence {
            dimension: dimension.to_owned(),
            value: unlisted.and_then(|_| self.labels.get(dimension)).unwrap_or(value).to_owned(),
            attempts,
            failures,
            other_attempts,
            other_failures,
            score: libm::round(self.model.regression.gain(group) * 10.0) / 10.0,
        }
    }
}
