//! Adds a region to the shard map. The metadata shard commits each stage, so its next leader can continue.
//!
//! ```text
//!   requested ─► bootstrapping ─ has its voters ─► announced ─ has keys, and every shard knows ─► serving
//!       ▲              │                               │
//!       └──────────────┴── no leader: new shard ids ◄──┘
//! ```
//!
//! **Invariant:** a region keeps its index, and holds no account before every other shard has logged its shards (I56).

use crate::cluster::shard_map::{RegionShards, ReshardError, ShardMap};
use crate::id::{RegionIndex, ShardId};
use crate::limits::{NODE_NAME_BYTES_MAX, REGIONS_MAX, SHARDS_PER_REGION_MAX};

/// A region that is being added. It has the index after those that serve, and its shards are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRegion {
    pub name: String,
    /// The others have the following ids.
    pub first_shard: ShardId,
    /// For each shard, the id of the only replica that may bootstrap it. Empty until they are chosen.
    pub bootstrap_replicas: Vec<u64>,
    /// Whether the revocation feed includes the shards.
    pub is_announced: bool,
}

/// Whether this can be the name of a region, a zone or a node.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=NODE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

impl ShardMap {
    /// The names of the regions by index, including one that is being added.
    pub fn region_names(&self) -> impl Iterator<Item = &str> {
        let serving = self.regions.iter().map(|region| region.name.as_str());
        serving.chain(self.new_region.iter().map(|new| new.name.as_str()))
    }

    /// One of [`Self::region_names`].
    pub fn region_name(&self, region: RegionIndex) -> Option<&str> {
        self.region_names().nth(usize::from(region.0))
    }

    /// The number of regions with which the cluster was created.
    pub fn initial_regions(&self) -> usize {
        self.regions.len().saturating_sub(self.added_regions as usize)
    }

    /// The index of the region that is being added, or else of the next one.
    pub fn next_region(&self) -> RegionIndex {
        RegionIndex(u16::try_from(self.regions.len()).unwrap_or(u16::MAX))
    }

    /// The shards of the region that is being added, in id order.
    pub fn new_region_shards(&self) -> impl Iterator<Item = ShardId> {
        let count = self.initial_per_region.min(SHARDS_PER_REGION_MAX);
        let ids = move |new: &NewRegion| new.first_shard.0..new.first_shard.0.saturating_add(count);
        self.new_region.iter().flat_map(ids).map(ShardId)
    }

    /// The shard whose leader generates the region's keys.
    pub fn first_shard(&self, region: RegionIndex) -> Option<ShardId> {
        match self.regions.get(usize::from(region.0)) {
            Some(serving) => serving.shards.first().map(|(shard, _)| *shard),
            None => self.new_region_shards().next().filter(|_| region == self.next_region()),
        }
    }
}

/// Whether a region has been added, or is being added.
pub fn has_any(map: &ShardMap) -> bool {
    map.added_regions > 0 || map.new_region.is_some()
}

/// The shards of the revocation feed: those that hold sessions, and those that are about to.
pub fn feed_shards(map: &ShardMap) -> impl Iterator<Item = ShardId> {
    let is_announced = map.new_region.as_ref().is_some_and(|new| new.is_announced);
    let serving = map.regions.iter().flat_map(|region| &region.shards).map(|(shard, _)| *shard);
    serving.chain(map.new_region_shards().filter(move |_| is_announced))
}

/// Starts adding a region, whose name must be valid and not among [`ShardMap::region_names`].
pub fn request(map: &ShardMap, name: &str) -> Result<ShardMap, ReshardError> {
    map.require_idle()?;
    if map.regions.len() >= REGIONS_MAX {
        return Err(ReshardError::TooManyRegions);
    }
    Ok(start(map, name))
}

/// Starts the addition, or starts it over, with shards whose ids have never been used.
#[must_use]
pub fn start(map: &ShardMap, name: &str) -> ShardMap {
    let first_shard = map.next_shard;
    let new = NewRegion { name: name.to_owned(), first_shard, bootstrap_replicas: Vec::new(), is_announced: false };
    ShardMap { next_shard: ShardId(first_shard.0.saturating_add(map.initial_per_region)), ..advance(map, new) }
}

/// Advances the addition to the stage of `new`.
#[must_use]
pub fn advance(map: &ShardMap, new: NewRegion) -> ShardMap {
    ShardMap { epoch: map.epoch.saturating_add(1), new_region: Some(new), ..map.clone() }
}

/// Completes the addition.
#[must_use]
pub fn complete(map: &ShardMap) -> ShardMap {
    let mut next = ShardMap { epoch: map.epoch + 1, ..map.clone() };
    if let Some(new) = next.new_region.take() {
        next.regions.push(RegionShards::initial(&new.name, new.first_shard, map.initial_per_region));
        next.added_regions += 1;
    }
    next
}
