//! Keeps the cluster version and the shared settings consistent between the configuration, the data directory and the
//! node registry.
//!
//! **Invariant:** a data directory has a cluster version only if the cluster was finalized at it, or bootstrapped by
//! nodes that all support it (I25).

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::registry::RegistryStep;
use kindred_core::cluster::settings::{CHANGEABLE, Settings};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::mutant;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_store::engine::Engine;
use kindred_store::log_writer::LogWriter;
use kindred_wire::shards::ShardData as _;
use kindred_wire::token::signing::Vault;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::host::registry::RegistryCache;
use crate::identity::{DataFormat, Identity, StoredIdentity};
use crate::legacy;
use crate::replica::internal::{STEP_TIMEOUT, internal_submission};
use crate::replica::keyring::stored_keyring;
use crate::routing::Router;
use crate::state::shard_map::SharedShardMap;
use crate::state::stored::stored_record;
use crate::transport::reports::Reports;

/// Poll interval until the node has compared its settings with the registry, which it needs in order to be ready.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Checks, without writing, that a node with this name, these settings and this initial shard map may use the data
/// directory with a binary that `supports` the given cluster version.
pub fn check_data_dir(
    engine: &dyn Engine,
    name: &str,
    settings: &Settings,
    map: &ShardMap,
    supports: ClusterVersion,
) -> Result<(), Error> {
    let Some(stored) = StoredIdentity::read(engine)? else { return Ok(()) };
    if stored.format.version > supports {
        return Err(Error::BinaryTooOld { stored: stored.format.version, supported: supports });
    }
    if stored.name != name {
        return Err(Error::ForeignDataDir { owner: stored.name, name: name.to_owned() });
    }
    let recorded = &stored.format.settings;
    if let Some(conflict) = settings.clone().with_regions_of(recorded).conflict(recorded) {
        return Err(Error::SettingChanged(conflict.describe("in the configuration", "in the data directory")));
    }
    if let Some(shard) = legacy::unstored_shard(engine, &stored.format, map)? {
        return Err(Error::SettingChanged(format!(
            "the data directory lacks shard {shard}, which exists with {} regions in cluster.regions and \
             cluster.shards_per_region = {}",
            map.regions.len(),
            map.initial_per_region
        )));
    }
    match legacy::unconfigured_shard(engine, &stored.format, map)? {
        Some(shard) => Err(Error::SettingChanged(format!(
            "the data directory holds shard {shard}, which does not exist with {} regions in cluster.regions and \
             cluster.shards_per_region = {}",
            map.regions.len(),
            map.initial_per_region
        ))),
        None => Ok(()),
    }
}

/// Lists what would keep a node with these settings and keys unready, judged by its own copy of the metadata shard.
/// That copy may be out of date.
pub fn stored_differences(
    engine: &dyn Engine,
    settings: &Settings,
    map: &ShardMap,
    vault: Arc<dyn Vault>,
) -> Result<Vec<String>, Error> {
    let mut found = Vec::new();
    if let Some(Record::Registry(registry)) = stored_record(engine, map, &Key::Registry)? {
        let settings = settings.clone().with_regions_of(&registry.settings);
        let differences = settings.differences(&registry.settings);
        found.extend(differences.map(|difference| difference.describe("in the configuration", "in the cluster")));
    }
    found.extend(stored_keyring(engine, map, vault)?.and_then(|keyring| keyring.undecryptable_reason()));
    Ok(found)
}

/// The result of comparing this node's settings with the node registry.
#[derive(Default)]
pub(crate) struct SettingsCheck(Mutex<Agreement>);

#[derive(Clone, Default, PartialEq, Eq)]
enum Agreement {
    /// The node has not seen an up-to-date registry yet.
    #[default]
    Unknown,
    /// The registry has no settings to compare with.
    Unrecorded,
    Agrees,
    /// The node has differed since it started, and serves no devices.
    Refused(String),
    /// An operator changed a setting while the node ran. It keeps serving, so that nodes can restart one at a time.
    NeedsRestart(String),
}

impl SettingsCheck {
    pub(crate) fn unready_reason(&self) -> Option<String> {
        match &*self.0.lock() {
            Agreement::Unknown => Some("this node has not yet compared its settings with the cluster's".to_owned()),
            Agreement::Refused(reason) => Some(reason.clone()),
            Agreement::Unrecorded | Agreement::Agrees | Agreement::NeedsRestart(_) => None,
        }
    }

    /// Like [`Self::unready_reason`], but until the node has seen an up-to-date registry, judges by the `stored` one.
    pub(crate) fn provisional_reason(&self, own: &Settings, stored: &Settings) -> Option<String> {
        if *self.0.lock() != Agreement::Unknown {
            return self.unready_reason();
        }
        let difference = own.differences(stored).next()?;
        Some(difference.describe("on this node", "in the cluster, as far as this node knows"))
    }

    pub(crate) fn is_refused(&self) -> bool {
        matches!(*self.0.lock(), Agreement::Refused(_))
    }

    fn update(&self, own: &Settings, recorded: &Settings) {
        let mut agreement = self.0.lock();
        let next = match own.differences(recorded).next() {
            None if recorded.0.is_empty() => Agreement::Unrecorded,
            None => Agreement::Agrees,
            Some(difference) => {
                let text = difference.describe("on this node", "in the cluster");
                match *agreement {
                    Agreement::Agrees | Agreement::NeedsRestart(_) => Agreement::NeedsRestart(text),
                    _ if CHANGEABLE.contains(&difference.key) => Agreement::Refused(format!(
                        "{text}; correct the configuration, or change the cluster's with `kindred ctl setting set`"
                    )),
                    _ => Agreement::Refused(format!("{text}; correct the configuration")),
                }
            }
        };
        match &next {
            _ if next == *agreement => {}
            Agreement::Refused(reason) => tracing::error!(reason, "this node's settings differ from the cluster's"),
            Agreement::NeedsRestart(change) => tracing::warn!(change, "restart this node with the new setting"),
            _ => {}
        }
        *agreement = next;
    }
}

