//! Aborts a slot migration. Fenced slots stay with the destination, and all others with the source.
//!
//! An abort needs only the shard that writes the map, so it cannot wait for either shard to delete its copies of the
//! other's slots. The map lists those as [`Leftovers`] until they are gone.
//!
//! **Invariant:** a shard with leftovers takes part in no other migration. A destination skips the records that it
//! already has, so it would take an outdated copy for the current one (I40).

use crate::cluster::shard_map::{ShardMap, SlotMigration};
use crate::cluster::slots::Slots;
use crate::id::ShardId;
use crate::mutant;

/// Records that an aborted migration may have left in a shard that does not own their slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leftovers {
    pub shard: ShardId,
    pub slots: Slots,
    /// [`SlotMigration::start_epoch`] of the aborted migration.
    pub start_epoch: u64,
    /// For a source, the destination. The records are kept until all of its replicas have the slots.
    pub kept_for: Option<ShardId>,
}

impl ShardMap {
    /// Ends the migration at the slots that have moved so far; `None` if there is no migration. A new shard that has
    /// received no slot is removed, and its records with it.
    pub fn aborted(&self) -> Option<Self> {
        let SlotMigration { from, to, slots, start_epoch, .. } = self.transfer?;
        let mut next = self.finished();
        if self.moving().is_none() {
            return Some(next);
        }
        if let Some(removed) = next.without(to) {
            return Some(Self { epoch: next.epoch, ..removed });
        }
        let remaining = self.remaining_slots();
        let moved = slots.without(&remaining);
        if !moved.is_empty() {
            next.leftovers.push(Leftovers { shard: from, slots: moved, start_epoch, kept_for: Some(to) });
        }
        mutant!(let remaining = crate::mutants::abort_keeps_staged_records(remaining));
        // Listed even if no slot remains, because the entry also makes the destination learn this map.
        next.leftovers.push(Leftovers { shard: to, slots: remaining, start_epoch, kept_for: None });
        Some(next)
    }

    /// Whether a migration was aborted between the earlier map and this one, as far as the two show it.
    pub fn has_aborted_since(&self, earlier: &Self) -> bool {
        let fell_short = |transfer: SlotMigration| {
            // A bootstrap that failed goes on with another destination.
            let goes_on = self.transfer.is_some_and(|now| (now.from, now.slots) == (transfer.from, transfer.slots));
            !goes_on && transfer.slots.without(&self.slots(transfer.from)) != transfer.slots
        };
        let is_new = |leftovers: &Leftovers| !earlier.leftovers.contains(leftovers);
        earlier.transfer.is_some_and(fell_short) || self.leftovers.iter().any(is_new)
    }

    /// What the shard has yet to delete. There is at most one entry for each shard.
    pub fn leftovers_of(&self, shard: ShardId) -> Option<Leftovers> {
        self.leftovers.iter().find(|leftovers| leftovers.shard == shard).copied()
    }

    /// Whether an aborted migration of this shard still has leftovers that keep it from another.
    pub fn needs_cleanup(&self, shard: ShardId) -> bool {
        self.leftovers.iter().any(|leftovers| leftovers.shard == shard || leftovers.kept_for == Some(shard))
    }

    /// Records that the leftovers are deleted.
    #[must_use]
    pub fn without_leftovers(&self, deleted: &Leftovers) -> Self {
        let mut next = Self { epoch: self.epoch + 1, ..self.clone() };
        next.leftovers.retain(|leftovers| leftovers != deleted);
        next
    }
}
