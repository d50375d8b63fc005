//! Finds the groups in which a step is lost, slow or complained about unusually often.

use std::collections::BTreeMap;

use super::{Finding, GAIN_MIN};
use crate::analysis::group::{
    APPROVER_PLATFORM, APPROVER_VERSION, CANDIDATE, Group, PLATFORM, POLICY, REGION, VERSION,
};
use crate::analysis::measure::{Kind, Measure, REPORTED};
use crate::analysis::regression::SERVICE_PENALTY;
use crate::analysis::sample::Sample;
use crate::analysis::{Analysis, Model, poisson_gain};
use crate::faults::{Difference, Severity};
use crate::outcome::{Outcome, sum};
use crate::snapshot::{Anomaly, Snapshot};
use crate::steps::{GatewayRefusal, Loss, Step};

/// [`GAIN_MIN`] for the whole service, which is one hypothesis.
const SERVICE_GAIN_MIN: f64 = 7.0;
const COUNT_MIN: f64 = 8.0;
/// The least excess over a known usual rate: this, plus [`EXCESS_SHARE`] of that rate.
const EXCESS_MIN: f64 = 0.02;
const EXCESS_SHARE: f64 = 0.15;
/// The least excess without a usual rate. A smaller one may be how the group always behaves.
const UNFAMILIAR_EXCESS_MIN: f64 = 0.15;
/// The reasons with which a policy refuses on purpose.
const POLICY_REFUSALS: [&str; 2] = ["CLIENT_OUTDATED", "CALLER_NOT_ALLOWED"];
/// The share of the service's failures with which a group is named on less than [`GAIN_MIN`].
const NAMED_SHARE_MIN: f64 = 0.75;

pub(super) fn find(window: &Analysis, shorter: &[&Analysis]) -> Vec<Finding> {
    let is_worth_fitting = |measure: &Measure| {
        let losses = sum(window.losses(measure, Group::default()).map(|loss| loss.count));
        // A stall is counted minutes after its link, so a window after the last links holds nothing but stalls.
        let is_tail = measure.step == Step::History && window.links() < losses / 2;
        (losses as f64 >= COUNT_MIN && !is_tail) || matches!(measure.kind, Kind::Slow(_))
    };
    window.models(is_worth_fitting).flat_map(|model| of_model(window, model, shorter)).collect()
}

fn of_model(window: &Analysis, model: &Model, shorter: &[&Analysis]) -> Vec<Finding> {
    let all = Group::default();
    let is_current = |model: &Model, group: &Group, service_gain_min| {
        is_unusual(model, group, if *group == all { service_gain_min } else { GAIN_MIN })
            && !window.has_ended(model, group, shorter)
    };
    let suspects = || model.regression.faults().map(|fault| fault.group);
    let groups: Vec<_> = suspects().chain([all]).filter(|group| is_current(model, group, SERVICE_GAIN_MIN)).collect();
    // If the users outside these groups fail for the same reason, it is one fault, of the whole service.
    let reason = |group| model.sample.top_reason(|key| is_inside(model, group, key));
    let is_shared = groups.len() > 1 && groups.contains(&all) && groups.iter().all(|it| reason(it) == reason(&all));
    if !groups.is_empty() && !is_shared {
        return groups.iter().filter_map(|group| describe(window, model, group)).collect();
    }
    // A fault that is too weak by itself, or that hides behind one address, may still show in the whole service.
    let measure = &model.measure;
    let is_dominated = model.is_dominated() && is_verified(measure, model.sample.top_reason(|_| true));
    if !is_dominated && suspects().all(|group| window.has_ended(model, &group, shorter)) {
        return Vec::new();
    }
    let mut weights = window.weights_of(measure);
    weights.set_aside.take_if(|_| is_dominated);
    let pooled = window.fit(measure, Sample::new(window.rows(measure.step), measure, &weights), false);
    let most = NAMED_SHARE_MIN * pooled.sample.tally(|_| true).failures;
    let named = suspects().find(|group| model.sample.tally(|key| group.contains(key)).failures >= most);
    // Without a past, the expected rate is the highest that is normal, and a group that stands out is further evidence.
    let gain_min = if named.is_some() && !pooled.knows_usual { SERVICE_PENALTY } else { SERVICE_GAIN_MIN };
    if !is_current(&pooled, &all, gain_min) {
        return Vec::new();
    }
    Vec::from_iter(match named {
        Some(group) => describe(window, model, &group),
        None => describe(window, &pooled, &all),
    })
}

/// A fault of the whole service is judged by the users who have no other.
fn is_inside(model: &Model, group: &Group, key: &Group) -> bool {
    match *group == Group::default() {
        true => !model.regression.faults().any(|fault| fault.group.contains(key)),
        false => group.contains(key),
    }
}

fn is_unusual(model: &Model, group: &Group, gain_min: f64) -> bool {
    let is_service = *group == Group::default();
    let is_inside = |key: &Group| is_inside(model, group, key);
    let excess = model.excess(group, is_inside);
    let excess_min = match (model.knows_usual, is_service) {
        _ if !is_verified(&model.measure, model.sample.top_reason(is_inside)) => UNFAMILIAR_EXCESS_MIN,
        // The expected rate of the whole service already allows for drift.
        (true, true) => EXCESS_MIN / 2.0,
        (true, false) => EXCESS_MIN + EXCESS_SHARE * excess.expected,
        (false, true) => UNFAMILIAR_EXCESS_MIN.min(model.normal_rate_max),
        (false, false) => UNFAMILIAR_EXCESS_MIN,
    };

    model.sample.tally(is_inside).failures.round() >= COUNT_MIN
        && excess.rate >= excess_min
        && model.regression.gain(group) >= gain_min
}

