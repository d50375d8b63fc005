//! Operator RPCs for the cluster's status, its version and the settings that its nodes share.

use std::collections::BTreeSet;
use std::sync::Arc;

use kindred_core::cluster::registry::{NodeState, Registry, RegistryStep};
use kindred_core::cluster::renewal::RenewalInterval;
use kindred_core::cluster::settings;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::mutant;
use kindred_core::state_machine::command::Command;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::shards::{LocalView, NodeInfo};
use kindred_wire::status::Failure;
use kindred_wire::token::{ISSUER_BYTES_MAX, is_valid_issuer};

use super::backups::archive_standing;
use super::topology::Topology;
use crate::request::reply::invalid;
use crate::request::submission::cluster_submission;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

pub(super) struct Upgrades {
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
    topology: Topology,
}

impl Upgrades {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), metadata: shared.metadata.clone(), topology: Topology::new(shared) }
    }

    pub(super) async fn cluster_status(&self) -> Result<pb::GetClusterStatusReply, Failure> {
        let current = futures::future::try_join(self.metadata.registry(), self.metadata.map()).await.ok();
        let view = self.router.shards().local_view();
        let is_stale = current.is_none();
        let (registry, map) = current.unwrap_or_else(|| (Registry::clone(&view.registry), self.router.shards().map()));
        let is_pending = registry.cluster_version < ClusterVersion::LATEST;
        Ok(pb::GetClusterStatusReply {
            topology: Some(self.topology.describe(&registry, &map, &view.members).await),
            is_stale,
            cluster_version: registry.cluster_version.0,
            target_version: ClusterVersion::LATEST.0,
            blockers: if is_pending { check_members(&registry, &view).err().unwrap_or_default() } else { Vec::new() },
            nodes: view.nodes.iter().map(node_to_proto).collect(),
            settings: listed_settings(&registry).0,
            archive: registry.archive.as_ref().map(|archive| archive_standing(archive, &view)),
        })
    }

    /// Raises the cluster version to the latest that this build supports, and returns it.
    pub(super) async fn finalize(&self) -> Result<ClusterVersion, Failure> {
        let registry = self.metadata.registry().await?;
        let version = ClusterVersion::LATEST;
        if registry.cluster_version >= version {
            return Ok(registry.cluster_version);
        }
        let view = self.router.shards().local_view();
        let checked = check_members(&registry, &view);
        let settings = checked.map_err(|blockers| invalid("cluster_version").with("why", blockers.join("; ")))?;
        let command = Command::Registry(RegistryStep::Finalize { version, settings });
        let submission = cluster_submission(command);
        let committed = self.router.submit(self.metadata.shard()?, submission).await?;
        committed.reply.map(|_| version).map_err(|rejection| Failure::from(&rejection))
    }

    pub(super) async fn set_setting(
        &self,
        operator: &str,
        pb::SetClusterSettingRequest { key, value }: pb::SetClusterSettingRequest,
    ) -> Result<(), Failure> {
        check_setting(&key, &value)?;
        let command = Command::Registry(RegistryStep::SetSetting { key, value });
        self.metadata.submit(operator, command).await
    }
}

/// The recorded settings, with the defaults of those that can be set.
fn listed_settings(registry: &Registry) -> Settings {
    let mut listed = registry.settings.clone();
    listed.0.remove(settings::RENEWAL_INTERVAL_CHANGED);
    listed.0.entry(settings::UNSCANNED_TICKETS.into()).or_insert_with(|| settings::IN_LOG.into());
    listed.with(settings::RENEWAL_INTERVAL, RenewalInterval::of(&registry.settings))
}

fn check_setting(key: &str, value: &str) -> Result<(), Failure> {
    let (field, why) = match key {
        settings::ISSUER if value.is_empty() || is_valid_issuer(value) => return Ok(()),
        settings::STATUS_LISTS if ["true", "false"].contains(&value) => return Ok(()),
        settings::RENEWAL_INTERVAL if RenewalInterval::parse(value).is_some() => return Ok(()),
        settings::UNSCANNED_TICKETS if [settings::IN_MEMORY, settings::IN_LOG].contains(&value) => return Ok(()),
        settings::UNSCANNED_TICKETS => ("value", "use memory or log".to_owned()),
        settings::RENEWAL_INTERVAL => {
            let range = format!("from {} to {}", RenewalInterval::MIN, RenewalInterval::MAX);
            ("value", format!("use a whole number with the unit s, m or h, {range}"))
        }
        settings::ISSUER => {
            ("value", format!("use https:// and a lowercase host without a path, at most {ISSUER_BYTES_MAX} bytes"))
        }
        settings::STATUS_LISTS => ("value", "use true or false".to_owned()),
        _ => ("key", format!("only these can change: {}", settings::SETTABLE.join(", "))),
    };
    Err(invalid(field).with("why", why))
}

