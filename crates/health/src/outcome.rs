//! The classes of losses in metrics and in the guardrail, and how each is counted from a segment's funnel.

use serde::{Deserialize, Serialize};

use crate::funnel::{ReasonCount, Segment};
use crate::snapshot::Stage;
use crate::steps::Step;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    #[default]
    LinkFailed,
    ScanUnfinished,
    Denied,
    HandoffNotBegun,
    HandoffStalled,
    HandoffFailed,
    HandoffSkipped,
    SignedOut,
    RenewalRefused,
    /// Only stored history has it.
    RenewalStopped,
    /// The anomaly's step and reason describe it.
    Other,
}

impl Outcome {
    /// The outcomes that are a share of a segment's pairings. Each has its own value as its index.
    pub const OF_PAIRINGS: [Self; 7] = [
        Self::LinkFailed,
        Self::ScanUnfinished,
        Self::Denied,
        Self::HandoffNotBegun,
        Self::HandoffStalled,
        Self::HandoffFailed,
        Self::HandoffSkipped,
    ];
    pub const OF_SESSIONS: [Self; 2] = [Self::SignedOut, Self::RenewalRefused];

    /// The name in JSON and in metric labels.
    pub fn name(self) -> &'static str {
        self.words().0
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::OF_PAIRINGS.into_iter().chain(Self::OF_SESSIONS).find(|outcome| outcome.name() == name)
    }

    /// A plural noun for the occurrences, such as `stalled handoffs`.
    pub fn title(self) -> &'static str {
        self.words().1
    }

    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::LinkFailed => ("link_failed", "failed links"),
            Self::ScanUnfinished => ("scan_unfinished", "unfinished scans"),
            Self::Denied => ("denied", "denied scans"),
            Self::HandoffNotBegun => ("handoff_not_begun", "handoffs not begun"),
            Self::HandoffStalled => ("handoff_stalled", "stalled handoffs"),
            Self::HandoffFailed => ("handoff_failed", "failed handoffs"),
            Self::HandoffSkipped => ("handoff_skipped", "skipped handoffs"),
            Self::SignedOut => ("signed_out", "sign-outs"),
            Self::RenewalRefused => ("renewal_refused", "refused renewals"),
            Self::RenewalStopped => ("renewal_stopped", "missing renewals"),
            Self::Other => ("other", "problems"),
        }
    }

    /// The highest rate that needs no explanation in a cluster without a past.
    pub(crate) fn normal_rate_max(self) -> f64 {
        match self {
            Self::LinkFailed => 0.05,
            Self::HandoffFailed => 0.1,
            Self::HandoffStalled => 0.15,
            Self::Denied => 0.2,
            Self::ScanUnfinished => 0.3,
            Self::HandoffSkipped => 0.5,
            // An app need not use handoffs.
            _ => 1.0,
        }
    }

    /// The segment's counts of this outcome.
    pub fn reasons(self, segment: &Segment) -> impl Iterator<Item = &ReasonCount> {
        let list = match self {
            Self::LinkFailed | Self::HandoffStalled | Self::HandoffFailed => segment.failures.as_slice(),
            Self::ScanUnfinished | Self::HandoffNotBegun => &segment.unfinished,
            Self::Denied | Self::HandoffSkipped => &segment.declined,
            _ => &[],
        };
        list.iter().filter(move |ReasonCount { stage, reason, .. }| match self {
            Self::LinkFailed | Self::ScanUnfinished => *stage != Stage::History,
            Self::HandoffNotBegun => *stage == Stage::History,
            _ => Step::of_stage(*stage).outcome(reason) == self,
        })
    }

    pub fn count(self, segment: &Segment) -> u64 {
        sum(self.reasons(segment).map(|reason| reason.count))
    }

    /// How often the outcome could have occurred. It is at least [`Self::count`], although a pairing may have begun
    /// before the window.
    pub fn total(self, segment: &Segment) -> u64 {
        let count = self.count(segment);
        match self {
            Self::LinkFailed => segment.linked.saturating_add(count),
            Self::ScanUnfinished => segment.scans_due.max(count),
            Self::Denied => segment.approved.saturating_add(count),
            Self::HandoffNotBegun => segment.history_begun.saturating_add(count),
            Self::HandoffStalled | Self::HandoffFailed | Self::HandoffSkipped => {
                let bad = [Self::HandoffStalled, Self::HandoffFailed, Self::HandoffSkipped].map(|it| it.count(segment));
                segment.history_begun.max(sum(bad.into_iter().chain([segment.history_complete])))
            }
            _ => 0,
        }
    }
}

/// Saturates, because the counts may come from another node or from a file.
pub fn sum(counts: impl IntoIterator<Item = u64>) -> u64 {
    counts.into_iter().fold(0, u64::saturating_add)
}
