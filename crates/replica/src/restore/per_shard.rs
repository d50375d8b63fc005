//! Restores one node's share of a per-shard backup.
//!
//! An account's copies and its directory entry are in different shards, which must be reconciled. So beside its own
//! shards, the node stages those that share their slots, and the map of every other. It reconciles all of them as a
//! restore onto one node would, and activates only its own.

use std::collections::BTreeSet;

use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::state::{Key, Record};
use kindred_store::engine::Engine;
use kindred_store::state::writes;
use kindred_wire::pb::admin::v1::BackupChunk;

use super::manifest::{Manifest, ShardVerifier};
use super::placement::Placement;
use super::{Replay, RestoreTarget, begin, reconcile, write_records};
use crate::disaster_recovery::rebuild::Rebuild;
use crate::disaster_recovery::{Progress, RecoveryReport, unrecoverable};
use crate::error::Error;
use crate::state::FIRST_GENERATION;

/// The chunks of one file, which is complete only if they end without an error.
pub type Chunks<'a> = Box<dyn Iterator<Item = Result<BackupChunk, String>> + 'a>;

/// The files of a per-shard backup.
pub trait Parts {
    fn manifest(&self) -> &Manifest;
    fn records(&self, shard: ShardId) -> Chunks<'_>;
}

/// Restores the shards that `placement` gives to the target, or without one, all shards. The report covers only those.
///
/// A node must not be restored twice with one placement and incarnation: each copy would be its shards' only voter.
/// It fails like [`super::restore`].
pub fn restore_shards(
    engine: &dyn Engine,
    replay: &Replay<'_>,
    target: &RestoreTarget,
    placement: Option<&Placement>,
    parts: &dyn Parts,
    env: &Env,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<RecoveryReport, Error> {
    let backup = replay.backup;
    let all: BTreeSet<_> = replay.shards.keys().copied().collect();
    let Some(own) = placement.map_or(Some(&all), |placement| placement.shards.get(&target.name)) else {
        return unrecoverable(format!("{} is not among the nodes of the restore", target.name));
    };
    let mut rebuild = begin(engine, backup, target, env, on_progress)?;
    if let Some(placement) = placement {
        rebuild = rebuild.shared(placement.id, &all - own);
    }
    let needed = replay.needed_for(own);
    for (shard, log) in &replay.shards {
        if !needed.contains(shard) {
            let map = log.map().map(|map| Record::Map(map.clone().into()));
            rebuild.write(*shard, writes(*shard, FIRST_GENERATION, &[(Key::Map, map)]))?;
        } else if backup.shards.contains_key(shard) {
            write_shard(&mut rebuild, *shard, parts)?;
        }
    }
    reconcile(&mut rebuild, replay, &needed, target)?;
    if let Some((placement, metadata)) = placement.zip(backup.map.metadata_shard()) {
        rebuild.edit_registry(metadata, |registry| placement.record(registry, metadata))?;
    }
    rebuild.activate()
}

fn write_shard(rebuild: &mut Rebuild<'_>, shard: ShardId, parts: &dyn Parts) -> Result<(), Error> {
    let mut verifier = ShardVerifier::new(shard);
    for chunk in parts.records(shard) {
        let chunk = chunk.map_err(Error::Unrecoverable)?;
        verifier.check(&chunk)?;
        write_records(rebuild, shard, chunk.records)?;
    }
    parts.manifest().check_shard(verifier)
}