/// Returns the settings to record if every member is ready for the latest cluster version, or else why one is not.
fn check_members(registry: &Registry, view: &LocalView) -> Result<Settings, Vec<String>> {
    let registered = registry.nodes.iter().filter(|(_, record)| record.state != NodeState::Gone).map(|(name, _)| name);
    // A node can host replicas before it is registered.
    let members: BTreeSet<_> = registered.chain(view.members.values().flatten().map(|member| &member.node)).collect();
    let mut blockers = Vec::new();
    let mut agreed = None;
    for name in members {
        mutant! { if crate::mutants::ignores_old_build(view.nodes.get(name)) { continue } }
        match view.nodes.get(name) {
            None => blockers.push(format!("node {name} is unreachable; start or decommission it")),
            Some(node) if node.build.supports < ClusterVersion::LATEST => {
                blockers.push(format!("node {name} supports only cluster version {}; upgrade it", node.build.supports));
            }
            Some(node) if node.has_wrong_keys => blockers.push(format!(
                "node {name} cannot decrypt the region keys; check its key file and the order of cluster.regions"
            )),
            Some(node) => {
                let (first, settings) = agreed.get_or_insert_with(|| (name, node.settings.recorded()));
                let here = format!("on node {name}");
                let there = format!("on node {first}");
                blockers.extend(node.settings.differences(settings).map(|found| found.describe(&here, &there)));
            }
        }
    }
    match agreed {
        Some((_, settings)) if blockers.is_empty() => Ok(settings),
        _ => Err(blockers),
    }
}

fn node_to_proto((name, node): (&String, &NodeInfo)) -> pb::NodeDetails {
    pb::NodeDetails {
        name: name.clone(),
        version: node.build.version.clone(),
        commit: node.build.commit.clone(),
        supported_version: node.build.supports.0,
        cluster_version: node.cluster_version.0,
        is_short_of_disk: node.is_short_of_disk,
        is_crash_looping: node.is_crash_looping,
        settings: node.settings.0.clone(),
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::cluster::registry::{Node, Site};
    use kindred_core::cluster::version::Build;
    use kindred_core::id::RegionIndex;

    use super::*;

    /// Checks a registry of the nodes a, b and c against the connected nodes, each with its build and issuer.
    fn check(connected: &[(&str, Build, &str)]) -> Result<Settings, Vec<String>> {
        let node = Node { id: 1, address: "host:1".into(), site: Site { region: RegionIndex(0), zone: String::new() } };
        let announce = |name: &str| RegistryStep::Announce { name: name.into(), node: node.clone() };
        let registry =
            ["a", "b", "c"].iter().fold(Registry::default(), |all, name| all.after(&announce(name)).unwrap());
        let nodes = connected.iter().cloned().map(|(name, build, issuer)| {
            let settings = Settings::default().with(settings::ISSUER, issuer).with("raft.heartbeat_ms", name);
            (
                name.into(),
                NodeInfo {
                    build,
                    cluster_version: ClusterVersion::PREVIOUS,
                    settings,
                    is_short_of_disk: false,
                    is_crash_looping: false,
                    archive: Default::default(),
                    has_wrong_keys: issuer == "wrong keys",
                },
            )
        });
        check_members(&registry, &LocalView { nodes: nodes.collect(), ..LocalView::default() })
    }

    #[test]
    fn every_member_must_be_reachable_upgraded_and_alike() {
        let new = || Build::current("");
        let ready = check(&[("a", new(), "x"), ("b", new(), "x"), ("c", new(), "x")]);
        assert_eq!(ready, Ok(Settings::default().with(settings::ISSUER, "x")));
        assert_eq!(
            check(&[("a", new(), "x"), ("b", Build { supports: ClusterVersion::PREVIOUS, ..new() }, "x")]).unwrap_err(),
            ["node b supports only cluster version 4; upgrade it", "node c is unreachable; start or decommission it"]
        );
        assert_eq!(
            check(&[("a", new(), "x"), ("b", new(), "y"), ("c", new(), "x")]).unwrap_err(),
            ["tokens.issuer is `y` on node b but `x` on node a"]
        );
        let blockers = check(&[("a", new(), "x"), ("b", new(), "x"), ("c", new(), "wrong keys")]).unwrap_err();
        assert!(blockers[0].starts_with("node c cannot decrypt"), "{blockers:?}");
    }
}
