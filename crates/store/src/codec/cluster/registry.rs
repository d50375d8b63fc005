//! The node registry and placement policies.

use std::collections::BTreeMap;

use kindred_core::cluster::assignment::{Assignment, ReplicaPolicy};
use kindred_core::cluster::registry::{
    DesiredState, Node, NodeRecord, NodeState, Policy, Registry, RegistryStep, Site, Survival,
};
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::trust::Trust;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::linking::Linking;

use crate::codec::{Codec, Decoded, Malformed};
use crate::proto as pb;

oneof_codec! {
    RegistryStep = registry_step::Step in RegistryStep(step), "variant of a registry step" {
        Announce { name, node: Node { id, address, site: Site { region, zone } } } = ClusterNode,
        SetState { name, desired } = SetNodeState,
        FinishDecommission { name, id } = FinishDecommission,
        Policy { region, policy: Policy { survives, voters } } = RegionPolicy,
        Place { shard, voters } = PlacedShard,
        Finalize { version: cluster_version, settings: Settings(settings) } = ClusterFormat,
        SetSetting { key, value } = Setting,
        Linking(step),
        Assign { version, changes } = AssignmentChanges,
        ReplicaPolicy { region, policy: ReplicaPolicy { learners, is_confined } } = ReplicaPolicy,
        PinLeader { shard, node } = PinnedLeader,
        Trust(step),
        Archive(step),
    }
}

struct_codec! {
    (String, Node) = ClusterNode(name, Node { id, address, site: Site { region, zone } })
    (ShardId, Assignment) = ShardAssignment(shard, Assignment { voters, learners, leader, is_leader_pinned, joining })
    (ClusterVersion, Settings) = ClusterFormat(cluster_version, Settings(settings))
}

map_codec! {
    BTreeMap<RegionIndex, Policy> = RegionPolicy(region, Policy { survives, voters })
    BTreeMap<RegionIndex, ReplicaPolicy> = ReplicaPolicy(region, ReplicaPolicy { learners, is_confined })
    BTreeMap<ShardId, Vec<String>> = PlacedShard(shard, voters)
    BTreeMap<ShardId, Assignment> =
        ShardAssignment(shard, Assignment { voters, learners, leader, is_leader_pinned, joining })
    BTreeMap<String, String> = Setting(key, value)
}

enum_codec! { NodeState = NodeState, "state of a node" { Active, Draining, Leaving, Gone } }
enum_codec! { DesiredState = DesiredState, "desired state of a node" { Active, Drain, Decommission } }
enum_codec! { Survival = Survival, "failure domain of a region policy" { Region, Zone } }

// The initial version is stored as the absence of a version.
value_codec!(ClusterVersion = u32, |version| version.0, |version, _| {
    Some(Self(version)).filter(|version| *version > Self::INITIAL).ok_or(Malformed("cluster version"))
});

// A change without voters deletes the assignment.
value_codec!(
    (ShardId, Option<Assignment>) = pb::ShardAssignment,
    |change| (change.0, change.1.clone().unwrap_or_default()).to_proto(),
    |change, what| {
        let (shard, nodes): (ShardId, Assignment) = Codec::from_proto(change, what)?;
        Ok((shard, (!nodes.voters.is_empty()).then_some(nodes)))
    }
);

impl Codec<Vec<pb::RegisteredNode>> for BTreeMap<String, NodeRecord> {
    fn to_proto(&self) -> Vec<pb::RegisteredNode> {
        let registered = |(name, NodeRecord { node, state, former }): (&String, &NodeRecord)| {
            let Node { id, address, site: Site { region, zone } } = node;
            let node = to_message!(ClusterNode, name, id, address, region, zone);
            to_message!(RegisteredNode { node: Some(node) }, state, former)
        };
        self.iter().map(registered).collect()
    }

    fn from_proto(all: Vec<pb::RegisteredNode>, _: &'static str) -> Decoded<Self> {
        let registered = |record: pb::RegisteredNode| {
            let (name, node): (String, Node) = Codec::from_proto(record.node, "node of the registry")?;
            Ok((name, from_message!(RegisteredNode, record, NodeRecord { node, state, former }, state, former)))
        };
        all.into_iter().map(registered).collect()
    }
}

// The format, the linking state and the trust state are absent while they are those of cluster version 1.
impl Codec<pb::Registry> for Registry {
    fn to_proto(&self) -> pb::Registry {
        let Self {
            version,
            nodes,
            policies,
            placed,
            cluster_version,
            settings,
            linking,
            assignments,
            replica_policies,
            trust,
            archive,
        } = self;
        let Settings(settings) = settings;
        let format = crate::legacy::records_format(*cluster_version)
            .then(|| to_message!(ClusterFormat, cluster_version, settings));
        let linking = (*linking != Linking::default()).then(|| linking.to_proto());
        let trust = (*trust != Trust::default()).then(|| trust.to_proto());
        to_message!(
            Registry { format, linking, trust },
            version,
            nodes,
            policies,
            placed,
            assignments,
            replica_policies,
            archive
        )
    }

    fn from_proto(registry: pb::Registry, what: &'static str) -> Decoded<Self> {
        let (cluster_version, settings) = Option::from_proto(registry.format, what)?.unwrap_or_default();
        Ok(Self {
            version: registry.version,
            cluster_version,
            settings,
            linking: Option::from_proto(registry.linking, what)?.unwrap_or_default(),
            nodes: Codec::from_proto(registry.nodes, what)?,
            policies: Codec::from_proto(registry.policies, what)?,
            placed: Codec::from_proto(registry.placed, what)?,
            assignments: Codec::from_proto(registry.assignments, what)?,
            replica_policies: Codec::from_proto(registry.replica_policies, what)?,
            trust: Option::from_proto(registry.trust, what)?.unwrap_or_default(),
            archive: Codec::from_proto(registry.archive, what)?,
        })
    }
}
