//! Derives the usual number of token renewals from a node's own history, for any renewal interval.
//!
//! With a long interval, devices that once renewed together, as after an outage, return in waves for hours. The lull
//! between two waves must look neither like sessions that have stopped, nor like a night.

use std::collections::BTreeMap;
use std::ops::Range;

use super::baseline::DAY_MS;
use super::{History, MINUTE_MS};
use crate::limits::HISTORY_KEPT_SECONDS;
use crate::merge::add_session_count;
use crate::snapshot::{SessionCount, SessionEvent, Snapshot};
use crate::steps::Step;

/// The window for which renewals are expected.
const WINDOW_MS: u64 = 15 * MINUTE_MS;
/// The windows before that one from which the usual number of renewals is taken.
const EARLIER_WINDOWS: u64 = 3;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// Numbers of renewals by platform and app version.
type ByApp = BTreeMap<(String, String), f64>;

/// When the cluster tells devices to renew their tokens.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RenewalSchedule {
    interval_ms: u64,
    jitter_ms: u64,
    /// When the interval last changed, in ms since the Unix epoch.
    changed_ms: Option<u64>,
}

/// The schedule of a cluster that has recorded none.
impl Default for RenewalSchedule {
    fn default() -> Self {
        Self::new(10 * MINUTE_MS, 2 * MINUTE_MS, None)
    }
}

impl RenewalSchedule {
    pub fn new(interval_ms: u64, jitter_ms: u64, changed_ms: Option<u64>) -> Self {
        Self { interval_ms, jitter_ms, changed_ms }
    }

    /// Whether an open app may not renew its token within a window.
    fn is_long(self) -> bool {
        self.interval_ms + self.jitter_ms > WINDOW_MS
    }

    /// The time of a change that the history may span. One far in the future came from a wrong clock.
    fn recent_change_ms(self, now_ms: u64) -> Option<u64> {
        let kept = now_ms.saturating_sub(1_000 * u64::from(HISTORY_KEPT_SECONDS))..now_ms + HOUR_MS;
        self.changed_ms.filter(|ms| kept.contains(ms))
    }

    /// The share of the tokens issued at `issued_ms` that are due by `at_ms`.
    fn share_due(self, issued_ms: u64, at_ms: u64) -> f64 {
        let past_earliest_ms = (at_ms + self.jitter_ms).saturating_sub(issued_ms.saturating_add(self.interval_ms));
        (past_earliest_ms as f64 / (2 * self.jitter_ms).max(1) as f64).min(1.0)
    }

    /// Prepares a record for a baseline that may span a change of the interval.
    pub(super) fn comparable(self, mut record: Snapshot, now_ms: u64) -> Snapshot {
        let Some(changed_ms) = self.recent_change_ms(now_ms) else { return record };
        // No factor converts these, because an app that is opened briefly renews as often as before.
        record.sessions.retain(|count| count.event != SessionEvent::Renewed);
        // A failing device retries as often as before, so its share of the attempts grows with the interval.
        if record.taken_at_ms <= changed_ms && self.is_long() {
            let factor = Self::default().interval_ms as f64 / self.interval_ms as f64;
            let steps = record.groups.iter_mut().chain(&mut record.label_totals).flat_map(|group| &mut group.steps);
            for count in steps.filter(|count| count.step == Step::Connect) {
                count.succeeded = (factor * count.succeeded as f64).ceil() as u64;
            }
        }
        record
    }
}

impl History {
    /// The renewals that the last 15 minutes would have had at the rate before them, less the fall that the same time
    /// had yesterday. With a long interval, they are at most those that fell due.
    pub fn expected_renewals(&self, node: &str, now_ms: u64, schedule: RenewalSchedule) -> Vec<SessionCount> {
        let windows = |end_ms: u64| {
            let split_ms = end_ms.saturating_sub(WINDOW_MS);
            (split_ms.saturating_sub(EARLIER_WINDOWS * WINDOW_MS)..split_ms, split_ms..end_ms)
        };
        let (earlier, later) = windows(now_ms.saturating_sub(DAY_MS));
        let earlier = self.total_renewals(node, earlier) / EARLIER_WINDOWS as f64;
        let later = self.total_renewals(node, later);
        let trend = if later < earlier { later / earlier } else { 1.0 };

        // Renewals under another interval predict nothing.
        let since_ms = schedule.recent_change_ms(now_ms).unwrap_or(0);
        let (earlier, window) = windows(now_ms);
        let usual = self.renewals(node, earlier.start.max(since_ms)..earlier.end, |_| trend / EARLIER_WINDOWS as f64);
        let due = schedule.is_long().then(|| {
            let first_ms = window.start.saturating_sub(schedule.interval_ms + schedule.jitter_ms);
            let last_ms = (window.end + schedule.jitter_ms).saturating_sub(schedule.interval_ms);
            let share = |ms| schedule.share_due(ms, window.end) - schedule.share_due(ms, window.start);
            self.renewals(node, first_ms.max(since_ms)..last_ms, share)
        });
        let mut expected = Vec::new();
        for (app, usual) in usual {
            let count = due.as_ref().map_or(usual, |due| usual.min(due.get(&app).copied().unwrap_or(0.0))) as u64;
            let (platform, app_version) = app;
            let event = SessionEvent::Renewed;
            let renewed = SessionCount { event, platform, app_version, count, ..SessionCount::default() };
            add_session_count(&mut expected, &renewed);
        }
        expected
    }

    /// The renewals of the last hour, or 0 if the interval is so short that a window has no lulls.
    pub fn hourly_renewals(&self, node: &str, now_ms: u64, schedule: RenewalSchedule) -> u64 {
        if schedule.is_long() { self.total_renewals(node, now_ms.saturating_sub(HOUR_MS)..now_ms) as u64 } else { 0 }
    }

    fn total_renewals(&self, node: &str, period: Range<u64>) -> f64 {
        self.renewals(node, period, |_| 1.0).values().sum()
    }

    /// Spreads each record's renewals evenly over its time, and multiplies them by the `weight` of that time.
    fn renewals(&self, node: &str, period: Range<u64>, weight: impl Fn(u64) -> f64) -> ByApp {
        let mut renewals = ByApp::new();
        if period.is_empty() {
            return renewals;
        }
        for record in self.snapshots(node, period.clone()) {
            let length_ms = 1_000 * u64::from(record.window_seconds);
            let start_ms = (record.taken_at_ms - length_ms).max(period.start);
            let end_ms = record.taken_at_ms.min(period.end);
            let share = weight(start_ms.midpoint(end_ms)) * (end_ms - start_ms) as f64 / length_ms as f64;
            for count in record.sessions.into_iter().filter(|count| count.event == SessionEvent::Renewed) {
                *renewals.entry((count.platform, count.app_version)).or_default() += share * count.count as f64;
            }
        }
        renewals
    }
}
