//! The time by which a verifier dates proofs.

use kindred_core::env::Env;
use parking_lot::Mutex;

/// A smaller difference from the cluster's clock is the delay of its messages.
const TOLERANCE_MS: i64 = 1_500;
/// A larger step is the correction of a wrong clock.
const STEP_MS_MAX: i64 = 60_000;

pub(super) struct ProofClock {
    env: Env,
    offsets: Mutex<Offsets>,
}

struct Offsets {
    /// This clock minus the monotonic one.
    lead_ms: i64,
    follows_cluster: bool,
    corrections_ms: i64,
}

impl ProofClock {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            env: env.clone(),
            offsets: Mutex::new(Offsets { lead_ms: i64::MIN, follows_cluster: false, corrections_ms: 0 }),
        }
    }

    /// The cluster's clock, or else the wall clock without its backward steps, which would revive expired proofs.
    pub(super) fn now_ms(&self) -> i64 {
        // In this order, a pause between the two readings cannot raise the lead.
        let [wall_ms, monotonic_ms] = [self.env.clock.wall_ms(), self.env.clock.monotonic_ms()].map(signed);
        let mut offsets = self.offsets.lock();
        if !offsets.follows_cluster {
            offsets.lead_ms = offsets.lead_ms.max(wall_ms - monotonic_ms);
        }
        monotonic_ms.saturating_add(offsets.lead_ms)
    }

    pub(super) fn follow(&self, cluster_ms: u64) {
        let lead_ms = signed(cluster_ms) - signed(self.env.clock.monotonic_ms());
        let mut offsets = self.offsets.lock();
        let step_ms = lead_ms.saturating_sub(offsets.lead_ms);
        offsets.follows_cluster = true;
        if step_ms.abs() > TOLERANCE_MS {
            offsets.lead_ms = lead_ms;
        }
        if step_ms.abs() > STEP_MS_MAX {
            offsets.corrections_ms += step_ms;
        }
    }

    /// Converts a time for the replay cache. That follows small steps, so that a dropped proof stays below its floor.
    /// It ignores corrections, which would leave the floor in the future.
    pub(super) fn to_cache_ms(&self, time_ms: i64) -> i64 {
        time_ms.saturating_sub(self.offsets.lock().corrections_ms)
    }
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}
