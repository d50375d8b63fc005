//! Adds up snapshots. Sums saturate, because the counts may come from another node or from a file.

use std::collections::BTreeMap;

use crate::faults;
use crate::limits::{SNAPSHOT_EVENTS_MAX, SNAPSHOT_GROUPS_MAX};
use crate::snapshot::{Anomaly, Baseline, Marker, OperatorAction, Snapshot};
use crate::steps::{GroupTable, StepInterval, add_totals};

/// Sightings of an anomaly, or identical operator actions, that are this close together are one.
const EVENT_GAP_MS: u64 = 60_000;

/// Adds up the counts of several nodes' snapshots of one window. Other fields are left empty.
pub fn merge(parts: impl IntoIterator<Item = Snapshot>) -> Snapshot {
    let mut merged = Snapshot::default();
    let mut groups = GroupTable::default();
    let mut label_totals = GroupTable::default();
    let mut step_series = BTreeMap::new();
    for part in parts {
        groups.add_groups(&part.groups);
        label_totals.add_groups(&part.label_totals);
        for interval in &part.step_series {
            add_totals(step_series.entry(interval.age_seconds).or_default(), interval.steps.iter().copied());
        }
        add_events(&mut merged, &part);
    }
    merged.groups = groups.into_groups();
    merged.label_totals = label_totals.busiest(SNAPSHOT_GROUPS_MAX);
    merged.step_series =
        step_series.into_iter().rev().map(|(age_seconds, steps)| StepInterval { age_seconds, steps }).collect();
    // The node that has a gateway's losses may have none of the links.
    merged.split_proxy();
    merged
}

/// Adds up several nodes' baselines.
pub fn merge_baselines(parts: impl IntoIterator<Item = Baseline>) -> Baseline {
    let mut longest = 0;
    let merged = merge(parts.into_iter().map(|Baseline { seconds, groups, label_totals }| {
        longest = longest.max(seconds);
        Snapshot { groups, label_totals, ..Snapshot::default() }
    }));
    Baseline { seconds: longest, groups: merged.groups, label_totals: merged.label_totals }
}

/// Adds what `other` has besides groups and series.
pub(crate) fn add_events(sum: &mut Snapshot, other: &Snapshot) {
    sum.link_sources.add(&other.link_sources);

    other.anomalies.iter().for_each(|anomaly| add_anomaly(&mut sum.anomalies, anomaly));
    other.operator_actions.iter().for_each(|action| add_action(&mut sum.operator_actions, action));
    other.faults.iter().for_each(|fault| faults::add(&mut sum.faults, fault));
    other.markers.iter().for_each(|marker| add_marker(&mut sum.markers, marker));
}

/// Several nodes may have recorded the same marker.
fn add_marker(markers: &mut Vec<Marker>, marker: &Marker) {
    if let Err(at) = markers.binary_search(marker) {
        markers.insert(at, marker.clone());
        markers.truncate(SNAPSHOT_EVENTS_MAX);
    }
}

/// Joins the sightings of one anomaly, and keeps the figures of the worst. One that names a group absorbs those from
/// before the group was known.
fn add_anomaly(anomalies: &mut Vec<Anomaly>, other: &Anomaly) {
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

fn add_action(actions: &mut Vec<OperatorAction>, other: &OperatorAction) {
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

pub(crate) fn add(sum: &mut u64, count: u64) {
    *sum = sum.saturating_add(count);
}
