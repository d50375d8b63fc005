//! The last hour's counts, in intervals of two lengths.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{SegmentKey, date_losses};
use crate::limits::{
    FOLLOWED_MAX, LONG_INTERVAL_SECONDS, SHORT_INTERVAL_SECONDS, SHORT_WINDOW_SECONDS_MAX, WINDOW_SECONDS_MAX,
};
use crate::merge;
use crate::outcome::sum;
use crate::snapshot::{Interval, Segment, Snapshot};
use crate::sources::proxy;
use crate::steps::{GroupTable, StepCount, StepInterval, add_totals};

type LongRing = Ring<LONG_INTERVAL_SECONDS, WINDOW_SECONDS_MAX>;

/// The counts of one interval.
#[derive(Clone, Default)]
pub(super) struct Slice {
    /// The names in the values are left empty.
    pub(super) segments: BTreeMap<Arc<SegmentKey>, Segment>,
    pub(super) groups: GroupTable,
    /// Anyone can invent these, so they do not compete with the others.
    pub(super) anonymous_groups: GroupTable,
    /// Only the fields that [`merge::add_events`] adds.
    pub(super) events: Snapshot,
}

impl Slice {
    fn add(&mut self, other: &Self) {
        self.add_funnel(other);
        other.groups.iter().for_each(|(labels, steps)| self.groups.insert(labels, steps));
        other.anonymous_groups.iter().for_each(|(labels, steps)| self.anonymous_groups.insert(labels, steps));
    }

    fn add_funnel(&mut self, other: &Self) {
        for (key, counts) in &other.segments {
            merge::add_counts(self.segments.entry(key.clone()).or_default(), counts);
        }
        merge::add_events(&mut self.events, &other.events);
    }

    fn interval(&self, age_seconds: u32) -> Interval {
        let sign_outs = sum(self.events.sign_outs.values().copied());
        let mut interval = Interval { age_seconds, sign_outs, ..Interval::default() };
        self.segments.values().for_each(|counts| merge::add_interval(&mut interval, &merge::interval_of(counts)));
        interval
    }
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
        slices.iter().for_each(|(_, slice)| total.add_funnel(slice));
        let proxy = proxy(sum(total.segments.values().map(|counts| counts.linked)), &total.events.link_sources);
        let mut series = Vec::new();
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
            series.push(slice.interval(age_seconds));
        }
        let segments = total.segments.into_iter().map(|(key, counts)| (Arc::unwrap_or_clone(key), counts)).collect();
        merge::with_segments(
            Snapshot { series, groups: total.groups.into_groups(), counts_steps: true, ..total.events },
            segments,
        )
    }
}

#[derive(Clone, Default)]
pub struct Windows {
    pub(super) short: Ring<SHORT_INTERVAL_SECONDS, SHORT_WINDOW_SECONDS_MAX>,
    pub(super) long: LongRing,
    /// Counts that are not due yet, by their second.
    future: BTreeMap<u64, Arc<Slice>>,
    /// The segments in all of `future`.
    future_segments: usize,
    changed_minutes: BTreeSet<u64>,
}

impl Windows {
    /// Applies `change` to each interval that holds the time `delay_ms` from now.
    pub(super) fn update(&mut self, now_ms: u64, delay_ms: u64, change: impl Fn(&mut Slice)) {
        self.advance(now_ms);
        if delay_ms == 0 || self.future_segments >= FOLLOWED_MAX {
            return self.slices(now_ms).into_iter().for_each(change);
        }
        let slice = Arc::make_mut(self.future.entry(now_ms.saturating_add(delay_ms).div_ceil(1_000)).or_default());
        let before = slice.segments.len();
        change(slice);
        self.future_segments += slice.segments.len() - before;
    }

    /// Moves the current counts of a key that is no longer tracked. Otherwise a slice would grow with every
    /// replacement.
    pub(super) fn evict(&mut self, now_ms: u64, key: &SegmentKey) {
        self.update(now_ms, 0, |slice| {
            if let Some(counts) = slice.segments.remove(key) {
                merge::add_counts(slice.segments.entry(Arc::new(key.overflow())).or_default(), &counts);
            }
        });
    }

    pub(super) fn restore(&mut self, now_ms: u64, minute: &Snapshot) {
        let mut segments = merge::Segments::new();
        merge::add_segments(&mut segments, minute.finest_segments());
        let segments = segments.into_iter().map(|(key, counts)| (Arc::new(key), counts)).collect();
        let mut saved = Slice { segments, events: minute.clone(), ..Slice::default() };
        let start_ms = minute.taken_at_ms.saturating_sub(1_000 * u64::from(LONG_INTERVAL_SECONDS));
        let mut groups = minute.user_groups().into_owned();
        date_losses(&mut groups, start_ms);
        saved.groups.add_groups(&groups);
        // The seconds were not saved. The start of the minute keeps old counts out of the shortest windows.
        if start_ms <= now_ms {
            self.slices(start_ms).into_iter().for_each(|slice| slice.add(&saved));
        }
    }

    pub(super) fn take_changed_minutes(&mut self, now_ms: u64) -> Vec<u64> {
        self.advance(now_ms);
        std::mem::take(&mut self.changed_minutes).into_iter().filter(|it| self.long.0.contains_key(it)).collect()
    }

    fn slices(&mut self, at_ms: u64) -> [&mut Slice; 2] {
        if self.changed_minutes.insert(LongRing::number(at_ms)) && self.changed_minutes.len() > self.long.0.len() + 1 {
            self.changed_minutes.pop_first();
        }
        [self.short.slice(at_ms), self.long.slice(at_ms)]
    }

    fn advance(&mut self, now_ms: u64) {
        while let Some(due) = self.future.first_entry().filter(|due| *due.key() <= now_ms / 1_000) {
            let (second, counts) = due.remove_entry();
            self.future_segments -= counts.segments.len();
            self.slices(second * 1_000).into_iter().for_each(|slice| slice.add(&counts));
        }
    }

    /// The counts of the interval in progress and of enough whole intervals before it to cover the window.
    pub fn snapshot(mut self, now_ms: u64, window_seconds: u32) -> Snapshot {
        self.advance(now_ms);
        let window_seconds = window_seconds.min(WINDOW_SECONDS_MAX);
        let snapshot = if window_seconds <= SHORT_WINDOW_SECONDS_MAX {
            self.short.snapshot(now_ms, window_seconds.div_ceil(SHORT_INTERVAL_SECONDS))
        } else {
            self.long.snapshot(now_ms, window_seconds.div_ceil(LONG_INTERVAL_SECONDS))
        };
        Snapshot { window_seconds, ..snapshot }
    }

    /// The counts of the minute with this number since time 0.
    pub fn minute(&self, number: u64) -> Snapshot {
        let length_ms = 1_000 * u64::from(LONG_INTERVAL_SECONDS);
        let counts = self.long.snapshot(number * length_ms, 0);
        Snapshot { taken_at_ms: (number + 1) * length_ms, window_seconds: LONG_INTERVAL_SECONDS, ..counts }
    }
}
