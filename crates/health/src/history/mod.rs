//! A week of downsampled counts: a node's own, and its copies of other nodes'.
//!
//! A record is an encoded `kindred.status.v1.Snapshot` of one node and one minute or quarter of an hour. Only that node
//! writes it, so copies never conflict.
//!
//! **Invariant:** the records of one node do not overlap, none names an account or an address, and all together have at
//! most [`HISTORY_BYTES_MAX`].

mod baseline;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use kindred_wire::pb::status::v1 as pb;
use prost::Message as _;

use crate::limits::{
    HISTORY_BYTES_MAX, HISTORY_DETAILED_SECONDS, HISTORY_INTERVAL_SECONDS, HISTORY_KEPT_SECONDS, LONG_INTERVAL_SECONDS,
    RECORD_BYTES_MAX,
};
use crate::merge;
use crate::outcome::sum;
use crate::snapshot::Snapshot;
use crate::steps::{GroupTable, Labels, Loss, StepCount, UserGroup, totals};

const MINUTE_MS: u64 = 1_000 * LONG_INTERVAL_SECONDS as u64;
const QUARTER_MS: u64 = 1_000 * HISTORY_INTERVAL_SECONDS as u64;
/// Most intervals in the series of a period.
const SERIES_MAX: u64 = 120;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    pub node: String,
    pub start_ms: u64,
    pub end_ms: u64,
}

#[derive(Clone)]
pub struct Record {
    pub bytes: Arc<[u8]>,
    /// The value of [`History::revision`] when it was stored.
    pub revision: u64,
}

/// Clones share the records' bytes, so a query need not hold a lock.
#[derive(Clone, Default)]
pub struct History {
    records: BTreeMap<RecordId, Record>,
    revision: u64,
}

