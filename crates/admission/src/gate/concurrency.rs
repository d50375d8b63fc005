//! The adaptive limits on concurrent writes. Each moves towards the concurrency at which the median commit latency
//! equals a target, as the window of FAST TCP does.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{CONCURRENCY_INITIAL, CONCURRENCY_MAX, CONCURRENCY_MIN};

/// A limit changes at most once in this time, and a shard's at most once in two of its baselines.
const WINDOW: Duration = Duration::from_millis(50);
/// A window ends early only if it has this many samples.
const WINDOW_SAMPLES_MIN: usize = 5;
const WINDOW_SAMPLES_MAX: usize = 256;
const SPARSE_WINDOW: Duration = Duration::from_millis(500);

/// Latencies are in seconds.
const BASELINE_MIN: f64 = 0.001;
/// The target of a distant shard is this many baselines plus [`QUEUEING_MAX`]. A shard has one entry in flight, so a
/// command waits for up to two commits even without overload.
const DISTANT_FACTOR: f64 = 2.5;
const QUEUEING_MAX: f64 = 0.05;
/// A shard that misses its target for this long at the lowest limit is slow for another reason than load.
const SUBSTITUTE_AFTER: Duration = Duration::from_secs(1);
/// Below this latency, the lowest limit is accepted unless the target is missed by a factor of two.
const SUBSTITUTE_MIN: f64 = 0.025;

#[derive(Clone, Copy)]
struct Quantiles {
    first_decile: f64,
    median: f64,
}

/// Collects samples, and summarizes them at the end of each window.
#[derive(Default)]
struct Window {
    samples: Vec<f64>,
    started: Option<Instant>,
}

impl Window {
    fn add(&mut self, sample: f64, length: Duration, now: Instant) -> Option<Quantiles> {
        if self.samples.len() < WINDOW_SAMPLES_MAX {
            self.samples.push(sample);
        }
        let length = if self.samples.len() < WINDOW_SAMPLES_MIN { length.max(SPARSE_WINDOW) } else { length };
        if now.saturating_duration_since(*self.started.get_or_insert(now)) < length {
            return None;
        }
        self.started = Some(now);
        self.samples.sort_by(f64::total_cmp);
        let quantile = |divisor: usize| self.samples.get(self.samples.len() / divisor).copied();
        let quantiles = Quantiles { first_decile: quantile(10)?, median: quantile(2)? };
        self.samples.clear();
        Some(quantiles)
    }
}

/// A limit and the writes that count against it.
pub(super) struct Limit {
    value: f64,
    /// Added at every step, so that nodes with slightly different targets share a shard.
    increment: f64,
    in_flight: usize,
    /// The most writes in flight during the current window.
    peak: usize,
}

impl Limit {
    fn new(increment: f64) -> Self {
        Self { value: CONCURRENCY_INITIAL as f64, increment, in_flight: 0, peak: 0 }
    }

    pub(super) fn get(&self) -> usize {
        self.value as usize
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn is_full(&self) -> bool {
        self.in_flight >= self.get()
    }

    pub(super) fn acquire(&mut self) {
        self.in_flight += 1;
        self.peak = self.peak.max(self.in_flight);
    }

    pub(super) fn release(&mut self) {
        self.in_flight -= 1;
    }

    /// Ends a window whose latency was `load` times the target.
    fn adjust(&mut self, load: f64) {
        let ideal = self.value / load.clamp(0.5, 2.0) + self.increment;
        // A limit that is not used says nothing about a higher one.
        let tested = (2 * self.peak).max(CONCURRENCY_INITIAL) as f64;
        let next = self.value.midpoint(ideal).min(tested.max(self.value));
        self.value = next.clamp(CONCURRENCY_MIN as f64, CONCURRENCY_MAX as f64);
        self.peak = self.in_flight;
    }
}

/// The limit of one shard, driven by its commit latency.
pub(super) struct ShardLimit {
    pub(super) limit: Limit,
    latency_factor: f64,
    window: Window,
    /// The latency without load.
    baseline: Option<f64>,
    /// Replaces the baseline while that cannot be reached, as after a leader moved to another region.
    substitute: Option<f64>,
    lowest_since: Option<Instant>,
}

impl ShardLimit {
    pub(super) fn new(latency_factor: u32) -> Self {
        Self {
            limit: Limit::new(0.5),
            latency_factor: latency_factor.into(),
            window: Window::default(),
            baseline: None,
            substitute: None,
            lowest_since: None,
        }
    }

