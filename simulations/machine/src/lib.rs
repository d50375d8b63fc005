//! Replaces the system clocks with simulated time during a simulation run.
//!
//! ```text
//!   library ─ std::time::Instant::now ─ clock_gettime ─┬─ during a run: simulated time
//!                                                      └─ otherwise: the kernel
//! ```
//!
//! Kindred reads time from its `Env`, but its dependencies read the system clocks, and their behaviour must also be
//! determined by the seed. This crate owns the `clock_gettime` symbol of every program that links it and knows nothing
//! about what is simulated. No shipped binary may link it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Simulated nanoseconds since the run started, or [`REAL`] outside a run.
static SIMULATED_NS: AtomicU64 = AtomicU64::new(REAL);
const REAL: u64 = u64::MAX;
/// Clock value at the start of a run, in seconds. Large enough that subtracting a duration does not underflow.
const START_S: u64 = 1 << 30;

/// Guard that freezes the clocks at the time set by [`set_time`]. Only one may exist at a time.
#[derive(Debug)]
pub struct SimulatedClock(());

impl SimulatedClock {
    /// Switches to simulated time, starting at zero.
    #[must_use]
    pub fn begin() -> Self {
        SIMULATED_NS.store(0, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for SimulatedClock {
    fn drop(&mut self) {
        SIMULATED_NS.store(REAL, Ordering::Relaxed);
    }
}

/// Sets the simulated time. Has no effect outside a run.
pub fn set_time(elapsed: Duration) {
    if SIMULATED_NS.load(Ordering::Relaxed) != REAL {
        let ns = u64::try_from(elapsed.as_nanos()).unwrap_or(REAL - 1);
        SIMULATED_NS.store(ns.min(REAL - 1), Ordering::Relaxed);
    }
}

/// Overrides the libc function through which the standard library reads its clocks.
///
/// # Safety
/// As for the libc function, the pointer must be valid for writes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let at_ns = SIMULATED_NS.load(Ordering::Relaxed);
    let is_cpu_time = matches!(clock, libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID);
    if at_ns == REAL || is_cpu_time {
        // SAFETY: the syscall has the same contract as the libc function, which the caller upholds.
        let result = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
        return if result == 0 { 0 } else { -1 };
    }
    let at = Duration::from_secs(START_S) + Duration::from_nanos(at_ns);
    let tv_sec = at.as_secs().cast_signed();
    let tv_nsec = i64::from(at.subsec_nanos());
    // SAFETY: the caller guarantees that the pointer is valid for writes.
    unsafe { time.write(libc::timespec { tv_sec, tv_nsec }) };
    0
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "this test checks the system clocks")]
mod tests {
    use std::time::{Instant, SystemTime};

    use super::*;

    #[test]
    fn system_clocks_are_frozen_only_during_a_run() {
        let simulated = SimulatedClock::begin();
        let began = Instant::now();
        let day = SystemTime::now();
        std::thread::yield_now();
        assert_eq!(began.elapsed(), Duration::ZERO, "simulated time must not advance by itself");
        set_time(Duration::from_millis(1_500));
        assert_eq!(began.elapsed(), Duration::from_millis(1_500));
        assert_eq!(day.elapsed().ok(), Some(Duration::from_millis(1_500)));
        drop(simulated);
        set_time(Duration::ZERO);
        let before = Instant::now();
        while before.elapsed() == Duration::ZERO {}
        let since_1970 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        assert!(since_1970 > Duration::from_secs(START_S + 1), "the real clock must be restored");
    }
}
