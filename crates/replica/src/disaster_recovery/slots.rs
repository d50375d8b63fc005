//! Reconciles slot ownership, on which shards may disagree after losing writes. Each slot goes to the shard with its
//! newest complete copy and is cleared from the others. Any slot migration in progress is dropped. The addition of a
//! region is completed if its shards have survived, and otherwise starts over.
//!
//! Slots of the account directory that have no copy go to the metadata shard, where [`super::home_regions`] rebuilds
//! their entries from the account shards.

use std::collections::BTreeMap;

use kindred_core::cluster::new_region;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::slots::Slots;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::{ShardId, Slot};
use kindred_core::limits::{INCARNATION_NUMBERS, SLOT_BATCH_RECORDS_MAX};
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::state::{Key, View as _};
use kindred_core::state_machine::command::{Command, Principal};
use kindred_store::engine::Engine;
use kindred_store::keys::MetaKey;
use kindred_store::state::StateView;

use super::rebuild::Rebuild;
use super::{inspect_replica, unrecoverable};
use crate::error::Error;
use crate::identity::StoredIdentity;
use crate::state::AppliedMeta;
use crate::state::meta::read_meta;
use crate::state::stored::stored_shards;

/// Shard ids to skip, since the lost writes may have allocated some.
const SHARDS_SKIPPED: u32 = 1_000;

/// The newest shard map applied in any of these data directories. `first` is the configured one.
///
/// Reads every stored shard, because only a new shard itself may have applied the map that lists it. A replica that an
/// earlier recovery left behind is in an older incarnation, and so its map loses whatever its epoch.
pub fn latest_map(disks: &[&dyn Engine], first: &ShardMap) -> Result<ShardMap, Error> {
    // `inspect` reports what cannot be read here.
    let identities = disks.iter().filter_map(|disk| StoredIdentity::read(*disk).ok()?);
    let settings = identities.fold(Settings::of_map(first), |own, it| own.with_regions_of(&it.format.settings));
    let first = settings.initial_map().unwrap_or_else(|| first.clone());
    let mut latest = first.clone();
    let mut latest_incarnation = 0;
    for disk in disks {
        for shard in stored_shards(*disk)? {
            let Some(stored) = read_meta::<AppliedMeta>(*disk, shard, MetaKey::Applied)? else { continue };
            let own = ShardMap::of(&StateView::new(*disk, shard, stored.generation))?.unwrap_or_else(|| first.clone());
            // The recovery applies the rest of the log, which may add a region together with its keys and accounts.
            let logged = inspect_replica(*disk, shard).ok().flatten().and_then(|info| info.map);
            let adds_region =
                |map: &ShardMap| (map.added_regions, &map.new_region) != (own.added_regions, &own.new_region);
            let own = logged.filter(adds_region).unwrap_or(own);
            let own_incarnation = stored.applied.map_or(0, |id| incarnation::of(id.index));
            if (own_incarnation, own.epoch) > (latest_incarnation, latest.epoch) {
                (latest, latest_incarnation) = (own, own_incarnation);
            }
        }
    }
    Ok(if has_new_region_served(disks, &latest)? { new_region::complete(&latest) } else { latest })
}

