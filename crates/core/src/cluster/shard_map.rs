//! The assignment of slots to shards. The initial map comes from the configuration. Each later map is derived from its
//! predecessor by a function in this module or in [`crate::cluster::new_region`]; see [`crate::migration::slots`].

use crate::account::event_log::EventPosition;
use crate::cluster::new_region::NewRegion;
use crate::cluster::slot_abort::Leftovers;
use crate::cluster::slots::Slots;
use crate::id::{AccountId, RegionIndex, ShardId, Slot, TicketId};
use crate::limits::{NODES_PER_DIRECTORY_SHARD, REGIONS_MAX, REMOVED_LOGS_KEPT, SHARDS_PER_REGION_MAX};

/// Epoch of the initial map.
pub const FIRST_EPOCH: u64 = 1;
/// Lowest id of a shard created by a split, unless the initial shards reach this far.
const FIRST_SPLIT_ID: u32 = 10_000;

/// The shards of every region, and the directory shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMap {
    /// The map's version, incremented by every change.
    pub epoch: u64,
    /// The shards without a home region, in id order. The first is the metadata shard, which is never removed.
    pub directory: Vec<ShardId>,
    /// The slots of the account directory that each shard of `directory` owns. Each slot belongs to exactly one.
    pub directory_slots: Vec<Slots>,
    /// Regions by index.
    pub regions: Vec<RegionShards>,
    /// Shards per region in the initial map.
    pub initial_per_region: u32,
    /// Id of the next new shard. Ids are never reused.
    pub next_shard: ShardId,
    /// The slot migration in progress. Only one runs at a time.
    pub transfer: Option<SlotMigration>,
    /// What aborted migrations have left to delete.
    pub leftovers: Vec<Leftovers>,
    /// The last batch of events of each removed shard that had any, oldest first.
    pub removed_logs: Vec<(ShardId, EventPosition)>,
    /// How many of the last `regions` were added to the running cluster.
    pub added_regions: u32,
    /// The region that is being added. No slots migrate meanwhile.
    pub new_region: Option<NewRegion>,
}

/// One region's part of the shard map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionShards {
    pub name: String,
    /// Shards in id order; each slot belongs to exactly one. The first shard generates the region's keys and is never
    /// removed. A shard without slots stays while gateways may still need its revocations.
    pub shards: Vec<(ShardId, Slots)>,
}

impl RegionShards {
    /// A region as it starts: `count` shards with ids from `first` on, and equal shares of the slots.
    pub(super) fn initial(name: &str, first: ShardId, count: u32) -> Self {
        let slots = |at| (0..Slot::COUNT).map(Slot).filter(|slot| initial_position(count, *slot) == at).collect();
        let shards = (0..count).map(|at| (ShardId(first.0.saturating_add(at)), slots(at))).collect();
        Self { name: name.to_owned(), shards }
    }
}

/// Why a split, a merge or the addition of a region is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReshardError {
    #[error("slots are migrating from shard {0} to shard {1}; wait for that to finish")]
    Busy(ShardId, ShardId),
    #[error("an aborted migration of shard {0} is still being cleaned up; that needs a quorum of both of its shards")]
    Leftovers(ShardId),
    #[error("shard {0} does not exist or owns no slots")]
    Empty(ShardId),
    #[error("a shard with one slot cannot be split")]
    OneSlot,
    #[error("a region, or the account directory, can have at most {SHARDS_PER_REGION_MAX} shards")]
    TooMany,
    #[error("a shard can only be merged into another shard of the same region, or a directory shard into another")]
    InvalidTarget,
    #[error("the metadata shard cannot be merged; split it to move its directory entries to a new shard")]
    MetadataShard,
    #[error("the first shard of a region cannot be removed; merge the other shard into it")]
    FirstShard,
    #[error("a region is being added; wait for that to finish")]
    AddingRegion,
    #[error("a cluster can have at most {REGIONS_MAX} regions")]
    TooManyRegions,
}

