//! Which shard owns a key. The first map follows from the configuration; each later one from the one before, by a function of this
//! page ([`crate::transfer`]).

use crate::id::{AccountId, RegionIndex, ShardId, Slot, TicketId};
use crate::limits::SHARDS_PER_REGION_MAX;
use crate::slots::Slots;
use crate::transfer::{Stage, Transfer};

/// Epoch of the map that the configuration gives.
pub const FIRST_EPOCH: u64 = 1;
/// Shards that splits make are numbered from here on, unless the first ones reach as far.
const FIRST_MADE: u32 = 10_000;

/// Regions, their shards, and the directory's shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMap {
    /// Raised by every change.
    pub epoch: u64,
    /// Shards of the directory, by slot range.
    pub directory: Vec<ShardId>,
    /// Regions by index.
    pub regions: Vec<RegionShards>,
    /// Shards that each region had in the first map.
    pub first_per_region: u32,
    /// Id of the next shard that is made; none is used twice.
    pub next_shard: ShardId,
    /// Slots on their way; one transfer at a time.
    pub transfer: Option<Transfer>,
}

/// Shards of one region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionShards {
    /// The region's name.
    pub name: String,
    /// In order of id, with their slots; each slot is in one. The first makes the region's keys, and never goes. One without slots
    /// stays for as long as gateways may ask what has ended in it.
    pub shards: Vec<(ShardId, Slots)>,
}

/// Why there is no such next map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Unchanged {
    #[error("slots are on their way from shard {0} to shard {1}; wait until they are there")]
    Busy(ShardId, ShardId),
    #[error("shard {0} has no slots, or there is none of that number")]
    Empty(ShardId),
    #[error("a shard with one slot cannot be split")]
    OneSlot,
    #[error("a region has {SHARDS_PER_REGION_MAX} shards at most")]
    TooMany,
    #[error("slots go to another shard of the same region")]
    Apart,
    #[error("the first shard of a region stays; merge the other one into it")]
    First,
}

impl ShardMap {
    /// The first map: `shards_per_region` shards in each region and one directory shard (id 1). Region `r` has the ids
    /// `100 * (r + 1)` and up; with more than 100 shards per region that number takes the place of 100.
    pub fn fixed(regions: &[String], shards_per_region: u32) -> Self {
        let first = |region, slot| first_owner(shards_per_region, RegionIndex(region), slot);
        let of_region = |(region, name): (u16, &String)| {
            let ids = (first(region, Slot(0)).0..).take(shards_per_region as usize).map(ShardId);
            let slots = |id| (0..Slot::COUNT).map(Slot).filter(|slot| first(region, *slot) == id).collect();
            RegionShards { name: name.clone(), shards: ids.map(|id| (id, slots(id))).collect() }
        };
        let regions: Vec<_> = (0..).zip(regions).map(of_region).collect();
        let behind = regions.iter().flat_map(|region| &region.shards).map(|(id, _)| id.0 + 1);
        Self {
            epoch: FIRST_EPOCH,
            directory: vec![ShardId(1)],
            first_per_region: shards_per_region,
            next_shard: ShardId(behind.fold(FIRST_MADE, u32::max)),
            regions,
            transfer: None,
        }
    }

    /// Owner of `slot` in `region`; `None` for an unknown region or a slot out of range.
    pub fn slot(&self, region: RegionIndex, slot: Slot) -> Option<ShardId> {
        let shards = &self.regions.get(usize::from(region.0))?.shards;
        shards.iter().find(|(_, slots)| slots.contains(slot)).map(|(id, _)| *id)
    }

    /// Owner of the account at its home.
    pub fn account(&self, home: RegionIndex, account: &AccountId) -> Option<ShardId> {
        match self.regions.get(usize::from(home.0))?.shards.as_slice() {
            // Finding the slot would take longer than anything else here.
            [(only, _)] => Some(*only),
            _ => self.slot(home, account.slot()),
        }
    }

