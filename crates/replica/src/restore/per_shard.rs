//! Restores one node's share of a per-shard backup.
//!
//! An account's copies and its directory entry are in different shards, which must be reconciled. So beside its own
//! shards, the node stages every other shard's map and, for the slots that they share, its index. It reconciles all of
//! them as a restore onto one node would, and activates only its own.

use std::collections::BTreeSet;

use kindred_core::cluster::slots::Slots;
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_core::state_machine::state::Key;
use kindred_store::engine::Engine;
use kindred_store::keys;
use kindred_wire::pb::admin::v1::{BackupChunk, BackupRecord};

use super::manifest::{Manifest, ShardVerifier};
use super::placement::Placement;
use super::{RestoreTarget, begin, reconcile, write_records};
use crate::disaster_recovery::rebuild::Rebuild;
use crate::disaster_recovery::{Progress, RecoveryReport, unrecoverable};
use crate::error::Error;

/// The chunks of one file, which is complete only if they end without an error.
pub type Chunks<'a> = Box<dyn Iterator<Item = Result<BackupChunk, String>> + 'a>;

/// The files of a per-shard backup.
pub trait Parts {
    fn records(&self, shard: ShardId) -> Chunks<'_>;
    /// The chunks that [`ShardVerifier::check_and_index`] returned for the shard.
    fn index(&self, shard: ShardId) -> Chunks<'_>;
}

/// Restores the shards that `placement` gives to the target, or without one, all shards. The report covers only those.
///
/// A node must not be restored twice with one placement and incarnation: each copy would be its shards' only voter.
/// It fails like [`super::restore`].
pub fn restore_shards(
    engine: &dyn Engine,
    manifest: &Manifest,
    target: &RestoreTarget,
    placement: Option<&Placement>,
    parts: &dyn Parts,
    env: &Env,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<RecoveryReport, Error> {
    let backup = &manifest.summary;
    let all: BTreeSet<_> = backup.shards.keys().copied().collect();
    let Some(own) = placement.map_or(Some(&all), |placement| placement.shards.get(&target.name)) else {
        return unrecoverable(format!("{} is not among the nodes of the restore", target.name));
    };
    let mut rebuild = begin(engine, backup, target, env, on_progress)?;
    if let Some(placement) = placement {
        rebuild = rebuild.shared(placement.id, &all - own);
    }
    let overlapping = manifest.overlapping(own);
    mutant!(let overlapping = crate::mutants::skip_indexes(overlapping));
    for (shard, summary) in &manifest.shards {
        if own.contains(shard) {
            write_shard(&mut rebuild, manifest, *shard, parts)?;
            continue;
        }
        let is_map = |record: &&BackupRecord| keys::parse_record(&record.key).is_ok_and(|key| key == Key::Map);
        write_records(&mut rebuild, *shard, summary.shared_records.iter().filter(is_map).cloned().collect())?;
        if let Some(slots) = overlapping.get(shard) {
            write_index(&mut rebuild, *shard, slots, parts)?;
        }
    }
    reconcile(&mut rebuild, backup)?;
    if let Some((placement, metadata)) = placement.zip(backup.map.metadata_shard()) {
        rebuild.edit_registry(metadata, |registry| placement.record(registry, &manifest.registry, metadata))?;
    }
    rebuild.activate()
}

fn write_shard(rebuild: &mut Rebuild<'_>, manifest: &Manifest, shard: ShardId, parts: &dyn Parts) -> Result<(), Error> {
    let mut verifier = ShardVerifier::new(shard);
    for chunk in parts.records(shard) {
        let chunk = chunk.map_err(Error::Unrecoverable)?;
        verifier.check(&chunk)?;
        write_records(rebuild, shard, chunk.records)?;
    }
    manifest.check_shard(verifier)
}

fn write_index(rebuild: &mut Rebuild<'_>, shard: ShardId, slots: &Slots, parts: &dyn Parts) -> Result<(), Error> {
    for chunk in parts.index(shard) {
        let mut needed = Vec::new();
        for record in chunk.map_err(Error::Unrecoverable)?.records {
            if keys::parse_record(&record.key)?.slot().is_none_or(|slot| slots.contains(slot)) {
                needed.push(record);
            }
        }
        write_records(rebuild, shard, needed)?;
    }
    Ok(())
}