impl ShardMap {
    /// The initial map: `shards_per_region` shards in each region, and the metadata shard (id 1) with the whole account
    /// directory. The ids of region `r` start at `max(100, shards_per_region) * (r + 1)`.
    pub fn initial(regions: &[String], shards_per_region: u32) -> Self {
        let first = |region| initial_owner(shards_per_region, RegionIndex(region), Slot(0));
        let of_region = |(region, name): (u16, &String)| RegionShards::initial(name, first(region), shards_per_region);
        let regions: Vec<_> = (0..).zip(regions).map(of_region).collect();
        let next_ids = regions.iter().flat_map(|region| &region.shards).map(|(id, _)| id.0 + 1);
        Self {
            epoch: FIRST_EPOCH,
            directory: vec![ShardId(1)],
            directory_slots: vec![Slots::range(0..Slot::COUNT)],
            initial_per_region: shards_per_region,
            next_shard: ShardId(next_ids.fold(FIRST_SPLIT_ID, u32::max)),
            regions,
            transfer: None,
            leftovers: Vec::new(),
            removed_logs: Vec::new(),
            added_regions: 0,
            new_region: None,
        }
    }

    /// The initial map, and each added region as it began to serve. It stands in for the map of a shard that has
    /// logged none.
    #[must_use]
    pub fn unsplit(&self) -> Self {
        let (initial, added) = self.regions.split_at(self.initial_regions());
        let names: Vec<_> = initial.iter().map(|region| region.name.clone()).collect();
        let mut map = Self { added_regions: self.added_regions, ..Self::initial(&names, self.initial_per_region) };
        map.regions.extend(added.iter().filter_map(|region| {
            Some(RegionShards::initial(&region.name, region.shards.first()?.0, self.initial_per_region))
        }));
        map
    }

    /// Owner of `slot` in `region`; `None` for an unknown region or a slot out of range.
    pub fn slot(&self, region: RegionIndex, slot: Slot) -> Option<ShardId> {
        let shards = &self.regions.get(usize::from(region.0))?.shards;
        shards.iter().find(|(_, slots)| slots.contains(slot)).map(|(id, _)| *id)
    }

    /// Owner of the account in region `home`.
    pub fn account(&self, home: RegionIndex, account: &AccountId) -> Option<ShardId> {
        match self.regions.get(usize::from(home.0))?.shards.as_slice() {
            // Avoids the hash, which costs more than the rest of the lookup.
            [(only, _)] => Some(*only),
            _ => self.slot(home, account.slot()),
        }
    }

    /// Owner of the account when its region began. `None` for an unknown region.
    pub fn initial_account_owner(&self, home: RegionIndex, account: &AccountId) -> Option<ShardId> {
        let position = initial_position(self.initial_per_region, account.slot());
        self.first_shard(home).map(|first| ShardId(first.0 + position))
    }

    /// Whether the shard is as old as its region or as the cluster, rather than created by a split.
    pub fn is_initial(&self, shard: ShardId) -> bool {
        let mut offsets = self.regions.iter().filter_map(|region| shard.0.checked_sub(region.shards.first()?.0.0));
        self.is_metadata(shard) || offsets.any(|offset| offset < self.initial_per_region)
    }

    /// The shard with the node registry, the keys and this map. `None` only in a damaged map.
    pub fn metadata_shard(&self) -> Option<ShardId> {
        self.directory.first().copied()
    }

    /// Owner of the ticket.
    pub fn ticket(&self, ticket: &TicketId) -> Option<ShardId> {
        self.slot(ticket.region(), ticket.slot())
    }

    /// Owner of the account's directory entry.
    pub fn directory(&self, account: &AccountId) -> Option<ShardId> {
        match self.directory.as_slice() {
            [only] => Some(*only),
            _ => self.directory_owner(account.slot()),
        }
    }

    fn directory_owner(&self, slot: Slot) -> Option<ShardId> {
        self.directory_shards().find(|(_, slots)| slots.contains(slot)).map(|(id, _)| id)
    }

    /// The metadata shard and the directory shards, each with its slots of the account directory.
    pub fn directory_shards(&self) -> impl Iterator<Item = (ShardId, &Slots)> {
        self.directory.iter().copied().zip(&self.directory_slots)
    }

