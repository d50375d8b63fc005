//! Adds up snapshots and segments. Sums saturate, because the counts may come from another node or from a file.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::latency;
use crate::limits::SNAPSHOT_SEGMENTS_MAX;
use crate::recorder::SegmentKey;
use crate::snapshot::{Interval, ReasonCount, Segment, Snapshot, Stage};

/// Adds up the segments, sign-outs and series of several nodes' snapshots of one window. Other fields are left empty.
pub fn merge(parts: impl IntoIterator<Item = Snapshot>) -> Snapshot {
    let mut merged = Snapshot::default();
    let mut segments: BTreeMap<SegmentKey, Segment> = BTreeMap::new();
    let mut series: BTreeMap<u32, Interval> = BTreeMap::new();
    for part in parts {
        for segment in &part.segments {
            add_counts(segments.entry(SegmentKey::of(segment)).or_default(), segment);
        }
        for (reason, count) in part.sign_outs {
            add(merged.sign_outs.entry(reason).or_default(), count);
        }
        for Interval { age_seconds, opened, linked, failed } in part.series {
            let sum = series.entry(age_seconds).or_insert_with(|| Interval { age_seconds, ..Interval::default() });
            add(&mut sum.opened, opened);
            add(&mut sum.linked, linked);
            add(&mut sum.failed, failed);
        }
    }
    // A segment has only latencies if the node that counted its tickets is missing.
    segments.retain(|_, counts| volume(counts) > 0);
    Snapshot { segments: bounded(segments), series: series.into_values().rev().collect(), ..merged }
}

/// Adds the counts and histograms of `other` to `sum`. The names of `sum` stay.
pub fn add_counts(sum: &mut Segment, other: &Segment) {
    add(&mut sum.opened, other.opened);
    add(&mut sum.scanned, other.scanned);
    add(&mut sum.approved, other.approved);
    add(&mut sum.linked, other.linked);
    add(&mut sum.history_complete, other.history_complete);
    for (sum, counts) in [(&mut sum.failures, &other.failures), (&mut sum.declined, &other.declined)] {
        counts.iter().for_each(|ReasonCount { stage, reason, count }| add_reason(sum, *stage, reason, *count));
    }
    for (stage, buckets) in &other.latency {
        latency::add(sum.latency.entry(*stage).or_default(), buckets);
    }
}

/// Keeps `counts` ordered by stage and reason.
pub(crate) fn add_reason(counts: &mut Vec<ReasonCount>, stage: Stage, reason: &str, count: u64) {
    match counts.binary_search_by(|found| (found.stage, found.reason.as_str()).cmp(&(stage, reason))) {
        Ok(at) => add(&mut counts[at].count, count),
        Err(at) => counts.insert(at, ReasonCount { stage, reason: reason.to_owned(), count }),
    }
}

/// Names the busiest segments and adds the others to their overflow segments. The result is ordered by key.
pub(crate) fn bounded(mut segments: BTreeMap<SegmentKey, Segment>) -> Vec<Segment> {
    if segments.len() > SNAPSHOT_SEGMENTS_MAX {
        let mut ranked: Vec<_> = std::mem::take(&mut segments).into_iter().collect();
        ranked.sort_by_cached_key(|(_, counts)| Reverse(volume(counts)));
        for (rank, (key, counts)) in ranked.into_iter().enumerate() {
            let key = if rank < SNAPSHOT_SEGMENTS_MAX { key } else { key.overflow() };
            add_counts(segments.entry(key).or_default(), &counts);
        }
    }
    segments.into_iter().map(|(key, counts)| key.name(counts)).collect()
}

fn volume(counts: &Segment) -> u64 {
    let steps = [counts.opened, counts.scanned, counts.approved, counts.linked, counts.history_complete];
    let endings = counts.failures.iter().chain(&counts.declined).map(|ending| ending.count);
    steps.into_iter().chain(endings).fold(0, u64::saturating_add)
}

fn add(sum: &mut u64, count: u64) {
    *sum = sum.saturating_add(count);
}
