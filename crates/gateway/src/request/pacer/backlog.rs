//! Decides how many returning devices may wait in the gateway, and when the others should come back. A delay that is
//! too short causes a second refusal, which costs CPU. One that is too long leaves the gateway idle.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

pub(super) const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// The lowest pace that is assumed, in calls per second. A wave starts slowly, because refusals take the CPU.
const PACE_MIN: usize = 1_000;
/// The pace that is assumed until a second has had [`SAMPLE_MIN`] calls. On slower hardware it costs a second refusal.
const PACE_GUESS: usize = 3_000;
const SAMPLE_MIN: usize = 250;
/// The queue holds the calls of this many seconds, which lasts until the first refused devices are back.
const QUEUE_SECONDS: usize = 2;

pub(super) struct Backlog {
    second_began: Instant,
    started: usize,
    started_before: usize,
    /// The refused devices that are expected back in this second, and in each later one.
    due: VecDeque<usize>,
}

impl Backlog {
    pub(super) fn new(now: Instant) -> Self {
        Self { second_began: now, started: 0, started_before: 0, due: VecDeque::new() }
    }

    pub(super) fn record_start(&mut self, now: Instant) {
        self.advance(now);
        self.started += 1;
    }

    pub(super) fn queue_length(&self) -> usize {
        self.pace() * QUEUE_SECONDS
    }

    /// Returns half the time that the devices ahead will take, because the SDKs wait up to twice as long as told.
    pub(super) fn refuse(&mut self, waiting: usize, now: Instant) -> Duration {
        self.advance(now);
        let ahead = waiting + self.due.iter().sum::<usize>();
        let pace = if self.started_before < SAMPLE_MIN { self.pace().max(PACE_GUESS) } else { self.pace() };
        let delay = Duration::from_secs_f64(ahead as f64 / pace as f64 / 2.0).clamp(RETRY_MIN, RETRY_MAX);
        let second = (delay * 3 / 2).as_secs() as usize;
        self.due.resize(self.due.len().max(second + 1), 0);
        self.due[second] += 1;
        delay
    }

    fn pace(&self) -> usize {
        self.started.max(self.started_before).max(PACE_MIN)
    }

    fn advance(&mut self, now: Instant) {
        let seconds = (now - self.second_began).as_secs();
        if seconds > 0 {
            self.second_began += Duration::from_secs(seconds);
            self.started_before = if seconds == 1 { self.started } else { 0 };
            self.started = 0;
            self.due.drain(..self.due.len().min(seconds as usize));
        }
    }
}