    /// Whether the account directory has a shard besides the metadata shard, even one that is being bootstrapped.
    pub fn is_directory_partitioned(&self) -> bool {
        self.directory.len() > 1 || self.transfer.is_some_and(|transfer| self.directory.contains(&transfer.from))
    }

    /// Owner of `slot` in the region of `shard`, or in the account directory if `shard` is part of that.
    pub fn redirect(&self, shard: ShardId, slot: Slot) -> Option<ShardId> {
        if self.directory.contains(&shard) { self.directory_owner(slot) } else { self.slot(self.home(shard)?, slot) }
    }

    /// The shard to split so that the account directory grows with the cluster. First the entries leave the metadata
    /// shard, which is on every node. Then the largest directory shard is halved until there is one for every
    /// [`NODES_PER_DIRECTORY_SHARD`] nodes. `None` while a slot migration is in progress.
    pub fn due_directory_split(&self, active_nodes: usize) -> Option<ShardId> {
        if active_nodes <= NODES_PER_DIRECTORY_SHARD {
            return None;
        }
        let owners: Vec<_> = self.directory_shards().filter(|(_, slots)| !slots.is_empty()).collect();
        let due = match owners.first()? {
            (first, _) if self.is_metadata(*first) => *first,
            _ if owners.len() >= active_nodes.div_ceil(NODES_PER_DIRECTORY_SHARD) => return None,
            // Of equal shards, the one with the lowest id.
            _ => owners.iter().rev().max_by_key(|(_, slots)| slots.count())?.0,
        };
        self.split(due).is_ok().then_some(due)
    }

    /// The largest shard of more than `limit` bytes that can be split now. `bytes` is `None` if a size is unknown.
    pub fn largest_above(&self, limit: u64, bytes: impl Fn(ShardId) -> Option<u64>) -> Option<ShardId> {
        let sizes = self.shards().into_iter().filter_map(|(shard, _)| Some((bytes(shard)?, shard)));
        sizes.filter(|(bytes, shard)| *bytes > limit && self.split(*shard).is_ok()).max().map(|(_, shard)| shard)
    }

    /// Whether the shard stores the node registry, the shard map and the region keys.
    pub fn is_metadata(&self, shard: ShardId) -> bool {
        self.metadata_shard() == Some(shard)
    }

    pub fn region(&self, name: &str) -> Option<RegionIndex> {
        let index = self.regions.iter().position(|r| r.name == name)?;
        u16::try_from(index).ok().map(RegionIndex)
    }

    fn owners(&self) -> impl Iterator<Item = (ShardId, RegionIndex, &Slots)> {
        let regions = (0..).map(RegionIndex).zip(&self.regions);
        regions.flat_map(|(home, region)| region.shards.iter().map(move |(id, slots)| (*id, home, slots)))
    }

    /// The shard's region; `None` for a directory shard or an unknown one.
    pub fn home(&self, shard: ShardId) -> Option<RegionIndex> {
        self.owners().find(|(id, ..)| *id == shard).map(|(_, home, _)| home)
    }

    /// The shard's slots of its region or of the account directory; empty for an unknown shard.
    pub fn slots(&self, shard: ShardId) -> Slots {
        let mut all = self.owners().map(|(id, _, slots)| (id, slots)).chain(self.directory_shards());
        all.find(|(id, _)| *id == shard).map(|(_, slots)| *slots).unwrap_or_default()
    }

    /// All serving shards in id order, with their regions (`None` for directory shards).
    pub fn shards(&self) -> Vec<(ShardId, Option<RegionIndex>)> {
        let directory = self.directory.iter().map(|id| (*id, None));
        let mut all: Vec<_> = directory.chain(self.owners().map(|(id, home, _)| (id, Some(home)))).collect();
        all.sort();
        all
    }

    /// The shards that every node hosts: [`Self::shards`] plus [`Self::new_shards`].
    pub fn hosted(&self) -> Vec<(ShardId, Option<RegionIndex>)> {
        let mut all = self.shards();
        all.extend(self.new_shards());
        all
    }

