//! What remains only for stored data: the health history and saved snapshots of release 0.3.0. They have a funnel but
//! no steps, and `counts_steps` is false in them.

use crate::outcome::{Outcome, sum};
use crate::recorder::SegmentKey;
use crate::snapshot::{Segment, SessionCount, SessionEvent, Snapshot, Stage};
use crate::sources::Sources;
use crate::steps::counts::{loss_entry, step_entry};
use crate::steps::{GroupTable, Labels, Loss, Step, StepCount, UserGroup, labels};

/// Gives such a snapshot, and its baseline, the groups that follow from their funnels.
pub(crate) fn add_steps(snapshot: &mut Snapshot) {
    if !snapshot.counts_steps {
        snapshot.groups = snapshot.user_groups().into_owned();
        if snapshot.baseline.groups.is_empty() {
            snapshot.baseline.groups = from_funnel(&snapshot.baseline.segments, &snapshot.baseline.sessions);
        }
    }
}

/// Removes the derived groups before a merged record is stored, because a reader can derive them again.
pub(crate) fn remove_steps(snapshot: &mut Snapshot) {
    if !snapshot.counts_steps {
        snapshot.groups.clear();
    }
}

/// The record at which a baseline starts. Those without steps lack several kinds of loss, whose usual rate would seem
/// to be 0, so they count only if there are no others.
pub(crate) fn first_for_baseline(mut records: impl Iterator<Item = Snapshot>) -> Option<Snapshot> {
    let first = records.next()?;
    Some(if first.counts_steps { first } else { records.find(|record| record.counts_steps).unwrap_or(first) })
}

pub(crate) fn from_funnel(segments: &[Segment], sessions: &[SessionCount]) -> Vec<UserGroup> {
    let mut table = GroupTable::default();
    for segment in segments {
        table.add(&SegmentKey::of(segment).labels([""; 2]), &of_segment(segment));
    }
    for it in sessions {
        let mut steps = Vec::new();
        match it.event {
            SessionEvent::Renewed => step_entry(&mut steps, Step::Connect).succeeded = it.count,
            SessionEvent::RenewalRefused => add_loss(&mut steps, Step::Connect, &it.reason, it.count, &it.sources),
            SessionEvent::SignedOut => add_loss(&mut steps, Step::SignOut, &it.reason, it.count, &it.sources),
        }
        table.add(
            &Labels::from_iter([(labels::PLATFORM, &*it.platform), (labels::APP_VERSION, &it.app_version)]),
            &steps,
        );
    }
    table.bounded(usize::MAX, usize::MAX)
}

fn of_segment(segment: &Segment) -> Vec<StepCount> {
    let mut steps = Vec::new();
    // A cancelled ticket is either unscanned, or also an unfinished scan.
    for it in segment.failures.iter().chain(&segment.declined).filter(|it| it.reason != "TICKET_CANCELLED") {
        add_loss(&mut steps, Step::of_stage(it.stage), &it.reason, it.count, &it.sources);
    }
    for it in &segment.unfinished {
        let step = if it.stage == Stage::History { Step::HistoryStart } else { Step::Answer };
        add_loss(&mut steps, step, &it.reason, it.count, &it.sources);
    }
    let unanswered = Outcome::ScanUnfinished.count(segment);
    step_entry(&mut steps, Step::Answer).succeeded = segment.scans_due.saturating_sub(unanswered);
    step_entry(&mut steps, Step::HistoryStart).succeeded = segment.history_begun;
    step_entry(&mut steps, Step::History).succeeded = segment.history_complete;
    // Whoever attempted a step has completed the one before it.
    let mut later = segment.linked;
    for (step, counted) in
        [(Step::Link, 0), (Step::Approve, segment.approved), (Step::Scan, segment.scanned), (Step::Open, 0)]
    {
        let count = step_entry(&mut steps, step);
        count.succeeded = later.max(counted);
        later = sum(count.losses.iter().map(|loss| loss.count).chain([count.succeeded]));
    }
    steps.retain(|count| count.succeeded > 0 || !count.losses.is_empty());
    steps
}

fn add_loss(steps: &mut Vec<StepCount>, step: Step, reason: &str, count: u64, sources: &Sources) {
    if count > 0 {
        let loss = Loss { count, other_users: count, sources: sources.clone(), ..Loss::default() };
        loss_entry(&mut step_entry(steps, step).losses, reason).add(&loss);
    }
}
