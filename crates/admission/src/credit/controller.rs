//! Finds the rate of new pairings at which a node's queues stay short. Times are in seconds, and rates per second.
//!
//! This is a proportional-integral controller. The rate is an estimate of the capacity, times a factor that falls as
//! the queue delay rises. The estimate follows that rate slowly.

/// An overload begins when the delay exceeds this, plus the time in which [`OVERLOAD_CALLS`] arrive. The second term
/// tells a crowd from a few calls that are slow for another reason, and from a burst that is already over.
const OVERLOAD_DELAY: f64 = 0.05;
const OVERLOAD_CALLS: f64 = 64.0;
/// It must do so in this many windows, because the calls that have waited for an election all end at once.
const OVERLOAD_WINDOWS: u32 = 3;
/// Arrivals are averaged over up to about this long, because a busy node reads its connections in bursts.
const ARRIVAL_TIME: f64 = 3.0;
/// The limit is lifted once it has not been needed for this long.
const CALM_TIME: f64 = 5.0;

/// The target is this delay, plus the time that [`TARGET_PAIRINGS`] take. The second term keeps slow hardware busy. It
/// also favours the node with the lower rate, so that the nodes which share a shard converge to equal rates.
const TARGET_DELAY: f64 = 0.025;
const TARGET_PAIRINGS: f64 = 4.0;
/// With empty queues, the rate is `1 / (1 - GAIN)` of the estimate.
const GAIN: f64 = 0.25;
const FACTOR_MIN: f64 = 0.1;
/// The estimate follows no lower factor, since a long queue says how long the overload lasted and not how large it is.
const ESTIMATE_FACTOR_MIN: f64 = 0.6;
/// The time constant of the estimate, if codes are scanned at once.
const ESTIMATE_TIME: f64 = 0.5;
const ESTIMATE_MIN: f64 = 2.0;
/// The estimate starts at this share of the rate of tickets. A ticket is the cheapest part of a pairing, so when a
/// storm starts, a node opens several times as many as it can link.
const ESTIMATE_INITIAL_SHARE: f64 = 0.5;
const ESTIMATE_INITIAL_MIN: f64 = 16.0;
const ESTIMATE_MAX: f64 = 1e6;
const SCAN_LAG_MAX: f64 = 20.0;
/// The time constant of measured rates and delays.
const SMOOTHING_TIME: f64 = 0.3;
const SAMPLES_MAX: usize = 256;

/// Where a call of a pairing has waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delay {
    /// For a thread, when a new pairing arrived. It is the earliest sign, because no call has to end first.
    Thread,
    /// In the gate, before a ticket was opened or refused.
    Open,
    /// In the gate, before a later step.
    Step,
    /// In a commit, beyond its duration without load.
    Commit,
}

/// The measurements between two adjustments.
#[derive(Default)]
pub(super) struct Window {
    /// By [`Delay`].
    delays: [Vec<f64>; 4],
    pub(super) arrivals: u32,
    pub(super) tickets: u32,
}

impl Window {
    pub(super) fn add(&mut self, kind: Delay, delay: f64) {
        let samples = &mut self.delays[kind as usize];
        if samples.len() < SAMPLES_MAX {
            samples.push(delay);
        }
    }

    pub(super) fn samples(&self) -> usize {
        self.delays.iter().map(Vec::len).sum()
    }

    fn has_progress(&self) -> bool {
        self.samples() > self.delays[Delay::Thread as usize].len()
    }

    /// The sum of the medians, which one slow shard among several does not move.
    fn delay(&mut self) -> f64 {
        let median = |samples: &mut Vec<f64>| {
            samples.sort_by(f64::total_cmp);
            samples.get(samples.len() / 2).copied()
        };
        self.delays.iter_mut().filter_map(median).sum()
    }
}

