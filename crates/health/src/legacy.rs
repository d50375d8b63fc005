//! What remains only for stored data: the health history and saved snapshots that have a funnel of their own. Those of
//! release 0.3.0 have no steps, and `counts_steps` is false in them.

use kindred_wire::pb::status::v1 as pb;
use serde::Deserialize;

use crate::funnel::{Interval, ReasonCount, Segment};
use crate::outcome::{Outcome, sum};
use crate::snapshot::{Cohort, Snapshot, Stage};
use crate::steps::counts::{loss_entry, step_entry};
use crate::steps::{GroupTable, Labels, Loss, Step, StepCount, StepInterval, StepTotal, UserGroup, labels};

/// The fields of a saved snapshot, or of its baseline, that nodes no longer write.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct SavedCounts {
    segments: Vec<Segment>,
    sessions: Vec<SessionCount>,
    baseline: Option<Box<SavedCounts>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SessionCount {
    event: SessionEvent,
    reason: String,
    platform: String,
    app_version: String,
    count: u64,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SessionEvent {
    #[default]
    Renewed,
    RenewalRefused,
    SignedOut,
}

/// Decodes a record of the history.
pub(crate) fn from_record(mut record: pb::Snapshot) -> Snapshot {
    let sessions = std::mem::take(&mut record.sessions).into_iter().map(|it| SessionCount {
        event: match it.event() {
            pb::SessionEvent::Unspecified => SessionEvent::Renewed,
            pb::SessionEvent::RenewalRefused => SessionEvent::RenewalRefused,
            pb::SessionEvent::SignedOut => SessionEvent::SignedOut,
        },
        reason: it.reason,
        platform: it.platform,
        app_version: it.app_version,
        count: it.count,
    });
    let saved = SavedCounts { sessions: sessions.collect(), ..SavedCounts::default() };
    with_steps(record.into(), &saved)
}

/// Adds to a snapshot's steps what only its funnel has.
pub fn with_steps(mut snapshot: Snapshot, saved: &SavedCounts) -> Snapshot {
    let funnel = &snapshot.funnel;
    let segments = if funnel.approver_segments.is_empty() { &funnel.segments } else { &funnel.approver_segments };
    if !funnel.counts_steps && snapshot.groups.is_empty() {
        snapshot.groups = groups(segments, &saved.sessions);
        snapshot.step_series = funnel.series.iter().map(step_interval).collect();
    }
    let declined: Vec<_> = segments.iter().flat_map(|segment| &segment.declined).collect();
    for count in snapshot.groups.iter_mut().flat_map(|group| &mut group.steps) {
        for loss in count.losses.iter_mut().filter(|loss| loss.declined == 0) {
            let is_declined =
                declined.iter().any(|it| Some(it.stage) == count.step.stage() && it.reason == loss.reason);
            loss.declined = if is_declined { loss.count } else { 0 };
        }
    }
    if let Some(baseline) = saved.baseline.as_ref().filter(|_| snapshot.baseline.groups.is_empty()) {
        snapshot.baseline.groups = groups(&baseline.segments, &baseline.sessions);
    }
    snapshot
}

/// The record at which a baseline starts. Those without steps lack several kinds of loss, whose usual rate would seem
/// to be 0, so they count only if there are no others.
pub(crate) fn first_for_baseline(mut records: impl Iterator<Item = Snapshot>) -> Option<Snapshot> {
    let first = records.next()?;
    Some(if first.funnel.counts_steps { first } else { records.find(|it| it.funnel.counts_steps).unwrap_or(first) })
}

fn groups(segments: &[Segment], sessions: &[SessionCount]) -> Vec<UserGroup> {
    let mut table = GroupTable::default();
    segments.iter().for_each(|segment| table.add(&labels_of(segment), &steps_of(segment)));
    for it in sessions {
        let mut steps = Vec::new();
        let lost = ReasonCount::new(Stage::Session, &it.reason, it.count);
        match it.event {
            SessionEvent::Renewed => step_entry(&mut steps, Step::Connect).succeeded = it.count,
            SessionEvent::RenewalRefused => add_loss(&mut steps, Step::Connect, &lost),
            SessionEvent::SignedOut => add_loss(&mut steps, Step::SignOut, &lost),
        }
        table.add(
            &Labels::from_iter([(labels::PLATFORM, &*it.platform), (labels::APP_VERSION, &it.app_version)]),
            &steps,
        );
    }
    table.bounded(usize::MAX, usize::MAX)
}

fn labels_of(segment: &Segment) -> Labels {
    let policy = segment.policy_version.to_string();
    let cohort = match segment.cohort {
        Cohort::None => "",
        Cohort::Candidate => labels::CANDIDATE,
        Cohort::Control => labels::CONTROL,
    };
    let pairs = [
        (labels::APP_VERSION, segment.app_version.as_str()),
        (labels::APPROVER_APP_VERSION, &segment.approver_app_version),
        (labels::PLATFORM, &segment.platform),
        (labels::APPROVER_PLATFORM, &segment.approver_platform),
        (labels::REGION, &segment.region),
        (labels::HOME_REGION, &segment.home_region),
        (labels::POLICY_VERSION, &policy),
        (labels::COHORT, cohort),
    ];
    pairs.into_iter().filter(|(_, value)| !value.is_empty()).collect()
}

fn steps_of(segment: &Segment) -> Vec<StepCount> {
    let mut steps = Vec::new();
    // A cancelled ticket is either unscanned, or also an unfinished scan.
    for it in segment.failures.iter().chain(&segment.declined).filter(|it| it.reason != "TICKET_CANCELLED") {
        add_loss(&mut steps, Step::of_stage(it.stage), it);
    }
    for it in &segment.unfinished {
        add_loss(&mut steps, if it.stage == Stage::History { Step::HistoryStart } else { Step::Answer }, it);
    }
    let unanswered = Outcome::ScanUnfinished.count(segment);
    step_entry(&mut steps, Step::Answer).succeeded = segment.scans_due.saturating_sub(unanswered);
    step_entry(&mut steps, Step::HistoryStart).succeeded = segment.history_begun;
    step_entry(&mut steps, Step::History).succeeded = segment.history_complete;
    // A file may omit the earlier steps. Whoever attempted a step has completed the one before it.
    let is_abridged = segment.opened == 0 && segment.scanned == 0;
    let mut later = 0;
    let Segment { linked, approved, scanned, opened, .. } = *segment;
    for (step, counted) in
        [(Step::Link, linked), (Step::Approve, approved), (Step::Scan, scanned), (Step::Open, opened)]
    {
        let count = step_entry(&mut steps, step);
        count.succeeded = if is_abridged { later.max(counted) } else { counted };
        later = sum(count.losses.iter().map(|loss| loss.count).chain([count.succeeded]));
    }
    steps.retain(|count| count.succeeded > 0 || !count.losses.is_empty());
    steps
}

fn add_loss(steps: &mut Vec<StepCount>, step: Step, ReasonCount { reason, count, sources, .. }: &ReasonCount) {
    if *count > 0 {
        let loss = Loss { count: *count, other_users: *count, sources: sources.clone(), ..Loss::default() };
        loss_entry(&mut step_entry(steps, step).losses, reason).add(&loss);
    }
}

fn step_interval(it: &Interval) -> StepInterval {
    let totals = [
        (Step::Open, it.opened, 0),
        (Step::Answer, 0, it.unfinished),
        (Step::Link, it.linked, it.failed),
        (Step::History, it.history_complete, it.history_failed),
        (Step::SignOut, 0, it.sign_outs),
    ];
    let totals = totals.into_iter().map(|(step, succeeded, lost)| StepTotal { step, succeeded, lost });
    StepInterval { age_seconds: it.age_seconds, steps: totals.filter(|it| it.succeeded > 0 || it.lost > 0).collect() }
}
