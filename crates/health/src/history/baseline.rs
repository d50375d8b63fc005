//! Derives what is usual from a node's own history.

use std::ops::Range;

use super::{History, MINUTE_MS};
use crate::faults::{Fault, Severity};
use crate::merge::{add_session_count, merge};
use crate::outcome::sum;
use crate::snapshot::{Baseline, SessionCount, SessionEvent};

const DAY_MS: u64 = 86_400_000;
/// The part of a fault that never counts as usual. What lasts longer may be how a group always behaves.
const FAULT_SKIPPED_MS: u64 = 60 * MINUTE_MS;
/// The longest time from the start of a fault to its record.
const DETECTION_MS_MAX: u64 = 15 * MINUTE_MS;
const LAG_MS_MIN: u64 = 30_000;
/// Every open app renews its token within this time.
const RENEWAL_WINDOW_MS: u64 = 15 * MINUTE_MS;
/// The windows before that one from which the usual number of renewals is taken.
const EARLIER_WINDOWS: u64 = 3;

impl History {
    /// The counts before the last day, or the older half of a shorter history. A new fault or release therefore takes
    /// a day to enter the baseline. It has no expected renewals.
    pub fn baseline(&self, node: &str, now_ms: u64) -> Baseline {
        // The records of release 0.3.0 lack several kinds of loss, whose usual rate would seem to be 0.
        let first = self.snapshots(node, 0..now_ms).find(|record| record.counts_steps);
        let Some(first) = first.or_else(|| self.snapshots(node, 0..now_ms).next()) else { return Baseline::default() };
        let start_ms = first.taken_at_ms - 1_000 * u64::from(first.window_seconds);
        let end_ms = now_ms.saturating_sub(((now_ms - start_ms) / 2).clamp(LAG_MS_MIN, DAY_MS));
        let mut seconds = end_ms.saturating_sub(start_ms) / 1_000;
        // A fault is recorded only after it has begun, and not while the node restarts. So the newest record is first.
        let records = self.snapshots(node, start_ms..end_ms.saturating_add(DETECTION_MS_MAX)).rev();
        let mut faulty_since_ms = u64::MAX;
        let counts = merge(records.filter(|record| {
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
        Baseline {
            seconds,
            segments: counts.approver_segments,
            sessions: counts.sessions,
            groups: counts.groups,
            label_totals: counts.label_totals,
            ..Baseline::default()
        }
    }

    /// The renewals that the last 15 minutes would have had at the rate before them, less the fall that the same time
    /// had yesterday.
    pub fn expected_renewals(&self, node: &str, now_ms: u64) -> Vec<SessionCount> {
        let windows = |end_ms: u64| {
            let split_ms = end_ms.saturating_sub(RENEWAL_WINDOW_MS);
            (split_ms.saturating_sub(EARLIER_WINDOWS * RENEWAL_WINDOW_MS)..split_ms, split_ms..end_ms)
        };
        let total = |period| sum(self.renewals(node, period).iter().map(|count| count.count)) as f64;
        let (earlier, later) = windows(now_ms.saturating_sub(DAY_MS));
        let earlier = total(earlier) / EARLIER_WINDOWS as f64;
        let later = total(later);
        let trend = if later < earlier { later / earlier } else { 1.0 };
        let mut expected = self.renewals(node, windows(now_ms).0);
        expected.iter_mut().for_each(|it| it.count = (it.count as f64 * trend / EARLIER_WINDOWS as f64) as u64);
        expected
    }

    /// Spreads each record's renewals evenly over its time.
    fn renewals(&self, node: &str, period: Range<u64>) -> Vec<SessionCount> {
        let mut renewals = Vec::new();
        for record in self.snapshots(node, period.clone()) {
            let length_ms = 1_000 * u64::from(record.window_seconds);
            let inside_ms = record.taken_at_ms.min(period.end) - (record.taken_at_ms - length_ms).max(period.start);
            for count in record.sessions.into_iter().filter(|count| count.event == SessionEvent::Renewed) {
                let part = (count.count as f64 * inside_ms as f64 / length_ms as f64) as u64;
                add_session_count(&mut renewals, &SessionCount { count: part, ..count });
            }
        }
        renewals
    }
}
