//! Converts a local time to a lower bound on a peer's monotonic clock at that time.
//!
//! A peer reads its clock before it sends a message, so the clock is at least at that reading when the message arrives.
//! The bound therefore holds whatever delays a message or pauses a process. It is loose by the fastest recent transit.

use std::time::Duration;

use tokio::time::Instant;

/// The rates of two clocks differ by at most one part in this many. ntpd slews a clock by at most half of that.
const DRIFT_DIVISOR: u32 = 1_000;
/// An older reading is replaced, in case a clock has lost more time, as that of a suspended machine does.
const READING_AGE_MAX: Duration = Duration::from_secs(10);

/// The most that another clock may have measured while this one measured `elapsed`, in whole milliseconds.
pub(crate) fn at_most_ms(elapsed: Duration) -> u64 {
    u64::try_from((elapsed + elapsed / DRIFT_DIVISOR).as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// A reading of a peer's clock. It is valid for one connection, because another process has another clock.
#[derive(Clone, Copy)]
pub(crate) struct PeerClock {
    pub(crate) reading_ms: u64,
    pub(crate) arrived: Instant,
}

impl PeerClock {
    pub(crate) fn at_least_ms(&self, at: Instant) -> u64 {
        let Some(after) = at.checked_duration_since(self.arrived) else {
            return self.reading_ms.saturating_sub(at_most_ms(self.arrived - at));
        };
        self.reading_ms.saturating_add(u64::try_from((after - after / DRIFT_DIVISOR).as_millis()).unwrap_or(0))
    }

    /// Whichever of this reading and an `earlier` one gives the tighter bound from now on.
    pub(crate) fn or_tighter(self, earlier: Option<Self>) -> Self {
        let earlier = earlier.filter(|earlier| self.arrived < earlier.arrived + READING_AGE_MAX);
        earlier.filter(|earlier| earlier.at_least_ms(self.arrived) > self.reading_ms).unwrap_or(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn bound_allows_for_drift_in_both_directions() {
        let start = Instant::now();
        let clock = PeerClock { reading_ms: 50_000, arrived: start + 10 * SECOND };
        assert_eq!([0, 10, 20].map(|s| clock.at_least_ms(start + s * SECOND)), [39_990, 50_000, 59_990]);
    }

    #[test]
    fn delayed_reading_does_not_loosen_the_bound() {
        let first = PeerClock { reading_ms: 50_000, arrived: Instant::now() };
        let next = |reading_ms| PeerClock { reading_ms, arrived: first.arrived + SECOND }.or_tighter(Some(first));
        assert_eq!((next(50_400).reading_ms, next(50_999).reading_ms), (50_000, 50_999));
    }

    #[test]
    fn clock_that_lost_time_replaces_an_old_reading() {
        let first = PeerClock { reading_ms: 50_000, arrived: Instant::now() };
        let later = PeerClock { reading_ms: 51_000, arrived: first.arrived + READING_AGE_MAX };
        assert_eq!(later.or_tighter(Some(first)).reading_ms, 51_000);
    }
}
