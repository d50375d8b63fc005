//! Adds up snapshots and segments. Sums saturate, because the counts may come from another node or from a file.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::limits::{
    SESSION_COUNTS_MAX, SNAPSHOT_APPROVER_SEGMENTS_MAX, SNAPSHOT_EVENTS_MAX, SNAPSHOT_GROUPS_MAX, SNAPSHOT_SEGMENTS_MAX,
};
use crate::outcome::{Outcome, sum};
use crate::recorder::{OTHER, SegmentKey, common_platform};
use crate::snapshot::{
    Anomaly, Baseline, Interval, Marker, OperatorAction, ReasonCount, Segment, SessionCount, Snapshot,
};
use crate::sources::Sources;
use crate::steps::{GroupTable, StepInterval, add_totals};
use crate::{faults, latency};

/// Sightings of an anomaly, or identical operator actions, that are this close together are one.
const EVENT_GAP_MS: u64 = 60_000;
/// When segments compete for a name, a failure weighs this much more than a step.
const FAILURE_WEIGHT: u64 = 8;

pub(crate) type Segments = BTreeMap<SegmentKey, Segment>;

/// Adds up the counts of several nodes' snapshots of one window. Other fields are left empty.
pub fn merge(parts: impl IntoIterator<Item = Snapshot>) -> Snapshot {
    let mut merged = Snapshot::default();
    let mut segments = Segments::new();
    let mut series: BTreeMap<u32, Interval> = BTreeMap::new();
    let mut groups = GroupTable::default();
    let mut label_totals = GroupTable::default();
    let mut step_series = BTreeMap::new();
    for part in parts {
        merged.counts_steps |= part.counts_steps;
        groups.add_groups(&part.user_groups());
        label_totals.add_groups(&part.label_totals);
        for interval in &part.step_series {
            add_totals(step_series.entry(interval.age_seconds).or_default(), interval.steps.iter().copied());
        }
        add_segments(&mut segments, part.finest_segments());
        add_events(&mut merged, &part);
        for interval in &part.series {
            let age_seconds = interval.age_seconds;
            add_interval(
                series.entry(age_seconds).or_insert(Interval { age_seconds, ..Interval::default() }),
                interval,
            );
        }
    }
    merged.groups = groups.into_groups();
    merged.label_totals = label_totals.busiest(SNAPSHOT_GROUPS_MAX);
    merged.step_series =
        step_series.into_iter().rev().map(|(age_seconds, steps)| StepInterval { age_seconds, steps }).collect();
    // A segment has only latencies if the node that counted its tickets is missing.
    segments.retain(|_, counts| volume(counts) > 0);
    let mut merged = with_segments(Snapshot { series: series.into_values().rev().collect(), ..merged }, segments);
    // The node that has a gateway's losses may have none of the links.
    merged.split_proxy();
    merged
}

/// Adds up several nodes' baselines.
pub fn merge_baselines(parts: impl IntoIterator<Item = Baseline>) -> Baseline {
    let mut merged = Baseline::default();
    let mut segments = Segments::new();
    let mut groups = GroupTable::default();
    let mut label_totals = GroupTable::default();
    for part in parts {
        groups.add_groups(&part.groups);
        label_totals.add_groups(&part.label_totals);
        merged.seconds = merged.seconds.max(part.seconds);
        add_segments(&mut segments, &part.segments);
        part.sessions.iter().for_each(|count| add_session_count(&mut merged.sessions, count));
        part.expected_renewals.iter().for_each(|count| add_session_count(&mut merged.expected_renewals, count));
    }
    merged.groups = groups.into_groups();
    merged.label_totals = label_totals.busiest(SNAPSHOT_GROUPS_MAX);
    Baseline { segments: bounded(segments, SNAPSHOT_APPROVER_SEGMENTS_MAX), ..merged }
}

/// Adds up the counts. The sum has no names.
pub fn total<'a>(segments: impl IntoIterator<Item = &'a Segment>) -> Segment {
    let mut sum = Segment::default();
    segments.into_iter().for_each(|segment| add_counts(&mut sum, segment));
    sum
}

pub(crate) fn add_segments(sum: &mut Segments, segments: &[Segment]) {
    segments.iter().for_each(|segment| add_counts(sum.entry(SegmentKey::of(segment)).or_default(), segment));
}

