//! Restores a backup into an empty data directory, which becomes the whole cluster. It is a disaster recovery whose
//! shards come from the backup and the archived log (`replay`) instead of from surviving replicas
//! (docs/design/backup.md). A per-shard backup can also be divided among several data directories (`placement`,
//! `per_shard`).
//!
//! **Invariant:** from the first write until the batch that activates all shards, the identity record is a marker that
//! no release accepts.

mod manifest;
mod per_shard;
mod placement;
mod replay;
mod verify;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use kindred_core::cluster::archive::Archive;
use kindred_core::cluster::settings::{DRILL, REGIONS, Settings};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::crypto::region_keys::KeyStage;
use kindred_core::env::Env;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::limits::INCARNATIONS_MAX;
use kindred_store::engine::{Column, Durability, Engine, Write};
use kindred_store::keys;
use kindred_wire::pb::admin::v1::{BackupChunk, BackupRecord, TakeBackupReply};
use kindred_wire::token::signing::Vault;

use self::verify::{as_text, read_backup};
use crate::disaster_recovery::rebuild::Rebuild;
use crate::disaster_recovery::{Progress, RecoveryReport, unrecoverable};
use crate::error::Error;
use crate::identity::incarnation::{Incarnation, Incarnations};
use crate::identity::{ClusterIdentity, DataFormat, StoredIdentity, random_id};
use crate::legacy;
use crate::state::FIRST_GENERATION;

pub use manifest::{Manifest, ShardVerifier};
pub use per_shard::{Chunks, Parts, restore_shards};
pub use placement::Placement;
pub use replay::Replay;
pub use verify::{BACKUP_FORMAT, BackupSummary, verify_backup};

/// Incarnations that a restore leaves unused, for recoveries that neither the backup nor the operator knows of.
pub const INCARNATIONS_SKIPPED: u64 = 15;

/// The node that a backup is restored to, from its configuration.
#[derive(Clone)]
pub struct RestoreTarget {
    /// Any name, whether or not the backed-up cluster had it.
    pub name: String,
    pub region: RegionIndex,
    /// The settings that the node will start with: `kindred_node::shared_settings`.
    pub settings: Settings,
    /// The node's key-encryption keys.
    pub vault: Arc<dyn Vault>,
    /// One more than the highest incarnation that the cluster is known to have reached, or 0 if none is known.
    pub min_incarnation: u64,
    /// Where the restored cluster archives its log, if anywhere.
    pub archive: Option<Archive>,
    pub is_drill: bool,
}

