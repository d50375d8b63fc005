//! The steps of pairings as a funnel, for the API, the guardrail and the metrics. Nothing records a funnel.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::facts::FactKind;
use crate::faults::FaultState;
use crate::latency;
use crate::merge::add;
use crate::outcome::{Outcome, sum};
use crate::snapshot::{Cohort, Snapshot, Stage};
use crate::sources::Sources;
use crate::steps::{Labels, Step, StepCount, StepInterval, labels, totals};

/// The fields of `kindred.status.v1.Snapshot` that follow from the others.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Funnel {
    pub segments: Vec<Segment>,
    pub approver_segments: Vec<Segment>,
    /// By reason.
    pub sign_outs: BTreeMap<String, u64>,
    /// Oldest first, including the intervals without users.
    pub series: Vec<Interval>,
    pub unavailable_regions: Vec<String>,
    pub counts_steps: bool,
}

/// The pairings that share a region, platform, app version and policy cohort, and possibly an approver's app.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Segment {
    pub region: String,
    pub platform: String,
    pub app_version: String,
    pub policy_version: u64,
    pub cohort: Cohort,
    pub opened: u64,
    pub scanned: u64,
    pub approved: u64,
    pub linked: u64,
    pub history_complete: u64,
    pub failures: Vec<ReasonCount>,
    /// Attempts that the user or the account's own state ended. They are not failures.
    pub declined: Vec<ReasonCount>,
    /// Histograms by stage. Bucket `i` holds the durations up to 2^i ms that no earlier bucket holds.
    pub latency: BTreeMap<Stage, Vec<u64>>,
    /// Empty if it is not known, as are the approver's platform and version.
    pub home_region: String,
    pub approver_platform: String,
    pub approver_app_version: String,
    /// Approvals and handoffs that never came, although nothing was refused.
    pub unfinished: Vec<ReasonCount>,
    /// Scanned tickets whose deadline has passed, however they ended.
    pub scans_due: u64,
    pub history_begun: u64,
    /// Part of `opened`.
    pub opened_by_code: u64,
}

impl Segment {
    /// Failed attempts to link. A failed history handoff is not one, because its link succeeded.
    pub fn failed(&self) -> u64 {
        Outcome::LinkFailed.count(self)
    }

    /// Attempts that linked or failed. Abandoned and declined tickets do not count.
    pub fn attempts(&self) -> u64 {
        self.linked.saturating_add(self.failed())
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReasonCount {
    pub stage: Stage,
    pub reason: String,
    pub count: u64,
    #[serde(default, skip_serializing_if = "Sources::is_empty")]
    pub sources: Sources,
}

impl ReasonCount {
    pub fn new(stage: Stage, reason: &str, count: u64) -> Self {
        Self { stage, reason: reason.to_owned(), count, sources: Sources::default() }
    }
}

/// Totals of all segments for a part of the window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Interval {
    /// Time from the end of the interval to the end of the window.
    pub age_seconds: u32,
    pub opened: u64,
    pub linked: u64,
    pub failed: u64,
    /// Scanned tickets that were denied or never approved.
    pub unfinished: u64,
    pub history_complete: u64,
    /// Handoffs that stalled or failed.
    pub history_failed: u64,
    pub sign_outs: u64,
}

/// The list of a [`Segment`] that a loss belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Failed,
    Declined,
    Unfinished,
}

impl Ending {
    pub fn of(step: Step, is_declined: bool) -> Self {
        match step {
            Step::Answer | Step::HistoryStart => Self::Unfinished,
            _ if is_declined => Self::Declined,
            _ => Self::Failed,
        }
    }
}

/// The stage whose latency a step's durations give. Those of approving are only the call's, without the owner's time.
pub fn timed_stage(step: Step) -> Option<Stage> {
    step.stage().filter(|_| step != Step::Approve)
}

impl Segment {
    /// `None` unless a node has counted these labels in a pairing.
    fn of(labels: &Labels) -> Option<Self> {
        let text = |dimension| labels.get(dimension).unwrap_or_default().to_owned();
        Some(Self {
            policy_version: labels.get(labels::POLICY_VERSION)?.parse().ok()?,
            region: text(labels::REGION),
            platform: text(labels::PLATFORM),
            app_version: text(labels::APP_VERSION),
            cohort: match labels.get(labels::COHORT) {
                Some(labels::CANDIDATE) => Cohort::Candidate,
                Some(_) => Cohort::Control,
                None => Cohort::None,
            },
            home_region: text(labels::HOME_REGION),
            approver_platform: text(labels::APPROVER_PLATFORM),
            approver_app_version: text(labels::APPROVER_APP_VERSION),
            ..Self::default()
        })
    }

    pub(crate) fn add_step(&mut self, count: &StepCount) {
        let Some(stage) = count.step.stage() else { return };
        let (successes, count_of_step) = match count.step {
            Step::Open => (&mut self.opened, count.succeeded),
            Step::Scan => (&mut self.scanned, count.succeeded),
            Step::Answer => (&mut self.scans_due, sum(count.losses.iter().map(|it| it.count).chain([count.succeeded]))),
            Step::Approve => (&mut self.approved, count.succeeded),
            Step::Link => (&mut self.linked, count.succeeded),
            Step::HistoryStart => (&mut self.history_begun, count.succeeded),
            _ => (&mut self.history_complete, count.succeeded),
        };
        add(successes, count_of_step);
        if timed_stage(count.step).is_some() && !count.durations.is_empty() {
            latency::add(self.latency.entry(stage).or_default(), &count.durations);
        }
        for loss in &count.losses {
            let parts = [(true, loss.declined), (false, loss.count.saturating_sub(loss.declined))];
            for (is_declined, part) in parts.into_iter().filter(|(_, part)| *part > 0) {
                let reason =
                    ReasonCount { sources: loss.sources.clone(), ..ReasonCount::new(stage, &loss.reason, part) };
                self.add_reason(Ending::of(count.step, is_declined), &reason);
            }
        }
    }

