//! What remains only for data that earlier releases stored: data directories and backups below
//! [`ClusterVersion::PREVIOUS`], and clusters that began at cluster version 1.
//!
//! A node, a restore and a recovery all raise such data to the previous version by rewriting one record, the identity.
//! Logs and states stay as they are, because each entry names the rules that apply it ([`kindred_core::legacy`]). The
//! nodes then commit the version to the node registry, as they do in a new cluster.
//!
//! `identity`, which is a layer below, decodes its own record of version 1.

mod migration;

use std::sync::Arc;

use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::{FIRST_EPOCH, ShardMap};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::ShardId;
use kindred_core::legacy::{UPGRADED_FROM, is_upgraded};
use kindred_core::state::Key;
use kindred_store::engine::Engine;
use kindred_store::keys;
use kindred_wire::pb::admin::v1::{BackupRecord, BackupShardSummary};

pub use self::migration::version_to_migrate;
pub(crate) use self::migration::{Migration, is_same_incarnation, must_restore_tag};
use crate::error::Error;
use crate::identity::DataFormat;
use crate::state::stored::{stored_record, stored_shards};

/// Cluster version 1 records no settings, so its regions are those of the configuration.
pub(crate) fn records_regions(version: ClusterVersion) -> bool {
    version > ClusterVersion::INITIAL
}

/// The format at the previous cluster version, unless it is at a later one.
pub(crate) fn raised(stored: DataFormat, configured: &Settings) -> DataFormat {
    let settings = match records_regions(stored.version) {
        true => stored.settings,
        false => configured.of_data_dir().with(UPGRADED_FROM, ClusterVersion::INITIAL),
    };
    DataFormat { version: stored.version.max(ClusterVersion::PREVIOUS), settings }
}

/// The format of the data directory that survives a disaster recovery. It may have joined its cluster without
/// recording any, so the registries are asked too. Version 1 is left to the node's start, which can check the order of
/// the regions before it records them.
pub(crate) fn recovered_format<'a>(stored: DataFormat, registries: impl Iterator<Item = &'a Registry>) -> DataFormat {
    let known = registries.map(format_of).chain([stored.clone()]).filter(|format| records_regions(format.version));
    known.max_by_key(|format| format.version).map_or(stored, |known| raised(known, &Settings::default()))
}

fn format_of(registry: &Registry) -> DataFormat {
    DataFormat { version: registry.cluster_version, settings: registry.settings.of_data_dir() }
}

/// A stored initial shard that the configured map lacks. Without recorded settings, nothing else shows that the
/// configuration has lost a region or a shard, and the node would delete the replica.
pub(crate) fn unconfigured_shard(
    engine: &dyn Engine,
    format: &DataFormat,
    map: &ShardMap,
) -> Result<Option<ShardId>, Error> {
    if !format.settings.0.is_empty() || map.epoch > FIRST_EPOCH {
        return Ok(None);
    }
    let is_configured = |shard| map.hosted().iter().any(|(id, _)| *id == shard);
    Ok(stored_shards(engine)?.into_iter().find(|shard| *shard < map.next_shard && !is_configured(*shard)))
}

/// A configured shard that a data directory of cluster version 1 lacks. Such a node stores every shard once it has the
/// region keys, and the migration would record the wrong number of shards for good.
pub(crate) fn unstored_shard(
    engine: &dyn Engine,
    format: &DataFormat,
    map: &ShardMap,
) -> Result<Option<ShardId>, Error> {
    if format.version != ClusterVersion::INITIAL || stored_record(engine, map, &Key::RegionKeys)?.is_none() {
        return Ok(None);
    }
    let stored = stored_shards(engine)?;
    Ok(map.hosted().into_iter().map(|(shard, _)| shard).find(|shard| !stored.contains(shard)))
}

/// The registry as the balancer plans with it. In a cluster that began at version 1, only the balancer's first
/// assignments make the placement partial, so it must plan as in any other.
pub(crate) fn for_balancer(mut registry: Arc<Registry>) -> Arc<Registry> {
    if is_upgraded(&registry.settings.0) {
        Arc::make_mut(&mut registry).settings.0.remove(UPGRADED_FROM);
    }
    registry
}

/// The manifests of releases 0.3.0 and 0.4.0 lack the shard's header, so it is not compared with theirs.
pub(crate) fn omit_unlisted_header(found: &mut BackupShardSummary, listed: &BackupShardSummary) {
    let is_header = |record: &BackupRecord| keys::parse_record(&record.key) == Ok(Key::Shard);
    if !listed.shared_records.iter().any(is_header) {
        found.shared_records.retain(|record| !is_header(record));
    }
}
