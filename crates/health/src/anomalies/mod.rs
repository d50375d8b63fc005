//! Finds the outcomes that are unusually frequent now, compared with sibling groups and with the recent past.
//!
//! docs/design/overload-and-rollouts.md explains the method.

pub(crate) mod sessions;

use std::fmt;

use crate::analysis::group::{Dimension, Group};
use crate::analysis::regression::SERVICE_PENALTY;
use crate::analysis::{Analysis, Model};
use crate::limits::{SHORT_INTERVAL_SECONDS, WINDOW_SECONDS_DEFAULT};
use crate::outcome::Outcome;
use crate::snapshot::Anomaly;

/// The log-likelihood that a group's fault must add. Hundreds of groups are tested every minute.
pub(crate) const GAIN_MIN: f64 = 14.0;
/// The same for the whole service, which is one hypothesis.
const SERVICE_GAIN_MIN: f64 = 7.0;
const COUNT_MIN: f64 = 8.0;
/// The least excess over a known usual rate: this, plus [`EXCESS_SHARE`] of that rate.
const EXCESS_MIN: f64 = 0.02;
const EXCESS_SHARE: f64 = 0.15;
/// The least excess without a usual rate. A smaller one may be how the group always behaves.
const UNFAMILIAR_EXCESS_MIN: f64 = 0.15;
/// The reasons with which a policy refuses on purpose.
const POLICY_REFUSALS: [&str; 2] = ["CLIENT_OUTDATED", "CALLER_NOT_ALLOWED"];

/// Finds the anomalies of the present from `windows`, shortest first. A long window shows a small fault, and a shorter
/// one shows that a fault has begun or ended.
pub fn detect(windows: &[&Analysis]) -> Vec<Anomaly> {
    let mut found = Vec::<Anomaly>::new();
    for (index, window) in windows.iter().enumerate().rev() {
        if window.snapshot.window_seconds <= SHORT_INTERVAL_SECONDS && windows.len() > 1 {
            continue;
        }
        let shorter = &windows[..index];
        let of_pairings = Outcome::OF_PAIRINGS.into_iter().flat_map(|outcome| of_outcome(window, outcome, shorter));
        for anomaly in of_pairings.chain(sessions::detect(window, shorter)) {
            let now_ms = window.snapshot.taken_at_ms;
            let is_named = |other: &Anomaly| other.outcome == anomaly.outcome && anomaly.dimension == "all";
            if !found.iter().any(|known| known.is_same(&anomaly) || is_named(known)) {
                found.push(Anomaly { first_seen_ms: now_ms, last_seen_ms: now_ms, ..anomaly });
            }
        }
    }
    found.sort_by_key(|anomaly| (anomaly.outcome, std::cmp::Reverse(anomaly.count)));
    found
}

fn of_outcome(window: &Analysis, outcome: Outcome, shorter: &[&Analysis]) -> Vec<Anomaly> {
    let model = window.model(outcome);
    let all = Group::default();
    let current = |model: &Model| {
        let groups = model.regression.faults().map(|fault| fault.group).chain([all]);
        let anomalies = groups.filter_map(|group| Some((group, judge(window, model, &group)?)));
        anomalies.filter(|(group, _)| !window.has_ended(model, group, shorter)).map(|(_, it)| it).collect::<Vec<_>>()
    };
    let mut found = current(model);
    // A fault that is too weak to be named still counts for the whole service.
    if found.is_empty() && model.regression.faults().any(|fault| !window.has_ended(model, &fault.group, shorter)) {
        found = current(&window.fit(outcome, window.busiest(outcome), false));
    }
    if !found.is_empty() || !model.is_dominated() {
        return found;
    }
    // One source is no evidence against a group, so none is named.
    let (count, total) = model.sample.tally(|_| true).shown();
    let dimension = "all".to_owned();
    let value = String::new();
    let platform = String::new();
    let first = current(&window.fit(outcome, None, true)).into_iter().next();
    let expected = |it: &Anomaly| (it.expected as f64 * total as f64 / it.total.max(1) as f64) as u64;
    Vec::from_iter(first.map(|it| Anomaly { dimension, value, platform, count, total, expected: expected(&it), ..it }))
}

