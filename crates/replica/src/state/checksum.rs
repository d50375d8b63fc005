//! Checksums of a replica's whole state, computed in the background.
//!
//! Shard time is replicated, so all replicas pass each multiple of [`ROUND_MS`] at the same log entry. Each takes a
//! snapshot there and hashes it. [`crate::lifecycle::divergence`] compares the results.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{Digest, ShardId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::error::Error;
use crate::state::size::SlotSizes;
use crate::state::snapshot_data::{Cursor, SnapshotData};
use crate::state::{State, StateSnapshot};

/// Shard time between checksums of a small shard.
const ROUND_MS: u64 = 10_000;
/// A shard that is larger than this skips rounds, so that on average it reads no more per round.
const BYTES_PER_ROUND: u64 = 4 << 20;
/// The fastest that a checksum reads, so that its share of the CPU does not grow with the shard.
const BYTES_PER_SECOND_MAX: u64 = 2 << 20;
// A checksum must end well before the shard's next one is due.
const _: () = assert!(BYTES_PER_SECOND_MAX * ROUND_MS / 1_000 >= 4 * BYTES_PER_ROUND);
/// The shortest pause between chunks, which leaves the thread to requests.
const CHUNK_PAUSE_MIN: Duration = Duration::from_millis(10);

/// A checksum of the state after the entry at `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum {
    pub index: u64,
    pub value: u64,
}

#[derive(Default)]
pub(crate) struct Checksums {
    schedule: Mutex<Schedule>,
    wakeup: Notify,
}

#[derive(Default)]
struct Schedule {
    /// The snapshot to hash, until the background task takes it.
    pending: Option<StateSnapshot>,
    is_running: bool,
    /// Size of the state at the latest checksum.
    bytes: u64,
    latest: Option<Checksum>,
    /// Sizes at the latest checksum.
    slot_sizes: Option<SlotSizes>,
}

impl Checksums {
    pub(crate) fn latest(&self) -> Option<Checksum> {
        self.schedule.lock().latest
    }

    pub(super) fn owned_bytes(&self, shard: ShardId, map: &ShardMap) -> Option<u64> {
        Some(self.schedule.lock().slot_sizes.as_mut()?.owned_by(shard, map))
    }

    /// Starts a checksum if shard time has just entered a round in which this shard takes part.
    pub(super) fn on_applied(&self, before_ms: u64, now_ms: u64, state: &State) {
        let round = now_ms / ROUND_MS;
        if round == before_ms / ROUND_MS {
            return;
        }
        let mut schedule = self.schedule.lock();
        // A power of two, so that replicas that measured slightly different sizes still share rounds.
        let every = (schedule.bytes / BYTES_PER_ROUND + 1).next_power_of_two();
        if !schedule.is_running && round.is_multiple_of(every) {
            // If the snapshot fails, a later round is compared instead.
            schedule.pending = state.freeze().ok();
            schedule.is_running = schedule.pending.is_some();
            self.wakeup.notify_one();
        }
    }
}

/// Computes the checksums that [`Checksums::on_applied`] starts, until aborted.
pub(crate) async fn run(state: Arc<State>) {
    let checksums = &state.checksums;
    loop {
        checksums.wakeup.notified().await;
        let Some(snapshot) = checksums.schedule.lock().pending.take() else { continue };
        let computed = compute(&state, snapshot).await;
        let mut schedule = checksums.schedule.lock();
        schedule.is_running = false;
        match computed {
            Ok((checksum, bytes, slot_sizes)) => {
                (schedule.latest, schedule.bytes, schedule.slot_sizes) = (Some(checksum), bytes, Some(slot_sizes));
            }
            Err(error) => {
                tracing::error!(shard = state.shard.0, %error, "cannot compute the state checksum");
                state.health().record_error(&error);
            }
        }
    }
}

/// Returns the snapshot's checksum and sizes. The hash is part of the peer protocol and must not change.
async fn compute(state: &State, snapshot: StateSnapshot) -> Result<(Checksum, u64, SlotSizes), Error> {
    let StateSnapshot { read, applied, generation, .. } = snapshot;
    let data = SnapshotData::Frozen { read, shard: state.shard, generation, health: state.health().clone() };
    let mut cursor = Cursor::default();
    let mut digest = Digest([0; 32]);
    let mut bytes = 0;
    let mut slot_sizes = SlotSizes::default();
    while let Some(pairs) = data.chunk(&mut cursor)? {
        let before = bytes;
        for (key, value) in pairs {
            digest = sha256(&[&digest.0, &(key.len() as u64).to_be_bytes(), &key, &value]);
            bytes += (key.len() + value.len()) as u64;
            slot_sizes.add(&key, &value);
        }
        sleep(CHUNK_PAUSE_MIN.max(Duration::from_millis((bytes - before) * 1_000 / BYTES_PER_SECOND_MAX))).await;
    }
    let value = digest.0.first_chunk().map_or(0, |head| u64::from_be_bytes(*head));
    Ok((Checksum { index: applied.map_or(0, |id| id.index), value }, bytes, slot_sizes))
}
