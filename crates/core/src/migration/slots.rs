//! Migration of slots between shards of one region or of the account directory, for a split or merge. See
//! `docs/design/sharding.md`.
//!
//! ```text
//!   metadata     Decide ─► (bootstrap a new shard) ─► source takes over                         ┌─► Learn
//!   source                      ┌─► Freeze a batch ─► Fence: next map ─────┬─► Clear ─► Finish ─┘
//!                               │     │ read-only       │ WrongShard       │
//!   destination                 │     └─► Stage         └─► Learn: serves  │
//!                               └────────── until all slots have moved ────┘
//! ```
//!
//! **Invariant:** the shard map has one writer at a time: the source while slots move, otherwise the metadata shard.
//! Each epoch therefore identifies one map, and any node may pass it on.
//!
//! **Invariant:** a shard serves a slot according to the map in its own log, not the caller's. The source commits the
//! map that takes a slot from it before any other shard learns that map.

use crate::cluster::shard_map::ShardMap;
use crate::cluster::slots::Slots;
use crate::id::ShardId;
use crate::state::{Key, ReadError, Record, View, record};

/// A batch of records of frozen slots, sent to the destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotBatch {
    /// Epoch of the shard map under which the slots were frozen.
    pub epoch: u64,
    /// The source's shard time, which the records' timestamps are relative to.
    pub time_ms: u64,
    /// The source's idle clock ([`crate::account::activity`]) at the same instant.
    pub idle_ms: u64,
    /// The copied records, each of which belongs to a frozen slot.
    pub records: Vec<(Key, Record)>,
}

/// One step of a slot migration. Steps may be repeated or delayed; one whose epoch differs from the shard's map is
/// rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotMigrationStep {
    /// Metadata shard: commits the next map, if it succeeds the current one and no slots are moving.
    Decide(Box<ShardMap>),
    /// Any shard: adopts a committed map. `shard` is the receiver's own id.
    Learn { shard: ShardId, map: Box<ShardMap> },
    /// Source: makes these slots read-only. No effect if others are already frozen.
    Freeze { epoch: u64, slots: Slots },
    /// Destination: stores the records without serving them.
    Stage(Box<SlotBatch>),
    /// Source: assigns the frozen, fully copied slots to the destination in the next epoch. The commit point.
    Fence { epoch: u64 },
    /// Deletes records of slots that this shard does not own.
    Clear { epoch: u64, keys: Vec<Key> },
    /// Source: all moved records are deleted; the metadata shard writes the map again.
    Finish { epoch: u64 },
    /// Source: ends the migration that began at `start_epoch`, at whichever epoch it has reached
    /// ([`crate::cluster::slot_abort`]). The metadata shard writes the map again.
    Abort { start_epoch: u64 },
    /// A shard of a new region, before its first session: takes over the metadata shard's time and repair window. No
    /// account that moves here could otherwise be older than the shard, or be repaired after a disaster recovery.
    InheritClock { time_ms: u64, recovered_ms: u64 },
}

impl SlotBatch {
    /// Upper bound on the encoded size, in bytes.
    pub fn size_estimate(&self) -> usize {
        self.records.iter().map(|(_, record)| record.size_estimate()).sum()
    }
}

impl ShardMap {
    /// The latest map in the shard's log; `None` if it has logged none.
    pub fn of(view: &dyn View) -> Result<Option<Self>, ReadError> {
        Ok(record!(Map, view.get(&Key::Map)?).map(|boxed| *boxed))
    }
}
