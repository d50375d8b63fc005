//! Migration of slots between shards of one region, for a split or merge. See `docs/design/sharding.md`.
//!
//! ```text
//!   directory    Decide ─► (bootstrap a new shard) ─► source takes over                         ┌─► Learn
//!   source                      ┌─► Freeze a batch ─► Fence: next map ─────┬─► Clear ─► Finish ─┘
//!                               │     │ read-only       │ WrongShard       │
//!   destination                 │     └─► Stage         └─► Learn: serves  │
//!                               └────────── until all slots have moved ────┘
//! ```
//!
//! **Invariant:** the shard map has one writer at a time: the source while slots move, otherwise the directory shard.
//! Each epoch therefore identifies one map, and any node may pass it on.
//!
//! **Invariant:** a shard serves a slot according to the map in its own log, not the caller's. The source commits the
//! map that takes a slot from it before any other shard learns that map.

use crate::cluster::shard_map::ShardMap;
use crate::cluster::slots::Slots;
use crate::id::{ShardId, Slot};
use crate::state_machine::state::{Key, ReadError, Record, Shard, View};

/// A slot migration in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotMigration {
    pub from: ShardId,
    pub to: ShardId,
    /// All slots of the migration, including those already moved.
    pub slots: Slots,
    /// Epoch of the map that started it.
    pub start_epoch: u64,
    pub stage: Stage,
}

/// Progress of a [`SlotMigration`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The destination is a new shard, and no replica has been chosen to bootstrap it.
    Requested,
    /// Only the replica with this id may bootstrap the destination. The others join it.
    Bootstrapping(u64),
    /// The source drives the remaining steps.
    Moving,
}

/// The slots that a shard serves. A shard that has no such record serves its initial slots, and is sent no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotOwnership {
    pub shard: ShardId,
    pub owned: Slots,
    /// Owned slots that are read-only while being copied.
    pub frozen: Slots,
    /// Shard time at which `owned` last changed.
    pub since_ms: u64,
}

/// A batch of records of frozen slots, sent to the destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotBatch {
    /// Epoch of the map under which they are frozen.
    pub epoch: u64,
    /// The source's shard time, which the records' timestamps are relative to.
    pub time_ms: u64,
    /// The source's idle clock ([`crate::account::activity`]) at the same instant.
    pub idle_ms: u64,
    /// Each has a [`Key::slot`].
    pub records: Vec<(Key, Record)>,
}

/// One step of a slot migration. Steps may be repeated or delayed; one whose epoch differs from the shard's map is
/// rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "fields are named after domain terms")]
pub enum SlotMigrationStep {
    /// Directory shard: commits the next map, if it succeeds the current one and no slots are moving.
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
    /// Source: all moved records are deleted; the directory shard writes the map again.
    Finish { epoch: u64 },
}

impl SlotBatch {
    /// Upper bound on the encoded size, in bytes.
    pub fn size_estimate(&self) -> usize {
        self.records.iter().map(|(_, record)| record.size_estimate()).sum()
    }
}

impl Shard {
    /// Reads the shard record, or the default for a new shard.
    pub fn of(view: &dyn View) -> Result<Self, ReadError> {
        Ok(match view.get(&Key::Shard)? {
            Some(Record::Shard(shard)) => shard,
            _ => Self::default(),
        })
    }

    /// Whether the shard serves reads for a slot. `slot` is lazy because it costs a hash.
    pub fn owns(&self, slot: impl FnOnce() -> Option<Slot>) -> bool {
        #[cfg(kindred_mutants)]
        if crate::mutants::is("stale-map") {
            return true;
        }
        self.ownership.as_ref().is_none_or(|ownership| slot().is_none_or(|slot| ownership.owned.contains(slot)))
    }

    /// Whether the shard accepts writes for a slot.
    pub fn accepts_writes(&self, slot: impl FnOnce() -> Option<Slot>) -> bool {
        let Some((ownership, slot)) = self.ownership.as_ref().and_then(|ownership| Some((ownership, slot()?))) else {
            return true;
        };
        let is_frozen = ownership.frozen.contains(slot);
        #[cfg(kindred_mutants)]
        let is_frozen = is_frozen && !crate::mutants::is("slots-copied-before-freeze");
        self.owns(|| Some(slot)) && !is_frozen
    }
}

impl ShardMap {
    /// The latest map in the shard's log; `None` if no split or merge has involved the shard.
    pub fn of(view: &dyn View) -> Result<Option<Self>, ReadError> {
        Ok(match view.get(&Key::Map)? {
            Some(Record::Map(map)) => Some(*map),
            _ => None,
        })
    }
}