    /// `None` until the first window has ended.
    pub(super) fn target(&self) -> Option<f64> {
        self.substitute.or(self.baseline).map(|baseline| self.target_for(baseline))
    }

    /// The longest commit without overload: the command's own entry, and the one in flight before it.
    pub(super) fn unloaded_latency(&self) -> Option<Duration> {
        self.substitute.or(self.baseline).map(|baseline| Duration::from_secs_f64(2.0 * baseline))
    }

    fn target_for(&self, baseline: f64) -> f64 {
        (self.latency_factor * baseline).min(DISTANT_FACTOR * baseline + QUEUEING_MAX)
    }

    /// Records a commit. `is_node_idle` if the node has had no concurrent writes lately.
    pub(super) fn observe(&mut self, latency: f64, is_node_idle: bool, now: Instant) {
        let baseline = self.substitute.or(self.baseline).unwrap_or(0.0);
        let length = Duration::from_secs_f64(2.0 * baseline).max(WINDOW);
        let Some(quantiles) = self.window.add(latency.max(BASELINE_MIN), length, now) else { return };
        self.update_baseline(quantiles, is_node_idle);
        let median = quantiles.median;
        let load = self.target().map_or(1.0, |target| median / target);
        self.limit.adjust(load);

        let is_unreachable = load > 2.0 || (load > 1.0 && median > SUBSTITUTE_MIN);
        if !is_unreachable || self.limit.get() > 2 * CONCURRENCY_MIN {
            self.lowest_since = None;
        } else if now.saturating_duration_since(*self.lowest_since.get_or_insert(now)) >= SUBSTITUTE_AFTER {
            (self.substitute, self.lowest_since) = (Some(median), None);
        }
    }

    /// The baseline never rises under load. Otherwise a long overload would become the new normal.
    fn update_baseline(&mut self, Quantiles { first_decile: fast, median }: Quantiles, is_node_idle: bool) {
        let baseline = match self.baseline {
            None => fast,
            Some(baseline) if fast < baseline => baseline.midpoint(fast),
            Some(baseline) if is_node_idle => baseline + (fast.min(2.0 * baseline) - baseline) / 8.0,
            Some(baseline) => baseline,
        };
        self.baseline = Some(baseline);
        let is_reachable = median <= self.target_for(baseline);
        self.substitute = self.substitute.filter(|_| !is_reachable).map(|substitute| substitute.min(fast));
    }
}

/// The limit over all shards, which share the node's processors. It follows the median over all commits, so one slow
/// shard does not lower it. The delay of the low-priority queue is no signal: refusals cause most of it, and a lower
/// limit only adds refusals.
pub(super) struct NodeLimit {
    pub(super) limit: Limit,
    loads: Window,
    was_idle: bool,
}

impl Default for NodeLimit {
    fn default() -> Self {
        // The larger increment makes a shard's own limit the lower one while it is the only busy shard.
        Self { limit: Limit::new(1.0), loads: Window::default(), was_idle: true }
    }
}

impl NodeLimit {
    pub(super) fn is_idle(&self) -> bool {
        self.was_idle && self.limit.peak <= 1
    }

    /// Records a commit of a shard with this `target`.
    pub(super) fn observe(&mut self, latency: f64, target: f64, now: Instant) {
        let length = Duration::from_secs_f64(target / 2.0).max(WINDOW);
        let Some(loads) = self.loads.add(latency / target, length, now) else { return };
        self.was_idle = self.limit.peak <= 1;
        self.limit.adjust(loads.median);
    }
}
