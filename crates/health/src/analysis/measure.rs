//! The rates that are compared. Every step has the same ones, so a new reason for a loss needs no code here.

use std::collections::BTreeSet;

use crate::latency;
use crate::outcome::Outcome;
use crate::steps::{GatewayRefusal, Loss, LossReason, Step, StepCount};

/// The reason of a [`Kind::Slow`] anomaly.
pub(crate) const SLOW: &str = "SLOW";
/// The reason of a [`Kind::Reported`] anomaly.
pub(crate) const REPORTED: &str = "USER_REPORTS";
/// Most reasons of one step that are compared one by one.
const REASONS_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The losses for one reason. Frequent harmless ones would hide them in the total.
    Reason(String),
    Lost,
    /// The successes that took longer than this bucket of their histogram.
    Slow(usize),
    Reported,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Measure {
    pub step: Step,
    pub kind: Kind,
}

impl Measure {
    /// The measures of a step that has these counts `now`, and had those in the `past`. The most specific come first.
    pub(crate) fn of_step<'a>(
        step: Step,
        now: impl Iterator<Item = &'a StepCount> + Clone,
        past: impl Iterator<Item = &'a StepCount>,
    ) -> impl Iterator<Item = Self> {
        let reasons: BTreeSet<_> = now.clone().flat_map(|count| &count.losses).map(|loss| &loss.reason).collect();
        let separate = if reasons.len() > 1 { REASONS_MAX } else { 0 };
        let reported = now.clone().any(|count| !count.reports.is_empty()).then_some(Kind::Reported);
        let slow = slow(step, &durations(now), &durations(past));
        let reasons = reasons.into_iter().take(separate).cloned().map(Kind::Reason);
        reasons.chain([Kind::Lost]).chain(slow).chain(reported).map(move |kind| Self { step, kind })
    }

    pub(crate) fn is_of_losses(&self) -> bool {
        matches!(self.kind, Kind::Lost | Kind::Reason(_))
    }

    /// The list that the measure's failures are in.
    pub(crate) fn list<'a>(&self, count: &'a StepCount) -> &'a [Loss] {
        match self.kind {
            Kind::Lost | Kind::Reason(_) => &count.losses,
            Kind::Reported => &count.reports,
            Kind::Slow(_) => &[],
        }
    }

    pub(crate) fn selects(&self, loss: &Loss) -> bool {
        !matches!(&self.kind, Kind::Reason(reason) if *reason != loss.reason)
    }

    /// The highest rate that needs no explanation in a cluster without a past.
    pub(crate) fn normal_rate_max(&self, reason: &str) -> f64 {
        match (&self.kind, self.step.outcome(reason)) {
            (Kind::Slow(_), _) => 0.3,
            (Kind::Reported, _) => 0.2,
            _ if reason == LossReason::TooSlow.name() => 0.2,
            _ if GatewayRefusal::from_name(reason).is_some() => 0.1,
            (_, Outcome::LinkFailed) if crate::diagnosis::is_users_error(reason) => 0.1,
            (_, Outcome::RenewalRefused | Outcome::Other) => 0.1,
            (_, outcome) => outcome.normal_rate_max(),
        }
    }
}

fn durations<'a>(counts: impl Iterator<Item = &'a StepCount>) -> Vec<u64> {
    let mut sum = Vec::new();
    counts.for_each(|count| latency::add(&mut sum, &count.durations));
    sum
}

/// A success is slow if it takes several times as long as usual, and so long that a user notices.
fn slow(step: Step, now: &[u64], past: &[u64]) -> Option<Kind> {
    let noticeable_ms = match step {
        // Its duration is that of the whole pairing.
        Step::Link => return None,
        Step::Scan => 30_000,
        Step::Answer | Step::History => 8_000,
        _ => 2_000,
    };
    // Without a past, the quickest quarter shows what is possible.
    let usual_ms = latency::quantile_ms(past, 0.75).or_else(|| latency::quantile_ms(now, 0.25)?.checked_mul(2))?;
    let bucket = latency::bucket(usual_ms.saturating_mul(3).max(noticeable_ms));
    now.iter().skip(bucket + 1).any(|count| *count > 0).then_some(Kind::Slow(bucket))
}
