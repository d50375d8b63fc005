//! Divides the shards of a backup among the nodes of a restore.
//!
//! **Invariant:** the result depends only on the manifest, the archived log and the set of nodes, so every node
//! computes the same.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kindred_core::cluster::assignment::Assignment;
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::slots::Slots;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::limits::VOTERS_DEFAULT;
use kindred_core::mutant;

use super::Replay;
use super::manifest::Manifest;

/// Which node restores each shard, and becomes its first voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Equal on two nodes only if they restore the same backup in the same way. It becomes the incarnation's tag, so
    /// that other nodes refuse each other.
    pub id: u64,
    /// By node name. A node may get no shard.
    pub shards: BTreeMap<String, BTreeSet<ShardId>>,
}

impl Placement {
    /// Gives each shard, largest first, to the node with the least data in its home region, or else in any region.
    /// The balancer keeps a voter in the home region, so it leaves the shard there.
    pub fn new(manifest: &Manifest, replay: &Replay<'_>, nodes: &BTreeMap<String, RegionIndex>) -> Self {
        let summary = &manifest.summary;
        let bytes = |shard| manifest.shards.get(shard).and_then(|it| it.totals).unwrap_or_default().bytes;
        let sizes = replay.shards.keys().map(|shard| (Reverse(bytes(shard)), *shard));
        let mut shards: BTreeMap<_, _> = nodes.keys().map(|name| (name.clone(), BTreeSet::new())).collect();
        let mut loads = BTreeMap::<&String, u64>::new();
        for (Reverse(bytes), shard) in sizes.collect::<BTreeSet<_>>() {
            let home = replay.map.home(shard);
            let best = nodes.iter().min_by_key(|(name, region)| (home != Some(**region), loads.get(name).copied()));
            let Some((name, _)) = best else { break };
            let load = loads.entry(name).or_default();
            *load = load.saturating_add(bytes);
            shards.entry(name.clone()).or_default().insert(shard);
        }
        let mut text = format!("{} {} {}", summary.cluster, summary.incarnation, summary.wall_ms);
        for (name, own) in &shards {
            text += &format!("\n{name}");
            for (shard, log) in replay.shards.iter().filter(|(shard, _)| own.contains(shard)) {
                text += &format!(" {shard}:{}:{}", log.term, log.chain.last);
            }
        }
        let id = sha256(&[text.as_bytes()]).0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        Self { id, shards }
    }

    /// Enters the placement in the restored node registry.
    pub(super) fn record(&self, registry: &mut Registry, metadata: ShardId) {
        // These entries describe other data directories. The nodes announce themselves when they start.
        registry.nodes.retain(|name, _| !self.shards.contains_key(name));
        // Without assignments, every node would start to copy every shard. That is right for three nodes.
        if self.shards.len() <= usize::from(VOTERS_DEFAULT) {
            return;
        }
        for (name, shards) in &self.shards {
            let assignment = Assignment { voters: vec![name.clone()], ..Assignment::default() };
            let assigned = shards.iter().filter(|shard| **shard != metadata);
            registry.assignments.extend(assigned.map(|shard| (*shard, assignment.clone())));
        }
    }
}

impl Replay<'_> {
    /// The shards that a node reads to restore its `own`: those and all others that have or had one of their slots.
    pub fn needed_for(&self, own: &BTreeSet<ShardId>) -> BTreeSet<ShardId> {
        let slots = own.iter().filter_map(|shard| self.owners.get(shard));
        let slots = slots.fold(Slots::default(), |all, slots| all.with(slots));
        let shares_slots =
            |shard: &ShardId| self.owners.get(shard).is_some_and(|theirs| theirs.without(&slots) != *theirs);
        let others = self.shards.iter().filter(|(shard, log)| shares_slots(shard) || log.has_new_map());
        let others: BTreeSet<_> = others.map(|(shard, _)| *shard).collect();
        mutant!(let others = crate::mutants::skip_overlapping(others));
        own | &others
    }
}