    /// Keeps the lists ordered by stage and reason.
    fn add_reason(&mut self, ending: Ending, other: &ReasonCount) {
        let counts = match ending {
            Ending::Failed => &mut self.failures,
            Ending::Declined => &mut self.declined,
            Ending::Unfinished => &mut self.unfinished,
        };
        match counts.binary_search_by(|found| (found.stage, &found.reason).cmp(&(other.stage, &other.reason))) {
            Ok(at) => {
                add(&mut counts[at].count, other.count);
                counts[at].sources.add(&other.sources);
            }
            Err(at) => counts.insert(at, other.clone()),
        }
    }

    /// Adds the counts and histograms of `other`, and keeps its own names.
    pub fn add(&mut self, other: &Self) {
        add(&mut self.opened, other.opened);
        add(&mut self.opened_by_code, other.opened_by_code);
        add(&mut self.scanned, other.scanned);
        add(&mut self.scans_due, other.scans_due);
        add(&mut self.approved, other.approved);
        add(&mut self.linked, other.linked);
        add(&mut self.history_begun, other.history_begun);
        add(&mut self.history_complete, other.history_complete);
        other.failures.iter().for_each(|count| self.add_reason(Ending::Failed, count));
        other.declined.iter().for_each(|count| self.add_reason(Ending::Declined, count));
        other.unfinished.iter().for_each(|count| self.add_reason(Ending::Unfinished, count));
        for (stage, buckets) in &other.latency {
            latency::add(self.latency.entry(*stage).or_default(), buckets);
        }
    }

    /// Adds up the counts. The sum has no names.
    pub fn total<'a>(segments: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sum = Self::default();
        segments.into_iter().for_each(|segment| sum.add(segment));
        sum
    }
}

impl Snapshot {
    /// Derives the funnel. The series has an interval every `interval_seconds`.
    #[must_use]
    pub fn with_funnel(self, interval_seconds: u32) -> Self {
        let ended = totals(&self.groups).into_iter().find(|count| count.step == Step::SignOut).unwrap_or_default();
        let mut sign_outs = ended.routine;
        ended.losses.into_iter().for_each(|loss| add(sign_outs.entry(loss.reason).or_default(), loss.count));
        let is_unavailable =
            |it: &&crate::faults::Fault| it.kind() == Some(FactKind::NoQuorum) && it.state == FaultState::Active;
        let oldest = self.step_series.first().map_or(0, |it| it.age_seconds).max(self.window_seconds.saturating_sub(1));
        let ages = (0..=oldest / interval_seconds).rev().map(|number| number * interval_seconds);
        let at = |age_seconds| self.step_series.iter().find(|it| it.age_seconds == age_seconds);
        let funnel = Funnel {
            segments: self.segments(false),
            approver_segments: self.segments(true),
            sign_outs,
            series: ages.map(|age_seconds| interval(age_seconds, at(age_seconds))).collect(),
            unavailable_regions: self.faults.iter().filter(is_unavailable).flat_map(|it| it.regions.clone()).collect(),
            counts_steps: true,
        };
        Self { funnel, ..self }
    }

    fn segments(&self, has_approver: bool) -> Vec<Segment> {
        let mut segments = BTreeMap::new();
        for group in &self.groups {
            let Some(mut names) = Segment::of(&group.labels) else { continue };
            let mut approver = [&mut names.home_region, &mut names.approver_platform, &mut names.approver_app_version];
            approver.iter_mut().filter(|_| !has_approver).for_each(|name| name.clear());
            let approver = approver.map(|name| name.clone());
            let app = [&names.region, &names.platform, &names.app_version].map(String::clone);
            let key = (app, names.policy_version, names.cohort, approver);
            for count in group.steps.iter().filter(|count| count.step.stage().is_some()) {
                let segment = segments.entry(key.clone()).or_insert_with(|| names.clone());
                segment.add_step(count);
                if count.step == Step::Open && group.labels.get(labels::METHOD).is_some() {
                    add(&mut segment.opened_by_code, count.succeeded);
                }
            }
        }
        segments.into_values().collect()
    }
}

fn interval(age_seconds: u32, counts: Option<&StepInterval>) -> Interval {
    let of = |step| counts.and_then(|it| it.steps.iter().find(|total| total.step == step)).copied().unwrap_or_default();
    Interval {
        age_seconds,
        opened: of(Step::Open).succeeded,
        linked: of(Step::Link).succeeded,
        failed: sum([Step::Open, Step::Scan, Step::Approve, Step::Link].map(|step| of(step).lost)),
        unfinished: of(Step::Answer).lost,
        history_complete: of(Step::History).succeeded,
        history_failed: of(Step::History).lost,
        sign_outs: of(Step::SignOut).lost,
    }
}
