//! Stages a snapshot beside the live state, as a new generation of keys, and switches to it.
//!
//! A replica that is reopened or rebuilt reuses generation numbers. Every write here therefore checks the health under
//! the lock that [`State::retire`] takes, so that a retired replica cannot change the state of its successor.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_core::state::Shard;
use kindred_store::engine::{Batch, Column, Durability, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::state::StateView;

use crate::base::types::{LogId, StoredMembership};
use crate::error::Error;
use crate::state::meta::put_meta;
use crate::state::timer_floor::TimerFloor;
use crate::state::{AppliedMeta, LiveState, State, load_shard};

impl State {
    /// Allocates a generation for staging a snapshot.
    pub fn stage(&self) -> u32 {
        let mut next = self.next_generation.lock();
        let generation = *next;
        *next += 1;
        generation
    }

    /// Adds key-value pairs, without the key prefix, to a staged generation.
    pub fn stage_pairs(&self, generation: u32, pairs: Vec<(Bytes, Bytes)>) -> Result<(), Error> {
        let (prefix, _) = keys::state_range(self.shard, generation);
        let put = |(key, value): (Bytes, Bytes)| Write::Put(Column::State, [&prefix[..], &key[..]].concat(), value);
        self.write_staged(pairs.into_iter().map(put).collect())
    }

    /// Deletes an abandoned staged generation.
    pub fn unstage(&self, generation: u32) -> Result<(), Error> {
        let (first, last) = keys::state_range(self.shard, generation);
        self.write_staged(vec![Write::DeleteRange(Column::State, first, last)])
    }

    fn write_staged(&self, batch: Batch) -> Result<(), Error> {
        let _live = self.live.read();
        self.context.health.check()?;
        Ok(self.context.engine.commit(batch, Durability::Buffered)?)
    }

    /// Durably makes a staged generation live and deletes the earlier ones. Later ones stay, because the next snapshot
    /// can arrive while this one waits for its sync.
    pub async fn install(
        &self,
        generation: u32,
        applied: Option<LogId>,
        membership: StoredMembership,
    ) -> Result<(), Error> {
        let (Shard { time_ms, suspended_accounts, .. }, synced) = {
            let live = self.live.read();
            self.context.health.check()?;
            // The replica restarts after this error, and its leader sends another snapshot.
            if generation <= live.generation {
                return Err(Error::Raft("a snapshot that arrived later has replaced the staged one".into()));
            }
            let staged = StateView::new(self.context.engine.as_ref(), self.shard, generation);
            let shard = load_shard(staged, &self.context.shard_map)?;
            let record = AppliedMeta { generation, applied, membership: membership.clone() };
            // Use the log writer, which terminates the node if a sync fails.
            (shard, self.context.log_writer.start_write(vec![put_meta(self.shard, MetaKey::Applied, &record)]))
        };
        // Readers see the old state until the switch.
        synced.await?;
        {
            let mut live = self.live.write();
            self.context.health.check()?;
            let seen_at_ms = self.context.env.clock.monotonic_ms();
            let namespace = self.context.records.new_namespace();
            mutant!(let namespace = crate::mutants::keep_cache_namespace(live.namespace, namespace));
            let timer_floor = TimerFloor::default();
            *live = LiveState { generation, applied, membership, time_ms, seen_at_ms, namespace, timer_floor };
            self.write_tap.invalidate();
            self.has_suspensions.store(suspended_accounts > 0, Ordering::Relaxed);
            let earlier = delete_earlier_generations(self.shard, generation);
            self.context.engine.commit(vec![earlier], Durability::Buffered)?;
        }
        self.wake_watchers();
        self.effects.send_modify(|n| *n += 1);
        Ok(())
    }
}

fn delete_earlier_generations(shard: ShardId, generation: u32) -> Write {
    let (first, _) = keys::state_range(shard, 0);
    let (from, _) = keys::state_range(shard, generation);
    Write::DeleteRange(Column::State, first, from)
}

/// Also deletes staged generations, so call it only while the replica is not running.
pub(crate) fn delete_other_generations(shard: ShardId, generation: u32) -> Batch {
    let (_, to) = keys::state_range(shard, generation);
    let (_, last) = keys::state_range(shard, u32::MAX);
    vec![delete_earlier_generations(shard, generation), Write::DeleteRange(Column::State, to, last)]
}
