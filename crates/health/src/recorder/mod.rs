//! One node's counts over sliding windows.
//!
//! **Invariant:** memory does not depend on what clients send, and no count is lost to the limit on groups.

mod deadlines;
#[cfg(test)]
mod tests;
mod windows;

pub use deadlines::Deadlines;
pub use windows::Windows;

use crate::merge;
use crate::snapshot::Snapshot;
use crate::sources::Sources;
use crate::steps::{Attempt, Labels, Step, StepResult, UserGroup, Users};

/// Times are in ms on a clock that never runs backwards, and that is close to Unix time.
#[derive(Clone, Default)]
pub struct Recorder {
    windows: Windows,
}

impl Recorder {
    pub fn record(&mut self, now_ms: u64, labels: &Labels, step: Step, result: StepResult, attempt: &Attempt) {
        let is_anonymous =
            matches!(result, StepResult::Reported(_)) || matches!(step, Step::Open | Step::SignIn | Step::Connect);
        let is_link = step == Step::Link && matches!(result, StepResult::Succeeded(_));
        for slice in self.windows.slices(now_ms) {
            let groups = if is_anonymous { &mut slice.anonymous_groups } else { &mut slice.groups };
            groups.record(now_ms, labels, step, result, attempt);
            if is_link {
                slice.events.link_sources.add(&Sources::of(&Vec::from_iter(attempt.sources())));
            }
        }
    }

    /// Adds what a gateway has just counted.
    pub fn record_groups(&mut self, now_ms: u64, mut groups: Vec<UserGroup>) {
        date_losses(&mut groups, now_ms);
        let counts = groups.iter_mut().flat_map(|group| &mut group.steps);
        counts.for_each(|count| count.last_success_ms = if count.succeeded > 0 { now_ms } else { 0 });
        for slice in self.windows.slices(now_ms) {
            groups.iter().for_each(|group| slice.anonymous_groups.insert(&group.labels, &group.steps));
        }
    }

    /// Adds to the history what is no attempt: the faults, anomalies, markers and operator actions of `events`.
    pub fn record_events(&mut self, now_ms: u64, mut events: Snapshot) {
        // The history names no user.
        events.faults.iter_mut().for_each(|fault| fault.user_hashes = Users::default());
        self.windows.slices(now_ms).into_iter().for_each(|slice| merge::add_events(&mut slice.events, &events));
    }

    /// Adds the counts of a minute that this node saved before it restarted.
    pub fn restore(&mut self, now_ms: u64, mut minute: Snapshot) {
        // The seconds were not saved. The start of the minute keeps old counts out of the shortest windows.
        let start_ms = minute.taken_at_ms.saturating_sub(1_000 * u64::from(minute.window_seconds));
        if start_ms <= now_ms {
            date_losses(&mut minute.groups, start_ms);
            for slice in self.windows.slices(start_ms) {
                slice.groups.add_groups(&minute.groups);
                merge::add_events(&mut slice.events, &minute);
            }
        }
    }

    /// A cheap copy of the counts, so that building a snapshot does not block recording.
    pub fn windows(&self) -> Windows {
        self.windows.clone()
    }

    /// The minutes whose counts have changed since the last call, for [`Windows::minute`].
    pub fn take_changed_minutes(&mut self) -> Vec<u64> {
        self.windows.take_changed_minutes()
    }
}

fn date_losses(groups: &mut [UserGroup], at_ms: u64) {
    for loss in groups.iter_mut().flat_map(|group| &mut group.steps).flat_map(|count| count.losses_mut()) {
        loss.first_ms = at_ms;
        loss.last_ms = at_ms;
    }
}
