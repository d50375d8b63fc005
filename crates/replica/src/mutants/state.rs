//! Applied state, snapshots and backups that differ from what the log says.

use bytes::Bytes;
use kindred_core::env::Env;
use kindred_core::mutants;
use kindred_core::state::{Key, Timer};
use kindred_core::state_machine::command::Entry;
use kindred_store::engine::{Batch, Durability, Engine, Read};
use kindred_store::keys;
use parking_lot::Mutex;

use crate::error::Error;
use crate::state::State;
use crate::state::cache::Namespace;

/// Applies an entry with local time or entropy instead of the leader's.
pub(crate) fn restamp(state: &State, entry: Entry) -> Entry {
    if mutants::is("apply-local-clock") {
        return Entry { elapsed_ms: state.read(|_, live| state.estimate_time_ms(live) - live.time_ms), ..entry };
    }
    if mutants::is("apply-local-entropy") {
        return Entry { entropy: state.context.env.random(), ..entry };
    }
    entry
}

/// Advances shard time by the wall clock, which can jump.
pub(crate) fn use_wall_clock(elapsed_ms: u64, previous_ms: &mut Option<u64>, env: &Env) -> u64 {
    match previous_ms.replace(env.clock.wall_ms()) {
        Some(before_ms) if mutants::is("apply-uncapped-wall") => env.clock.wall_ms().saturating_sub(before_ms),
        _ => elapsed_ms,
    }
}

/// Commits an entry's changes before its applied index. Returns the part of the batch that remains to be written.
pub(crate) fn commit_applied_index_apart(engine: &dyn Engine, mut batch: Batch) -> Result<Batch, Error> {
    if !mutants::is("applied-index-apart") {
        return Ok(batch);
    }
    let applied = batch.pop().into_iter().collect();
    engine.commit(batch, Durability::Buffered)?;
    Ok(applied)
}

/// Gives a snapshot the state from before the entry that it is labelled with.
#[derive(Default)]
pub(crate) struct LateLabel(Mutex<Option<Box<dyn Read>>>);

impl LateLabel {
    pub(crate) fn before_commit(&self, engine: &dyn Engine) -> Result<(), Error> {
        if mutants::is("snapshot-label-late") {
            let before = engine.snapshot()?;
            *self.0.lock() = Some(before);
        }
        Ok(())
    }

    pub(crate) fn take(&self) -> Option<Box<dyn Read>> {
        self.0.lock().take()
    }
}

/// Leaves tombstones or stored replies out of a snapshot.
pub(crate) fn omit_snapshot_records(pairs: &mut Vec<(Vec<u8>, Bytes)>) {
    pairs.retain(|(key, _)| match keys::parse_state(key) {
        Ok((_, _, Key::Tombstone(..) | Key::KeyIndex(..))) => !mutants::is("snapshot-without-tombstones"),
        Ok((_, _, Key::AccountReply(..) | Key::TicketReply(..))) => !mutants::is("snapshot-without-replies"),
        _ => true,
    });
}

/// Keeps the cached records when a snapshot replaces the state.
pub(crate) fn keep_cache_namespace(old: Namespace, new: Namespace) -> Namespace {
    if mutants::is("cache-outlives-install") { old } else { new }
}

/// Starts later timer scans after timers that have not fired yet.
pub(crate) fn raise_floor_past_timers(floor_ms: u64, timers: &[(u64, Timer)]) -> u64 {
    match timers.last() {
        Some((due_ms, _)) if mutants::is("timer-floor-passes-timers") => due_ms + 1,
        _ => floor_ms,
    }
}

/// Freezes a replica for a backup before it has caught up with its leader.
pub(crate) fn skip_catch_up(committed: u64) -> u64 {
    if mutants::is("backup-reads-stale-replica") { 1 } else { committed }
}

/// Keeps an account's cached session index when the account changes.
pub(crate) fn keeps_stale_session_index() -> bool {
    mutants::is("roll-outlives-a-change")
}

/// Leaves an account out of a backup if it migrates during the cut.
pub(crate) fn drops_moving_account() -> bool {
    mutants::is("backup-drops-moving-account")
}

/// Restores a node's shards without reading the shards that share their slots.
pub(crate) fn skip_overlapping<T: Default>(overlapping: T) -> T {
    if mutants::is("restore-skips-other-shards") { T::default() } else { overlapping }
}