/// Copies the cluster version between the registry and the data directory, and compares the settings.
pub(crate) struct SettingsSync {
    pub(crate) log_writer: LogWriter,
    pub(crate) identity: Arc<Identity>,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) router: Arc<Router>,
    pub(crate) settings_check: Arc<SettingsCheck>,
    pub(crate) reports: Arc<Reports>,
}

impl SettingsSync {
    /// Follows the node registry until aborted.
    pub(crate) async fn run(self) {
        loop {
            let is_current = self.registry.load_local();
            let registry = self.registry.latest();
            let own = self.identity.recorded_version();
            let format = DataFormat { version: registry.cluster_version, settings: registry.settings.of_data_dir() };
            if self.identity.is_behind(&format) {
                self.reports.adopt_regions(&format.settings);
                self.record_version(format).await;
            } else if registry.cluster_version < own && is_current {
                self.publish_version(own).await;
            }
            // A stale registry could hold an earlier value.
            if is_current && registry.cluster_version >= own {
                self.settings_check.update(&self.reports.settings(), &registry.settings);
            }
            let is_known = *self.settings_check.0.lock() != Agreement::Unknown;
            mutant!(crate::mutants::panic_on_stale_registry(is_known, is_current));
            sleep(if is_known { POLL_INTERVAL } else { STARTUP_POLL_INTERVAL }).await;
        }
    }

    async fn record_version(&self, format: DataFormat) {
        if let Err(error) = self.identity.raise_format(&self.log_writer, format).await {
            tracing::error!(%error, "cannot record the cluster version");
        }
    }

    /// Writes the data directory's version to a registry that lacks it: that of a new or a migrated cluster, or one
    /// that a disaster recovery has set back. A failed attempt is repeated at the next poll.
    async fn publish_version(&self, version: ClusterVersion) {
        let Some(metadata) = self.shard_map.latest().metadata_shard() else { return };
        let mut settings = self.identity.recorded_settings();
        settings.0.extend(self.reports.settings().recorded().0);
        let step = RegistryStep::Finalize { version, settings };
        let _ = timeout(STEP_TIMEOUT, self.router.submit(metadata, internal_submission(Command::Registry(step)))).await;
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::cluster::settings::ISSUER;
    use kindred_core::id::ShardId;
    use kindred_store::engine::Durability;
    use kindred_store::keys::MetaKey;
    use kindred_store::simulated::SimEngine;

    use super::*;
    use crate::identity::ClusterIdentity;
    use crate::state::meta::put_meta;

    fn map(regions: &[&str], shards: u32) -> ShardMap {
        ShardMap::initial(&regions.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>(), shards)
    }

    /// Checks `configured` against a data directory that has this cluster version and two regions of two shards.
    fn check(version: u32, configured: &ShardMap) -> Result<(), String> {
        let engine = SimEngine::new();
        let stored = map(&["eu", "us"], 2);
        let identity = StoredIdentity {
            format: DataFormat {
                version: ClusterVersion(version),
                settings: if version == 1 { Settings::default() } else { Settings::of_map(&stored) },
            },
            node_id: 1,
            name: "a".into(),
            cluster_identity: ClusterIdentity { cluster: None, bootstrapping: false },
            incarnations: Default::default(),
        };
        let shards = stored.hosted().into_iter().map(|(shard, _)| shard).chain([ShardId(10_000)]);
        let batch = shards.map(|shard| put_meta(shard, MetaKey::Replica, &1_u64)).chain([identity.to_write()]);
        engine.commit(batch.collect(), Durability::Synced).unwrap();
        check_data_dir(engine.as_ref(), "a", &Settings::of_map(configured), configured, ClusterVersion::LATEST)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn data_directory_refuses_other_settings_and_older_binaries() {
        let latest = ClusterVersion::LATEST.0;
        let same = map(&["eu", "us"], 2);
        assert_eq!((check(1, &same), check(latest, &same)), (Ok(()), Ok(())));
        assert_eq!([map(&["eu"], 2), map(&["eu", "us", "ap"], 2)].map(|map| check(latest, &map)), [Ok(()), Ok(())]);
        for (version, configured, expected) in [
            (latest + 1, same, "too old for the data directory"),
            (
                latest,
                map(&["us", "eu"], 2),
                "cluster.regions is `us, eu` in the configuration but `eu, us` in the data",
            ),
            (latest, map(&["eu", "us"], 3), "cluster.shards_per_region is `3` in the configuration but `2`"),
            (1, map(&["eu", "us"], 1), "holds shard 101"),
            (1, map(&["eu"], 2), "holds shard 200"),
        ] {
            let error = check(version, &configured).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn node_that_once_agreed_stays_ready_when_a_setting_changes() {
        let check = SettingsCheck::default();
        let [old, new] = ["a", "b"].map(|v| Settings::default().with(ISSUER, v));
        assert!(check.unready_reason().is_some());
        assert_eq!(check.provisional_reason(&old, &old), None);
        assert!(check.provisional_reason(&old, &new).unwrap().starts_with("tokens.issuer is `a`"));
        check.update(&old, &Settings::default());
        assert_eq!(check.unready_reason(), None);
        check.update(&old, &new);
        assert!(
            check.unready_reason().unwrap().starts_with("tokens.issuer is `a` on this node but `b` in the cluster")
        );
        for recorded in [&old, &new] {
            check.update(&old, recorded);
            assert_eq!(check.unready_reason(), None);
        }
    }
}