fn judge(window: &Analysis, model: &Model, group: &Group) -> Option<Anomaly> {
    let is_service = *group == Group::default();
    let window_seconds = window.snapshot.window_seconds;
    let is_inside = |key: &Group| match is_service {
        true => !model.regression.faults().any(|fault| fault.group.contains(key)),
        false => group.contains(key),
    };
    let tally = model.sample.tally(is_inside);
    let excess = model.excess(group, is_inside);
    let excess_min = match (model.knows_usual, is_service) {
        // The expected rate of the whole service already allows for drift.
        (true, true) => EXCESS_MIN / 2.0,
        (true, false) => EXCESS_MIN + EXCESS_SHARE * excess.expected,
        (false, _) => UNFAMILIAR_EXCESS_MIN,
    };
    let gain_min = match is_service {
        true if !model.knows_usual && window_seconds >= WINDOW_SECONDS_DEFAULT => SERVICE_PENALTY,
        true => SERVICE_GAIN_MIN,
        false => GAIN_MIN,
    };
    if tally.failures < COUNT_MIN || excess.rate < excess_min || model.regression.gain(group) < gain_min {
        return None;
    }
    let (reason, _) = model.sample.reasons(is_inside).into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
    let reason = window.names.text(reason);
    let (dimension, value) = window.names.label(group);
    let keys = || model.sample.cells.iter().map(|cell| cell.key).filter(is_inside);
    if POLICY_REFUSALS.contains(&reason) && keys().any(|key| key.get(Dimension::Candidate).is_none()) {
        return None;
    }
    let only = |dimension| keys().next()?.get(dimension).filter(|it| keys().all(|key| key.get(dimension) == Some(*it)));
    let platform = match group.dimension() {
        Some(Dimension::Version) => only(Dimension::Platform),
        Some(Dimension::ApproverVersion) => only(Dimension::ApproverPlatform),
        Some(Dimension::Policy | Dimension::Region) => group.get(Dimension::Platform),
        _ => None,
    };
    let (count, total) = tally.shown();
    Some(Anomaly {
        outcome: model.outcome,
        dimension: dimension.to_owned(),
        value: value.to_owned(),
        platform: platform.map(|name| window.names.text(name).to_owned()).unwrap_or_default(),
        reason: reason.to_owned(),
        count,
        total,
        expected: libm::round(excess.expected * total as f64) as u64,
        window_seconds,
        ..Anomaly::default()
    })
}

impl Anomaly {
    /// Whether both are about one outcome in one group.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.outcome, &self.dimension, &self.value) == (other.outcome, &other.dimension, &other.value)
    }

    /// The affected users, such as `approvers with ios 8.1.0`. It has text that clients chose.
    pub fn group(&self) -> String {
        let Self { value, platform, .. } = self;
        let app = format!("{platform} {value}");
        let on_platform = if platform.is_empty() { String::new() } else { format!(" on {platform}") };
        let devices = if Outcome::OF_SESSIONS.contains(&self.outcome) { "devices" } else { "companions" };
        match self.dimension.as_str() {
            "region" => format!("tickets in {value}{on_platform}"),
            "home_region" => format!("accounts in {value}"),
            "platform" => format!("{devices} on {value}"),
            "app_version" => format!("{devices} with {}", app.trim_start()),
            "approver_platform" => format!("approvers on {value}"),
            "approver_app_version" => format!("approvers with {}", app.trim_start()),
            "policy_version" => format!("policy {value}{on_platform}"),
            _ => "all users".to_owned(),
        }
    }

    /// The count beside the usual one, such as `25 of 25 in 5 min, usually 0`.
    pub fn figures(&self) -> String {
        let total = if self.total == 0 { String::new() } else { format!(" of {}", self.total) };
        format!("{}{total} in {} min, usually {}", self.count, self.window_seconds.div_ceil(60), self.expected)
    }
}

/// One line for an operator.
impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let preposition = if self.outcome == Outcome::SignedOut { "by" } else { "for" };
        write!(f, "{} {preposition} {}: {}", self.outcome.title(), self.group(), self.figures())?;
        if self.reason.is_empty() { Ok(()) } else { write!(f, " ({})", self.reason) }
    }
}