/// Whether a node saw users fail. Strangers can cause a gateway's refusals and reports, and slow users still succeed.
fn is_verified(measure: &Measure, reason: &str) -> bool {
    measure.is_of_losses() && GatewayRefusal::from_name(reason).is_none()
}

/// Returns `None` if the active policy refuses these users on purpose.
fn describe(window: &Analysis, model: &Model, group: &Group) -> Option<Finding> {
    let measure = &model.measure;
    let is_inside = |key: &Group| is_inside(model, group, key);
    let reason = if measure.kind == Kind::Reported { REPORTED } else { model.sample.top_reason(is_inside) };
    let keys = || model.sample.cells.iter().map(|cell| cell.key).filter(is_inside);
    // A minimum version that no version meets is a mistake.
    let is_total = group.get(VERSION).is_none() && model.sample.tally(is_inside).rate() >= 0.9;
    let is_intended = !is_total && model.sample.tally(|_| true).rate() < 0.5;
    if POLICY_REFUSALS.contains(&reason) && is_intended && keys().any(|key| key.get(CANDIDATE).is_none()) {
        return None;
    }
    let only = |dimension| keys().next()?.get(dimension).filter(|it| keys().all(|key| key.get(dimension) == Some(*it)));
    let platform = match group.dimension() {
        Some(VERSION) => only(PLATFORM),
        Some(APPROVER_VERSION) => only(APPROVER_PLATFORM),
        Some(POLICY | REGION) => group.get(PLATFORM),
        _ => None,
    };
    let sampled = model.sample.tally(is_inside).shown();
    let [count, total] = [sampled.0, sampled.1].map(|users| (model.scale * users as f64) as u64);
    let anomaly = Anomaly {
        platform: platform.map(|name| window.names.text(name).to_owned()).unwrap_or_default(),
        count,
        total,
        expected: libm::round(model.excess(group, is_inside).expected * total as f64) as u64,
        severity: severity(model, group, reason, sampled.0),
        ..Anomaly::new(measure.step, reason, window.names.labels(group))
    };
    // Ordinary losses for other reasons would keep the fault from recovering.
    let mut losses = Loss::total(window.losses(measure, *group).filter(|it| it.reason == reason || reason == REPORTED));
    if measure.is_of_losses() {
        losses.first_ms = losses.first_ms.max(rise_ms(&window.snapshot, measure.step));
    }
    Some(Finding { losses, differences: differences(window, model, group), ..anomaly.into() })
}

fn severity(model: &Model, group: &Group, reason: &str, count: u64) -> Severity {
    let step = model.measure.step;
    let is_refused = step.outcome(reason) == Outcome::LinkFailed || step == Step::SignIn;
    let reasons = model.sample.reasons(|key| group.contains(key));
    let unverified: f64 = reasons.filter(|(reason, _)| !is_verified(&model.measure, reason)).map(|it| it.1).sum();
    // The users of some apps always link often, as from private windows.
    if step == Step::StayLinked && !model.knows_usual && *group == Group::default() {
        return Severity::Notice;
    }
    // A policy may be meant to refuse, and the guardrail has its own alert.
    if unverified > 0.0 || (is_refused && (group.get(POLICY).is_some() || POLICY_REFUSALS.contains(&reason))) {
        Severity::Warning
    } else if is_refused && count >= model.sample.tally(|_| true).shown().1.div_ceil(2) {
        Severity::Outage
    } else {
        Severity::Critical
    }
}

/// The time after which a step's losses are most clearly above those before it, or 0.
pub(super) fn rise_ms(snapshot: &Snapshot, step: Step) -> u64 {
    let lost = snapshot.step_series.iter().map(|interval| {
        (interval.age_seconds, interval.steps.iter().find(|total| total.step == step).map_or(0.0, |it| it.lost as f64))
    });
    let total: f64 = lost.clone().map(|(_, lost)| lost).sum();
    let mut before = 0.0;
    let mut best = (SERVICE_PENALTY, 0);
    for (index, (age_seconds, lost)) in lost.enumerate() {
        before += lost;
        let even = total * (index + 1) as f64 / snapshot.step_series.len() as f64;
        let gain = poisson_gain(before, even) + poisson_gain(total - before, total - even);
        if before < even && gain > best.0 {
            best = (gain, snapshot.taken_at_ms.saturating_sub(1_000 * u64::from(age_seconds)));
        }
    }
    best.1
}

fn differences(window: &Analysis, model: &Model, group: &Group) -> Vec<Difference> {
    let mut labels = BTreeMap::<Group, [f64; 2]>::new();
    for cell in &model.sample.cells {
        let affected = if group.contains(&cell.key) { cell.tally.failures } else { 0.0 };
        for label in cell.key.dimensions().map(|it| cell.key.project(&[it])).chain([Group::default()]) {
            let sums = labels.entry(label).or_default();
            *sums = [sums[0] + affected, sums[1] + cell.tally.attempts - affected];
        }
    }
    let Some(all) = labels.remove(&Group::default()).filter(|all| all[1] >= 1.0) else { return Vec::new() };
    Difference::largest(
        labels.iter().map(|(label, sums)| (window.names.label(label), sums[0] / all[0], sums[1] / all[1])),
    )
}
