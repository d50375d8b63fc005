//! Names the shards of which no given data directory has a complete replica, and replaces those that the operator
//! abandons. An account shard starts again empty, under its old id. A directory shard is dropped, and the metadata
//! shard takes its slots. A shard whose replica lacks some slots ([`super::lost_slots`]) gives up only those.
//!
//! The directory entries of an abandoned shard's accounts are marked as lost. Freeing them would let a stranger
//! register an id that the operator's other systems still trust, and marking them as deleted would prevent an import.
//!
//! **Invariant:** abandoning a shard writes no tombstone, and frees no account id that the account directory knows.

use std::fmt;

use kindred_core::cluster::registry::{NodeState, Registry};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::state::Shard;

use crate::disaster_recovery::rebuild::Rebuild;
use crate::disaster_recovery::slots::{copies_in, may_have_cleared};
use crate::disaster_recovery::{Plan, unrecoverable};
use crate::error::Error;

/// Status-list indexes that a lost shard may have assigned in one incarnation. Its tokens still refer to them.
const STATUS_INDEXES_LOST: u64 = 1 << 32;
/// How far a lost shard's time may have been ahead of every other's. Its nonces must not become fresh again.
const TIME_LOST_MS: u64 = 30 * 24 * 60 * 60 * 1_000;

/// A shard without a surviving replica, or whose replica lacks some slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostShard {
    pub shard: ShardId,
    /// The name of the shard's home region; `None` for a directory shard.
    pub region: Option<String>,
    pub(super) home: Option<RegionIndex>,
    /// The slots that abandoning the shard gives up.
    pub slots: Slots,
    /// Whether a replica survives, with the shard's other slots.
    pub has_replica: bool,
    /// The nodes that the shard was last assigned to, without those that were still copying it.
    pub nodes: Vec<String>,
}

impl LostShard {
    pub(super) fn new(shard: ShardId, map: &ShardMap, registry: &Registry) -> Self {
        let mut nodes: Vec<_> = match registry.assignments.get(&shard) {
            Some(assignment) => assignment.nodes().filter(|node| !assignment.joining.contains(node)).cloned().collect(),
            None => {
                let members = registry.nodes.iter().filter(|(_, record)| record.state != NodeState::Gone);
                members.map(|(name, _)| name.clone()).collect()
            }
        };
        nodes.sort();
        let home = map.home(shard);
        let region = home.and_then(|home| map.regions.get(usize::from(home.0))).map(|region| region.name.clone());
        Self { shard, region, home, slots: map.slots(shard), has_replica: false, nodes }
    }

    /// The slots as inclusive ranges, such as `0-255,512-767`.
    pub fn slot_ranges(&self) -> String {
        let ranges: Vec<_> =
            self.slots.ranges().iter().map(|range| format!("{}-{}", range.start, range.end - 1)).collect();
        if ranges.is_empty() { "none".into() } else { ranges.join(",") }
    }
}

impl fmt::Display for LostShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = self.region.as_ref().map_or("account directory".into(), |region| format!("region {region}"));
        let nodes = if self.nodes.is_empty() { "unknown nodes".into() } else { self.nodes.join(", ") };
        let part = if self.has_replica { "part of " } else { "" };
        write!(f, "{part}shard {} ({owner}, slots {}, last on {nodes})", self.shard, self.slot_ranges())
    }
}

impl Plan {
    /// Checks that `abandoned` names every lost shard, and none that has survived with all its slots.
    pub fn check_abandoned(&self, abandoned: &[ShardId]) -> Result<(), Error> {
        let is_lost = |shard: ShardId| self.missing.contains(&shard) || self.lost.iter().any(|it| it.shard == shard);
        if let Some(shard) = abandoned.iter().find(|shard| !is_lost(**shard)) {
            let is_known = self.shards.iter().any(|source| source.shard == *shard);
            let cause = if is_known { "it has a surviving replica" } else { "the cluster has no such shard" };
            return unrecoverable(format!("shard {shard} cannot be abandoned: {cause}; remove it from the list"));
        }
        let lost: Vec<_> =
            self.lost.iter().filter(|lost| !abandoned.contains(&lost.shard)).map(ToString::to_string).collect();
        if lost.is_empty() {
            return Ok(());
        }
        unrecoverable(format!(
            "no given data directory has {}; add the data directories of those nodes, restore a backup, or abandon \
             the shards",
            lost.join(", ")
        ))
    }
}

/// Stages an empty shard for each abandoned account shard. Call it after staging all of `plan`'s sources.
pub(super) fn abandon(
    rebuild: &mut Rebuild<'_>,
    plan: &Plan,
    abandoned: &[ShardId],
    map: &ShardMap,
) -> Result<(), Error> {
    let mut time_ms = 0;
    for source in &plan.shards {
        time_ms = time_ms.max(Shard::of(&rebuild.view(source.shard)?)?.time_ms);
    }
    let time_ms = time_ms + TIME_LOST_MS;
    let last_status_index = plan.incarnation * STATUS_INDEXES_LOST;
    // A shard that has a replica gives up only the slots that the replica lacks.
    let is_gone = |shard: &ShardId| abandoned.contains(shard) && plan.shards.iter().all(|it| it.shard != *shard);
    for (shard, home) in map.shards().into_iter().filter(|(shard, _)| is_gone(shard)) {
        let Some(home) = home else { continue };
        rebuild.stage_empty(shard, home, Shard { time_ms, last_status_index, ..Shard::default() })?;
        rebuild.abandoned.insert(shard);
        rebuild.given_up.push((shard, home, map.slots(shard)));
    }
    for lost in plan.lost.iter().filter(|lost| abandoned.contains(&lost.shard)) {
        let Some(home) = lost.home else { continue };
        rebuild.given_up.push((lost.shard, home, lost.slots));
        // The replica may have been sent some of these slots' records, and must not serve them.
        if let Some(own) = ShardMap::of(&rebuild.view(lost.shard)?)? {
            rebuild.clear_slots(lost.shard, own.epoch, &lost.slots.without(&own.slots(lost.shard)))?;
        }
    }
    for shard in plan.shards.iter().map(|source| source.shard) {
        if let Some(own) = ShardMap::of(&rebuild.view(shard)?)?.filter(|own| may_have_cleared(shard, own)) {
            rebuild.cleared.extend(copies_in(shard, &own).iter().map(|it| (shard, it.2.without(&own.slots(shard)))));
        }
    }
    Ok(())
}