/// Updates a moving average with the `value` of a window of this `length`.
pub(super) fn smooth(average: &mut f64, value: f64, length: f64) {
    *average += (value - *average) * length / (length + SMOOTHING_TIME);
}

/// The time since the delay has become long.
#[derive(Default)]
struct Congestion {
    length: f64,
    arrivals: f64,
    overloaded_windows: u32,
}

impl Congestion {
    /// Adds a window, and returns whether this is an overload.
    fn add(&mut self, delay: f64, arrivals: u32, length: f64) -> bool {
        // The first window may hold a single burst. Only what arrives behind it can keep the queues long.
        let arrivals = if self.length > 0.0 { arrivals } else { 0 };
        let kept = ARRIVAL_TIME / (ARRIVAL_TIME + length);
        self.length = self.length * kept + length;
        self.arrivals = self.arrivals * kept + f64::from(arrivals);
        self.overloaded_windows += u32::from((delay - OVERLOAD_DELAY) * self.arrivals / self.length > OVERLOAD_CALLS);
        self.overloaded_windows >= OVERLOAD_WINDOWS
    }
}

enum Mode {
    Unlimited(Congestion),
    Limited { estimate: f64, calm_time: f64 },
}

impl Default for Mode {
    fn default() -> Self {
        Self::Unlimited(Congestion::default())
    }
}

#[derive(Default)]
pub(super) struct Controller {
    mode: Mode,
    recent_delay: f64,
    ticket_rate: f64,
    /// The mean time from a ticket to its scan. A change of the rate reaches the shards that much later, so an estimate
    /// that moved faster would oscillate.
    scan_lag: f64,
}

impl Controller {
    pub(super) fn observe_scan(&mut self, lag: f64) {
        self.scan_lag += (lag.min(SCAN_LAG_MAX) - self.scan_lag) / 16.0;
    }

    pub(super) fn lift(&mut self) {
        self.mode = Mode::default();
    }

    /// Returns the rate for the next window, or `None` for no limit. `is_exhausted` if a gateway wants more credit.
    pub(super) fn adjust(&mut self, mut window: Window, length: f64, is_exhausted: bool) -> Option<f64> {
        let measured = window.delay();
        // While no call ends, the queues are not known to be empty.
        let delay = if window.has_progress() { measured } else { measured.max(0.8 * self.recent_delay) };
        let is_draining = delay < 0.9 * self.recent_delay;
        smooth(&mut self.recent_delay, delay, length);
        smooth(&mut self.ticket_rate, f64::from(window.tickets) / length, length);
        if let Mode::Unlimited(congestion) = &mut self.mode {
            if delay.max(self.recent_delay) <= OVERLOAD_DELAY || length > CALM_TIME {
                *congestion = Congestion::default();
            } else if congestion.add(measured, window.arrivals, length) {
                let estimate = (ESTIMATE_INITIAL_SHARE * self.ticket_rate).max(ESTIMATE_INITIAL_MIN);
                self.mode = Mode::Limited { estimate, calm_time: 0.0 };
            }
        }
        let Mode::Limited { estimate, calm_time } = &mut self.mode else { return None };
        let load = delay / (TARGET_DELAY + TARGET_PAIRINGS / *estimate);
        *calm_time = if is_exhausted || load > 1.0 { 0.0 } else { *calm_time + length };
        if *calm_time >= CALM_TIME {
            self.lift();
            return None;
        }
        let factor = (1.0 + GAIN * (load - 1.0)).recip().max(FACTOR_MIN);
        let is_misestimated = if load > 1.0 { !is_draining } else { is_exhausted };
        if is_misestimated {
            let step = (length / (ESTIMATE_TIME + self.scan_lag)).min(1.0);
            let change = (factor.max(ESTIMATE_FACTOR_MIN) - 1.0) * step;
            *estimate = (*estimate * (1.0 + change)).clamp(ESTIMATE_MIN, ESTIMATE_MAX);
        }
        Some(*estimate * factor)
    }
}
