//! Simulated time, per-node clocks with their faults, and seeded randomness.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::env::{Clock, Entropy, Env};
use parking_lot::Mutex;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use tokio::time::Instant;

/// Wall clock at the start of every run: 2026-01-01T00:00:00Z.
pub const EPOCH_MS: u64 = 1_767_225_600_000;

/// The source of this thread's simulated time. A run has one thread and one world.
#[derive(Clone, Copy)]
enum Source {
    /// A fixed time, used between simulation steps.
    At(Duration),
    /// Inside a runtime of the message network. Its clock read `started` at world time `base`.
    Runtime { base: Duration, started: Instant },
    /// Inside turmoil.
    Turmoil,
}

thread_local! {
    static SOURCE: Cell<Source> = const { Cell::new(Source::At(Duration::ZERO)) };
}

/// Simulated time since the start of the run.
pub fn now() -> Duration {
    match SOURCE.get() {
        Source::At(at) => at,
        Source::Runtime { base, started } => base + started.elapsed(),
        // Outside a host, while the world is being built, the time is zero.
        Source::Turmoil => turmoil::sim_elapsed().unwrap_or_default(),
    }
}

pub fn now_us() -> u64 {
    u64::try_from(now().as_micros()).unwrap_or(u64::MAX)
}

pub(crate) fn set_time(at: Duration) {
    SOURCE.set(Source::At(at));
}

pub(crate) fn follow_runtime(base: Duration, started: Instant) {
    SOURCE.set(Source::Runtime { base, started });
}

pub(crate) fn follow_turmoil() {
    SOURCE.set(Source::Turmoil);
}

/// The wall and monotonic clocks of one machine. They outlive its processes. Clock faults affect only code that reads
/// `Env`, mainly shard time and nonces; tokio timers ignore them.
#[derive(Default)]
pub struct NodeClock(Mutex<ClockState>);

#[derive(Default)]
struct ClockState {
    /// World time of the last rate change or jump. `base_us` is the monotonic reading at that time.
    since: Duration,
    base_us: i64,
    ppm: i64,
    /// Wall clock minus monotonic clock minus [`EPOCH_MS`].
    skew_us: i64,
    /// The highest monotonic reading so far.
    floor_us: i64,
}

impl ClockState {
    fn monotonic_us(&mut self) -> i64 {
        let elapsed = i64::try_from(now().saturating_sub(self.since).as_micros()).unwrap_or(i64::MAX);
        let reading = self.base_us + elapsed + elapsed.saturating_mul(self.ppm) / 1_000_000;
        self.floor_us = self.floor_us.max(reading);
        self.floor_us
    }
}

impl NodeClock {
    /// Sets the wall clock's offset from true time.
    pub fn skew(&self, by_ms: i64) {
        let mut state = self.0.lock();
        let drifted_us = state.monotonic_us() - i64::try_from(now().as_micros()).unwrap_or(i64::MAX);
        state.skew_us = by_ms.saturating_mul(1_000) - drifted_us;
    }

    /// Speeds up both clocks by `ppm` parts per million.
    pub fn drift(&self, ppm: i64) {
        let mut state = self.0.lock();
        state.base_us = state.monotonic_us();
        state.since = now();
        state.ppm = ppm;
    }

    /// Steps the wall clock. With `monotonic`, a forward step also moves the monotonic clock.
    pub fn jump(&self, by_ms: i64, monotonic: bool) {
        let mut state = self.0.lock();
        let by_us = by_ms.saturating_mul(1_000);
        if monotonic && by_us > 0 {
            state.base_us = state.monotonic_us() + by_us;
            state.since = now();
        } else {
            state.skew_us = state.skew_us.saturating_add(by_us);
        }
    }

    /// Removes drift and skew. The monotonic clock keeps its offset, because it cannot run backwards.
    pub fn reset(&self) {
        self.drift(0);
        self.skew(0);
    }
}

impl Clock for NodeClock {
    fn monotonic_ms(&self) -> u64 {
        u64::try_from(self.0.lock().monotonic_us() / 1_000).unwrap_or(0)
    }

    fn wall_ms(&self) -> u64 {
        let mut state = self.0.lock();
        let us = state.monotonic_us() + state.skew_us;
        EPOCH_MS.saturating_add_signed(us / 1_000)
    }
}

struct SimEntropy(Mutex<StdRng>);

impl Entropy for SimEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().fill_bytes(bytes);
    }
}

/// An independent generator for each `stream` of a seed.
pub fn rng(seed: u64, stream: u64) -> StdRng {
    StdRng::seed_from_u64(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(stream))
}

/// An environment with an accurate clock, whose entropy is the seed's random stream number `process`.
pub fn env(seed: u64, process: u64) -> Env {
    env_with(Arc::new(NodeClock::default()), seed, process)
}

/// Like [`env()`], with the given clock.
pub fn env_with(clock: Arc<NodeClock>, seed: u64, process: u64) -> Env {
    Env { clock, entropy: Arc::new(SimEntropy(Mutex::new(rng(seed, process)))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monotonic_clock_never_goes_back_under_faults() {
        let clock = NodeClock::default();
        set_time(Duration::from_secs(100));
        assert_eq!((clock.monotonic_ms(), clock.wall_ms()), (100_000, EPOCH_MS + 100_000));
        clock.drift(1_000);
        set_time(Duration::from_secs(200));
        assert_eq!(clock.monotonic_ms(), 200_100);
        clock.skew(-2_000);
        assert_eq!((clock.monotonic_ms(), clock.wall_ms()), (200_100, EPOCH_MS + 198_000));
        clock.jump(-3_600_000, true);
        assert_eq!((clock.monotonic_ms(), clock.wall_ms()), (200_100, EPOCH_MS + 198_000 - 3_600_000));
        clock.jump(60_000, true);
        assert_eq!(clock.monotonic_ms(), 260_100);
        clock.drift(-500_000);
        set_time(Duration::from_secs(201));
        assert_eq!(clock.monotonic_ms(), 260_600);
        clock.reset();
        assert_eq!(clock.wall_ms(), EPOCH_MS + 201_000);
        set_time(Duration::from_secs(200));
        assert_eq!(clock.monotonic_ms(), 260_600, "the monotonic clock must not follow world time backwards");
        set_time(Duration::ZERO);
    }
}