/// Whether the region that is being added has accounts. The entry that completed it is then lost, and its missing
/// shards must be abandoned like any others.
fn has_new_region_served(disks: &[&dyn Engine], map: &ShardMap) -> Result<bool, Error> {
    for (disk, shard) in disks.iter().flat_map(|disk| map.new_region_shards().map(|shard| (*disk, shard))) {
        if let Some(stored) = read_meta::<AppliedMeta>(disk, shard, MetaKey::Applied)?
            && !StateView::new(disk, shard, stored.generation).accounts(None, 1)?.is_empty()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A complete copy of some slots: (map epoch that it is at least as new as, shard, slots).
pub(super) type SlotCopy = (u64, ShardId, Slots);

/// The copies that a shard has according to its `own` map.
pub(super) fn copies_in(shard: ShardId, own: &ShardMap) -> Vec<SlotCopy> {
    // A source shard keeps migrated slots until all replicas of the destination have them.
    let outgoing = own.moving().filter(|migration| migration.from == shard);
    let outgoing = outgoing.map(|migration| (migration.start_epoch, shard, migration.slots));
    let kept = own.leftovers_of(shard).filter(|leftovers| leftovers.kept_for.is_some());
    let kept = kept.map(|leftovers| (leftovers.start_epoch, shard, leftovers.slots));
    [(own.epoch, shard, own.slots(shard))].into_iter().chain(outgoing).chain(kept).collect()
}

/// Whether the shard may have begun to delete its copies of slots that it no longer owns.
pub(super) fn may_have_cleared(shard: ShardId, own: &ShardMap) -> bool {
    own.remaining_slots().is_empty() || own.leftovers_of(shard).is_some()
}

/// The shards of a backup, each with the map in its own state.
pub(crate) type CutMaps = BTreeMap<ShardId, Option<ShardMap>>;

/// The newest map of a backup, and the slots that a restore takes from each shard. `first` is the initial map.
///
/// Fails if the shards were read so far apart that one is absent, or a slot has no complete copy.
pub(crate) fn slot_owners(first: &ShardMap, maps: &CutMaps) -> Result<(ShardMap, BTreeMap<ShardId, Slots>), String> {
    let latest = maps.values().flatten().max_by_key(|map| map.epoch).unwrap_or(first);
    if Settings::of_map(latest) != Settings::of_map(first) || latest.metadata_shard() != first.metadata_shard() {
        return Err("the shard map does not fit the settings".into());
    }
    if !latest.shards().iter().map(|(shard, _)| shard).eq(maps.keys()) {
        return Err("the shards are not those of the shard map".into());
    }
    let unsplit = latest.unsplit();
    let own = |shard: &ShardId| maps.get(shard).and_then(Option::as_ref).unwrap_or(&unsplit);
    let copies: Vec<_> = maps.keys().flat_map(|shard| copies_in(*shard, own(shard))).collect();
    let mut owners = BTreeMap::new();
    let regions = latest.regions.iter().map(|region| {
        (format!("region {}", region.name), region.shards.iter().map(|(shard, _)| *shard).collect::<Vec<_>>())
    });
    for (name, shards) in regions.chain([("the account directory".to_owned(), latest.directory.clone())]) {
        let mut lost = Slots::range(0..Slot::COUNT);
        for (shard, slots) in assign_slots(shards, &copies) {
            // The copies of fenced slots are unusable once the last slot is fenced, because the source may have begun
            // to delete them, and once the destination knows of the fence, because it may have written to them.
            let map = own(&shard);
            let is_superseded = map.moving().is_some_and(|migration| own(&migration.to).epoch >= map.epoch);
            let has_fenced_copies = !may_have_cleared(shard, map) && !is_superseded;
            let unusable = if has_fenced_copies { Slots::default() } else { slots.without(&map.slots(shard)) };
            lost = lost.without(&slots.without(&unusable));
            owners.insert(shard, slots);
        }
        if !lost.is_empty() {
            return Err(format!("no shard has all of slots {lost:?} of {name}"));
        }
    }
    Ok((latest.clone(), owners))
}

impl Rebuild<'_> {
    /// Computes the new shard map and installs it in every staged shard.
    pub(crate) fn reconcile_slots(&mut self, known: &ShardMap) -> Result<ShardMap, Error> {
        // An announced region may have served, and the entry that says so may be lost.
        let has_new_region = known.new_region.as_ref().is_some_and(|new| new.is_announced)
            && known.new_region_shards().all(|shard| self.view(shard).is_ok());
        let known = &if has_new_region { new_region::complete(known) } else { known.clone() };
        let first = known.unsplit();
        let staged: Vec<_> = known.hosted().into_iter().filter(|(shard, _)| self.view(*shard).is_ok()).collect();
        let mut copies = Vec::<SlotCopy>::new();
        let mut epoch = known.epoch;
        // Slots that were given up are empty, so any copy of them comes first.
        copies.extend(self.given_up.iter().map(|(shard, _, slots)| (0, *shard, *slots)));
        for (shard, _) in staged.iter().filter(|(shard, _)| !self.abandoned.contains(shard)) {
            let own = ShardMap::of(&self.view(*shard)?)?.unwrap_or_else(|| first.clone());
            epoch = epoch.max(own.epoch);
            copies.extend(copies_in(*shard, &own));
        }
        // The initial map is replaced too, because the lost writes may include the cluster's first split.
        let times = self.incarnations_advanced();
        let skipped = SHARDS_SKIPPED.saturating_mul(u32::try_from(times).unwrap_or(u32::MAX));
        let epoch = epoch.saturating_add(times * INCARNATION_NUMBERS);
        let next_shard = ShardId(known.next_shard.0.saturating_add(skipped));
        let mut map = ShardMap { epoch, next_shard, transfer: None, removed_logs: known.removed_logs.clone(), ..first };
        for (index, region) in (0..).zip(&mut map.regions) {
            let here = staged.iter().filter(|(_, home)| home.is_some_and(|home| home.0 == index));
            region.shards = assign_slots(here.map(|(shard, _)| *shard).collect(), &copies);
            let lost = region.shards.iter().fold(Slots::range(0..Slot::COUNT), |lost, (_, slots)| lost.without(slots));
            if !lost.is_empty() {
                return unrecoverable(format!(
                    "no given data directory has slots {lost:?} of region {}; add one that does",
                    region.name
                ));
            }
        }
        let directory = staged.iter().filter(|(_, home)| home.is_none()).map(|(shard, _)| *shard);
        (map.directory, map.directory_slots) = assign_slots(directory.collect(), &copies).into_iter().unzip();
        if let Some((metadata, others)) = map.directory_slots.split_first_mut() {
            *metadata = others.iter().fold(Slots::range(0..Slot::COUNT), |rest, slots| rest.without(slots));
        }
        if let Some(new) = &known.new_region {
            map = new_region::start(&map, &new.name);
        }
        for (shard, _) in &staged {
            self.apply_step(*shard, SlotMigrationStep::Learn { shard: *shard, map: Box::new(map.clone()) })?;
            self.clear_slots(*shard, map.epoch, &Slots::range(0..Slot::COUNT).without(&map.slots(*shard)))?;
        }
        Ok(map)
    }

    /// Deletes the records of `slots`, which the shard must not own under its own map, that of `epoch`.
    pub(super) fn clear_slots(&mut self, shard: ShardId, epoch: u64, slots: &Slots) -> Result<(), Error> {
        let mut after = None;
        loop {
            let mut keys = self.view(shard)?.keys(after.as_ref(), SLOT_BATCH_RECORDS_MAX)?;
            after = keys.last().cloned();
            if after.is_none() {
                return Ok(());
            }
            keys.retain(|key| key.slot().is_some_and(|slot| slots.contains(slot)));
            if !keys.is_empty() {
                let accounts = keys.iter().filter(|key| matches!(key, Key::Account(_))).count() as u64;
                self.count(shard, |report| report.accounts -= accounts);
                self.apply_step(shard, SlotMigrationStep::Clear { epoch, keys })?;
            }
        }
    }

    fn apply_step(&mut self, shard: ShardId, step: SlotMigrationStep) -> Result<(), Error> {
        self.apply_commands(shard, &Principal::Cluster, vec![Command::Transfer(step)])
    }
}

fn assign_slots(shards: Vec<ShardId>, copies: &[SlotCopy]) -> Vec<(ShardId, Slots)> {
    let mut copies: Vec<_> = copies.iter().filter(|(_, shard, _)| shards.contains(shard)).collect();
    copies.sort_by_key(|(epoch, ..)| *epoch);
    let owned = |shard| {
        copies.iter().fold(
            Slots::default(),
            |owned, (_, of, slots)| if *of == shard { owned.with(slots) } else { owned.without(slots) },
        )
    };
    shards.into_iter().map(|shard| (shard, owned(shard))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: ShardId = ShardId(100);
    const DESTINATION: ShardId = ShardId(10_000);

    fn owners(source: (u64, Slots), destination: (u64, Slots)) -> Vec<Slots> {
        let copies = [
            (source.0, SOURCE, source.1),
            (2, SOURCE, Slots::range(4..8)),
            (destination.0, DESTINATION, destination.1),
        ];
        assign_slots(vec![SOURCE, DESTINATION], &copies).into_iter().map(|(_, slots)| slots).collect()
    }

    #[test]
    fn source_that_lost_its_fence_still_loses_the_slots() {
        assert_eq!(owners((4, Slots::range(0..8)), (6, Slots::range(4..8))), [Slots::range(0..4), Slots::range(4..8)]);
    }

    #[test]
    fn slots_lost_by_destination_return_to_source() {
        let back = Slots::range(0..4).with(&Slots::range(6..8));
        assert_eq!(owners((6, Slots::range(0..4)), (5, Slots::range(4..6))), [back, Slots::range(4..6)]);
    }
}
