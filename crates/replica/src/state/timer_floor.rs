//! A lower bound for timer scans. RocksDB keeps a marker for each deleted timer until compaction, and a scan from the
//! first key would step over all of them every time.
//!
//! **Invariant:** no stored timer is due before the floor. The floor therefore changes no result, and replicas with
//! different floors apply entries alike (I14).

use std::sync::atomic::{AtomicU64, Ordering};

use kindred_core::mutant;
use kindred_core::state_machine::state::{Change, Key, ReadError, Timer};
use kindred_store::state::StateView;

/// The floor of one generation of a replica's state, in shard time. It starts at 0 and is not stored.
#[derive(Default)]
pub struct TimerFloor(AtomicU64);

impl TimerFloor {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns up to `limit` timers that are due by `until_ms`, and raises the floor to the first of them. The caller
    /// must exclude commits meanwhile.
    pub fn scan(&self, stored: StateView<'_>, until_ms: u64, limit: usize) -> Result<Vec<(u64, Timer)>, ReadError> {
        let from_ms = self.get();
        if until_ms < from_ms || limit == 0 {
            return Ok(Vec::new());
        }
        let timers = stored.timers_between(from_ms, until_ms, limit)?;
        let floor_ms = timers.first().map_or(until_ms.saturating_add(1), |(due_ms, _)| *due_ms);
        mutant!(let floor_ms = crate::mutants::raise_floor_past_timers(floor_ms, &timers));
        self.0.fetch_max(floor_ms, Ordering::Relaxed);
        Ok(timers)
    }

    /// Lowers the floor to the earliest timer that `changes` write. An import or a migration can bring overdue ones.
    pub fn lower(&mut self, changes: &[Change]) {
        let floor_ms = self.0.get_mut();
        for change in changes {
            if let (Key::Timer(due_ms, _), Some(_)) = change {
                *floor_ms = (*floor_ms).min(*due_ms);
            }
        }
    }
}
