//! Finds the slots of which no selected replica has a copy. A replica of a migration's destination lacks the slots that
//! moved after it stopped, and the source deletes its copies without waiting for a dead replica.

use std::panic::{AssertUnwindSafe, catch_unwind};

use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{RegionIndex, ShardId, Slot};
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::state_machine::apply::apply;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::memory::Memory;
use kindred_core::state_machine::state::{Key, View as _};
use kindred_store::codec::decode_entry as decode_data;
use kindred_store::engine::Engine;
use kindred_store::keys::MetaKey;
use kindred_store::state::StateView;
use openraft::EntryPayload;

use super::slots::copies_in;
use super::{DataDirInfo, LostShard, Plan, for_each_unapplied};
use crate::error::Error;
use crate::state::meta::read_meta;
use crate::state::{AppliedMeta, FIRST_GENERATION};

/// The replica's own shard map once its log is applied up to `last`. Only the steps that lead to a new map are applied,
/// and only in memory.
pub(super) fn final_map(engine: &dyn Engine, shard: ShardId, last: u64) -> Result<Option<ShardMap>, Error> {
    let applied = read_meta::<AppliedMeta>(engine, shard, MetaKey::Applied)?;
    let (generation, at) = applied.map_or((FIRST_GENERATION, None), |applied| (applied.generation, applied.applied));
    let view = StateView::new(engine, shard, generation);
    // Entries without such steps are kept too, because they advance the shard's time.
    let mut entries = Vec::new();
    for_each_unapplied(engine, shard, at, last, |logged| {
        if let EntryPayload::Normal(data) = logged.payload {
            let mut entry = decode_data(&data.0)?;
            entry.commands.retain(|invocation| affects_map(&invocation.command));
            entry.commands.shrink_to_fit();
            entries.push((logged.log_id.index, entry));
        }
        Ok(())
    })?;
    if entries.iter().all(|(_, entry)| entry.commands.is_empty()) {
        return Ok(ShardMap::of(&view)?);
    }
    let mut state = Memory::default();
    for key in [Key::Shard, Key::Map] {
        let record = view.get(&key)?;
        state.write(&[(key, record)]);
    }
    for (index, entry) in entries {
        // No such step depends on the region.
        let applied = catch_unwind(AssertUnwindSafe(|| apply(&state, &entry, index, RegionIndex(0))));
        let violation = |_| Error::Unrecoverable(format!("shard {shard}: entry {index} violates an invariant"));
        let applied = applied.map_err(violation)??;
        state.write(&applied.changes);
    }
    Ok(ShardMap::of(&state)?)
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
