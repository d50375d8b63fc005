//! Bounds the number of groups.
//!
//! **Invariant:** no count is lost. A group beyond the limit first loses its [details](super::labels::is_detail), and
//! then its app versions. Which groups keep their details does not depend on their results, so they are a fair sample.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use super::counts::{add_steps, step_entry};
use super::labels::is_detail;
use super::{Attempt, Labels, Step, StepCount, StepResult, UserGroup};
use crate::limits::{DETAILED_GROUPS_MAX, GROUPS_MAX, SNAPSHOT_GROUPS_MAX};
use crate::outcome::sum;

/// When groups compete for their app versions, a lost user weighs this much more than a success.
const LOSS_WEIGHT: u64 = 8;

/// Counts by group.
#[derive(Clone, Debug, Default)]
pub struct GroupTable(BTreeMap<Labels, Vec<StepCount>>);

impl GroupTable {
    /// Counts one attempt, within the limits of one interval.
    pub fn record(&mut self, now_ms: u64, labels: &Labels, step: Step, result: StepResult, attempt: &Attempt) {
        self.update(labels, |steps| step_entry(steps, step).record(now_ms, result, attempt));
    }

    /// Adds counts within the limits of one interval.
    pub fn insert(&mut self, labels: &Labels, steps: &[StepCount]) {
        self.update(labels, |sum| add_steps(sum, steps));
    }

    fn update(&mut self, labels: &Labels, change: impl FnOnce(&mut Vec<StepCount>)) {
        if let Some(steps) = self.0.get_mut(labels) {
            return change(steps);
        }
        let mut labels = if self.0.len() < DETAILED_GROUPS_MAX { labels.clone() } else { labels.without_details() };
        if self.0.len() >= GROUPS_MAX && !self.0.contains_key(&labels) {
            // Only a faulty gateway can send so many different regions or policies.
            labels = if self.0.len() < 2 * GROUPS_MAX { labels.overflow() } else { Labels::default() };
        }
        change(self.0.entry(labels).or_default());
    }

    /// Adds counts without a limit.
    pub(crate) fn add(&mut self, labels: &Labels, steps: &[StepCount]) {
        match self.0.get_mut(labels) {
            Some(sum) => add_steps(sum, steps),
            None => add_steps(self.0.entry(labels.clone()).or_default(), steps),
        }
    }

    pub(crate) fn add_groups(&mut self, groups: &[UserGroup]) {
        groups.iter().for_each(|group| self.add(&group.labels, &group.steps));
    }

    /// Adds each group to the total of each of its details.
    pub(crate) fn add_label_totals(&mut self, groups: &[UserGroup]) {
        for group in groups {
            for label in group.labels.iter().filter(|(dimension, _)| is_detail(dimension)) {
                self.add(&Labels::from_iter([label]), &group.steps);
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Labels, &[StepCount])> {
        self.0.iter().map(|(labels, steps)| (labels, steps.as_slice()))
    }

    /// The groups, within the limits of a snapshot.
    pub fn into_groups(self) -> Vec<UserGroup> {
        self.bounded(SNAPSHOT_GROUPS_MAX, SNAPSHOT_GROUPS_MAX)
    }

    pub(crate) fn bounded(mut self, detailed_max: usize, named_max: usize) -> Vec<UserGroup> {
        if self.0.len() > detailed_max {
            // Priority sampling: a group's chance of keeping its details is in proportion to its size.
            let priority = |labels: &Labels, steps: &[StepCount]| {
                let size = steps.iter().map(StepCount::attempts).max().unwrap_or_default();
                let random = BuildHasherDefault::<DefaultHasher>::default().hash_one(labels) >> 40;
                size.max(1).saturating_mul(1 << 32) / (random + 1)
            };
            self.demote(true, detailed_max, priority, Labels::without_details);
        }
        if self.0.len() > named_max {
            self.demote(false, named_max, |_, steps| volume(steps), Labels::overflow);
        }
        self.0.into_iter().map(|(labels, steps)| UserGroup { labels, steps }).collect()
    }

    /// Drops all but the busiest groups.
    pub(crate) fn busiest(self, max: usize) -> Vec<UserGroup> {
        let mut groups = self.bounded(usize::MAX, usize::MAX);
        groups.sort_by_cached_key(|group| Reverse(volume(&group.steps)));
        groups.truncate(max);
        groups
    }

    fn demote(
        &mut self,
        has_details: bool,
        kept: usize,
        priority: impl Fn(&Labels, &[StepCount]) -> u64,
        coarser: fn(&Labels) -> Labels,
    ) {
        let mut ranked: Vec<_> = self.0.extract_if(.., |labels, _| labels.has_details() == has_details).collect();
        ranked.sort_by_cached_key(|(labels, steps)| Reverse(priority(labels, steps)));
        let rest = ranked.split_off(kept.min(ranked.len()));
        self.0.extend(ranked);
        rest.iter().for_each(|(labels, steps)| self.add(&coarser(labels), steps));
    }
}

fn volume(steps: &[StepCount]) -> u64 {
    sum(steps.iter().flat_map(|count| [count.succeeded, count.lost().saturating_mul(LOSS_WEIGHT)]))
}