/// Whether a backup may be restored into the data directory: it belongs to no cluster, or a restore was interrupted.
pub fn can_restore_into(engine: &dyn Engine) -> Result<bool, Error> {
    match StoredIdentity::read(engine) {
        Ok(stored) => Ok(stored.is_none_or(|stored| stored.cluster_identity.cluster.is_none())),
        Err(Error::RestoreUnfinished) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Checks that the backup fits the node, and returns the incarnation that [`restore`] would start.
///
/// Returns [`Error::Unrecoverable`] with the setting or the region key that does not fit.
pub fn plan_restore(backup: &BackupSummary, target: &RestoreTarget) -> Result<u64, Error> {
    let mut settings = target.settings.recorded();
    if legacy::records_regions(backup.cluster_version) {
        settings = settings.with_regions_of(&backup.settings);
    }
    if let Some(difference) = settings.differences(&backup.settings).next() {
        let difference = difference.describe("in the configuration", "in the backup");
        return unrecoverable(format!("{difference}; restore with the settings that the cluster had"));
    }
    if let Some(name) = target.settings.list(REGIONS).nth(target.region.0.into())
        && backup.map.region_name(target.region) != Some(name)
    {
        return unrecoverable(format!(
            "node.region is {name}, but the backup's regions are `{}`; begin cluster.regions with those, restore onto \
             a node in one of them, and add any other region afterwards",
            backup.regions().join(", ")
        ));
    }
    check_keys(backup, target.vault.as_ref())?;
    let incarnation = target.min_incarnation.max(backup.incarnation + 1).saturating_add(INCARNATIONS_SKIPPED);
    if incarnation > INCARNATIONS_MAX {
        return unrecoverable(format!(
            "the restored cluster would be in incarnation {incarnation}, and the limit is {INCARNATIONS_MAX}"
        ));
    }
    Ok(incarnation)
}

/// A node may lack the keys of some regions, but those that it has must be the right ones.
fn check_keys(backup: &BackupSummary, vault: &dyn Vault) -> Result<(), Error> {
    let regions = &backup.map.regions;
    if !regions.iter().any(|region| vault.has_region(&region.name)) {
        return unrecoverable("cluster.key_encryption_key has no key for any region; use the cluster's key file");
    }
    for key in backup.region_keys.keys.iter().filter(|key| key.stage == KeyStage::Active) {
        let Some(region) = backup.map.region_name(key.region) else { continue };
        if vault.has_region(region) && vault.decrypt(key.purpose, region, &key.id, &key.encrypted).is_none() {
            return unrecoverable(format!(
                "cluster.key_encryption_key cannot decrypt the keys of region {region} in the backup; use the key \
                 file that the cluster had when the backup was taken"
            ));
        }
    }
    Ok(())
}

/// Restores the backup of `replay`, which [`verify_backup`] returned for the same `messages`. They are checked again.
///
/// Writes nothing unless [`can_restore_into`] and [`plan_restore`] agree. After a later error or a crash, no node
/// starts from the data directory, and the restore can be repeated.
pub fn restore<E: Display>(
    engine: &dyn Engine,
    replay: &Replay<'_>,
    target: &RestoreTarget,
    messages: impl IntoIterator<Item = Result<TakeBackupReply, E>>,
    env: &Env,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<RecoveryReport, Error> {
    let backup = replay.backup;
    let mut rebuild = begin(engine, backup, target, env, on_progress)?;
    let mut write = |chunk: BackupChunk| write_records(&mut rebuild, ShardId(chunk.shard), chunk.records);
    if read_backup(&mut as_text(messages), &mut write)? != *backup {
        return unrecoverable("the backup changed after it was verified; repeat the restore");
    }
    reconcile(&mut rebuild, replay, &replay.shards.keys().copied().collect(), target)?;
    rebuild.activate()
}

/// Checks the target, removes what an interrupted restore left, and marks the data directory as unfinished.
fn begin<'a>(
    engine: &'a dyn Engine,
    backup: &BackupSummary,
    target: &RestoreTarget,
    env: &'a Env,
    on_progress: &'a mut dyn FnMut(Progress),
) -> Result<Rebuild<'a>, Error> {
    let incarnation = plan_restore(backup, target)?;
    if !can_restore_into(engine)? {
        return unrecoverable("the data directory already belongs to a cluster; restore into an empty one");
    }
    let first = 0_u32.to_be_bytes();
    let end = keys::NODE.0.to_be_bytes();
    let clear = Column::ALL.map(|column| Write::DeleteRange(column, first.to_vec(), end.to_vec()));
    engine.commit(clear.into_iter().chain([StoredIdentity::restore_marker()]).collect(), Durability::Synced)?;
    Ok(Rebuild::new(engine, identity(backup, target, env), env, incarnation, on_progress).of_backup(target.region))
}

fn write_records(rebuild: &mut Rebuild<'_>, shard: ShardId, records: Vec<BackupRecord>) -> Result<(), Error> {
    let (prefix, _) = keys::state_range(shard, FIRST_GENERATION);
    let put = |BackupRecord { key, value }| Write::Put(Column::State, [&prefix[..], &key[..]].concat(), value);
    rebuild.write(shard, records.into_iter().map(put).collect())
}

/// Applies the log to the shards that have been `written`, stages all shards, and makes them agree.
fn reconcile(
    rebuild: &mut Rebuild<'_>,
    replay: &Replay<'_>,
    written: &BTreeSet<ShardId>,
    target: &RestoreTarget,
) -> Result<(), Error> {
    replay.apply(rebuild, written)?;
    for (shard, log) in &replay.shards {
        rebuild.adopt(*shard, replay.map.home(*shard), log.term, log.chain.last)?;
    }
    let map = rebuild.reconcile_slots(&replay.map)?;
    rebuild.reconcile_homes(&map)?;
    let Some(metadata) = map.metadata_shard() else { return Ok(()) };
    rebuild.edit_registry(metadata, |registry| {
        registry.archive = target.archive.clone().filter(|_| registry.cluster_version >= ClusterVersion::ARCHIVE);
        if target.is_drill {
            registry.settings.0.insert(DRILL.to_owned(), true.to_string());
        }
    })
}

/// A new node of the backed-up cluster, still in the backup's incarnation.
fn identity(backup: &BackupSummary, target: &RestoreTarget, env: &Env) -> StoredIdentity {
    let stored = DataFormat { version: backup.cluster_version, settings: backup.settings.of_data_dir() };
    StoredIdentity {
        format: legacy::raised(stored, &target.settings),
        node_id: random_id(env),
        name: target.name.clone(),
        cluster_identity: ClusterIdentity { cluster: Some(backup.cluster), bootstrapping: false },
        incarnations: Incarnations::new(Incarnation { number: backup.incarnation, tag: 0 }),
    }
}