    /// The same in the first map.
    pub fn first_account(&self, home: RegionIndex, account: &AccountId) -> ShardId {
        first_owner(self.first_per_region, home, account.slot())
    }

    /// False for a shard that a split has made.
    pub fn is_first(&self, shard: ShardId) -> bool {
        let last = RegionIndex(u16::try_from(self.regions.len().saturating_sub(1)).unwrap_or(u16::MAX));
        shard <= first_owner(self.first_per_region, last, Slot(Slot::COUNT - 1))
    }

    /// Owner of the ticket.
    pub fn ticket(&self, ticket: &TicketId) -> Option<ShardId> {
        self.slot(ticket.region(), ticket.slot())
    }

    /// Owner of the account's directory entry.
    pub fn directory(&self, account: &AccountId) -> Option<ShardId> {
        match self.directory.as_slice() {
            [only] => Some(*only),
            all => all.get(usize::from(account.slot().0) * all.len() / usize::from(Slot::COUNT)).copied(),
        }
    }

    /// The region's index.
    pub fn region(&self, name: &str) -> Option<RegionIndex> {
        let index = self.regions.iter().position(|r| r.name == name)?;
        u16::try_from(index).ok().map(RegionIndex)
    }

    fn owners(&self) -> impl Iterator<Item = (ShardId, RegionIndex, &Slots)> {
        let regions = (0..).map(RegionIndex).zip(&self.regions);
        regions.flat_map(|(home, region)| region.shards.iter().map(move |(id, slots)| (*id, home, slots)))
    }

    /// The shard's home; none for the directory's, and for one that is not among [`Self::shards`].
    pub fn home(&self, shard: ShardId) -> Option<RegionIndex> {
        self.owners().find(|(id, ..)| *id == shard).map(|(_, home, _)| home)
    }

    /// The shard's slots; none for the directory's.
    pub fn slots(&self, shard: ShardId) -> Slots {
        self.owners().find(|(id, ..)| *id == shard).map(|(.., slots)| *slots).unwrap_or_default()
    }

    /// All shards that serve, with the home region of each (none for the directory), in order of id.
    pub fn shards(&self) -> Vec<(ShardId, Option<RegionIndex>)> {
        let directory = self.directory.iter().map(|id| (*id, None));
        let mut all: Vec<_> = directory.chain(self.owners().map(|(id, home, _)| (id, Some(home)))).collect();
        all.sort();
        all
    }

    /// [`Self::shards`], and the one that is being founded: every node has a replica of each.
    pub fn hosted(&self) -> Vec<(ShardId, Option<RegionIndex>)> {
        let mut all = self.shards();
        all.extend(self.founding().map(|transfer| (transfer.to, self.home(transfer.from))));
        all
    }

    /// The shards of all regions in which an account of this one may have lived; none for the directory's.
    pub fn alike(&self, shard: ShardId) -> Vec<ShardId> {
        let own = self.slots(shard);
        let is_alike = |slots: &Slots| self.home(shard).is_some() && (self.epoch > FIRST_EPOCH || *slots == own);
        self.owners().filter(|(.., slots)| is_alike(slots)).map(|(id, ..)| id).collect()
    }

    /// The transfer, while its taker is being founded.
    pub fn founding(&self) -> Option<Transfer> {
        self.transfer.filter(|transfer| transfer.stage != Stage::Moving)
    }

    /// The transfer, while its giver writes the map.
    pub fn moving(&self) -> Option<Transfer> {
        self.transfer.filter(|transfer| transfer.stage == Stage::Moving)
    }

    /// The slots that have yet to go.
    pub fn to_go(&self) -> Slots {
        self.transfer.map(|transfer| transfer.slots.without(&self.slots(transfer.to))).unwrap_or_default()
    }
}