    /// The shards of a split or of a new region that do not serve yet, in id order, with their regions.
    pub fn new_shards(&self) -> impl Iterator<Item = (ShardId, Option<RegionIndex>)> {
        let of_split = self.bootstrapping().map(|transfer| (transfer.to, self.home(transfer.from)));
        of_split.into_iter().chain(self.new_region_shards().map(|shard| (shard, Some(self.next_region()))))
    }

    /// The shards, in all regions, that may have held an account of this shard; empty for a directory shard.
    ///
    /// The first map is no exception: a disaster recovery may have lost a later one, in which other slots were here.
    pub fn overlapping(&self, shard: ShardId) -> Vec<ShardId> {
        self.owners().filter(|_| self.home(shard).is_some()).map(|(id, ..)| id).collect()
    }

    /// The migration, while its destination shard is being bootstrapped.
    pub fn bootstrapping(&self) -> Option<SlotMigration> {
        self.transfer.filter(|transfer| transfer.stage != Stage::Moving)
    }

    /// The slot migration, if it has reached [`Stage::Moving`].
    pub fn moving(&self) -> Option<SlotMigration> {
        self.transfer.filter(|transfer| transfer.stage == Stage::Moving)
    }

    /// The slots that have not migrated yet.
    pub fn remaining_slots(&self) -> Slots {
        self.transfer.map(|transfer| transfer.slots.without(&self.slots(transfer.to))).unwrap_or_default()
    }
}

/// Transitions to the next map.
impl ShardMap {
    /// Starts migrating the upper half of the shard's slots to a new shard. The metadata shard gives up all its slots,
    /// because it is on every node.
    pub fn split(&self, from: ShardId) -> Result<Self, ReshardError> {
        let (home, owned) = self.idle_shard(from)?;
        let count = if self.is_metadata(from) { owned.count() } else { owned.count() / 2 };
        let slots: Slots = owned.iter().rev().take(count as usize).collect();
        if slots.is_empty() {
            return Err(ReshardError::OneSlot);
        }
        if self.shards().iter().filter(|(_, of)| *of == home).count() >= SHARDS_PER_REGION_MAX as usize {
            return Err(ReshardError::TooMany);
        }
        Ok(self.with_new_shard(from, slots))
    }

    /// Starts migrating all slots of `from` to `to`. If `from` is still being bootstrapped by a split of `to`, cancels
    /// that split.
    pub fn merge(&self, from: ShardId, to: ShardId) -> Result<Self, ReshardError> {
        if self.bootstrapping().is_some_and(|split| (split.to, split.from) == (from, to)) {
            return Ok(self.finished());
        }
        if self.is_metadata(from) || self.is_metadata(to) {
            return Err(ReshardError::MetadataShard);
        }
        let (home, slots) = self.idle_shard(from)?;
        let (other, _) = self.idle_shard(to)?;
        if home != other || from == to {
            return Err(ReshardError::InvalidTarget);
        }
        if home.and_then(|home| self.first_shard(home)) == Some(from) {
            return Err(ReshardError::FirstShard);
        }
        Ok(self.next(Some(SlotMigration { from, to, slots, start_epoch: self.epoch + 1, stage: Stage::Moving })))
    }

    /// Starts migrating `slots` to a shard with a new id. Also used to replace a shard whose bootstrap replica is dead.
    #[must_use]
    pub fn with_new_shard(&self, from: ShardId, slots: Slots) -> Self {
        let transfer =
            SlotMigration { from, to: self.next_shard, slots, start_epoch: self.epoch + 1, stage: Stage::Requested };
        Self { next_shard: ShardId(self.next_shard.0 + 1), ..self.next(Some(transfer)) }
    }

