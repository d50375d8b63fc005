//! Picks the fault that affects one client, or finds that the client's groups are healthy.

use super::regression::{Fault, Regression};
use super::sample::{Group, Sample, Tally};
use super::{ATTEMPTS_MIN, Evidence, GROUP_ATTEMPTS_MIN, GROUP_FAILURES_MIN, Report};

/// The smallest effect that counts as a fault, however significant a smaller one is.
const EFFECT_MIN: f64 = 0.05;
/// The baseline failure rate from which the whole service is faulty.
const SERVICE_RATE_MIN: f64 = 0.10;
/// A group that fails more often than this is not healthy, even if no fault is established.
const HEALTHY_RATE_MAX: f64 = 0.15;
/// Fewest failures that put a group's health in doubt.
const SUSPICIOUS_FAILURES_MIN: u64 = 3;
/// Another cause is not ruled out if it scores less than this much lower.
const RIVAL_MARGIN: f64 = 2.0;
/// Fewest failures with which a cause is named although another is not ruled out.
const CONTESTED_FAILURES_MIN: u64 = 20;
/// Added to each share of the client's error, because a client and the server may see one failure differently.
const ERROR_SMOOTHING: f64 = 0.05;

/// What the sample says about one client.
#[derive(Clone, Copy, Debug)]
pub(super) enum Finding<'a> {
    Fault {
        group: Group<'a>,
        tally: Tally,
        rival: Option<Group<'a>>,
    },
    Healthy,
    /// One of the client's groups has too few attempts, or failures that no fault explains.
    Inconclusive,
}

pub(super) struct Analysis<'a> {
    pub sample: Sample<'a>,
    regression: Regression<'a>,
    client: Group<'a>,
}

impl<'a> Analysis<'a> {
    pub fn new(sample: Sample<'a>, report: &'a Report) -> Self {
        Self { regression: Regression::new(&sample), client: sample.locate(report), sample }
    }

    pub fn finding(&self) -> Finding<'a> {
        if self.sample.tally(|_| true).attempts < ATTEMPTS_MIN {
            return Finding::Inconclusive;
        }
        let Some(group) = self.likeliest_fault() else {
            return if self.is_healthy() { Finding::Healthy } else { Finding::Inconclusive };
        };
        let tally = self.sample.tally(|key| group.contains(key));
        let rival = self.regression.rival(&group).filter(|(_, margin)| *margin < RIVAL_MARGIN).map(|(rival, _)| rival);
        let is_contested = rival.is_some() && tally.failures < CONTESTED_FAILURES_MIN;
        let is_small = tally.attempts < GROUP_ATTEMPTS_MIN && tally.failures < GROUP_FAILURES_MIN;
        if group.is_placeholder() || is_small || is_contested {
            return Finding::Inconclusive;
        }
        Finding::Fault { group, tally, rival }
    }

    fn faults(&self) -> impl Iterator<Item = Fault<'a>> + '_ {
        self.regression.faults().filter(|fault| fault.effect >= EFFECT_MIN)
    }

    fn is_unaffected(&self, key: &Group<'_>) -> bool {
        !self.faults().any(|fault| fault.group.contains(key))
    }

    /// The probability that the client is in `group`. It is 0 or 1 unless the report leaves a dimension open.
    fn exposure(&self, group: &Group<'_>) -> f64 {
        if group.contains(&self.client) {
            return 1.0;
        }
        let peers = self.sample.tally(|key| self.client.contains(key));
        let exposed = self.sample.tally(|key| self.client.contains(key) && group.contains(key));
        exposed.attempts as f64 / peers.attempts.max(1) as f64
    }

    /// The fault most likely to have given this client its error, by Bayes' rule.
    fn likeliest_fault(&self) -> Option<Group<'a>> {
        let weigh = |rate: f64, tally: Tally| rate * (tally.same_error_share() + ERROR_SMOOTHING);
        let baseline = self.regression.baseline();
        let background = weigh(baseline, self.sample.tally(|key| self.is_unaffected(key)));
        let faults = self.faults().filter_map(|Fault { group, effect }| {
            let exposure = self.exposure(&group);
            let weight = weigh(exposure * effect, self.sample.tally(|key| group.contains(key)));
            (exposure >= 1.0 || weight > background).then_some((group, weight))
        });
        let service = (baseline >= SERVICE_RATE_MIN).then_some((Group::default(), background));
        faults.chain(service).max_by(|a, b| a.1.total_cmp(&b.1)).map(|(group, _)| group)
    }

    /// The whole service, and the client's group in each dimension that its report gives.
    fn client_groups(&self) -> Vec<Group<'a>> {
        let (Group { region, platform, version, policy, .. }, all) = (self.client, Group::default());
        let policy = policy.filter(|_| self.sample.cells.iter().any(|cell| cell.key.policy == policy));
        let groups =
            [Group { region, ..all }, Group { platform, ..all }, Group { version, ..all }, Group { policy, ..all }];
        groups.into_iter().filter(|group| *group != all).chain([all]).collect()
    }

    /// Whether the client's groups have enough attempts and few failures, leaving out other clients' faults.
    fn is_healthy(&self) -> bool {
        let tally = |group: &Group<'_>| self.sample.tally(|key| group.contains(key) && self.is_unaffected(key));
        let is_suspicious =
            |tally: Tally| tally.failures >= SUSPICIOUS_FAILURES_MIN && tally.failure_rate() > HEALTHY_RATE_MAX;
        let mut tallies = self.client_groups().into_iter().map(|group| tally(&group));
        tallies.all(|tally| tally.attempts >= GROUP_ATTEMPTS_MIN && !is_suspicious(tally))
    }

    /// The figures of the faulty group and its rival, then of the client's other groups.
    pub fn evidence(&self, finding: &Finding<'a>) -> Vec<Evidence> {
        let mut groups: Vec<_> = match *finding {
            Finding::Fault { group, rival, .. } => [group].into_iter().chain(rival).collect(),
            Finding::Healthy | Finding::Inconclusive => Vec::new(),
        };
        for group in self.client_groups() {
            if groups.iter().all(|listed| listed.cause() != group.cause()) {
                groups.push(group);
            }
        }
        groups.iter().map(|group| self.figures(group)).collect()
    }

    fn figures(&self, group: &Group<'a>) -> Evidence {
        let inside = self.sample.tally(|key| group.contains(key));
        let outside = self.sample.tally(|key| !group.contains(key));
        let (dimension, value) = group.label();
        Evidence {
            dimension: dimension.to_owned(),
            value,
            attempts: inside.attempts,
            failures: inside.failures,
            other_attempts: outside.attempts,
            other_failures: outside.failures,
            score: libm::round(self.regression.gain(group) * 10.0) / 10.0,
        }
    }
}
