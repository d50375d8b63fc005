//! Rate limiter for log lines that untrusted peers can trigger. Callers count every occurrence in a metric.

use std::sync::atomic::{AtomicU64, Ordering};

use kindred_core::env::Env;

const INTERVAL_MS: u64 = 1_000;

/// Allows one log line per second.
pub struct LogLimiter {
    env: Env,
    next_ms: AtomicU64,
}

impl LogLimiter {
    pub fn new(env: Env) -> Self {
        Self { env, next_ms: AtomicU64::new(0) }
    }

    pub fn allow(&self) -> bool {
        let now_ms = self.env.clock.monotonic_ms();
        let next_ms = self.next_ms.load(Ordering::Relaxed);
        let try_claim =
            |from| self.next_ms.compare_exchange(from, now_ms + INTERVAL_MS, Ordering::Relaxed, Ordering::Relaxed);
        now_ms >= next_ms && try_claim(next_ms).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kindred_core::env::{Clock, Entropy};

    use super::*;

    #[derive(Default)]
    struct FakeEnv(AtomicU64);

    impl Clock for FakeEnv {
        fn monotonic_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
        fn wall_ms(&self) -> u64 {
            0
        }
    }

    impl Entropy for FakeEnv {
        fn fill(&self, _: &mut [u8]) {}
    }

    #[test]
    fn allows_one_line_per_second() {
        let fake = Arc::new(FakeEnv::default());
        let limiter = LogLimiter::new(Env { clock: fake.clone(), entropy: fake.clone() });
        assert_eq!([limiter.allow(), limiter.allow(), limiter.allow()], [true, false, false]);
        fake.0.store(INTERVAL_MS, Ordering::Relaxed);
        assert_eq!([limiter.allow(), limiter.allow()], [true, false]);
    }
}