/// Sets both lists of segments.
pub(crate) fn with_segments(snapshot: Snapshot, finest: Segments) -> Snapshot {
    let mut coarse = Segments::new();
    finest.iter().for_each(|(key, counts)| add_counts(coarse.entry(key.without_approver()).or_default(), counts));
    coarse.values_mut().for_each(forget_sources);
    let approver_segments = bounded(finest, SNAPSHOT_APPROVER_SEGMENTS_MAX);
    Snapshot { segments: bounded(coarse, SNAPSHOT_SEGMENTS_MAX), approver_segments, ..snapshot }
}

pub(crate) fn forget_sources(segment: &mut Segment) {
    let reasons = segment.failures.iter_mut().chain(&mut segment.declined).chain(&mut segment.unfinished);
    reasons.for_each(|reason| reason.sources = Sources::default());
}

/// Adds the counts and histograms of `other` to `sum`. The names of `sum` stay.
pub fn add_counts(sum: &mut Segment, other: &Segment) {
    add(&mut sum.opened, other.opened);
    add(&mut sum.opened_by_code, other.opened_by_code);
    add(&mut sum.scanned, other.scanned);
    add(&mut sum.scans_due, other.scans_due);
    add(&mut sum.approved, other.approved);
    add(&mut sum.linked, other.linked);
    add(&mut sum.history_begun, other.history_begun);
    add(&mut sum.history_complete, other.history_complete);
    for (sum, counts) in [
        (&mut sum.failures, &other.failures),
        (&mut sum.declined, &other.declined),
        (&mut sum.unfinished, &other.unfinished),
    ] {
        counts.iter().for_each(|count| add_reason(sum, count));
    }
    for (stage, buckets) in &other.latency {
        latency::add(sum.latency.entry(*stage).or_default(), buckets);
    }
}

/// Keeps `counts` ordered by stage and reason.
pub(crate) fn add_reason(counts: &mut Vec<ReasonCount>, other: &ReasonCount) {
    match counts.binary_search_by(|found| (found.stage, &found.reason).cmp(&(other.stage, &other.reason))) {
        Ok(at) => {
            add(&mut counts[at].count, other.count);
            counts[at].sources.add(&other.sources);
        }
        Err(at) => counts.insert(at, other.clone()),
    }
}

/// Adds what `other` has besides segments, groups and series.
pub(crate) fn add_events(sum: &mut Snapshot, other: &Snapshot) {
    for (reason, count) in &other.sign_outs {
        add(sum.sign_outs.entry(reason.clone()).or_default(), *count);
    }
    sum.link_sources.add(&other.link_sources);
    other.sessions.iter().for_each(|count| add_session_count(&mut sum.sessions, count));
    other.anomalies.iter().for_each(|anomaly| add_anomaly(&mut sum.anomalies, anomaly));
    other.operator_actions.iter().for_each(|action| add_action(&mut sum.operator_actions, action));
    other.faults.iter().for_each(|fault| faults::add(&mut sum.faults, fault));
    other.markers.iter().for_each(|marker| add_marker(&mut sum.markers, marker));
}

/// Several nodes may have recorded the same marker.
pub(crate) fn add_marker(markers: &mut Vec<Marker>, marker: &Marker) {
    if let Err(at) = markers.binary_search(marker) {
        markers.insert(at, marker.clone());
        markers.truncate(SNAPSHOT_EVENTS_MAX);
    }
}

pub(crate) fn add_session_count(counts: &mut Vec<SessionCount>, other: &SessionCount) {
    add_session_count_within(counts, other, SESSION_COUNTS_MAX);
}

/// Keeps `counts` ordered. Beyond `named_max` of one event, the app version becomes `other`.
pub(crate) fn add_session_count_within(counts: &mut Vec<SessionCount>, other: &SessionCount, named_max: usize) {
    let wanted = (other.event, &other.reason, &other.platform, &other.app_version);
    let is_overflow = || other.app_version == OTHER && other.platform == common_platform(&other.platform);
    match counts.binary_search_by(|it| (it.event, &it.reason, &it.platform, &it.app_version).cmp(&wanted)) {
        Ok(at) => {
            add(&mut counts[at].count, other.count);
            counts[at].sources.add(&other.sources);
        }
        Err(at) if is_overflow() || counts.iter().filter(|it| it.event == other.event).count() < named_max => {
            counts.insert(at, other.clone());
        }
        Err(_) => {
            let platform = common_platform(&other.platform).to_owned();
            let app_version = OTHER.to_owned();
            add_session_count_within(counts, &SessionCount { platform, app_version, ..other.clone() }, named_max);
        }
    }
}

