//! Divides the shards of a backup among the nodes of a restore.
//!
//! **Invariant:** the result depends only on the manifest and the set of nodes, so every node computes the same.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kindred_core::cluster::assignment::Assignment;
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::slots::Slots;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::limits::VOTERS_DEFAULT;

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
    pub fn new(manifest: &Manifest, nodes: &BTreeMap<String, RegionIndex>) -> Self {
        let summary = &manifest.summary;
        let sizes = manifest.shards.iter().map(|(shard, it)| (Reverse(it.totals.unwrap_or_default().bytes), *shard));
        let mut shards: BTreeMap<_, _> = nodes.keys().map(|name| (name.clone(), BTreeSet::new())).collect();
        let mut loads = BTreeMap::<&String, u64>::new();
        for (Reverse(bytes), shard) in sizes.collect::<BTreeSet<_>>() {
            let home = summary.map.home(shard);
            let best = nodes.iter().min_by_key(|(name, region)| (home != Some(**region), loads.get(name).copied()));
            let Some((name, _)) = best else { break };
            let load = loads.entry(name).or_default();
            *load = load.saturating_add(bytes);
            shards.entry(name.clone()).or_default().insert(shard);
        }
        let mut text = format!("{} {} {}", summary.cluster, summary.incarnation, summary.wall_ms);
        for (name, own) in &shards {
            text += &format!("\n{name}");
            for (shard, (term, index)) in summary.shards.iter().filter(|(shard, _)| own.contains(shard)) {
                text += &format!(" {shard}:{term}:{index}");
            }
        }
        let id = sha256(&[text.as_bytes()]).0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        Self { id, shards }
    }

    /// Enters the placement in the restored node registry. `before` is the registry in the backup.
    pub(super) fn record(&self, registry: &mut Registry, before: &Registry, metadata: ShardId) {
        // These entries describe other data directories. The nodes announce themselves when they start.
        registry.nodes.retain(|name, _| !self.shards.contains_key(name));
        // Without assignments, every node would start to copy every shard. That is right for three nodes, and for an
        // upgraded cluster that has not enabled automatic placement (I25).
        let may_assign = before.cluster_version >= ClusterVersion::PARTIAL_PLACEMENT
            && (before.is_partial() || !before.settings.is_upgraded());
        if !may_assign || self.shards.len() <= usize::from(VOTERS_DEFAULT) {
            return;
        }
        for (name, shards) in &self.shards {
            let assignment = Assignment { voters: vec![name.clone()], ..Assignment::default() };
            let assigned = shards.iter().filter(|shard| **shard != metadata);
            registry.assignments.extend(assigned.map(|shard| (*shard, assignment.clone())));
        }
    }
}

impl Manifest {
    /// The other shards whose indexes the node with the `own` shards reads, each with the slots that it needs.
    pub fn overlapping(&self, own: &BTreeSet<ShardId>) -> BTreeMap<ShardId, Slots> {
        let slots = own.iter().filter_map(|shard| self.owners.get(shard));
        let slots = slots.fold(Slots::default(), |all, slots| all.with(slots));
        let others = self.owners.iter().filter(|(shard, _)| !own.contains(shard));
        let shared = others.map(|(shard, theirs)| (*shard, theirs.without(&theirs.without(&slots))));
        shared.filter(|(_, slots)| !slots.is_empty()).collect()
    }
}
