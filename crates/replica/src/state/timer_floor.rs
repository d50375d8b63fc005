//! A lower bound for timer scans. RocksDB keeps a marker for each deleted timer until compaction, and a scan from the
//! first key would step over all of them every time.
//!
//! **Invariant:** no stored timer is due before the floor. The floor therefore changes no result, and replicas with
//! different floors apply entries alike (I14).

use std::sync::atomic::{AtomicU64, Ordering};

use kindred_core::account::lifetime::WALL_TIMERS_FROM_MS;
use kindred_core::mutant;
use kindred_core::state::{Change, Key, ReadError, Timer};
use kindred_store::state::StateView;

/// The floors of one generation of a replica's state, one for each clock. They start at 0 and are not stored.
#[derive(Default)]
pub struct TimerFloor {
    shard_ms: AtomicU64,
    wall_ms: AtomicU64,
}

impl TimerFloor {
    /// In shard time.
    pub fn get(&self) -> u64 {
        self.shard_ms.load(Ordering::Relaxed)
    }

    /// Returns up to `limit` timers that are due by `until_ms`, and raises the floor to the first of them. The caller
    /// must exclude commits meanwhile.
    pub fn scan(&self, stored: StateView<'_>, until_ms: u64, limit: usize) -> Result<Timers, ReadError> {
        scan(&self.shard_ms, stored, until_ms, limit)
    }

    /// Like [`Self::scan`], on the wall clock.
    pub fn scan_wall(&self, stored: StateView<'_>, until_ms: u64, limit: usize) -> Result<Timers, ReadError> {
        self.wall_ms.fetch_max(WALL_TIMERS_FROM_MS, Ordering::Relaxed);
        scan(&self.wall_ms, stored, until_ms, limit)
    }

    /// Lowers the floors to the earliest timers that `changes` write. An import or a migration can bring overdue ones.
    pub fn lower(&mut self, changes: &[Change]) {
        for change in changes {
            if let (Key::Timer(due_ms, _), Some(_)) = change {
                let floor = if *due_ms < WALL_TIMERS_FROM_MS { &self.shard_ms } else { &self.wall_ms };
                floor.fetch_min(*due_ms, Ordering::Relaxed);
            }
        }
    }
}

type Timers = Vec<(u64, Timer)>;

fn scan(floor: &AtomicU64, stored: StateView<'_>, until_ms: u64, limit: usize) -> Result<Timers, ReadError> {
    let from_ms = floor.load(Ordering::Relaxed);
    if until_ms < from_ms || limit == 0 {
        return Ok(Vec::new());
    }
    let timers = stored.timers_between(from_ms, until_ms, limit)?;
    let floor_ms = timers.first().map_or(until_ms.saturating_add(1), |(due_ms, _)| *due_ms);
    mutant!(let floor_ms = crate::mutants::raise_floor_past_timers(floor_ms, &timers));
    floor.fetch_max(floor_ms, Ordering::Relaxed);
    Ok(timers)
}
