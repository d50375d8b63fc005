//! Migrates a data directory below the previous cluster version, before the node opens any replica.
//!
//! A migrated node writes entries that older binaries would apply differently, and a leader of release 0.3.0 or 0.4.0
//! starts to write such entries as soon as a peer reports a higher version. The migration therefore also changes the
//! tag of the data directory's incarnation. Every release refuses a peer with another tag, before it looks at the
//! peer's version. To Raft this is a partition, which nodes cross in one direction as they migrate.
//!
//! Safety thus does not depend on finding every running node. The node asks its peers only so that an operator who
//! tries a rolling upgrade can still go back.
//!
//! **Invariant:** the migration is one synced write, and a migrated node exchanges no entry, vote or snapshot with a
//! node whose cluster is below the previous version (I25).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::state::{Key, Record};
use kindred_store::engine::{Durability, Engine};
use kindred_wire::net::Net;
use kindred_wire::shards::NodeInfo;
use kindred_wire::token::signing::Vault;

use super::{format_of, raised, records_regions};
use crate::error::Error;
use crate::identity::hello::Hello;
use crate::identity::incarnation::{Incarnation, Incarnations};
use crate::identity::{DataFormat, StoredIdentity};
use crate::replica::keyring::stored_keyring;
use crate::state::stored::stored_record;
use crate::transport::inquiry::inquire;
use crate::transport::reports::is_in_window;

/// The high half of every tag that was migrated to cluster version 4. All nodes must arrive at the same tag, also one
/// that has learnt the migrated tag from a peer.
const MIGRATED: u32 = u32::from_be_bytes(*b"mig4");

fn migrated(incarnation: Incarnation) -> Incarnation {
    Incarnation { tag: u64::from(MIGRATED) << 32 | incarnation.tag & u64::from(u32::MAX), ..incarnation }
}

/// Whether two data directories hold one history, of which one may have been migrated.
pub(crate) fn is_same_incarnation(one: Incarnation, other: Incarnation) -> bool {
    migrated(one) == migrated(other)
}

/// Whether a peer proves that this node has changed its tag needlessly, and must take it back. That happens if the
/// cluster had reached the previous version, but the node had not heard so and found no peer to ask.
pub(crate) fn must_restore_tag(own: &Hello, peer: &Hello, info: &NodeInfo) -> bool {
    let original = peer.incarnations.own;
    own.cluster == peer.cluster
        && !own.incarnations.is_fenced()
        && own.incarnations.own != original
        && own.incarnations.own == migrated(original)
        && is_in_window(info)
}

fn is_outdated(stored: &StoredIdentity) -> bool {
    (ClusterVersion::INITIAL..ClusterVersion::PREVIOUS).contains(&stored.format.version)
}

/// The cluster version of a data directory that a node would migrate when it starts.
pub fn version_to_migrate(engine: &dyn Engine) -> Result<Option<ClusterVersion>, Error> {
    let stored = StoredIdentity::read(engine)?.filter(|stored| stored.cluster_identity.cluster.is_some());
    Ok(stored.filter(is_outdated).map(|stored| stored.format.version))
}

/// A data directory, with the configuration of its node.
pub(crate) struct Migration<'a> {
    pub(crate) engine: &'a dyn Engine,
    pub(crate) settings: &'a Settings,
    pub(crate) map: &'a ShardMap,
    pub(crate) vault: &'a Arc<dyn Vault>,
    pub(crate) net: &'a Arc<dyn Net>,
    pub(crate) seed_peers: &'a BTreeMap<String, String>,
}

