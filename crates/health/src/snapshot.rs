//! Pairing health over one window. Its JSON form is a stable file format.

use serde::{Deserialize, Serialize};

use crate::faults::{Fault, Severity};
use crate::funnel::Funnel;
use crate::outcome::{Outcome, sum};
use crate::sources::Sources;
use crate::steps::{Labels, Step, StepCount, StepInterval, UserGroup};
use crate::summary::JourneyStatus;

/// A step of linking a device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    #[default]
    Unknown,
    Open,
    Scan,
    Approve,
    Link,
    History,
    /// Using or renewing an existing session.
    Session,
}

/// A pairing's part in a rollout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cohort {
    #[default]
    None,
    Candidate,
    Control,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    /// End of the window, in ms since the Unix epoch.
    pub taken_at_ms: u64,
    pub window_seconds: u32,
    pub nodes_reporting: Vec<String>,
    /// The nodes that did not answer. The calls that they served are missing.
    pub nodes_missing: Vec<String>,
    pub incidents: Vec<IncidentNotice>,
    pub link_sources: Sources,
    pub baseline: Baseline,
    pub anomalies: Vec<Anomaly>,
    /// Oldest first.
    pub operator_actions: Vec<OperatorAction>,
    pub groups: Vec<UserGroup>,
    /// In history, whose `groups` have no details: the totals of each detail.
    pub label_totals: Vec<UserGroup>,
    /// Oldest first, as are the lists below.
    pub faults: Vec<Fault>,
    pub markers: Vec<Marker>,
    /// The intervals in which a step was attempted.
    pub step_series: Vec<StepInterval>,
    /// The present state of each journey. Empty in history.
    pub journeys: Vec<JourneyStatus>,
    /// Empty until [`Self::with_funnel`].
    #[serde(flatten)]
    pub funnel: Funnel,
}

impl Snapshot {
    /// The counts of one step in each group that attempted it.
    pub fn counts(&self, step: Step) -> impl Iterator<Item = &StepCount> + Clone {
        self.groups.iter().filter_map(move |group| group.step(step))
    }

    pub fn succeeded(&self, step: Step) -> u64 {
        sum(self.counts(step).map(|count| count.succeeded))
    }

    /// 0 without a success. Successes whose time is not known count as the present's.
    pub fn last_success_ms(&self, step: Step) -> u64 {
        let times = self.counts(step).filter(|count| count.succeeded > 0).map(|count| count.last_success_ms);
        times.map(|ms| if ms == 0 { self.taken_at_ms } else { ms }).max().unwrap_or_default()
    }

    /// Moves its end, and the times of its attempts, to a clock that shows `now_ms` at that end.
    #[must_use]
    pub fn on_clock(mut self, now_ms: u64) -> Self {
        for at_ms in self.groups.iter_mut().flat_map(|group| &mut group.steps).flat_map(StepCount::times_mut) {
            *at_ms = now_ms.saturating_sub(self.taken_at_ms.saturating_sub(*at_ms));
        }
        Self { taken_at_ms: now_ms, ..self }
    }

    /// Counts the attempts from an address that has most of the links as those of different users.
    pub(crate) fn split_proxy(&mut self) {
        if let Some(proxy) = crate::sources::proxy(self.succeeded(Step::Link), &self.link_sources) {
            let counts = self.groups.iter_mut().flat_map(|group| &mut group.steps);
            counts.flat_map(|count| count.losses_mut()).for_each(|loss| loss.split_proxy(proxy));
        }
    }
}

/// The recent past, which shows what is usual.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// The time that it covers.
    pub seconds: u64,
    pub groups: Vec<UserGroup>,
    pub label_totals: Vec<UserGroup>,
}

impl Baseline {
    /// Whether it is long enough to excuse a rate. A shorter one may consist of the very outage that is being judged.
    pub fn is_established(&self) -> bool {
        self.seconds >= 3_600
    }
}

/// Ranks a group of attempts: a failure rate that it very probably reaches, as the lower end of the 95 % Wilson
/// interval.
pub fn failure_score(failed: u64, attempts: u64) -> f64 {
    /// Added to every group. They keep one failure in one attempt below a small but well-sampled fault, and hardly
    /// change the score of a group with much traffic.
    const PRIOR_SUCCESSES: f64 = 50.0;
    const Z: f64 = 1.96;
    if failed == 0 {
        return 0.0;
    }
    let failed = failed as f64;
    let attempts = attempts as f64 + PRIOR_SUCCESSES;
    let margin = Z * (failed * (attempts - failed) / attempts + Z * Z / 4.0).sqrt();
    (failed + Z * Z / 2.0 - margin) / (attempts + Z * Z)
}

/// An outcome that is unusually frequent in one group of users.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Anomaly {
    pub outcome: Outcome,
    /// As in [`crate::diagnosis::Evidence`].
    pub dimension: String,
    pub value: String,
    /// The platform of the app that the group is limited to, if any.
    pub platform: String,
    /// The most frequent one.
    pub reason: String,
    pub count: u64,
    /// 0 for sign-outs, which are not a share of anything.
    pub total: u64,
    /// The count that would be usual.
    pub expected: u64,
    pub window_seconds: u32,
    pub first_seen_ms: u64,
    pub last_seen_ms: u64,
    pub step: Step,
    pub severity: Severity,
    /// All labels that define the group.
    pub labels: Labels,
}

/// A deployment, a restart, or a notice to users.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Marker {
    pub wall_ms: u64,
    /// Such as `node NAME` or `gateway NAME`.
    pub subject: String,
    /// What the subject did, such as `started with release 1.2.0`.
    pub change: String,
}

impl Marker {
    pub fn new(wall_ms: u64, subject: String, change: String) -> Self {
        Self { wall_ms, subject, change }
    }
}

/// Identical calls of an operator within a minute.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OperatorAction {
    pub wall_ms: u64,
    pub operator: String,
    pub method: String,
    pub detail: String,
    pub outcome: String,
    pub count: u64,
}

/// The public part of an open incident.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IncidentNotice {
    /// 0 for a notice that was posted without a quorum.
    pub id: u64,
    /// Empty for the whole cluster.
    pub region: String,
    pub message: String,
}
