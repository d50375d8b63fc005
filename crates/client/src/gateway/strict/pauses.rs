//! Notices that the process has been paused, and says whether checks must wait for what it has missed.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::gateway::state::GatewayState;

const PAUSE_MS_MIN: u64 = 2_000;
const TICK_MS: u64 = PAUSE_MS_MIN / 4;
pub(crate) const TICK: Duration = Duration::from_millis(TICK_MS);
/// Checks wait this long for nodes that do not answer.
const HOLD_MS_MAX: i64 = 10_000;
/// They wait this long for a shard that lags behind the others, or after every node has failed.
const GRACE_MS: i64 = 2_000;

pub(crate) struct Pauses {
    /// On the wall clock, because the monotonic one stands still in a suspended machine.
    last_run_wall_ms: AtomicU64,
    /// When the latest pause ended.
    resumed_ms: Mutex<Option<i64>>,
    holds_until_ms: AtomicI64,
}

impl Pauses {
    pub(crate) fn new(state: &GatewayState) -> Self {
        Self { last_run_wall_ms: state.wall_ms().into(), resumed_ms: Mutex::default(), holds_until_ms: i64::MIN.into() }
    }

    /// Call this every [`TICK`]. Returns when the latest pause ended.
    pub(crate) fn detect(&self, state: &GatewayState) -> Option<i64> {
        let mut resumed_ms = self.resumed_ms.lock();
        let wall_ms = state.wall_ms();
        if wall_ms.abs_diff(self.last_run_wall_ms.load(Ordering::Acquire)) > PAUSE_MS_MIN {
            *resumed_ms = Some(state.now_ms());
            self.holds_until_ms.store(state.now_ms() + HOLD_MS_MAX, Ordering::Release);
        }
        self.last_run_wall_ms.store(wall_ms, Ordering::Release);
        *resumed_ms
    }

    /// After a pause, a request may be handled before the timer, so this detects one too.
    pub(crate) fn is_catching_up(&self, state: &GatewayState) -> bool {
        let is_holding = || state.now_ms() < self.holds_until_ms.load(Ordering::Acquire);
        if state.wall_ms().abs_diff(self.last_run_wall_ms.load(Ordering::Acquire)) <= PAUSE_MS_MIN && !is_holding() {
            return false;
        }
        let Some(resumed_ms) = self.detect(state) else { return false };
        let (complete_ms, contact_ms) = state.sync_ms();
        is_holding() && complete_ms <= resumed_ms && contact_ms <= resumed_ms + GRACE_MS
    }

    pub(super) fn give_up_soon(&self, state: &GatewayState) {
        self.holds_until_ms.fetch_min(state.now_ms() + GRACE_MS, Ordering::AcqRel);
    }
}
