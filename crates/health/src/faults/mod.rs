//! The lasting records of faults. Anomalies come and go with each window; users, alerts and webhooks see only these.
//! A record is either derived from [`crate::facts`], or inferred from anomalies by the tracker.
//!
//! Any node may update the inferred records, and nodes merge their copies, so that nothing here needs a quorum. The
//! copy that saw a fault last wins, so a node that is cut off from the affected users cannot end it for the others.

mod tracker;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
pub use tracker::update;

use crate::analysis::measure::SLOW;
use crate::facts::FactKind;
use crate::limits::SNAPSHOT_EVENTS_MAX;
use crate::snapshot::Anomaly;
use crate::steps::{Journey, Step, Users};

const DIFFERENCES_MAX: usize = 5;
/// In percentage points.
const DIFFERENCE_MIN: u32 = 15;
/// Records that were opened this close together may have been opened without knowledge of each other.
const RACE_MS: u64 = 10_000;

/// Who needs to know of a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Only operators see it. Users may not be affected.
    #[default]
    Notice,
    /// Users are told, but nobody is paged.
    Warning,
    Critical,
    /// Critical, for most users of a step.
    Outage,
}

impl Severity {
    pub const ALL: [Self; 4] = [Self::Notice, Self::Warning, Self::Critical, Self::Outage];

    pub fn name(self) -> &'static str {
        ["notice", "warning", "critical", "outage"][self as usize]
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultState {
    #[default]
    Active,
    /// No user has been affected lately, but the fault may return.
    Recovering,
    Ended,
}

impl FaultState {
    pub fn name(self) -> &'static str {
        ["active", "recovering", "ended"][self as usize]
    }
}

/// `kindred.status.v1.Fault` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fault {
    pub id: String,
    pub state: FaultState,
    pub severity: Severity,
    pub started_ms: u64,
    pub detected_ms: u64,
    pub last_seen_ms: u64,
    pub last_loss_ms: u64,
    pub ended_ms: u64,
    pub cause: String,
    pub next_step: String,
    pub users: u64,
    pub tickets: Vec<String>,
    pub symptoms: Vec<Anomaly>,
    pub differences: Vec<Difference>,
    #[serde(skip)]
    pub user_hashes: Users,
    pub window_seconds: u32,
    pub fact: String,
    pub subject: String,
    pub journeys: Vec<Journey>,
    pub regions: Vec<String>,
}

impl Fault {
    pub fn is_open(&self) -> bool {
        self.state != FaultState::Ended
    }

    pub fn is_fact(&self) -> bool {
        !self.fact.is_empty()
    }

    pub fn kind(&self) -> Option<FactKind> {
        FactKind::from_name(&self.fact)
    }

    /// Whether its users still succeed, only later.
    pub fn is_slowness(&self) -> bool {
        let cause = self.symptoms.iter().find(|it| it.severity > Severity::Notice);
        self.kind() == Some(FactKind::GatewaySlow) || cause.is_some_and(|it| it.reason == SLOW)
    }

    /// Orders records, worst first. A fact may explain an inferred fault of its severity, but a probe only shows it.
    pub fn rank(&self) -> impl Ord + use<> {
        let is_probe = self.kind() == Some(FactKind::ProbeFailed);
        (Reverse(self.severity), is_probe, !self.is_fact(), self.kind(), Reverse(self.users))
    }

    /// When the last of its users so far began to fail.
    pub fn affected_until_ms(&self) -> u64 {
        self.last_loss_ms.saturating_sub(self.symptoms.first().map_or(0, Anomaly::delay_ms)).max(self.started_ms)
    }

    /// The step of its cause.
    pub fn step(&self) -> Step {
        self.symptoms.first().map(|cause| cause.step).unwrap_or_default()
    }

    /// Whether two nodes have each opened a record for one fault.
    fn duplicates(&self, other: &Self) -> bool {
        let (Some(own), Some(theirs)) = (self.symptoms.first(), other.symptoms.first()) else { return false };
        let is_race = self.detected_ms.abs_diff(other.detected_ms) <= RACE_MS;
        let overlaps = self.detected_ms <= other.last_seen_ms && other.detected_ms <= self.last_seen_ms;
        ((is_race || overlaps) && own.is_same(theirs)) || (is_race && (own.names(theirs) || theirs.names(own)))
    }
}

/// A label that is more common among the affected users than among the rest.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Difference {
    pub dimension: String,
    pub value: String,
    pub affected_percent: u32,
    pub others_percent: u32,
}

impl Difference {
    /// Takes each label with its share of the affected users and of the others.
    pub(crate) fn largest<'a>(labels: impl Iterator<Item = ((&'a str, &'a str), f64, f64)>) -> Vec<Self> {
        let all = labels.map(|((dimension, value), affected, others)| Self {
            dimension: dimension.to_owned(),
            value: value.to_owned(),
            affected_percent: libm::round(100.0 * affected) as u32,
            others_percent: libm::round(100.0 * others) as u32,
        });
        let points = |it: &Self| it.affected_percent.saturating_sub(it.others_percent);
        let mut largest: Vec<_> = all.filter(|it| points(it) >= DIFFERENCE_MIN).collect();
        largest.sort_by_key(|it| Reverse(points(it)));
        largest.truncate(DIFFERENCES_MAX);
        largest
    }
}

/// Merges a copy of a record into `faults`, which stay ordered by their detection.
pub fn add(faults: &mut Vec<Fault>, copy: &Fault) {
    let mut merged = copy.clone();
    for known in faults.extract_if(.., |known| known.id == copy.id || known.duplicates(copy)) {
        let (detected_ms, id) = (known.detected_ms, known.id.clone()).min((merged.detected_ms, merged.id.clone()));
        let started_ms = known.started_ms.min(merged.started_ms);
        let latest =
            if (known.last_seen_ms, known.state) >= (merged.last_seen_ms, merged.state) { known } else { merged };
        merged = Fault { id, detected_ms, started_ms, ..latest };
    }
    let at = faults.partition_point(|known| (known.detected_ms, &known.id) < (merged.detected_ms, &merged.id));
    faults.insert(at, merged);
    faults.truncate(SNAPSHOT_EVENTS_MAX);
}

pub fn open_worst_first(faults: &[Fault]) -> Vec<&Fault> {
    let mut open: Vec<_> = faults.iter().filter(|fault| fault.is_open()).collect();
    open.sort_by_key(|fault| (fault.severity == Severity::Notice, fault.state, fault.rank()));
    open
}
