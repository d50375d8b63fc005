//! Tracks a follower's staleness: the time since the latest append whose commit index it has applied. openraft does not
//! expose this, so the peer service records each append.
//!
//! An append counts from the time at which a quorum last acknowledged its leader, not from its arrival. Neither an
//! isolated leader nor a delayed append can therefore make a follower look fresh.

use std::collections::VecDeque;
use std::time::Duration;

use kindred_core::env::Env;
use kindred_core::mutant;
use parking_lot::Mutex;

use crate::transport::peer_clock::at_most_ms;

/// Limit on appends whose commit index is not applied yet. When full, a new one replaces the newest.
const PENDING_MAX: usize = 256;

pub struct Freshness {
    env: Env,
    appends: Mutex<AppendTimes>,
}

#[derive(Default)]
struct AppendTimes {
    /// (commit index, time) of the appends whose commit index is not applied yet, ascending.
    pending: VecDeque<(u64, u64)>,
    /// Time of the latest append whose commit index is applied.
    fresh_at_ms: Option<u64>,
}

impl Freshness {
    pub fn new(env: Env) -> Self {
        Self { env, appends: Mutex::default() }
    }

    /// The monotonic time, for timestamping an append when it arrives.
    pub fn now_ms(&self) -> u64 {
        self.env.clock.monotonic_ms()
    }

    /// Records that, as of `now_ms`, an accepted leader had acknowledged nothing beyond `commit_index`.
    pub fn record_append(&self, now_ms: u64, commit_index: u64, applied_index: u64) {
        let mut appends = self.appends.lock();
        appends.advance(applied_index);
        let has_capacity = appends.pending.len() < PENDING_MAX;
        match appends.pending.back_mut() {
            Some(latest) if latest.0 >= commit_index => latest.1 = latest.1.max(now_ms),
            Some(latest) if !has_capacity => *latest = (commit_index, now_ms),
            _ => appends.pending.push_back((commit_index, now_ms)),
        }
        appends.advance(applied_index);
    }

    /// The follower's staleness, or `None` until it has applied the commit index of some append.
    pub fn age_ms(&self, applied_index: u64) -> Option<u64> {
        let mut appends = self.appends.lock();
        appends.advance(applied_index);
        // The clock rounds down.
        let elapsed = |at_ms| Duration::from_millis((self.now_ms() + 1).saturating_sub(at_ms));
        let age_ms = appends.fresh_at_ms.map(|at_ms| at_most_ms(elapsed(at_ms)));
        mutant!(let age_ms = crate::mutants::halve_follower_age(age_ms));
        age_ms
    }
}

impl AppendTimes {
    fn advance(&mut self, applied_index: u64) {
        while let Some((index, at_ms)) = self.pending.front().copied() {
            if index > applied_index {
                return;
            }
            self.fresh_at_ms = self.fresh_at_ms.max(Some(at_ms));
            self.pending.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use kindred_core::env::{Clock, Entropy};

    use super::*;

    #[derive(Default)]
    struct TestClock(AtomicU64);

    impl Clock for TestClock {
        fn monotonic_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
        fn wall_ms(&self) -> u64 {
            0
        }
    }

    impl Entropy for TestClock {
        fn fill(&self, _: &mut [u8]) {}
    }

    fn set_time(clock: &TestClock, now_ms: u64) {
        clock.0.store(now_ms, Ordering::Relaxed);
    }

    #[test]
    fn append_counts_once_its_commit_index_is_applied() {
        let clock = Arc::new(TestClock::default());
        let freshness = Freshness::new(Env { clock: clock.clone(), entropy: clock.clone() });
        assert_eq!(freshness.age_ms(0), None);
        set_time(&clock, 100);
        freshness.record_append(100, 5, 5);
        set_time(&clock, 150);
        freshness.record_append(150, 9, 5);
        set_time(&clock, 200);
        assert_eq!(freshness.age_ms(5), Some(102), "the append at 150 is not applied yet");
        assert_eq!(freshness.age_ms(9), Some(52));
    }

    #[test]
    fn pending_appends_are_bounded() {
        let clock = Arc::new(TestClock::default());
        let freshness = Freshness::new(Env { clock: clock.clone(), entropy: clock.clone() });
        for index in 1..10_000 {
            set_time(&clock, index);
            freshness.record_append(index, index, 0);
        }
        assert!(freshness.appends.lock().pending.len() <= PENDING_MAX);
        set_time(&clock, 10_000);
        assert_eq!(freshness.age_ms(9_999), Some(3), "the newest is never dropped");
    }
}
