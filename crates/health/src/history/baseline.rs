//! Derives what is usual from a node's own history.

use super::{History, MINUTE_MS};
use crate::faults::{Fault, Severity};
use crate::legacy::first_for_baseline;
use crate::merge::merge;
use crate::snapshot::Baseline;
use crate::steps::Step;

const DAY_MS: u64 = 86_400_000;
/// The part of a fault that never counts as usual. What lasts longer may be how a group always behaves.
const FAULT_SKIPPED_MS: u64 = 60 * MINUTE_MS;
/// The longest time from the start of a fault to its record.
const DETECTION_MS_MAX: u64 = 15 * MINUTE_MS;
const LAG_MS_MIN: u64 = 30_000;

impl History {
    /// The counts before the last day, or the older half of a shorter history. A new fault or release therefore takes
    /// a day to enter the baseline. It has no connections if it spans a change of the renewal interval at
    /// `renewals_changed_ms`, because their number and their share of losses depend on that interval.
    pub fn baseline(&self, node: &str, now_ms: u64, renewals_changed_ms: Option<u64>) -> Baseline {
        let Some(first) = first_for_baseline(self.snapshots(node, 0..now_ms)) else { return Baseline::default() };
        let start_ms = first.taken_at_ms - 1_000 * u64::from(first.window_seconds);
        let end_ms = now_ms.saturating_sub(((now_ms - start_ms) / 2).clamp(LAG_MS_MIN, DAY_MS));
        let mut seconds = end_ms.saturating_sub(start_ms) / 1_000;
        // A fault is recorded only after it has begun, and not while the node restarts. So the newest record is first.
        let records = self.snapshots(node, start_ms..end_ms.saturating_add(DETECTION_MS_MAX)).rev();

        let mut faulty_since_ms = u64::MAX;
        let mut counts = merge(records.filter(|record| {
            let is_fresh = |fault: &&Fault| {
                fault.severity > Severity::Notice
                    && record.taken_at_ms.saturating_sub(fault.detected_ms) < FAULT_SKIPPED_MS
            };
            let starts = record.faults.iter().filter(is_fresh).map(|fault| fault.started_ms);
            faulty_since_ms = starts.fold(faulty_since_ms, |since_ms, ms| since_ms.min(ms).min(record.taken_at_ms - 1));
            let is_old = record.taken_at_ms <= end_ms;
            let is_faulty = record.taken_at_ms > faulty_since_ms;
            seconds = seconds.saturating_sub(if is_old && is_faulty { record.window_seconds.into() } else { 0 });
            is_old && !is_faulty
        }));
        if renewals_changed_ms.is_some_and(|changed_ms| changed_ms > start_ms) {
            let groups = counts.groups.iter_mut().chain(&mut counts.label_totals);
            groups.for_each(|group| group.steps.retain(|count| count.step != Step::Connect));
        }
        Baseline { seconds, groups: counts.groups, label_totals: counts.label_totals }
    }
}
