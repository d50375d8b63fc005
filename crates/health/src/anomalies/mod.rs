//! Finds what is unusual now, compared with sibling groups and with the recent past.
//!
//! docs/design/health.md explains the method.

mod rates;
pub(crate) mod sign_outs;
mod streaks;
mod unscanned;
mod wording;

use crate::analysis::{ALL, Analysis};
use crate::diagnosis::is_server_error;
use crate::faults::{Difference, Severity};
use crate::limits::{ANSWER_DEADLINE_MS, SHORT_INTERVAL_SECONDS, STALL_MS};
use crate::snapshot::Anomaly;
use crate::steps::labels::APPROVER_PREFIX;
use crate::steps::{GatewayRefusal, Labels, Loss, LossReason, Step};

/// The log-likelihood that a group's fault must add. Hundreds of groups are tested every minute.
pub(crate) const GAIN_MIN: f64 = 14.0;

/// An anomaly, with what the record of its fault needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Finding {
    pub(crate) anomaly: Anomaly,
    /// The sum of its losses. `first_ms` is the estimated start of the fault.
    pub(crate) losses: Loss,
    pub(crate) differences: Vec<Difference>,
    /// The shortest window that shows it.
    pub(crate) window_seconds: u32,
}

impl From<Anomaly> for Finding {
    fn from(anomaly: Anomaly) -> Self {
        Self { anomaly, ..Self::default() }
    }
}

/// Finds the anomalies of the present from `windows`, shortest first. A long window shows a small fault, and a shorter
/// one shows that a fault has begun or ended. What `is_explained` is left out, so that it does not add to a new fault.
pub(crate) fn find(windows: &[&Analysis], is_explained: impl Fn(&Finding) -> bool) -> Vec<Finding> {
    let mut found = Vec::<Finding>::new();
    let Some(longest) = windows.last() else { return found };
    for (index, window) in windows.iter().enumerate() {
        let window_seconds = window.snapshot.window_seconds;
        if window_seconds <= SHORT_INTERVAL_SECONDS && windows.len() > 1 {
            continue;
        }
        let shorter = &windows[..index];
        let mut findings = streaks::find(window, longest);
        // While nobody succeeds, a group is to blame only if it is new, and no other user has failed.
        let is_of_all = |Finding { anomaly, losses, .. }: &Finding| {
            let group = longest.names.key(&anomaly.labels);
            let is_new = longest.rows(anomaly.step).all(|(key, count)| count.succeeded == 0 || !group.contains(&key));
            let is_alike = |streak: &Finding| {
                (streak.anomaly.step, &streak.anomaly.reason) == (anomaly.step, &anomaly.reason)
                    && (!is_new || streak.losses.users() > losses.users())
            };
            findings.iter().any(is_alike) && longest.snapshot.last_success_ms(anomaly.step) < losses.first_ms
        };
        let mut rates = rates::find(window, shorter);
        rates.retain(|it| !it.anomaly.is_named() || !is_of_all(it));
        findings.extend(rates);
        findings.extend(sign_outs::find(window, shorter));
        if index + 1 == windows.len() {
            findings.extend(unscanned::find(&window.snapshot));
        }
        for mut finding in findings {
            finding.losses.first_ms = finding.losses.first_ms.saturating_sub(finding.anomaly.delay_ms());
            finding.window_seconds = window_seconds;
            finding.anomaly.window_seconds = window_seconds;
            finding.anomaly.first_seen_ms = window.snapshot.taken_at_ms;
            finding.anomaly.last_seen_ms = window.snapshot.taken_at_ms;
            if !is_explained(&finding) {
                add(&mut found, finding);
            }
        }
    }
    found.sort_by_key(|finding| (finding.anomaly.outcome, std::cmp::Reverse(finding.anomaly.count)));
    found
}

