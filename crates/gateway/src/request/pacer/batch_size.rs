//! Finds the largest batch that builds no queue, here or on a node. As in LEDBAT (RFC 6817), the signal is how much
//! longer calls take than the fastest recent one, so the distance to the nodes does not count as load.

use std::time::Duration;

use tokio::time::Instant;

/// The pace has a lower bound, so that devices return even while users keep the machine busy.
const SIZE_MIN: usize = 8;
/// The base latency is measured anew after this time, because the way to the nodes may have changed.
const BASE_AGE_MAX: Duration = Duration::from_secs(60);
/// Load delays all calls, but a distant or lagging shard only its own. So one prompt call outweighs this many others.
const PROMPT_WEIGHT: usize = 3;

pub(super) struct BatchSize {
    size: usize,
    size_max: usize,
    /// The lowest latency since the given time.
    base: Option<(Duration, Instant)>,
    adapted_at: Instant,
    /// The calls that have succeeded since then.
    prompt: usize,
    late: usize,
}

impl BatchSize {
    pub(super) fn new(size_max: usize, now: Instant) -> Self {
        Self { size: SIZE_MIN.min(size_max), size_max, base: None, adapted_at: now, prompt: 0, late: 0 }
    }

    pub(super) fn get(&self) -> usize {
        self.size
    }

    pub(super) fn reset(&mut self) {
        self.size = SIZE_MIN.min(self.size_max);
    }

    pub(super) fn record(&mut self, latency: Duration, delay_max: Duration, now: Instant) {
        self.base.take_if(|(_, since)| now - *since > BASE_AGE_MAX);
        let (base, _) = self.base.get_or_insert((latency, now));
        *base = latency.min(*base);
        if latency <= *base + *base / 4 + delay_max {
            self.prompt += 1;
        } else {
            self.late += 1;
        }
    }

    /// Called after each batch. A batch that filled slowly was too large for the demand, or for this process.
    pub(super) fn adapt(&mut self, has_filled_promptly: bool, now: Instant) {
        // The effect of a change shows only after a round trip.
        if self.base.is_some_and(|(base, _)| now - self.adapted_at < base) {
            return;
        }
        let has_room = has_filled_promptly && self.prompt * PROMPT_WEIGHT > self.late;
        let step = self.size / SIZE_MIN;
        self.size = if has_room { self.size + step } else { self.size - step }.max(SIZE_MIN).min(self.size_max);
        self.adapted_at = now;
        self.prompt = 0;
        self.late = 0;
    }
}
