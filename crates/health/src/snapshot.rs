//! Pairing health over one window. Its JSON form is a stable file format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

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
}

/// The pairings that share a region, platform, app version and policy cohort.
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
    let (failed, attempts) = (failed as f64, attempts as f64 + PRIOR_SUCCESSES);
    let margin = Z * (failed * (attempts - failed) / attempts + Z * Z / 4.0).sqrt();
    (failed + Z * Z / 2.0 - margin) / (attempts + Z * Z)
}

impl Segment {
    /// Failed attempts to link. A failed history handoff is not one, because its link succeeded.
    pub fn failed(&self) -> u64 {
        let failures = self.failures.iter().filter(|failure| failure.stage != Stage::History);
        failures.fold(0, |sum, failure| sum.saturating_add(failure.count))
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
}

/// Totals of all segments for a part of the window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Interval {
    /// Time from the end of the interval to the end of the window.
    pub age_seconds: u32,
    pub opened: u64,
    pub linked: u64,
    pub failed: u64,
}

/// The public part of an open incident.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IncidentNotice {
    pub id: u64,
    /// Empty for the whole cluster.
    pub region: String,
    pub message: String,
}