/// The maps that may come next.
impl ShardMap {
    /// The upper half of the shard's slots is to go to a new shard.
    pub fn split(&self, from: ShardId) -> Result<Self, Unchanged> {
        let (home, owned) = self.at_rest(from)?;
        let slots: Slots = owned.iter().rev().take(owned.count() as usize / 2).collect();
        if slots.is_empty() {
            return Err(Unchanged::OneSlot);
        }
        if self.owners().filter(|(_, of, _)| *of == home).count() >= SHARDS_PER_REGION_MAX as usize {
            return Err(Unchanged::TooMany);
        }
        Ok(self.wanting(from, slots))
    }

    /// All slots of one shard are to go to another. To merge a shard that is still being founded takes its split back.
    pub fn merge(&self, from: ShardId, to: ShardId) -> Result<Self, Unchanged> {
        if self.founding().is_some_and(|split| (split.to, split.from) == (from, to)) {
            return Ok(self.finished());
        }
        let ((home, slots), (other, _)) = (self.at_rest(from)?, self.at_rest(to)?);
        if home != other || from == to {
            return Err(Unchanged::Apart);
        }
        if from == first_owner(self.first_per_region, home, Slot(0)) {
            return Err(Unchanged::First);
        }
        Ok(self.next(Some(Transfer { from, to, slots, since: self.epoch + 1, stage: Stage::Moving })))
    }

    /// These slots are to go to a shard that nobody has heard of; also in the place of one whose founder is lost.
    #[must_use]
    pub fn wanting(&self, from: ShardId, slots: Slots) -> Self {
        let transfer = Transfer { from, to: self.next_shard, slots, since: self.epoch + 1, stage: Stage::Wanted };
        Self { next_shard: ShardId(self.next_shard.0 + 1), ..self.next(Some(transfer)) }
    }

    /// The founding of a new shard has come so far. It serves from [`Stage::Moving`] on.
    #[must_use]
    pub fn at(&self, stage: Stage) -> Self {
        let mut next = self.next(self.transfer.map(|transfer| Transfer { stage, ..transfer }));
        if let Some(split) = self.founding().filter(|_| stage == Stage::Moving)
            && let Some(region) = self.home(split.from).and_then(|home| next.regions.get_mut(usize::from(home.0)))
        {
            region.shards.push((split.to, Slots::default()));
        }
        next
    }

    /// These slots of the transfer have gone.
    pub(crate) fn given(&self, transfer: &Transfer, gone: &Slots) -> Self {
        let mut next = self.next(self.transfer);
        for (id, slots) in next.regions.iter_mut().flat_map(|region| &mut region.shards) {
            if *id == transfer.from {
                *slots = slots.without(gone);
            } else if *id == transfer.to {
                *slots = slots.with(gone);
            }
        }
        next
    }

    /// The transfer is over.
    pub(crate) fn finished(&self) -> Self {
        self.next(None)
    }

    /// A shard that has no slots is no more. `None` if it has some, is its region's first, or a transfer is under way.
    pub fn without(&self, shard: ShardId) -> Option<Self> {
        let mut next = self.next(None);
        let shards = &mut next.regions.get_mut(usize::from(self.home(shard)?.0))?.shards;
        let at = shards.iter().position(|(id, slots)| *id == shard && slots.is_empty())?;
        shards.remove(at);
        (at > 0 && self.transfer.is_none()).then_some(next)
    }

    fn at_rest(&self, shard: ShardId) -> Result<(RegionIndex, Slots), Unchanged> {
        if let Some(Transfer { from, to, .. }) = self.transfer {
            return Err(Unchanged::Busy(from, to));
        }
        let found = self.owners().find(|(id, _, slots)| *id == shard && !slots.is_empty());
        found.map(|(_, home, slots)| (home, *slots)).ok_or(Unchanged::Empty(shard))
    }

    fn next(&self, transfer: Option<Transfer>) -> Self {
        Self { epoch: self.epoch + 1, transfer, ..self.clone() }
    }
}

fn first_owner(per_region: u32, region: RegionIndex, slot: Slot) -> ShardId {
    let within = u32::from(slot.0) * per_region / u32::from(Slot::COUNT);
    ShardId(per_region.max(100) * (u32::from(region.0) + 1) + within)
}
