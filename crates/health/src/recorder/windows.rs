//! The last hour's counts, in intervals of two lengths.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::limits::{
    LONG_INTERVAL_SECONDS, SHORT_INTERVAL_SECONDS, SHORT_WINDOW_SECONDS_MAX, USER_HASHES_MAX, WINDOW_SECONDS_MAX,
};
use crate::merge;
use crate::outcome::sum;
use crate::snapshot::Snapshot;
use crate::sources::proxy;
use crate::steps::{GroupTable, Step, StepCount, StepInterval, add_totals};

type LongRing = Ring<LONG_INTERVAL_SECONDS, WINDOW_SECONDS_MAX>;

/// The counts of one interval.
#[derive(Clone, Default)]
pub(super) struct Slice {
    pub(super) groups: GroupTable,
    /// Anyone can invent these, so they do not compete with the others.
    pub(super) anonymous_groups: GroupTable,
    /// Only the fields that [`merge::add_events`] adds.
    pub(super) events: Snapshot,
}

/// The recent intervals that have counts, by their number since time 0.
#[derive(Clone, Default)]
pub(super) struct Ring<const INTERVAL_SECONDS: u32, const SPAN_SECONDS: u32>(pub(super) BTreeMap<u64, Arc<Slice>>);

impl<const INTERVAL_SECONDS: u32, const SPAN_SECONDS: u32> Ring<INTERVAL_SECONDS, SPAN_SECONDS> {
    fn number(at_ms: u64) -> u64 {
        at_ms / (1_000 * u64::from(INTERVAL_SECONDS))
    }

    fn slice(&mut self, at_ms: u64) -> &mut Slice {
        let number = Self::number(at_ms);
        if !self.0.contains_key(&number) {
            self.0 = self.0.split_off(&number.saturating_sub((SPAN_SECONDS / INTERVAL_SECONDS).into()));
        }
        Arc::make_mut(self.0.entry(number).or_default())
    }

    /// The interval that holds `at_ms`, and `older` intervals before it.
    fn snapshot(&self, at_ms: u64, older: u32) -> Snapshot {
        let mut total = Slice::default();
        let slice = |age: u32| {
            let number = Self::number(at_ms).checked_sub(age.into());
            (age, number.and_then(|number| self.0.get(&number)).cloned().unwrap_or_default())
        };
        let slices: Vec<_> = (0..=older).rev().map(slice).collect();
        slices.iter().for_each(|(_, slice)| merge::add_events(&mut total.events, &slice.events));
        let counts = slices.iter().flat_map(|(_, slice)| slice.groups.iter()).flat_map(|(_, counts)| counts);
        let links = sum(counts.filter(|count| count.step == Step::Link).map(|count| count.succeeded));
        let proxy = proxy(links, &total.events.link_sources);
        for (age, slice) in slices {
            let mut steps = Vec::new();
            for (labels, counts) in slice.groups.iter().chain(slice.anonymous_groups.iter()) {
                let mut counts = Cow::Borrowed(counts);
                if let Some(proxy) = proxy {
                    counts.to_mut().iter_mut().flat_map(StepCount::losses_mut).for_each(|it| it.split_proxy(proxy));
                }
                total.groups.add(labels, &counts);
                add_totals(&mut steps, counts.iter().map(Into::into));
            }
            let age_seconds = age * INTERVAL_SECONDS;
            total.events.step_series.extend((!steps.is_empty()).then_some(StepInterval { age_seconds, steps }));
        }
        Snapshot { groups: total.groups.into_groups(), ..total.events }
    }
}

#[derive(Clone, Default)]
pub struct Windows {
    pub(super) short: Ring<SHORT_INTERVAL_SECONDS, SHORT_WINDOW_SECONDS_MAX>,
    pub(super) long: LongRing,
    changed_minutes: BTreeSet<u64>,
}

impl Windows {
    /// The length of the intervals of a window.
    pub fn interval_seconds(window_seconds: u32) -> u32 {
        if window_seconds <= SHORT_WINDOW_SECONDS_MAX { SHORT_INTERVAL_SECONDS } else { LONG_INTERVAL_SECONDS }
    }

    pub(super) fn take_changed_minutes(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.changed_minutes).into_iter().filter(|it| self.long.0.contains_key(it)).collect()
    }

    /// The intervals that hold `at_ms`.
    pub(super) fn slices(&mut self, at_ms: u64) -> [&mut Slice; 2] {
        if self.changed_minutes.insert(LongRing::number(at_ms)) && self.changed_minutes.len() > self.long.0.len() + 1 {
            self.changed_minutes.pop_first();
        }
        [self.short.slice(at_ms), self.long.slice(at_ms)]
    }

    /// The counts of the interval in progress and of enough whole intervals before it to cover the window.
    pub fn snapshot(&self, now_ms: u64, window_seconds: u32) -> Snapshot {
        let window_seconds = window_seconds.min(WINDOW_SECONDS_MAX);
        let snapshot = if window_seconds <= SHORT_WINDOW_SECONDS_MAX {
            self.short.snapshot(now_ms, window_seconds.div_ceil(SHORT_INTERVAL_SECONDS))
        } else {
            self.long.snapshot(now_ms, window_seconds.div_ceil(LONG_INTERVAL_SECONDS))
        };
        Snapshot { taken_at_ms: now_ms, window_seconds, ..snapshot }
    }

    /// The counts of the minute with this number since time 0. The history keeps no hashes, so a user who keeps failing
    /// at a step is left only in the first loss.
    pub fn minute(&self, number: u64) -> Snapshot {
        let length_ms = 1_000 * u64::from(LONG_INTERVAL_SECONDS);
        let mut counts = self.long.snapshot(number * length_ms, 0);
        let before = number.checked_sub(1).and_then(|it| self.long.0.get(&it));
        let before =
            before.iter().flat_map(|it| it.groups.iter().chain(it.anonymous_groups.iter())).flat_map(|it| it.1);
        let mut seen = BTreeSet::new();
        for count in before {
            seen.extend(count.losses.iter().flat_map(|it| &it.user_hashes.0).map(|user| (count.step, *user)));
        }
        for count in counts.groups.iter_mut().flat_map(|group| &mut group.steps) {
            // A full sketch would lose its estimate.
            for loss in count.losses.iter_mut().filter(|it| it.user_hashes.0.len() < USER_HASHES_MAX) {
                loss.user_hashes.0.retain(|user| seen.insert((count.step, *user)));
            }
        }
        Snapshot { taken_at_ms: (number + 1) * length_ms, window_seconds: LONG_INTERVAL_SECONDS, ..counts }
    }
}
