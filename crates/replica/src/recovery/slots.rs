//! Reconciles slot ownership, on which shards may disagree after losing writes. Each slot goes to the shard with its
//! newest complete copy and is cleared from the others. Any slot migration in progress is dropped.

use kindred_core::command::{Command, Proven};
use kindred_core::id::{ShardId, Slot};
use kindred_core::limits::{INCARNATION_NUMBERS, PARCEL_RECORDS_MAX};
use kindred_core::map::{FIRST_EPOCH, ShardMap};
use kindred_core::slots::Slots;
use kindred_core::state::Key;
use kindred_core::transfer::TransferStep;
use kindred_store::engine::Engine;
use kindred_store::keys::MetaKey;
use kindred_store::state::StateView;

use super::rebuild::Rebuild;
use super::refused;
use crate::error::Error;
use crate::log_store::read_meta;
use crate::state::Applied;

/// Shard ids to skip, since the lost writes may have allocated some.
const SHARDS_SKIPPED: u32 = 1_000;

/// The newest shard map applied in any of these data directories. `first` is the configured one.
pub fn latest_map(disks: &[&dyn Engine], first: &ShardMap) -> Result<ShardMap, Error> {
    let mut latest = first.clone();
    loop {
        let epoch = latest.epoch;
        for (shard, _) in latest.hosted() {
            for disk in disks {
                let Some(applied) = read_meta::<Applied>(*disk, shard, MetaKey::Applied)? else { continue };
                let own = ShardMap::of(&StateView::new(*disk, shard, applied.generation))?;
                latest = own.filter(|own| own.epoch > latest.epoch).unwrap_or(latest);
            }
        }
        if latest.epoch == epoch {
            return Ok(latest);
        }
    }
}

/// A complete copy of some slots: (map epoch that it is at least as new as, shard, slots).
type Copy = (u64, ShardId, Slots);

impl Rebuild<'_> {
    /// Computes the new shard map and installs it in every staged shard.
    pub(super) fn settle_slots(&mut self, known: &ShardMap) -> Result<ShardMap, Error> {
        let names: Vec<_> = known.regions.iter().map(|region| region.name.clone()).collect();
        let first = ShardMap::fixed(&names, known.first_per_region);
        let staged: Vec<_> = known.hosted().into_iter().filter(|(shard, _)| self.view(*shard).is_ok()).collect();
        let (mut copies, mut epoch) = (Vec::<Copy>::new(), known.epoch);
        for (shard, _) in &staged {
            let own = ShardMap::of(&self.view(*shard)?)?.unwrap_or_else(|| first.clone());
            epoch = epoch.max(own.epoch);
            copies.push((own.epoch, *shard, own.slots(*shard)));
            // A source shard keeps migrated slots until every node has the destination's copy.
            copies.extend(own.moving().filter(|gave| gave.from == *shard).map(|gave| (gave.since, *shard, gave.slots)));
        }
        if epoch == FIRST_EPOCH {
            return Ok(first);
        }
        let (epoch, next_shard) = (epoch + INCARNATION_NUMBERS, ShardId(known.next_shard.0 + SHARDS_SKIPPED));
        let mut map = ShardMap { epoch, next_shard, transfer: None, ..first };
        for (index, region) in (0..).zip(&mut map.regions) {
            let here = staged.iter().filter(|(_, home)| home.is_some_and(|home| home.0 == index));
            region.shards = shared_out(here.map(|(shard, _)| *shard).collect(), &copies);
            let lost = region.shards.iter().fold(Slots::range(0..Slot::COUNT), |lost, (_, slots)| lost.without(slots));
            if !lost.is_empty() {
                return refused(format!(
                    "no given data directory has slots {lost:?} of region {}; add one that does",
                    region.name
                ));
            }
        }
        for (shard, _) in &staged {
            self.step(*shard, TransferStep::Learn { shard: *shard, map: Box::new(map.clone()) })?;
            self.clear(*shard, &map)?;
        }
        Ok(map)
    }

    fn clear(&mut self, shard: ShardId, map: &ShardMap) -> Result<(), Error> {
        let (owned, mut after) = (map.slots(shard), None);
        loop {
            let mut keys = self.view(shard)?.keys(after.as_ref(), PARCEL_RECORDS_MAX)?;
            after = keys.last().cloned();
            if after.is_none() {
                return Ok(());
            }
            keys.retain(|key| key.slot().is_some_and(|slot| !owned.contains(slot)));
            if !keys.is_empty() {
                self.done.accounts -= keys.iter().filter(|key| matches!(key, Key::Account(_))).count() as u64;
                self.step(shard, TransferStep::Clear { epoch: map.epoch, keys })?;
            }
        }
    }

    fn step(&mut self, shard: ShardId, step: TransferStep) -> Result<(), Error> {
        self.decide(shard, &Proven::Cluster, vec![Command::Transfer(step)])
    }
}

/// Assigns each slot to the shard with its newest copy.
fn shared_out(shards: Vec<ShardId>, copies: &[Copy]) -> Vec<(ShardId, Slots)> {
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

    const GIVER: ShardId = ShardId(100);
    const TAKER: ShardId = ShardId(10_000);

    fn owners(giver: (u64, Slots), taker: (u64, Slots)) -> Vec<Slots> {
        let copies = [(giver.0, GIVER, giver.1), (2, GIVER, Slots::range(4..8)), (taker.0, TAKER, taker.1)];
        shared_out(vec![GIVER, TAKER], &copies).into_iter().map(|(_, slots)| slots).collect()
    }

    #[test]
    fn a_giver_that_has_forgotten_its_fence_loses_the_slots_all_the_same() {
        assert_eq!(owners((4, Slots::range(0..8)), (6, Slots::range(4..8))), [Slots::range(0..4), Slots::range(4..8)]);
    }

    #[test]
    fn slots_that_the_taker_has_forgotten_go_back_to_the_giver() {
        let back = Slots::range(0..4).with(&Slots::range(6..8));
        assert_eq!(owners((6, Slots::range(0..4)), (5, Slots::range(4..6))), [back, Slots::range(4..6)]);
    }
}