impl Migration<'_> {
    /// Writes nothing if the data directory is recent enough, or after an error.
    pub(crate) async fn run(&self) -> Result<(), Error> {
        let Some(mut stored) = StoredIdentity::read(self.engine)?.filter(is_outdated) else { return Ok(()) };
        let from = stored.format.version;
        let registry = match stored_record(self.engine, self.map, &Key::Registry)? {
            Some(Record::Registry(registry)) => registry,
            _ => Registry::default(),
        };
        let format = self.format(&stored, &registry)?;
        if stored.cluster_identity.cluster.is_some() && !self.is_finalized(&stored, &registry).await? {
            let Incarnations { own, latest } = stored.incarnations;
            stored.incarnations = Incarnations { own: migrated(own), latest: migrated(latest) };
        }
        self.engine.commit(vec![StoredIdentity { format, ..stored }.to_write()], Durability::Synced)?;
        tracing::warn!(
            from_cluster_version = from.0,
            "migrated the data directory; earlier binaries cannot use it now"
        );
        Ok(())
    }

    /// Whether the cluster has reached the previous version, and only this data directory has yet to record that.
    /// Fails if nodes still serve an older version.
    async fn is_finalized(&self, stored: &StoredIdentity, registry: &Registry) -> Result<bool, Error> {
        if registry.cluster_version >= ClusterVersion::PREVIOUS {
            return Ok(true);
        }
        let running = self.unmigrated_peers(stored, registry).await;
        if running.is_empty() || running.values().any(is_in_window) {
            return Ok(!running.is_empty());
        }
        let running = running.into_keys().collect::<Vec<_>>().join(", ");
        Err(Error::MigrationBlocked { stored: stored.format.version, running })
    }

    /// The nodes that answer, and have this data directory's cluster and incarnation.
    async fn unmigrated_peers(&self, stored: &StoredIdentity, registry: &Registry) -> BTreeMap<String, NodeInfo> {
        let registered = registry.nodes.iter().map(|(name, record)| (name, &record.node.address));
        let peers: BTreeSet<_> = registered.chain(self.seed_peers).filter(|(name, _)| **name != stored.name).collect();
        let answers = join_all(peers.into_iter().map(|(peer, address)| inquire(self.net, &stored.name, peer, address)));
        let answers = answers.await.into_iter().flatten().filter(|(hello, _)| {
            hello.cluster == stored.cluster_identity.cluster && hello.incarnations.own == stored.incarnations.own
        });
        answers.map(|(hello, report)| (hello.name, report.info)).collect()
    }

    fn format(&self, stored: &StoredIdentity, registry: &Registry) -> Result<DataFormat, Error> {
        if records_regions(stored.format.version) {
            return Ok(raised(stored.format.clone(), self.settings));
        }
        if records_regions(registry.cluster_version) {
            return Ok(raised(format_of(registry), self.settings));
        }
        // The configured regions are about to be recorded for good, and only the region keys show a wrong order.
        match stored_keyring(self.engine, self.map, self.vault.clone())?.map(|keyring| keyring.undecryptable_reason()) {
            Some(Some(reason)) => Err(Error::MigrationRefused(reason)),
            Some(None) => Ok(raised(stored.format.clone(), self.settings)),
            // The node has received nothing yet, so it learns the settings as an empty one does.
            None => Ok(DataFormat::default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::cluster::version::Build;
    use kindred_core::crypto::region_keys::Purpose;
    use kindred_core::id::{ClusterId, RegionKeyId};
    use kindred_store::simulated::SimEngine;
    use kindred_wire::net::Tcp;
    use kindred_wire::token::signing::Secret;

    use super::*;
    use crate::identity::hello::FORMAT;
    use crate::identity::{ClusterIdentity, UNRECORDED};

    struct NoKeys;

    impl Vault for NoKeys {
        fn has_region(&self, _: &str) -> bool {
            false
        }
        fn generate(&self, _: Purpose, _: &str) -> Option<(RegionKeyId, Vec<u8>)> {
            None
        }
        fn decrypt(&self, _: Purpose, _: &str, _: &RegionKeyId, _: &[u8]) -> Option<Secret> {
            None
        }
    }

    /// Starts twice on a data directory without peers. Returns its version, and whether its incarnation has changed.
    async fn migrate(version: ClusterVersion, cluster: Option<ClusterId>) -> (ClusterVersion, bool) {
        let engine = SimEngine::new();
        let map = ShardMap::initial(&["eu".to_owned()], 1);
        let settings = Settings::of_map(&map);
        let before = StoredIdentity {
            format: DataFormat { version, settings: settings.clone() },
            node_id: 1,
            name: "a".into(),
            cluster_identity: ClusterIdentity { cluster, bootstrapping: false },
            incarnations: Incarnations::new(Incarnation { number: 2, tag: 7 }),
        };
        engine.commit(vec![before.to_write()], Durability::Synced).unwrap();
        let vault: Arc<dyn Vault> = Arc::new(NoKeys);
        let net: Arc<dyn Net> = Arc::new(Tcp);
        let seed_peers = &BTreeMap::new();
        let migration =
            Migration { engine: &*engine, settings: &settings, map: &map, vault: &vault, net: &net, seed_peers };
        migration.run().await.unwrap();
        migration.run().await.unwrap();
        let after = StoredIdentity::read(&*engine).unwrap().unwrap();
        assert!(is_same_incarnation(before.incarnations.own, after.incarnations.own));
        assert_eq!(after.incarnations.own, after.incarnations.latest);
        (after.format.version, after.incarnations != before.incarnations)
    }

    #[test]
    fn a_tag_changes_only_once() {
        let once = migrated(Incarnation { number: 2, tag: u64::MAX });
        assert_eq!(migrated(once), once);
    }

    #[test]
    fn only_a_peer_at_the_previous_version_restores_the_tag() {
        let hello = |own| Hello {
            format: FORMAT,
            cluster: Some(ClusterId([1; 16])),
            node_id: 1,
            name: "a".into(),
            incarnations: Incarnations::new(own),
        };
        let at = |version| NodeInfo {
            build: Build { supports: ClusterVersion::PREVIOUS, ..Build::current("") },
            cluster_version: ClusterVersion(version),
            settings: Settings::default(),
            is_short_of_disk: false,
            has_wrong_keys: false,
            is_crash_looping: false,
            archive: Default::default(),
        };
        let original = hello(Incarnation { number: 2, tag: 7 });
        let changed = hello(migrated(original.incarnations.own));
        assert!(must_restore_tag(&changed, &original, &at(4)));
        assert!(!must_restore_tag(&changed, &original, &at(3)));
        assert!(!must_restore_tag(&original, &changed, &at(4)));
        assert!(!must_restore_tag(&changed, &hello(Incarnation { number: 2, tag: 8 }), &at(4)));
    }

    #[tokio::test]
    async fn only_old_data_of_a_cluster_gets_another_tag() {
        let cluster = Some(ClusterId([1; 16]));
        for version in [2, 3] {
            assert_eq!(migrate(ClusterVersion(version), cluster).await, (ClusterVersion::PREVIOUS, true));
        }
        // This node stopped before it had received the region keys.
        assert_eq!(migrate(ClusterVersion::INITIAL, cluster).await, (UNRECORDED, true));
        assert_eq!(migrate(ClusterVersion::INITIAL, None).await, (UNRECORDED, false));
        // The first is that of a node of this release that was killed while it joined.
        for version in [UNRECORDED, ClusterVersion::PREVIOUS, ClusterVersion::LATEST] {
            assert_eq!(migrate(version, cluster).await, (version, false));
        }
    }
}
