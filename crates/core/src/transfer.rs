//! Slots that go from one shard of a region to another: a split, or a merge (docs/decisions/0057).
//!
//! ```text
//!   directory  Decide: a transfer ─► (a new shard is founded) ─┐                               ┌─► Learn
//!   giver                       ┌─► Freeze some ──► Fence: the next map ─┬─► Clear ─► Finish ──┘
//!                               │     │ reads go on      │ wrong shard   │
//!   taker                       │     └─► Bring, unseen  └─► Learn: its own
//!                               └────────── until all are there ─────────┘
//! ```
//!
//! **Invariant:** the map has one writer at a time: the giver while slots move, otherwise the directory. So each epoch is one map, and
//! anybody may tell it to anybody.
//!
//! **Invariant:** a shard answers for a slot by the map in its own log, whatever the caller's says. The giver's log has the map that
//! takes a slot from it before anybody else has heard of that map.

use crate::id::{ShardId, Slot};
use crate::map::ShardMap;
use crate::slots::Slots;
use crate::state::{Key, ReadError, Record, Shard, View};

/// Slots on their way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The giver.
    pub from: ShardId,
    /// The taker.
    pub to: ShardId,
    /// All that are to go, those included that have gone.
    pub slots: Slots,
    /// Epoch of the map that began it.
    pub since: u64,
    /// How far it is.
    pub stage: Stage,
}

/// How far a [`Transfer`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The taker is new, and nobody has been chosen to found it.
    Wanted,
    /// The replica of this id founds it, and no other ever does. The others join.
    Founding(u64),
    /// The giver does the rest.
    Moving,
}

/// What a shard answers for, once slots have come or gone. One without has what it was made with, and nobody asks it for more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holding {
    /// The shard itself.
    pub shard: ShardId,
    /// Its slots.
    pub owned: Slots,
    /// Those of them that are being copied, and take no changes.
    pub frozen: Slots,
    /// When it last got or gave any, shard time.
    pub since_ms: u64,
}

/// Records of frozen slots, on their way to the taker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parcel {
    /// Epoch of the map under which they are frozen.
    pub epoch: u64,
    /// The giver's shard time, against which all shard times in it count.
    pub time_ms: u64,
    /// The same of its idle clock ([`crate::presence`]).
    pub idle_ms: u64,
    /// Each has a [`Key::slot`].
    pub records: Vec<(Key, Record)>,
}

/// One step. Each may be done again, or late: one that names another epoch than the shard's map has is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "fields are the dictionary's words")]
pub enum TransferStep {
    /// Directory: this is the next map, if it follows on the present one and no slots move.
    Decide(Box<ShardMap>),
    /// Any shard, which is told its own name: this map has been decided.
    Learn { shard: ShardId, map: Box<ShardMap> },
    /// Giver: these slots take no more changes. Nothing if others are frozen already.
    Freeze { epoch: u64, slots: Slots },
    /// Taker: keeps these, and shows them to nobody yet.
    Bring(Box<Parcel>),
    /// Giver: what is frozen has been brought, and is the taker's from the next epoch on. The commit point.
    Fence { epoch: u64 },
    /// Removes records of slots that are not this shard's.
    Clear { epoch: u64, keys: Vec<Key> },
    /// Giver: nothing is left of what has gone; the map is the directory's again.
    Finish { epoch: u64 },
}

impl Parcel {
    /// An upper estimate of its encoded size, in bytes.
    pub fn weight(&self) -> usize {
        self.records.iter().map(|(_, record)| record.weight()).sum()
    }
}

impl Shard {
    /// The record of the shard that `view` shows.
    pub fn of(view: &dyn View) -> Result<Self, ReadError> {
        Ok(match view.get(&Key::Shard)? {
            Some(Record::Shard(shard)) => shard,
            _ => Self::default(),
        })
    }

    /// Whether it answers questions about a slot. `slot` costs a hash, and is asked only where it matters.
    pub fn owns(&self, slot: impl FnOnce() -> Option<Slot>) -> bool {
        #[cfg(kindred_mutants)]
        if crate::mutants::is("stale-map") {
            return true;
        }
        self.holding.as_ref().is_none_or(|holding| slot().is_none_or(|slot| holding.owned.contains(slot)))
    }

    /// Whether it takes changes of a slot.
    pub fn changes(&self, slot: impl FnOnce() -> Option<Slot>) -> bool {
        let Some((holding, slot)) = self.holding.as_ref().and_then(|holding| Some((holding, slot()?))) else {
            return true;
        };
        let is_frozen = holding.frozen.contains(slot);
        #[cfg(kindred_mutants)]
        let is_frozen = is_frozen && !crate::mutants::is("slots-copied-before-freeze");
        self.owns(|| Some(slot)) && !is_frozen
    }
}

impl ShardMap {
    /// The latest map in the log of the shard that `view` shows; none if no change has concerned it.
    pub fn of(view: &dyn View) -> Result<Option<Self>, ReadError> {
        Ok(match view.get(&Key::Map)? {
            Some(Record::Map(map)) => Some(*map),
            _ => None,
        })
    }
}