impl History {
    /// Rises with every change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn records(&self) -> &BTreeMap<RecordId, Record> {
        &self.records
    }

    /// Stores `node`'s counts of one minute, or replaces them.
    pub fn save(&mut self, node: &str, counts: &Snapshot) {
        self.insert(&encode(node, counts));
    }

    /// Stores a record from a file or another node. Returns false if it is not a record.
    pub fn insert(&mut self, bytes: &[u8]) -> bool {
        let Some(id) = identify(bytes) else { return false };
        let overlapping: Vec<_> = self.within(&id.node, id.start_ms..id.end_ms).map(|(id, _)| id.clone()).collect();
        // A late copy of a minute must not replace the quarter that has absorbed it.
        if overlapping.iter().all(|other| other.end_ms - other.start_ms <= id.end_ms - id.start_ms) {
            overlapping.iter().for_each(|other| _ = self.records.remove(other));
            self.revision += 1;
            self.records.insert(id, Record { bytes: bytes.into(), revision: self.revision });
        }
        true
    }

    /// Downsamples the old records of the node `own`, and removes what is too old or too much.
    pub fn compact(&mut self, own: &str, now_ms: u64) {
        let old = self.within(own, 0..detailed_since_ms(now_ms)).filter(|(id, _)| id.end_ms - id.start_ms < QUARTER_MS);
        let mut quarters: Vec<_> = old.map(|(id, _)| id.start_ms - id.start_ms % QUARTER_MS).collect();
        quarters.dedup();
        for start_ms in quarters {
            self.save(own, &self.counts(own, start_ms..start_ms + QUARTER_MS));
        }
        let oldest_ms = now_ms.saturating_sub(1_000 * u64::from(HISTORY_KEPT_SECONDS));
        let mut bytes: usize = self.records.values().map(|record| record.bytes.len()).sum();
        let is_due = |id: &RecordId, bytes| id.end_ms <= oldest_ms || (bytes > HISTORY_BYTES_MAX && id.node != own);
        let mut due: Vec<_> = self.records.keys().filter(|id| is_due(id, bytes)).cloned().collect();
        due.sort_by_key(|id| id.start_ms);
        for id in due {
            if is_due(&id, bytes) {
                bytes -= self.records.remove(&id).map_or(0, |record| record.bytes.len());
                self.revision += 1;
            }
        }
    }

    /// The records of `node` that overlap `period`, oldest first.
    pub fn snapshots<'a>(
        &'a self,
        node: &str,
        period: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = Snapshot> + use<'a> {
        let decoded = self.within(node, period).filter_map(|(_, record)| pb::Snapshot::decode(&*record.bytes).ok());
        decoded.map(crate::legacy::from_record)
    }

    /// The counts of each node that has records in `period`, which must come from [`align`].
    pub fn by_node(&self, period: Range<u64>) -> Vec<Snapshot> {
        let mut nodes: Vec<_> = self.records.keys().map(|id| id.node.as_str()).collect();
        nodes.dedup();
        nodes.retain(|node| self.within(node, period.clone()).next().is_some());
        nodes.into_iter().map(|node| self.counts(node, period.clone())).collect()
    }

    fn counts(&self, node: &str, period: Range<u64>) -> Snapshot {
        let parts = self.snapshots(node, period.clone()).map(|mut part| {
            let step_ms = step_ms(&period);
            let to_end_ms = i128::from(period.end) - i128::from(part.taken_at_ms);
            let move_to_period = |age_seconds: &mut u32| {
                let Ok(age_ms) = u64::try_from(to_end_ms + 1_000 * i128::from(*age_seconds)) else { return false };
                *age_seconds = seconds(age_ms - age_ms % step_ms);
                age_ms < period.end - period.start
            };

            part.step_series.retain_mut(|interval| move_to_period(&mut interval.age_seconds));
            part
        });
        of_period(Snapshot { nodes_reporting: vec![node.to_owned()], ..merge::merge(parts) }, &period)
    }

    fn within<'a>(
        &'a self,
        node: &str,
        period: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = (&'a RecordId, &'a Record)> + use<'a> {
        let at = |start_ms| RecordId { node: node.to_owned(), start_ms, end_ms: 0 };
        let candidates =
            self.records.range(at(period.start.saturating_sub(QUARTER_MS))..at(period.end.max(period.start)));
        candidates.filter(move |(id, _)| id.end_ms > period.start)
    }
}

/// Widens a period to the boundaries of the records.
pub fn align(period: Range<u64>, now_ms: u64) -> Range<u64> {
    let unit = |at_ms: u64| if at_ms < detailed_since_ms(now_ms) { QUARTER_MS } else { MINUTE_MS };
    period.start - period.start % unit(period.start)..period.end.next_multiple_of(unit(period.end))
}

/// Adds up what several nodes' [`History::by_node`] returned. Of the copies of one node's counts, the fullest is used.
pub fn combine(parts: impl IntoIterator<Item = Snapshot>, period: &Range<u64>) -> Snapshot {
    let size = |part: &Snapshot| {
        let events =
            (part.anomalies.len() + part.operator_actions.len() + part.faults.len() + part.markers.len()) as u64;

        let steps = part.groups.iter().flat_map(|group| &group.steps).map(StepCount::attempts);
        let updates =
            part.faults.iter().map(|fault| fault.last_seen_ms.saturating_sub(fault.detected_ms) + fault.state as u64);
        sum(steps.chain(updates).chain([events]))
    };
    let mut fullest = BTreeMap::<String, Snapshot>::new();
    for part in parts {
        let known = fullest.entry(part.nodes_reporting.concat()).or_default();
        if size(&part) >= size(known) {
            *known = part;
        }
    }
    let nodes_reporting = fullest.keys().cloned().collect();
    of_period(Snapshot { nodes_reporting, ..merge::merge(fullest.into_values()) }, period)
}

fn of_period(snapshot: Snapshot, period: &Range<u64>) -> Snapshot {
    Snapshot { taken_at_ms: period.end, window_seconds: seconds(period.end - period.start), ..snapshot }
}

