//! Pairing health over one window. Its JSON form is a stable file format.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::faults::{Fault, Severity};
use crate::outcome::Outcome;
use crate::sources::Sources;
use crate::steps::{Labels, Step, StepInterval, UserGroup};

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
    pub segments: Vec<Segment>,
    /// Ended sessions by reason.
    pub sign_outs: BTreeMap<String, u64>,
    /// Totals over time, oldest first.
    pub series: Vec<Interval>,
    pub incidents: Vec<IncidentNotice>,
    /// Regions that have a shard without a leader.
    pub unavailable_regions: Vec<String>,
    /// The counts of `segments`, split further by the account's home region and the approver's app.
    pub approver_segments: Vec<Segment>,
    /// Ordered by event, reason and app.
    pub sessions: Vec<SessionCount>,
    pub link_sources: Sources,
    pub baseline: Baseline,
    pub anomalies: Vec<Anomaly>,
    /// Oldest first.
    pub operator_actions: Vec<OperatorAction>,
    /// Read them through [`Self::user_groups`].
    pub groups: Vec<UserGroup>,
    /// In history, whose `groups` have no details: the totals of each detail.
    pub label_totals: Vec<UserGroup>,
    /// False if `groups` is empty or derived from the segments, because no node counted steps.
    pub counts_steps: bool,
    /// Oldest first, as are the lists below.
    pub faults: Vec<Fault>,
    pub markers: Vec<Marker>,
    /// The intervals of `series` in which a step was attempted.
    pub step_series: Vec<StepInterval>,
}

impl Snapshot {
    /// The segments with every dimension that the snapshot has.
    pub fn finest_segments(&self) -> &[Segment] {
        if self.approver_segments.is_empty() { &self.segments } else { &self.approver_segments }
    }

    /// Moves its end, and the times of its losses, to a clock that shows `now_ms` at that end.
    #[must_use]
    pub fn on_clock(mut self, now_ms: u64) -> Self {
        let losses = self.groups.iter_mut().flat_map(|group| &mut group.steps).flat_map(|count| count.losses_mut());
        for at_ms in losses.flat_map(|loss| [&mut loss.first_ms, &mut loss.last_ms]).filter(|at_ms| **at_ms > 0) {
            *at_ms = now_ms.saturating_sub(self.taken_at_ms.saturating_sub(*at_ms));
        }
        Self { taken_at_ms: now_ms, ..self }
    }

    /// Counts the attempts from an address that has most of the links as those of different users.
    pub(crate) fn split_proxy(&mut self) {
        let links = crate::outcome::sum(self.finest_segments().iter().map(|segment| segment.linked));
        if let Some(proxy) = crate::sources::proxy(links, &self.link_sources) {
            let counts = self.groups.iter_mut().flat_map(|group| &mut group.steps);
            counts.flat_map(|count| count.losses_mut()).for_each(|loss| loss.split_proxy(proxy));
        }
    }

    /// Successes and losses at each step, by every dimension.
    pub fn user_groups(&self) -> Cow<'_, [UserGroup]> {
        match self.counts_steps || !self.groups.is_empty() {
            true => Cow::Borrowed(&self.groups),
            false => Cow::Owned(crate::legacy::from_funnel(self.finest_segments(), &self.sessions)),
        }
    }
}

/// The recent past, which shows what is usual.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// The time that it covers.
    pub seconds: u64,
    pub segments: Vec<Segment>,
    pub sessions: Vec<SessionCount>,
    /// For the last 15 minutes.
    pub expected_renewals: Vec<SessionCount>,
    pub groups: Vec<UserGroup>,
    pub label_totals: Vec<UserGroup>,
}

impl Baseline {
    /// Whether it is long enough to excuse a rate. A shorter one may consist of the very outage that is being judged.
    pub fn is_established(&self) -> bool {
        self.seconds >= 3_600
    }
}

/// The pairings that share a region, platform, app version and policy cohort, and possibly an approver's app.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Segment {
    pub region: String,
    pub platform: String,
    pub app_version: String,
    pub policy_version: u64,
    pub cohort: Cohort,
    pub opened: u64,
    pub scanned: u64,
    pub approved: u64,
    pub linked: u64,
    pub history_complete: u64,
    pub failures: Vec<ReasonCount>,
    /// Attempts that the user or the account's own state ended. They are not failures.
    pub declined: Vec<ReasonCount>,
    /// Histograms by stage. Bucket `i` holds the durations up to 2^i ms that no earlier bucket holds.
    pub latency: BTreeMap<Stage, Vec<u64>>,
    /// Empty if it is not known, as are the approver's platform and version.
    pub home_region: String,
    pub approver_platform: String,
    pub approver_app_version: String,
    /// Approvals and handoffs that never came, although nothing was refused.
    pub unfinished: Vec<ReasonCount>,
    /// Scanned tickets whose deadline has passed, however they ended.
    pub scans_due: u64,
    pub history_begun: u64,
    /// Part of `opened`.
    pub opened_by_code: u64,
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

impl Segment {
    /// Failed attempts to link. A failed history handoff is not one, because its link succeeded.
    pub fn failed(&self) -> u64 {
        Outcome::LinkFailed.count(self)
    }

    /// Attempts that linked or failed. Abandoned and declined tickets do not count.
    pub fn attempts(&self) -> u64 {
        self.linked.saturating_add(self.failed())
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReasonCount {
    pub stage: Stage,
    pub reason: String,
    pub count: u64,
    #[serde(default, skip_serializing_if = "Sources::is_empty")]
    pub sources: Sources,
}

impl ReasonCount {
    pub fn new(stage: Stage, reason: &str, count: u64) -> Self {
        Self { stage, reason: reason.to_owned(), count, sources: Sources::default() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SessionEvent {
    #[default]
    Renewed,
    RenewalRefused,
    SignedOut,
}

/// The session events that share a reason and the app of the device that acted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionCount {
    pub event: SessionEvent,
    pub reason: String,
    pub platform: String,
    pub app_version: String,
    pub count: u64,
    #[serde(skip_serializing_if = "Sources::is_empty")]
    pub sources: Sources,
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

const PAUSED: &str = "did not run for";

/// A deployment, a restart or a pause.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Marker {
    pub wall_ms: u64,
    /// `node NAME` or `gateway NAME`.
    pub subject: String,
    /// What the subject did, such as `started with release 1.2.0`.
    pub change: String,
}

impl Marker {
    pub fn new(wall_ms: u64, subject: String, change: String) -> Self {
        Self { wall_ms, subject, change }
    }

    /// A node's process has resumed at `wall_ms`.
    pub fn pause(wall_ms: u64, node: &str, seconds: u64) -> Self {
        Self::new(wall_ms, format!("node {node}"), format!("{PAUSED} {seconds} s"))
    }

    pub(crate) fn is_pause(&self) -> bool {
        self.change.starts_with(PAUSED)
    }

    pub(crate) fn node(&self) -> Option<&str> {
        self.subject.strip_prefix("node ")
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

/// Totals of all segments for a part of the window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Interval {
    /// Time from the end of the interval to the end of the window.
    pub age_seconds: u32,
    pub opened: u64,
    pub linked: u64,
    pub failed: u64,
    /// Scanned tickets that were denied or never approved.
    pub unfinished: u64,
    pub history_complete: u64,
    /// Handoffs that stalled or failed.
    pub history_failed: u64,
    pub sign_outs: u64,
}

/// The public part of an open incident.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IncidentNotice {
    pub id: u64,
    /// Empty for the whole cluster.
    pub region: String,
    pub message: String,
}
