//! An added region has the same index on every node, and the shards that served before it have logged it (I56).

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_core::cluster::new_region;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{RegionIndex, ShardId};

use crate::world::{World, applied};

pub(super) const RULE: &str = "added_region";
/// A power loss can undo the applied entry on every disk, until the shard has a leader again.
const REAPPLIED_WITHIN: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(super) struct AddedRegions {
    count: u32,
    /// The shards on whose disks the latest region has not been seen yet, with its index and since when it serves.
    unconfirmed: BTreeMap<ShardId, (RegionIndex, Duration)>,
}

impl World {
    pub(super) fn check_added_regions(&mut self) {
        let map = self.map.clone();
        if map.added_regions > std::mem::replace(&mut self.checks.added_regions.count, map.added_regions) {
            let region = RegionIndex(map.next_region().0 - 1);
            let earlier = map.shards().into_iter().filter(|(_, home)| *home != Some(region));
            self.checks.added_regions.unconfirmed =
                earlier.map(|(shard, _)| (shard, (region, self.elapsed()))).collect();
        }
        for (shard, (region, since)) in self.checks.added_regions.unconfirmed.clone() {
            if self.has_logged(shard, region) || map.slots(shard).is_empty() {
                self.judges(RULE, false);
                self.checks.added_regions.unconfirmed.remove(&shard);
            } else if self.is_overdue(RULE, since, REAPPLIED_WITHIN) {
                self.report(RULE, format!("region {} serves, but shard {shard} has not logged its shards", region.0));
            }
        }
    }

    fn has_logged(&self, shard: ShardId, region: RegionIndex) -> bool {
        let copies = self.member_nodes().filter(|sim_node| !self.is_corrupt(sim_node.index, shard));
        let mut maps = copies.filter_map(|sim_node| {
            let (_, records) = applied::records(&*sim_node.disk(), shard)?;
            ShardMap::of(&applied::decode(&records, &self.map, shard).memory).ok()?
        });
        maps.any(|own| {
            own.region_name(region) == self.map.region_name(region)
                && new_region::feed_shards(&own).any(|fed| Some(fed) == self.map.first_shard(region))
        })
    }
}