/// Joins the sightings of one anomaly, and keeps the figures of the worst. One that names a group absorbs those from
/// before the group was known.
pub(crate) fn add_anomaly(anomalies: &mut Vec<Anomaly>, other: &Anomaly) {
    let is_near = |a: &Anomaly, b: &Anomaly| a.first_seen_ms <= b.last_seen_ms.saturating_add(EVENT_GAP_MS);
    let mut joined = other.clone();
    anomalies.retain(|known| {
        let is_same = (known.is_same(&joined) || known.names(&joined) || joined.names(known))
            && is_near(known, &joined)
            && is_near(&joined, known);
        if is_same {
            let first_seen_ms = known.first_seen_ms.min(joined.first_seen_ms);
            let last_seen_ms = known.last_seen_ms.max(joined.last_seen_ms);
            let worst =
                if (known.is_named(), known.count) > (joined.is_named(), joined.count) { known } else { &joined };
            joined = Anomaly { first_seen_ms, last_seen_ms, ..worst.clone() };
        }
        !is_same
    });
    anomalies.insert(anomalies.partition_point(|known| known.first_seen_ms <= joined.first_seen_ms), joined);
    anomalies.truncate(SNAPSHOT_EVENTS_MAX);
}

pub(crate) fn add_action(actions: &mut Vec<OperatorAction>, other: &OperatorAction) {
    let is_same = |known: &&mut OperatorAction| {
        known.wall_ms.abs_diff(other.wall_ms) < EVENT_GAP_MS
            && (&known.operator, &known.method) == (&other.operator, &other.method)
            && (&known.detail, &known.outcome) == (&other.detail, &other.outcome)
    };
    match actions.iter_mut().find(is_same) {
        Some(known) => add(&mut known.count, other.count),
        None => actions.insert(actions.partition_point(|known| known.wall_ms <= other.wall_ms), other.clone()),
    }
    actions.truncate(SNAPSHOT_EVENTS_MAX);
}

/// The totals of a segment, for a series.
pub(crate) fn interval_of(counts: &Segment) -> Interval {
    let both = |outcomes: [Outcome; 2]| sum(outcomes.map(|outcome| outcome.count(counts)));
    Interval {
        opened: counts.opened,
        linked: counts.linked,
        failed: counts.failed(),
        unfinished: both([Outcome::ScanUnfinished, Outcome::Denied]),
        history_complete: counts.history_complete,
        history_failed: both([Outcome::HandoffStalled, Outcome::HandoffFailed]),
        ..Interval::default()
    }
}

pub(crate) fn add_interval(sum: &mut Interval, other: &Interval) {
    add(&mut sum.opened, other.opened);
    add(&mut sum.linked, other.linked);
    add(&mut sum.failed, other.failed);
    add(&mut sum.unfinished, other.unfinished);
    add(&mut sum.history_complete, other.history_complete);
    add(&mut sum.history_failed, other.history_failed);
    add(&mut sum.sign_outs, other.sign_outs);
}

/// Names the busiest segments and adds the others to their overflow segments. The result is ordered by key.
pub(crate) fn bounded(mut segments: Segments, named_max: usize) -> Vec<Segment> {
    if segments.len() > named_max {
        let mut ranked: Vec<_> = std::mem::take(&mut segments).into_iter().collect();
        ranked.sort_by_cached_key(|(_, counts)| Reverse(volume(counts)));
        for (rank, (key, counts)) in ranked.into_iter().enumerate() {
            let key = if rank < named_max { key } else { key.overflow() };
            add_counts(segments.entry(key).or_default(), &counts);
        }
    }
    segments.into_iter().map(|(key, counts)| key.name(counts)).collect()
}

pub(crate) fn volume(counts: &Segment) -> u64 {
    let Segment { opened, scanned, scans_due, approved, linked, history_begun, history_complete, .. } = *counts;
    let failures = counts.failures.iter().map(|failure| failure.count.saturating_mul(FAILURE_WEIGHT));
    let others = counts.declined.iter().chain(&counts.unfinished).map(|ending| ending.count);
    let steps = [opened, scanned, scans_due, approved, linked, history_begun, history_complete];
    sum(steps.into_iter().chain(failures).chain(others))
}

pub(crate) fn add(sum: &mut u64, count: u64) {
    *sum = sum.saturating_add(count);
}