    /// Advances the new shard's bootstrap to `stage`. The shard serves from [`Stage::Moving`] on.
    #[must_use]
    pub fn with_stage(&self, stage: Stage) -> Self {
        let mut next = self.next(self.transfer.map(|transfer| SlotMigration { stage, ..transfer }));
        if let Some(split) = self.bootstrapping().filter(|_| stage == Stage::Moving) {
            if let Some(region) = self.home(split.from).and_then(|home| next.regions.get_mut(usize::from(home.0))) {
                region.shards.push((split.to, Slots::default()));
            } else if self.directory.contains(&split.from) {
                next.directory.push(split.to);
                next.directory_slots.push(Slots::default());
            }
        }
        next
    }

    /// Reassigns `moved` from the source to the destination.
    pub(crate) fn with_slots_moved(&self, transfer: &SlotMigration, moved: &Slots) -> Self {
        let mut next = self.next(self.transfer);
        let of_regions = next.regions.iter_mut().flat_map(|region| &mut region.shards).map(|(id, slots)| (*id, slots));
        for (id, slots) in of_regions.chain(self.directory.iter().copied().zip(&mut next.directory_slots)) {
            if id == transfer.from {
                *slots = slots.without(moved);
            } else if id == transfer.to {
                *slots = slots.with(moved);
            }
        }
        next
    }

    /// Ends the migration.
    pub(crate) fn finished(&self) -> Self {
        self.next(None)
    }

    /// Removes an empty shard. `None` if it owns slots, is the metadata shard or its region's first shard, or a
    /// migration is in progress or has left it something to clean up.
    pub fn without(&self, shard: ShardId) -> Option<Self> {
        let mut next = self.next(None);
        let at = if let Some(home) = self.home(shard) {
            let shards = &mut next.regions.get_mut(usize::from(home.0))?.shards;
            let at = shards.iter().position(|(id, slots)| *id == shard && slots.is_empty())?;
            shards.remove(at);
            at
        } else {
            let at = self.directory_shards().position(|(id, slots)| id == shard && slots.is_empty())?;
            next.directory.remove(at);
            next.directory_slots.remove(at);
            at
        };
        (at > 0 && self.transfer.is_none() && !self.needs_cleanup(shard)).then_some(next)
    }

    /// Notes where the event log of a shard that this map removes has ended, for consumers that have not read that far.
    #[must_use]
    pub fn with_removed_log(mut self, shard: ShardId, last: Option<EventPosition>) -> Self {
        self.removed_logs.extend(last.map(|last| (shard, last)));
        self.removed_logs.sort_by_key(|(_, last)| last.wall_ms);
        self.removed_logs.drain(..self.removed_logs.len().saturating_sub(REMOVED_LOGS_KEPT));
        self
    }

    pub(super) fn require_idle(&self) -> Result<(), ReshardError> {
        match self.transfer {
            Some(SlotMigration { from, to, .. }) => Err(ReshardError::Busy(from, to)),
            None if self.new_region.is_some() => Err(ReshardError::AddingRegion),
            None => Ok(()),
        }
    }

    fn idle_shard(&self, shard: ShardId) -> Result<(Option<RegionIndex>, Slots), ReshardError> {
        self.require_idle()?;
        if self.needs_cleanup(shard) {
            return Err(ReshardError::Leftovers(shard));
        }
        let slots = self.slots(shard);
        if slots.is_empty() { Err(ReshardError::Empty(shard)) } else { Ok((self.home(shard), slots)) }
    }

    fn next(&self, transfer: Option<SlotMigration>) -> Self {
        Self { epoch: self.epoch + 1, transfer, ..self.clone() }
    }
}

fn initial_owner(per_region: u32, region: RegionIndex, slot: Slot) -> ShardId {
    ShardId(per_region.max(100) * (u32::from(region.0) + 1) + initial_position(per_region, slot))
}

fn initial_position(per_region: u32, slot: Slot) -> u32 {
    u32::from(slot.0) * per_region / u32::from(Slot::COUNT)
}

/// A slot migration in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotMigration {
    pub from: ShardId,
    pub to: ShardId,
    /// All slots of the migration, including those already moved.
    pub slots: Slots,
    /// Epoch of the map that started the migration.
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
    /// The destination is running, and the source shard is moving slots to it.
    Moving,
}
