//! Finds the slots of which no selected replica has a copy. A replica of a migration's destination lacks the slots that
//! moved after it stopped, and the source deletes its copies without waiting for a dead replica.

use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{RegionIndex, ShardId, Slot};
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::state::{Key, Record, Shard};
use kindred_core::state_machine::command::{Command, Entry};
use kindred_core::state_machine::memory::Memory;
use kindred_store::codec::decode_entry as decode_data;
use kindred_store::engine::Engine;
use kindred_store::keys::MetaKey;
use kindred_store::state::StateView;
use openraft::EntryPayload;

use super::rebuild::changes_of;
use super::slots::copies_in;
use super::{DataDirInfo, LostShard, Plan, for_each_unapplied};
use crate::error::Error;
use crate::state::meta::read_meta;
use crate::state::{AppliedMeta, FIRST_GENERATION};

/// The replica's own shard map once its log is applied up to `last`.
pub(super) fn final_map(engine: &dyn Engine, shard: ShardId, last: u64) -> Result<Option<ShardMap>, Error> {
    let applied = read_meta::<AppliedMeta>(engine, shard, MetaKey::Applied)?;
    let (generation, at) = applied.map_or((FIRST_GENERATION, None), |applied| (applied.generation, applied.applied));
    let view = StateView::new(engine, shard, generation);
    let mut map = ShardMap::of(&view)?;
    let mut tracker = MapTracker::new(shard, Shard::of(&view)?, map.clone());
    for_each_unapplied(engine, shard, at, last, |logged| {
        if let EntryPayload::Normal(data) = logged.payload {
            map = tracker.apply(decode_data(&data.0)?, logged.log_id.index)?.or(map.take());
        }
        Ok(())
    })?;
    Ok(map)
}

/// Follows a shard's map through its log. Only the steps that lead to a new map are applied, and only in memory.
pub(crate) struct MapTracker {
    shard: ShardId,
    state: Memory,
}

impl MapTracker {
    pub(crate) fn new(shard: ShardId, header: Shard, map: Option<ShardMap>) -> Self {
        let mut state = Memory::default();
        state.write(&[(Key::Shard, Some(Record::Shard(header))), (Key::Map, map.map(|map| Record::Map(map.into())))]);
        Self { shard, state }
    }

    /// Returns the new map, if the entry has led to one. Every entry counts, because it advances the shard's time.
    pub(crate) fn apply(&mut self, mut entry: Entry, log_index: u64) -> Result<Option<ShardMap>, Error> {
        entry.commands.retain(|invocation| affects_map(&invocation.command));
        // No such step depends on the region.
        let changes = changes_of(&self.state, self.shard, RegionIndex(0), &entry, log_index)?;
        self.state.write(&changes);
        Ok(changes.into_iter().find_map(|(_, record)| match record {
            Some(Record::Map(map)) => Some(*map),
            _ => None,
        }))
    }
}

fn affects_map(command: &Command) -> bool {
    let Command::Transfer(step) = command else { return false };
    !matches!(step, SlotMigrationStep::Stage(_) | SlotMigrationStep::Clear { .. })
}

impl Plan {
    /// Adds each slot without a copy to [`Plan::lost`], under the shard that owns it.
    pub(super) fn add_lost_slots(&mut self, inspected: &[DataDirInfo], map: &ShardMap, registry: &Registry) {
        let names: Vec<_> = map.regions.iter().map(|region| region.name.clone()).collect();
        let first = map.unsplit();
        let own = |from: usize, shard: ShardId| {
            inspected[from].shards.get(&shard).and_then(|info| info.map.as_ref()).unwrap_or(&first)
        };
        let maps: Vec<_> = self.shards.iter().map(|it| (it.shard, it.home, own(it.from, it.shard))).collect();
        let newest = maps.iter().map(|(.., own)| *own).chain([map]).max_by_key(|own| own.epoch).unwrap_or(map);
        for home in (0..).map(RegionIndex).take(names.len()).map(Some).chain([None]) {
            let here = maps.iter().filter(|(_, of, _)| *of == home);
            let copies = here.flat_map(|(shard, _, own)| copies_in(*shard, own)).map(|(.., slots)| slots);
            let named = self.lost.iter().filter(|lost| lost.home == home).map(|lost| lost.slots);
            let mut rest = copies.chain(named).fold(Slots::range(0..Slot::COUNT), |rest, slots| rest.without(&slots));
            // An unapplied entry may have a newer map than `map`, even one with a shard that is unknown here.
            for owners in [newest, map] {
                for (shard, _) in owners.shards().into_iter().filter(|(_, of)| *of == home) {
                    let others = rest.without(&owners.slots(shard));
                    let is_known = self.missing.contains(&shard) || maps.iter().any(|(id, ..)| *id == shard);
                    if is_known && others != rest {
                        let slots = rest.without(&others);
                        let region = home.and_then(|home| names.get(usize::from(home.0))).cloned();
                        self.add_lost(LostShard { home, region, slots, ..LostShard::new(shard, map, registry) });
                        rest = others;
                    }
                }
            }
        }
        self.lost.sort_by_key(|lost| lost.shard);
    }

    fn add_lost(&mut self, mut new: LostShard) {
        if let Some(source) = self.shards.iter_mut().find(|source| source.shard == new.shard) {
            (source.is_lossless, new.has_replica) = (false, true);
        }
        match self.lost.iter_mut().find(|lost| lost.shard == new.shard) {
            Some(lost) => lost.slots = lost.slots.with(&new.slots),
            None => self.lost.push(new),
        }
    }
}
