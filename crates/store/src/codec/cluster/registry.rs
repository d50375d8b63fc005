//! The node registry and placement policies.

use kindred_core::cluster::assignment::{Assignment, ReplicaPolicy};
use kindred_core::cluster::registry::{
    DesiredState, Node, NodeRecord, NodeState, Policy, Registry, RegistryStep, Site, Survival,
};
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::linking::Linking;

use crate::codec::Malformed;
use crate::codec::convert::{enum_codec, region, required};
use crate::proto::storage::v1 as pb;

impl From<&Registry> for pb::Registry {
    fn from(registry: &Registry) -> Self {
        let nodes = registry.nodes.iter().map(|(name, record)| pb::RegisteredNode {
            node: Some(node_to_proto(name, &record.node)),
            state: state_to_proto(record.state).into(),
            former: record.former.clone(),
        });
        let policies = registry.policies.iter().map(|(region, policy)| policy_to_proto(region.0, policy));
        let placed = registry.placed.iter().map(|(shard, voters)| placement_to_proto(*shard, voters));
        Self {
            version: registry.version,
            nodes: nodes.collect(),
            policies: policies.collect(),
            placed: placed.collect(),
            format: (registry.cluster_version > ClusterVersion::INITIAL)
                .then(|| format_to_proto(registry.cluster_version, &registry.settings)),
            linking: (registry.linking != Linking::default()).then(|| (&registry.linking).into()),
            assignments: registry.assignments.iter().map(|(shard, nodes)| assignment_to_proto(*shard, nodes)).collect(),
            replica_policies: registry.replica_policies.iter().map(replica_policy_to_proto).collect(),
        }
    }
}

impl TryFrom<pb::Registry> for Registry {
    type Error = Malformed;
    fn try_from(registry: pb::Registry) -> Result<Self, Malformed> {
        let registered = |record: pb::RegisteredNode| {
            let (name, node) = node_from_proto(required(record.node, "node of the registry")?)?;
            Ok((name, NodeRecord { node, state: state_from_proto(record.state)?, former: record.former }))
        };
        let policy = |policy: pb::RegionPolicy| Ok((region(policy.region)?, policy_from_proto(&policy)?));
        let replica_policies = registry.replica_policies.into_iter().map(replica_policy_from_proto);
        let (cluster_version, settings) = registry.format.map(format_from_proto).transpose()?.unwrap_or_default();
        Ok(Self {
            version: registry.version,
            cluster_version,
            settings,
            linking: registry.linking.map(Linking::try_from).transpose()?.unwrap_or_default(),
            nodes: registry.nodes.into_iter().map(registered).collect::<Result<_, Malformed>>()?,
            policies: registry.policies.into_iter().map(policy).collect::<Result<_, Malformed>>()?,
            placed: registry.placed.into_iter().map(|placed| (ShardId(placed.shard), placed.voters)).collect(),
            assignments: registry.assignments.into_iter().map(assignment_from_proto).collect(),
            replica_policies: replica_policies.collect::<Result<_, _>>()?,
        })
    }
}

impl From<&RegistryStep> for pb::RegistryStep {
    fn from(step: &RegistryStep) -> Self {
        use pb::registry_step::Step;
        let step = match step {
            RegistryStep::Announce { name, node } => Step::Announce(node_to_proto(name, node)),
            RegistryStep::SetState { name, desired } => {
                Step::Wish(pb::NodeWish { node: name.clone(), wish: desired_state_to_proto(*desired).into() })
            }
            RegistryStep::FinishDecommission { name, id } => {
                Step::Close(pb::ClosedNode { node: name.clone(), id: *id })
            }
            RegistryStep::Policy { region, policy } => Step::Policy(policy_to_proto(region.0, policy)),
            RegistryStep::Place { shard, voters } => Step::Place(placement_to_proto(*shard, voters)),
            RegistryStep::Finalize { version, settings } => Step::Finalize(format_to_proto(*version, settings)),
            RegistryStep::SetSetting { key, value } => Step::SetSetting(setting_to_proto((key, value))),
            RegistryStep::Linking(step) => Step::Linking(step.into()),
            RegistryStep::Assign { version, changes } => {
                let changes = changes.iter().map(|(shard, nodes)| (*shard, nodes.clone().unwrap_or_default()));
                let changes = changes.map(|(shard, nodes)| assignment_to_proto(shard, &nodes)).collect();
                Step::Assign(pb::AssignmentChanges { version: *version, changes })
            }
            RegistryStep::ReplicaPolicy { region, policy } => {
                Step::ReplicaPolicy(replica_policy_to_proto((region, policy)))
            }
            RegistryStep::PinLeader { shard, node } => {
                Step::PinLeader(pb::PinnedLeader { shard: shard.0, node: node.clone() })
            }
        };
        Self { step: Some(step) }
    }
}

