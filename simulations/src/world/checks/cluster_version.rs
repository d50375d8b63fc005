//! No log, node registry or data directory has a cluster version that a member does not support, and the version never
//! falls (I25). A log entry also has no format of a version that the cluster has not reached.
//!
//! The version of a log entry comes from the storage schema of the last release, not from what its commands claim.

use std::collections::BTreeMap;

use bytes::Bytes;
use kindred_core::cluster::registry::{NodeState, Registry, RegistryStep};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::state::{Key, Record, View as _};
use kindred_core::state_machine::command::Command;
use kindred_store::codec;
use kindred_store::state::StateView;

use crate::world::World;
use crate::world::final_state::position;

/// The highest cluster versions among the recorded log entries.
#[derive(Clone, Copy, Default)]
pub struct LoggedVersions {
    /// The latest version, once the last release cannot read one of them.
    format: ClusterVersion,
    /// The version that a Finalize step sets.
    finalized: ClusterVersion,
}

impl LoggedVersions {
    pub fn note(&mut self, entry: &Bytes) {
        if self.format < ClusterVersion::LATEST && !kindred_schemas::is_read_by_last_release(entry) {
            self.format = ClusterVersion::LATEST;
        }
        if self.finalized >= ClusterVersion::LATEST {
            return;
        }
        for invocation in codec::decode_entry(entry).map(|entry| entry.commands).unwrap_or_default() {
            if let Command::Registry(RegistryStep::Finalize { version, .. }) = invocation.command {
                self.finalized = self.finalized.max(version);
            }
        }
    }
}

#[derive(Default)]
pub struct Versions {
    /// The highest version that any data directory or registry has had.
    highest_stored: ClusterVersion,
    /// The version of each node's data directory.
    stored: BTreeMap<usize, ClusterVersion>,
    /// For each version, the lowest applied index at which a registry had it.
    reached_at: BTreeMap<ClusterVersion, u64>,
    /// The most recent registry.
    registry: Registry,
}

impl Versions {
    pub fn on_new_disk(&mut self, node: usize) {
        self.stored.remove(&node);
    }

    /// A disaster recovery may set the registry back.
    pub fn on_recovery(&mut self) {
        (self.reached_at, self.registry) = Default::default();
    }
}

impl World {
    pub(super) fn check_cluster_version(&mut self) {
        self.judges("cluster_version", false);
        self.check_log_format();
        let (version, place) = self.highest_version();
        for node in self.members() {
            let name = self.setup.name(node);
            let supported = self.nodes[node].build().supports;
            let has_left = self.checks.versions.registry.nodes.get(&name).is_some_and(|it| it.state == NodeState::Gone);
            if supported < version && !has_left {
                let text = format!("{place} has cluster version {version}, but {name} supports only {supported}");
                self.report("cluster_version", text);
            }
        }
    }

    fn check_log_format(&mut self) {
        let Versions { highest_stored, stored, registry, .. } = &mut self.checks.versions;
        *highest_stored = stored.values().copied().fold(registry.cluster_version.max(*highest_stored), Ord::max);
        let LoggedVersions { format, finalized } = self.observer.logged_versions();
        let reached = finalized.max(*highest_stored);
        // The version of a data directory is read only while its node runs.
        if format > reached && self.members().into_iter().all(|node| self.replicas(node).is_some()) {
            let text = format!("a log entry needs cluster version {format}, but the cluster is at version {reached}");
            self.report("cluster_version", text);
        }
    }

    /// The most recent registry on any disk, as of the last poll.
    pub(in crate::world) fn registry(&self) -> &Registry {
        &self.checks.versions.registry
    }

    pub(super) fn read_all_versions(&mut self) {
        self.members().into_iter().for_each(|node| self.read_versions(node));
    }

    /// Whether the data directory of every member has the current cluster version.
    pub fn is_at_latest_version(&self) -> bool {
        self.members.iter().all(|member| self.checks.versions.stored.get(member) == Some(&ClusterVersion::LATEST))
    }

    /// The highest cluster version seen so far, and where.
    pub(in crate::world) fn highest_version(&self) -> (ClusterVersion, &'static str) {
        let Versions { stored, registry, .. } = &self.checks.versions;
        let stored = stored.values().max().copied().unwrap_or_default();
        let LoggedVersions { format, finalized } = self.observer.logged_versions();
        let logged = (format.max(finalized), "a log entry");
        logged.max((stored, "a data directory")).max((registry.cluster_version, "the node registry"))
    }

    fn read_versions(&mut self, node: usize) {
        if let Some(version) = self.replicas(node).map(|replicas| replicas.identity().cluster_version())
            && let Some(before) = self.checks.versions.stored.insert(node, version).filter(|before| *before > version)
        {
            let text =
                format!("the data directory of {} fell from version {before} to {version}", self.setup.name(node));
            self.report("cluster_version", text);
        }
        let Some((applied, registry)) = self.stored_registry(node) else { return };
        let versions = &mut self.checks.versions;
        let version = registry.cluster_version;
        let first = versions.reached_at.entry(version).or_insert(applied);
        *first = applied.min(*first);
        let has_fallen = versions.reached_at.iter().any(|(other, at)| *other > version && *at <= applied);
        if registry.version > versions.registry.version {
            versions.registry = registry;
        }
        if has_fallen {
            let text =
                format!("the registry on {} fell to version {version} by entry {applied}", self.setup.name(node));
            self.report("cluster_version", text);
        }
    }

    /// The registry on the node's disk, and the applied index of its shard.
    fn stored_registry(&self, node: usize) -> Option<(u64, Registry)> {
        let disk = self.disk(node)?;
        let shard = self.map.metadata_shard()?;
        let (generation, applied) = position(disk.as_ref(), shard)?;
        match StateView::new(disk.as_ref(), shard, generation).get(&Key::Registry).ok()?? {
            Record::Registry(registry) => Some((applied, registry)),
            _ => None,
        }
    }
}
