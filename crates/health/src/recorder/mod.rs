//! One node's counts over sliding windows.
//!
//! **Invariant:** memory does not depend on what clients send, and no count is lost to the limit on segments: it moves
//! to an `other` segment of the same region and cohort.

mod heavy_hitters;
mod key;
pub mod retries;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub use key::{OTHER, SegmentKey, UNKNOWN, common_platform, label};

use self::heavy_hitters::{Admission, HeavyHitters};
use crate::limits::{LONG_INTERVAL_SECONDS, SHORT_INTERVAL_SECONDS, SHORT_WINDOW_SECONDS_MAX, WINDOW_SECONDS_MAX};
use crate::snapshot::{Interval, Segment, Snapshot, Stage};
use crate::{latency, merge};

/// A link needs an account's approval, so it is better evidence that a segment is real than an opened ticket.
const LINK_WEIGHT: u32 = 8;

/// Something that happened to a pairing. Reasons are static, so that they come from a closed set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observation {
    Opened,
    Scanned,
    Approved,
    Linked,
    HistoryComplete,
    Failed(Stage, &'static str),
    Declined(Stage, &'static str),
    Latency { stage: Stage, ms: u64 },
}

impl Observation {
    fn add_to(self, counts: &mut Segment) {
        match self {
            Self::Opened => counts.opened += 1,
            Self::Scanned => counts.scanned += 1,
            Self::Approved => counts.approved += 1,
            Self::Linked => counts.linked += 1,
            Self::HistoryComplete => counts.history_complete += 1,
            Self::Failed(stage, reason) => merge::add_reason(&mut counts.failures, stage, reason, 1),
            Self::Declined(stage, reason) => merge::add_reason(&mut counts.declined, stage, reason, 1),
            Self::Latency { stage, ms } => {
                let (buckets, bucket) = (counts.latency.entry(stage).or_default(), latency::bucket(ms));
                buckets.resize(buckets.len().max(bucket + 1), 0);
                buckets[bucket] += 1;
            }
        }
    }
}

/// Times are in ms on a clock that never runs backwards.
#[derive(Default)]
pub struct Recorder {
    heavy_hitters: HeavyHitters,
    windows: Windows,
}

impl Recorder {
    pub fn record(&mut self, now_ms: u64, key: &SegmentKey, observations: &[Observation]) {
        let weight = if observations.contains(&Observation::Linked) { LINK_WEIGHT } else { 1 };
        let (key, evicted) = match self.heavy_hitters.offer(now_ms, key, weight) {
            Admission::Tracked(key) => (key, None),
            Admission::Replaced { added, evicted } => (added, Some(evicted)),
            Admission::Untracked => (Arc::new(key.overflow()), None),
        };
        for slice in self.windows.current(now_ms) {
            // Otherwise a slice would grow with every replacement.
            if let Some((evicted, counts)) = evicted.as_ref().and_then(|evicted| slice.segments.remove_entry(evicted)) {
                merge::add_counts(slice.segments.entry(Arc::new(evicted.overflow())).or_default(), &counts);
            }
            let counts = slice.segments.entry(key.clone()).or_default();
            observations.iter().for_each(|observation| observation.add_to(counts));
        }
    }

    pub fn record_sign_out(&mut self, now_ms: u64, reason: &'static str) {
        for slice in self.windows.current(now_ms) {
            *slice.sign_outs.entry(reason).or_default() += 1;
        }
    }

    /// A cheap copy of the counts, so that building a snapshot does not block recording.
    pub fn windows(&self) -> Windows {
        self.windows.clone()
    }
}

/// The counts of one interval.
#[derive(Clone, Default)]
struct Slice {
    /// The names in the values are left empty.
    segments: BTreeMap<Arc<SegmentKey>, Segment>,
    sign_outs: BTreeMap<&'static str, u64>,
}

/// The recent intervals that have counts, oldest first, each with its number since time 0.
#[derive(Clone, Default)]
struct Ring<const INTERVAL_SECONDS: u32, const SPAN_SECONDS: u32>(VecDeque<(u64, Arc<Slice>)>);

impl<const INTERVAL_SECONDS: u32, const SPAN_SECONDS: u32> Ring<INTERVAL_SECONDS, SPAN_SECONDS> {
    fn number(now_ms: u64) -> u64 {
        now_ms / (1_000 * u64::from(INTERVAL_SECONDS))
    }

    fn current(&mut self, now_ms: u64) -> &mut Slice {
        let number = Self::number(now_ms);
        if self.0.back().is_none_or(|(newest, _)| *newest < number) {
            self.0.retain(|(older, _)| number - older <= u64::from(SPAN_SECONDS / INTERVAL_SECONDS));
            self.0.push_back((number, Arc::default()));
        }
        let newest = self.0.len() - 1;
        Arc::make_mut(&mut self.0[newest].1)
    }

    fn snapshot(&self, now_ms: u64, window_seconds: u32) -> Snapshot {
        let mut snapshot = Snapshot { window_seconds, ..Snapshot::default() };
        let mut segments: BTreeMap<&SegmentKey, Segment> = BTreeMap::new();
        for age in (0..=window_seconds.div_ceil(INTERVAL_SECONDS)).rev() {
            let mut interval = Interval { age_seconds: age * INTERVAL_SECONDS, ..Interval::default() };
            let number = Self::number(now_ms).checked_sub(age.into());
            if let Some((_, slice)) = self.0.iter().find(|(found, _)| Some(*found) == number) {
                for (key, counts) in &slice.segments {
                    merge::add_counts(segments.entry(key).or_default(), counts);
                    interval.opened += counts.opened;
                    interval.linked += counts.linked;
                    interval.failed += counts.failed();
                }
                for (reason, count) in &slice.sign_outs {
                    *snapshot.sign_outs.entry((*reason).to_owned()).or_default() += count;
                }
            }
            snapshot.series.push(interval);
        }
        snapshot.segments = merge::bounded(segments.into_iter().map(|(key, counts)| (key.clone(), counts)).collect());
        snapshot
    }
}

/// The last hour's counts, at two resolutions.
#[derive(Clone, Default)]
pub struct Windows {
    short: Ring<SHORT_INTERVAL_SECONDS, SHORT_WINDOW_SECONDS_MAX>,
    long: Ring<LONG_INTERVAL_SECONDS, WINDOW_SECONDS_MAX>,
}

impl Windows {
    fn current(&mut self, now_ms: u64) -> [&mut Slice; 2] {
        [self.short.current(now_ms), self.long.current(now_ms)]
    }

    /// The counts of the interval in progress and of enough whole intervals before it to cover the window.
    pub fn snapshot(&self, now_ms: u64, window_seconds: u32) -> Snapshot {
        if window_seconds <= SHORT_WINDOW_SECONDS_MAX {
            self.short.snapshot(now_ms, window_seconds)
        } else {
            self.long.snapshot(now_ms, window_seconds.min(WINDOW_SECONDS_MAX))
        }
    }
}
