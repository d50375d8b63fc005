//! One node's counts over sliding windows.
//!
//! **Invariant:** memory does not depend on what clients send, and no count is lost to the limit on segments: it moves
//! to an `other` segment of the same region and cohort.

mod answers;
mod heavy_hitters;
mod key;
pub mod retries;
#[cfg(test)]
mod tests;
mod windows;

use std::sync::Arc;

pub(crate) use key::push_label;
pub use key::{OPERATOR, OTHER, SegmentKey, UNKNOWN, common_platform, label};
pub use windows::Windows;

use self::answers::Answers;
use self::heavy_hitters::{Admission, HeavyHitters};
use crate::faults::{self, Fault};
use crate::limits::{ANSWER_DEADLINE_MS, APPROVER_SEGMENTS_TRACKED_MAX, SEGMENTS_TRACKED_MAX};
use crate::snapshot::{Anomaly, Marker, OperatorAction, ReasonCount, Segment, SessionCount, Snapshot, Stage};
use crate::sources::Sources;
use crate::steps::{Attempt, Labels, Step, StepResult, UserGroup, Users};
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
    /// Counts in the pairing's group of users. All others count in its segment's funnel.
    Step(Step, StepResult),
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
            Self::Latency { stage, ms } => latency::record(counts.latency.entry(stage).or_default(), ms),
            Self::Step(..) => {}
        }
    }
}

/// Times are in ms on a clock that never runs backwards, and that is close to Unix time.
#[derive(Default)]
pub struct Recorder {
    /// Anyone can invent these keys, so they do not compete with those that have an approver.
    companions: HeavyHitters<SEGMENTS_TRACKED_MAX>,
    approvers: HeavyHitters<APPROVER_SEGMENTS_TRACKED_MAX>,
    answers: Answers,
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
        self.record_pairing(now_ms, delay_ms, key, observations, &Attempt::new(sources, &[]), [""; 2]);
    }

    /// Like [`Self::record_after`]. `details` are the further [`Labels`] of both devices.
    pub fn record_pairing(
        &mut self,
        now_ms: u64,
        delay_ms: u64,
        key: &SegmentKey,
        observations: &[Observation],
        attempt: &Attempt,
        details: [&str; 2],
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
        let is_step = |observation: &Observation| matches!(observation, Observation::Step(..));
        let labels = if observations.iter().any(is_step) { key.labels(details) } else { Labels::default() };
        let sources: Vec<_> = attempt.sources().collect();
        self.windows.update(now_ms, delay_ms, |slice| {
            if !observations.iter().all(is_step) {
                let counts = slice.segments.entry(key.clone()).or_default();
                observations.iter().for_each(|observation| observation.add_to(counts, &sources));
            }
            if is_link {
                slice.events.link_sources.add(&Sources::of(&sources));
            }
            let groups = if key.has_approver() { &mut slice.groups } else { &mut slice.anonymous_groups };
            for observation in observations {
                if let Observation::Step(step, result) = *observation {
                    groups.record(now_ms, &labels, step, result, attempt);
                }
            }
        });
        if observations.contains(&Observation::Scanned)
            && let Some(scan) = attempt.ticket().and_then(|ticket| self.answers.get(ticket))
        {
            scan.labels = labels;
            scan.attempt = *attempt;
        }
    }

    /// Starts to wait for the answer to a scan, which must then be recorded as [`Observation::Scanned`].
    pub fn expect_answer(&mut self, now_ms: u64, ticket: [u8; 16], ttl_ms: u64) {
        self.count_due_answers(now_ms);
        self.answers.expect(ticket, now_ms + ttl_ms.min(ANSWER_DEADLINE_MS));
    }

    /// Does nothing unless this node waits for the answer.
    pub fn record_answer(&mut self, ticket: [u8; 16], result: StepResult) {
        if let Some(scan) = self.answers.get(ticket) {
            scan.result.get_or_insert(result);
        }
    }

    /// Call it before [`Self::windows`].
    pub fn count_due_answers(&mut self, now_ms: u64) {
        while let Some((due_ms, scan, result)) = self.answers.take_due(now_ms) {
            if !scan.labels.is_empty() {
                self.record_step(due_ms, &scan.labels, Step::Answer, result, &scan.attempt);
            }
        }
    }

    /// Records a step that has no segment.
    pub fn record_step(&mut self, now_ms: u64, labels: &Labels, step: Step, result: StepResult, attempt: &Attempt) {
        let is_anonymous = matches!(result, StepResult::Reported(_)) || matches!(step, Step::SignIn | Step::Connect);
        self.windows.update(now_ms, 0, |slice| {
            let groups = if is_anonymous { &mut slice.anonymous_groups } else { &mut slice.groups };
            groups.record(now_ms, labels, step, result, attempt);
        });
    }

    /// Adds what a gateway has just counted.
    pub fn record_groups(&mut self, now_ms: u64, mut groups: Vec<UserGroup>) {
        date_losses(&mut groups, now_ms);
        self.windows.update(now_ms, 0, |slice| {
            groups.iter().for_each(|group| slice.anonymous_groups.insert(&group.labels, &group.steps));
        });
    }

    /// Keeps the present state of a fault for the history, which names no user.
    pub fn record_fault(&mut self, now_ms: u64, fault: &Fault) {
        let fault = Fault { user_hashes: Users::default(), ..fault.clone() };
        self.windows.update(now_ms, 0, |slice| faults::add(&mut slice.events.faults, &fault));
    }

    pub fn record_marker(&mut self, now_ms: u64, marker: &Marker) {
        self.windows.update(now_ms, 0, |slice| merge::add_marker(&mut slice.events.markers, marker));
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
        self.count_due_answers(now_ms);
        self.windows.take_changed_minutes(now_ms)
    }
}

fn date_losses(groups: &mut [UserGroup], at_ms: u64) {
    for loss in groups.iter_mut().flat_map(|group| &mut group.steps).flat_map(|count| count.losses_mut()) {
        loss.first_ms = at_ms;
        loss.last_ms = at_ms;
    }
}