impl TryFrom<pb::RegistryStep> for RegistryStep {
    type Error = Malformed;
    fn try_from(step: pb::RegistryStep) -> Result<Self, Malformed> {
        use pb::registry_step::Step;
        Ok(match required(step.step, "variant of a registry step")? {
            Step::Announce(node) => {
                let (name, node) = node_from_proto(node)?;
                Self::Announce { name, node }
            }
            Step::Wish(w) => Self::SetState { name: w.node, desired: desired_state_from_proto(w.wish)? },
            Step::Close(closed) => Self::FinishDecommission { name: closed.node, id: closed.id },
            Step::Policy(policy) => {
                Self::Policy { region: region(policy.region)?, policy: policy_from_proto(&policy)? }
            }
            Step::Place(placed) => Self::Place { shard: ShardId(placed.shard), voters: placed.voters },
            Step::Finalize(format) => {
                let (version, settings) = format_from_proto(format)?;
                Self::Finalize { version, settings }
            }
            Step::SetSetting(pb::Setting { key, value }) => Self::SetSetting { key, value },
            Step::Linking(step) => Self::Linking(step.try_into()?),
            Step::Assign(pb::AssignmentChanges { version, changes }) => {
                let changes = changes.into_iter().map(assignment_from_proto);
                let changes = changes.map(|(shard, nodes)| (shard, (!nodes.voters.is_empty()).then_some(nodes)));
                Self::Assign { version, changes: changes.collect() }
            }
            Step::ReplicaPolicy(policy) => {
                let (region, policy) = replica_policy_from_proto(policy)?;
                Self::ReplicaPolicy { region, policy }
            }
            Step::PinLeader(pinned) => Self::PinLeader { shard: ShardId(pinned.shard), node: pinned.node },
        })
    }
}

fn setting_to_proto((key, value): (&String, &String)) -> pb::Setting {
    pb::Setting { key: key.clone(), value: value.clone() }
}

fn format_to_proto(version: ClusterVersion, settings: &Settings) -> pb::ClusterFormat {
    pb::ClusterFormat { cluster_version: version.0, settings: settings.0.iter().map(setting_to_proto).collect() }
}

fn format_from_proto(format: pb::ClusterFormat) -> Result<(ClusterVersion, Settings), Malformed> {
    let version = ClusterVersion(format.cluster_version);
    if version <= ClusterVersion::INITIAL {
        return Err(Malformed("cluster version"));
    }
    Ok((version, Settings(format.settings.into_iter().map(|setting| (setting.key, setting.value)).collect())))
}

fn node_to_proto(name: &str, node: &Node) -> pb::ClusterNode {
    pb::ClusterNode {
        name: name.to_owned(),
        id: node.id,
        address: node.address.clone(),
        region: node.site.region.0.into(),
        zone: node.site.zone.clone(),
    }
}

fn node_from_proto(node: pb::ClusterNode) -> Result<(String, Node), Malformed> {
    let site = Site { region: region(node.region)?, zone: node.zone };
    Ok((node.name, Node { id: node.id, address: node.address, site }))
}

fn policy_to_proto(region: u16, policy: &Policy) -> pb::RegionPolicy {
    let survives = survival_to_proto(policy.survives);
    pb::RegionPolicy { region: region.into(), survives: survives.into(), voters: policy.voters.into() }
}

fn policy_from_proto(policy: &pb::RegionPolicy) -> Result<Policy, Malformed> {
    let survives = survival_from_proto(policy.survives)?;
    Ok(Policy {
        survives,
        voters: u8::try_from(policy.voters).map_err(|_| Malformed("voter count of a region policy"))?,
    })
}

fn placement_to_proto(shard: ShardId, voters: &[String]) -> pb::PlacedShard {
    pb::PlacedShard { shard: shard.0, voters: voters.to_vec() }
}

fn assignment_to_proto(shard: ShardId, assignment: &Assignment) -> pb::ShardAssignment {
    let Assignment { voters, learners, leader, is_leader_pinned, joining } = assignment.clone();
    pb::ShardAssignment { shard: shard.0, voters, learners, leader, is_leader_pinned, joining }
}

fn assignment_from_proto(assignment: pb::ShardAssignment) -> (ShardId, Assignment) {
    let pb::ShardAssignment { shard, voters, learners, leader, is_leader_pinned, joining } = assignment;
    (ShardId(shard), Assignment { voters, learners, leader, is_leader_pinned, joining })
}

fn replica_policy_to_proto((region, policy): (&RegionIndex, &ReplicaPolicy)) -> pb::ReplicaPolicy {
    let learners = policy.learners.map(u32::from);
    pb::ReplicaPolicy { region: region.0.into(), learners, is_confined: policy.is_confined }
}

fn replica_policy_from_proto(policy: pb::ReplicaPolicy) -> Result<(RegionIndex, ReplicaPolicy), Malformed> {
    let learners = policy.learners.map(u8::try_from).transpose();
    let learners = learners.map_err(|_| Malformed("learner count of a replica policy"))?;
    Ok((region(policy.region)?, ReplicaPolicy { learners, is_confined: policy.is_confined }))
}

enum_codec! {
    state_to_proto, state_from_proto, "state of a node",
    NodeState = NodeState { Active, Draining, Leaving, Gone }
}

enum_codec! {
    desired_state_to_proto, desired_state_from_proto, "desired state of a node",
    DesiredState = Wish { Active = Stay, Drain, Decommission = Leave }
}

enum_codec! {
    survival_to_proto, survival_from_proto, "failure domain of a region policy",
    Survival = Survival { Region, Zone }
}
