//! The generic cell rate algorithm (GCRA).

use std::num::NonZeroU32;
use std::time::Duration;

const NANOS_PER_MS: u64 = 1_000_000;

/// How fast a budget refills, and how much it holds.
///
/// The caller stores each budget as one number, `full_at`: the monotonic time in nanoseconds at which it is full again.
/// An unused budget is 0.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Rate {
    /// The time that one attempt takes to replenish.
    interval_ns: u64,
    /// The time that an empty budget takes to fill.
    capacity_ns: u64,
}

impl Rate {
    /// Allows `attempts` in each `period`, which may all come at once.
    pub fn new(attempts: NonZeroU32, period: Duration) -> Self {
        let capacity_ns = u64::try_from(period.as_nanos()).unwrap_or(u64::MAX);
        Self { interval_ns: (capacity_ns / u64::from(attempts.get())).max(1), capacity_ns }
    }

    pub(crate) fn with_burst(self, burst: NonZeroU32) -> Self {
        Self { capacity_ns: self.interval_ns.saturating_mul(burst.get().into()), ..self }
    }

    /// The time until the budget allows an attempt; 0 if it does now.
    pub fn wait_ms(self, full_at: u64, now_ms: u64) -> u64 {
        let used_ns = self.charge(full_at, now_ms) - now_ms.saturating_mul(NANOS_PER_MS);
        used_ns.saturating_sub(self.capacity_ns).div_ceil(NANOS_PER_MS)
    }

    /// The budget after one more attempt.
    #[must_use]
    pub fn charge(self, full_at: u64, now_ms: u64) -> u64 {
        full_at.max(now_ms.saturating_mul(NANOS_PER_MS)).saturating_add(self.interval_ns)
    }

    /// The budget after one attempt is taken back.
    #[must_use]
    pub fn refund(self, full_at: u64) -> u64 {
        full_at.saturating_sub(self.interval_ns)
    }
}