fn seconds(ms: u64) -> u32 {
    u32::try_from(ms / 1_000).unwrap_or(u32::MAX)
}

/// Ends a period at the present, if its last minute is still in progress.
pub fn cut_at(mut snapshot: Snapshot, now_ms: u64) -> Snapshot {
    let cut = seconds(snapshot.taken_at_ms.saturating_sub(now_ms).next_multiple_of(1_000)).min(snapshot.window_seconds);
    let ages = snapshot.step_series.iter_mut().map(|it| &mut it.age_seconds);
    ages.chain(snapshot.funnel.series.iter_mut().map(|it| &mut it.age_seconds))
        .for_each(|age| *age = age.saturating_sub(cut));
    Snapshot {
        taken_at_ms: snapshot.taken_at_ms - 1_000 * u64::from(cut),
        window_seconds: snapshot.window_seconds - cut,
        ..snapshot
    }
}

/// The length of the intervals of a period.
pub fn step_seconds(period: &Range<u64>) -> u32 {
    seconds(step_ms(period))
}

fn step_ms(period: &Range<u64>) -> u64 {
    (period.end - period.start).div_ceil(SERIES_MAX * MINUTE_MS).max(1) * MINUTE_MS
}

fn detailed_since_ms(now_ms: u64) -> u64 {
    let since_ms = now_ms.saturating_sub(1_000 * u64::from(HISTORY_DETAILED_SECONDS));
    since_ms - since_ms % QUARTER_MS
}

fn identify(bytes: &[u8]) -> Option<RecordId> {
    let record = (bytes.len() <= RECORD_BYTES_MAX).then(|| pb::Snapshot::decode(bytes).ok())??;
    let [node] = <[_; 1]>::try_from(record.nodes_reporting).ok()?;
    let length_ms = 1_000 * u64::from(record.window_seconds);
    let start_ms = record.taken_at_ms.checked_sub(length_ms)?;
    let is_aligned = [MINUTE_MS, QUARTER_MS].contains(&length_ms) && start_ms.is_multiple_of(length_ms);
    is_aligned.then_some(RecordId { node, start_ms, end_ms: record.taken_at_ms })
}

/// Names fewer and fewer groups and events until the record fits.
fn encode(node: &str, counts: &Snapshot) -> Vec<u8> {
    let mut groups = GroupTable::default();
    groups.add_groups(&counts.groups);
    let mut label_totals = GroupTable::default();
    label_totals.add_label_totals(&counts.groups);
    label_totals.add_groups(&counts.label_totals);
    let mut named_max = RECORD_BYTES_MAX / 128;
    loop {
        let mut record = Snapshot {
            taken_at_ms: counts.taken_at_ms,
            window_seconds: counts.window_seconds,
            nodes_reporting: vec![node.to_owned()],
            step_series: counts.step_series.clone(),
            faults: counts.faults.iter().rev().take(named_max.max(4)).cloned().collect(),
            markers: counts.markers.iter().take(named_max.max(8)).cloned().collect(),
            anomalies: counts.anomalies.iter().take(named_max.max(8)).cloned().collect(),
            operator_actions: counts.operator_actions.iter().take(named_max.max(8)).cloned().collect(),
            ..Snapshot::default()
        };
        record.groups = groups.clone().bounded(0, named_max);
        if named_max == 0 {
            // Even the groups without app versions are too many.
            record.groups = vec![UserGroup { labels: Labels::default(), steps: totals(&record.groups) }];
        }
        record.label_totals = label_totals.clone().busiest(named_max);
        let steps = record.groups.iter_mut().chain(&mut record.label_totals).flat_map(|group| &mut group.steps);
        steps.flat_map(StepCount::losses_mut).for_each(Loss::anonymize);
        let bytes = pb::Snapshot::from(record).encode_to_vec();
        if bytes.len() <= RECORD_BYTES_MAX || named_max == 0 {
            return bytes;
        }
        named_max = named_max * 3 / 4;
    }
}
