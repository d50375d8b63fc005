//! One node's counts over sliding windows.
//!
//! **Invariant:** memory does not depend on what clients send, and no count is lost to the limit on segments: it moves
//! to an `other` segment of the same region and cohort.

mod heavy_hitters;
mod key;
pub mod retries;
#[cfg(test)]
mod tests;
mod windows;

use std::sync::Arc;

pub use key::{OPERATOR, OTHER, SegmentKey, UNKNOWN, common_platform, label};
pub use windows::Windows;

use self::heavy_hitters::{Admission, HeavyHitters};
use crate::limits::{APPROVER_SEGMENTS_TRACKED_MAX, SEGMENTS_TRACKED_MAX};
use crate::snapshot::{Anomaly, OperatorAction, ReasonCount, Segment, SessionCount, Snapshot, Stage};
use crate::sources::Sources;
use crate::{latency, merge};

/// A link needs an account's approval, so it is better evidence that a segment is real than an opened ticket.
const LINK_WEIGHT: u32 = 8;

/// Something that happened to a pairing. Reasons are static, so that they come from a closed set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observation {
    Opened,
    /// Accompanies [`Self::Opened`].
    OpenedByCode,
    Scanned,
    Approved,
    Linked,
    HistoryBegun,
    HistoryComplete,
    Failed(Stage, &'static str),
    Declined(Stage, &'static str),
    Unfinished(Stage, &'static str),
    /// The deadline of a scanned ticket has passed.
    ScanDue,
    Latency {
        stage: Stage,
        ms: u64,
    },
}

impl Observation {
    pub(crate) fn add_to(self, counts: &mut Segment, sources: &[u32]) {
        let one = |stage, reason| ReasonCount { sources: Sources::of(sources), ..ReasonCount::new(stage, reason, 1) };
        match self {
            Self::Opened => counts.opened += 1,
            Self::OpenedByCode => counts.opened_by_code += 1,
            Self::Scanned => counts.scanned += 1,
            Self::Approved => counts.approved += 1,
            Self::Linked => counts.linked += 1,
            Self::HistoryBegun => counts.history_begun += 1,
            Self::HistoryComplete => counts.history_complete += 1,
            Self::Failed(stage, reason) => merge::add_reason(&mut counts.failures, &one(stage, reason)),
            Self::Declined(stage, reason) => merge::add_reason(&mut counts.declined, &one(stage, reason)),
            Self::Unfinished(stage, reason) => merge::add_reason(&mut counts.unfinished, &one(stage, reason)),
            Self::ScanDue => counts.scans_due += 1,
            Self::Latency { stage, ms } => {
                let buckets = counts.latency.entry(stage).or_default();
                let bucket = latency::bucket(ms);
                buckets.resize(buckets.len().max(bucket + 1), 0);
                buckets[bucket] += 1;
            }
        }
    }
}

/// Times are in ms on a clock that never runs backwards, and that is close to Unix time.
#[derive(Default)]
pub struct Recorder {
    /// Anyone can invent these keys, so they do not compete with those that have an approver.
    companions: HeavyHitters<SEGMENTS_TRACKED_MAX>,
    approvers: HeavyHitters<APPROVER_SEGMENTS_TRACKED_MAX>,
    windows: Windows,
}

impl Recorder {
    pub fn record(&mut self, now_ms: u64, key: &SegmentKey, observations: &[Observation]) {
        self.record_after(now_ms, 0, key, observations, &[]);
    }

    /// Records what `sources` caused, as if it happened `delay_ms` from now.
    pub fn record_after(
        &mut self,
        now_ms: u64,
        delay_ms: u64,
        key: &SegmentKey,
        observations: &[Observation],
        sources: &[u32],
    ) {
        let is_link = observations.contains(&Observation::Linked);
        let weight = if is_link { LINK_WEIGHT } else { 1 };
        let admission = match key.has_approver() {
            true => self.approvers.offer(now_ms, key, weight),
            false => self.companions.offer(now_ms, key, weight),
        };
        let key = match admission {
            Admission::Tracked(key) => key,
            Admission::Replaced { added, evicted } => {
                self.windows.evict(now_ms, &evicted);
                added
            }
            Admission::Untracked => Arc::new(key.overflow()),
        };
        self.windows.update(now_ms, delay_ms, |slice| {
            let counts = slice.segments.entry(key.clone()).or_default();
            observations.iter().for_each(|observation| observation.add_to(counts, sources));
            if is_link {
                slice.events.link_sources.add(&Sources::of(sources));
            }
        });
    }

    pub fn record_sign_out(&mut self, now_ms: u64, reason: &'static str) {
        self.windows.update(now_ms, 0, |slice| *slice.events.sign_outs.entry(reason.to_owned()).or_default() += 1);
    }

    pub fn record_session(&mut self, now_ms: u64, count: SessionCount) {
        let count = SessionCount { platform: label(&count.platform), app_version: label(&count.app_version), ..count };
        self.windows.update(now_ms, 0, |slice| merge::add_session_count(&mut slice.events.sessions, &count));
    }

    pub fn record_anomaly(&mut self, now_ms: u64, anomaly: &Anomaly) {
        self.windows.update(now_ms, 0, |slice| merge::add_anomaly(&mut slice.events.anomalies, anomaly));
    }

    pub fn record_action(&mut self, now_ms: u64, action: &OperatorAction) {
        self.windows.update(now_ms, 0, |slice| merge::add_action(&mut slice.events.operator_actions, action));
    }

    /// Adds the counts of a minute that this node saved before it restarted.
    pub fn restore(&mut self, now_ms: u64, minute: &Snapshot) {
        self.windows.restore(now_ms, minute);
    }

    /// A cheap copy of the counts, so that building a snapshot does not block recording.
    pub fn windows(&self) -> Windows {
        self.windows.clone()
    }

    /// The minutes whose counts have changed since the last call, for [`Windows::minute`].
    pub fn take_changed_minutes(&mut self, now_ms: u64) -> Vec<u64> {
        self.windows.take_changed_minutes(now_ms)
    }
}
