//! Judges a stage by all of its outcomes.

use super::{CANDIDATE_FAILURES_MIN, Counts, TrialCounts, evaluate};
use crate::funnel::{ReasonCount, Segment};
use crate::outcome::{Outcome, sum};
use crate::snapshot::Stage;
use crate::sources::to_set_aside;

/// Largest share of a stage's devices, and of those on any one platform, that its policy may refuse for an expected
/// reason.
pub const REFUSED_SHARE_MAX: f64 = 0.5;
/// A weighted mean of e-values is an e-value, so the outcomes share one error bound.
const WEIGHTS: [(Outcome, f64); 7] = [
    (Outcome::LinkFailed, 0.6),
    (Outcome::ScanUnfinished, 0.15),
    (Outcome::Denied, 0.15),
    (Outcome::HandoffNotBegun, 0.025),
    (Outcome::HandoffStalled, 0.025),
    (Outcome::HandoffFailed, 0.025),
    (Outcome::HandoffSkipped, 0.025),
];
/// Standard errors by which the refused share must exceed its limit, because it is tested every second.
const REFUSED_Z_MIN: f64 = 3.0;

pub struct StagePlan<'a> {
    pub percent: u32,
    /// The number of stages in the rollout.
    pub stages: u32,
    pub expected_reasons: &'a [String],
    /// Whether the stage selects old app versions, which its policy may be meant to refuse altogether.
    pub selects_old_versions: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Breach {
    /// The candidate has this outcome more often than the control.
    Harm(Outcome),
    /// The policy refuses more than [`REFUSED_SHARE_MAX`] of its devices.
    Refusals,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Assessment {
    /// Failed links first. Expected refusals are left out of both counts, or they would dilute the others.
    pub outcomes: [(Outcome, Counts); WEIGHTS.len()],
    pub expected_refusals: u64,
    pub refused_share: f64,
    pub e_value: f64,
    pub threshold: f64,
    pub breach: Option<Breach>,
}

/// The figures are those of all users. The verdict leaves out the busiest account or address, in both arms alike.
pub fn assess(trial: &TrialCounts, plan: &StagePlan<'_>) -> Assessment {
    let arms = [&trial.candidate.counts, &trial.control.counts];
    let is_expected = |reason: &ReasonCount| plan.expected_reasons.contains(&reason.reason);
    // Users who give up are never expected.
    let is_excused = |outcome, reason: &ReasonCount| outcome == Outcome::LinkFailed && is_expected(reason);
    let mut link_sources = trial.candidate.link_sources.clone();
    link_sources.add(&trial.control.link_sources);
    let busiest = |outcome: Outcome, expected: bool| {
        let reasons = arms.iter().flat_map(|arm| outcome.reasons(arm)).filter(|it| is_excused(outcome, it) == expected);
        to_set_aside(reasons.map(|reason| &reason.sources), sum(arms.map(|arm| arm.linked)), &link_sources)
    };
    let compare = |outcome: Outcome, set_aside: Option<u32>| {
        let [(candidate_failures, candidate_attempts), (control_failures, control_attempts)] = arms.map(|arm| {
            let failures = count(outcome.reasons(arm).filter(|reason| !is_excused(outcome, reason)), set_aside);
            (failures, (outcome.total(arm) - outcome.count(arm)).saturating_add(failures))
        });
        Counts { candidate_attempts, candidate_failures, control_attempts, control_failures }
    };
    let tests = WEIGHTS.map(|(outcome, weight)| {
        let counts = compare(outcome, busiest(outcome, false));
        (outcome, counts, weight * evaluate(counts, plan.percent, plan.stages).e_value)
    });
    let e_value: f64 = tests.iter().map(|test| test.2).sum();
    let threshold = evaluate(Counts::default(), plan.percent, plan.stages).threshold;
    let strongest = tests.iter().max_by(|a, b| a.2.total_cmp(&b.2));
    let harm = strongest.filter(|test| e_value >= threshold && test.1.candidate_failures >= CANDIDATE_FAILURES_MIN);

    let (expected_refusals, devices) = refusals(arms[0], is_expected, None);
    let set_aside = busiest(Outcome::LinkFailed, true);
    let no_control = Segment::default();
    let by_platform = trial.candidate.platforms.iter();
    let by_platform = by_platform.map(|(name, it)| [it, trial.control.platforms.get(name).unwrap_or(&no_control)]);
    let busiest_links = link_sources.0.values().copied().max().unwrap_or_default();
    let refuses_most = !plan.selects_old_versions
        && by_platform.chain([arms]).any(|arms| {
            let links = arms.map(|arm| arm.linked);
            is_most(refusals(arms[0], is_expected, set_aside), links, busiest_links, plan.percent)
        });
    Assessment {
        outcomes: WEIGHTS.map(|(outcome, _)| (outcome, compare(outcome, None))),
        expected_refusals,
        refused_share: expected_refusals as f64 / devices.max(1) as f64,
        e_value,
        threshold,
        breach: harm.map(|test| Breach::Harm(test.0)).or(refuses_most.then_some(Breach::Refusals)),
    }
}

/// Whether the candidate refuses more than the limit. `links` are those of the candidate and of the control.
fn is_most((refused, devices): (u64, u64), links: [u64; 2], busiest_links: u64, percent: u32) -> bool {
    let exceeds = |count: u64, of: u64, share: f64| {
        count as f64 > share * of as f64 + REFUSED_Z_MIN * (of as f64 * share * (1.0 - share)).sqrt()
    };
    let share = f64::from(percent) / 100.0;
    // The control's share of the links if the candidate is just at the limit.
    let control_share = (1.0 - share) / (1.0 - share * REFUSED_SHARE_MAX);
    // A device that is refused one method may link with the other.
    let has_few_links = links[1] as f64 >= control_share * sum(links) as f64;
    // Anyone can dilute the refusals with tickets, but a link needs an account.
    let others = links[1].saturating_sub(busiest_links);
    let lacks_links = exceeds(others, others.saturating_add(links[0]), control_share);
    refused >= CANDIDATE_FAILURES_MIN && has_few_links && (exceeds(refused, devices, REFUSED_SHARE_MAX) || lacks_links)
}

fn count<'a>(reasons: impl Iterator<Item = &'a ReasonCount>, set_aside: Option<u32>) -> u64 {
    sum(reasons.map(|reason| reason.count.saturating_sub(reason.sources.count(set_aside))))
}

/// The expected refusals, and the devices that could have had one. Most tickets are never scanned, so refusals before
/// and after the scan have different denominators, and the step with more of them decides.
fn refusals(arm: &Segment, is_expected: impl Fn(&ReasonCount) -> bool, set_aside: Option<u32>) -> (u64, u64) {
    let at = |is_opening: bool| {
        let reasons = Outcome::LinkFailed.reasons(arm).filter(|reason| is_expected(reason));
        count(reasons.filter(|reason| (reason.stage == Stage::Open) == is_opening), set_aside)
    };
    let early = at(true);
    let late = at(false);
    let refused = early.saturating_add(late);
    (refused, refused.saturating_add(if early >= late { arm.opened.saturating_sub(late) } else { arm.linked }))
}