/// Windows are added shortest first, and the measures of each with the most specific first.
fn add(found: &mut Vec<Finding>, new: Finding) {
    let is_same = |known: &&mut Finding| {
        let is_longer = new.window_seconds > known.anomaly.window_seconds;
        let has_same_users = known.anomaly.step == new.anomaly.step
            && new.losses.user_hashes.is_mostly_within(&known.losses.user_hashes);
        known.anomaly.is_same(&new.anomaly)
            || known.anomaly.names(&new.anomaly)
            || new.anomaly.names(&known.anomaly)
            || (has_same_users && (is_longer || known.anomaly.reason == new.anomaly.reason))
    };
    let Some(known) = found.iter_mut().find(is_same) else { return found.push(new) };
    // A longer window is better only if it has more of the fault. Otherwise it adds just the healthy time before it.
    let excess = |it: &Finding| it.anomaly.count.saturating_sub(it.anomaly.expected) as f64;
    known.anomaly.severity = known.anomaly.severity.max(new.anomaly.severity);
    let is_larger = excess(&new) > 1.25 * excess(known) && new.anomaly.is_named() >= known.anomaly.is_named();
    if new.anomaly.names(&known.anomaly) || (is_larger && new.anomaly.directness() >= known.anomaly.directness()) {
        let anomaly = Anomaly { severity: known.anomaly.severity, ..new.anomaly };
        let mut losses = new.losses;
        // The record collects its users as they come, and a longer window would add the ordinary ones from before.
        if known.anomaly.is_same(&anomaly) && anomaly.expected > 0 {
            losses.user_hashes = std::mem::take(&mut known.losses.user_hashes);
        }
        *known = Finding { anomaly, losses, window_seconds: known.window_seconds, differences: new.differences };
    }
}

impl Anomaly {
    /// A notice without figures. The first label gives the group its cause.
    pub(crate) fn new(step: Step, reason: &str, labels: Labels) -> Self {
        let (dimension, value) = labels.iter().next().unwrap_or((ALL, ""));
        Self {
            outcome: step.outcome(reason),
            dimension: dimension.to_owned(),
            value: value.to_owned(),
            reason: reason.to_owned(),
            step,
            severity: Severity::Notice,
            labels,
            ..Self::default()
        }
    }

    /// Whether both are about one outcome of one step in one group.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.outcome, self.step, &self.dimension, &self.value)
            == (other.outcome, other.step, &other.dimension, &other.value)
    }

    pub(crate) fn is_named(&self) -> bool {
        self.dimension != ALL
    }

    /// The time for which its users have waited in silence when they are counted as lost, with the default timeouts.
    pub(crate) fn delay_ms(&self) -> u64 {
        use LossReason::{CompanionStalled, NoProgress, SourceStalled};
        match (self.step, LossReason::from_name(&self.reason)) {
            (Step::Answer, _) => ANSWER_DEADLINE_MS,
            (_, Some(SourceStalled | CompanionStalled | NoProgress)) => STALL_MS,
            _ => 0,
        }
    }

    /// Whether a server has turned these users away, whatever else they have in common.
    pub(crate) fn is_refused_by_servers(&self) -> bool {
        GatewayRefusal::from_name(&self.reason).is_some() || is_server_error(&self.reason)
    }

    /// Whether this one names the group of what `other` sees only in the whole service.
    pub(crate) fn names(&self, other: &Self) -> bool {
        self.is_named() && !other.is_named() && (self.step, &self.reason) == (other.step, &other.reason)
    }

    /// Whether both blame the same app, gateway or other party, in whichever role.
    pub(crate) fn has_same_party(&self, other: &Self) -> bool {
        fn party(it: &Anomaly) -> (&str, &str) {
            let roles = [APPROVER_PREFIX, "signed_out_", "home_"];
            (roles.iter().fold(it.dimension.as_str(), |name, role| name.trim_start_matches(role)), &it.value)
        }
        party(self) == party(other)
            && (self.platform == other.platform || self.platform.is_empty() || other.platform.is_empty())
    }

    /// How much the anomaly says about its cause. A refusal says more than a silence, and that more than a complaint.
    pub(crate) fn directness(&self) -> u8 {
        use crate::analysis::measure::{REPORTED, SLOW};
        match self.reason.as_str() {
            REPORTED | unscanned::NOT_SCANNED => 0,
            SLOW => 1,
            reason if reason == LossReason::RepeatedLink.name() => 4,
            _ if matches!(
                self.step,
                Step::Answer | Step::HistoryStart | Step::History | Step::SignOut | Step::Connect
            ) =>
            {
                2
            }
            _ => 3,
        }
    }
}
