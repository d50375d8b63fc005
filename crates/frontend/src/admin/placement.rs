//! The `kindred.admin.v1.Placement` service, and the part of the topology that describes assignments and balance.

use std::collections::BTreeMap;
use std::sync::Arc;

use kindred_core::cluster::assignment::{Assignment, ReplicaPolicy};
use kindred_core::cluster::balance::{Cluster, NodeHealth, is_needed};
use kindred_core::cluster::membership::ShardStatus;
use kindred_core::cluster::registry::{NodeState, Registry, RegistryStep};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::ShardId;
use kindred_core::limits::LEARNERS_MAX;
use kindred_core::state_machine::command::Command;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::placement_server;
use kindred_wire::shards::LocalView;
use tonic::{Request, Response, Status};

use super::slot_migration::SlotMigrations;
use crate::request::principal::require_operator;
use crate::request::reply::invalid;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

pub(crate) struct PlacementService {
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
    slot_migrations: SlotMigrations,
}

impl PlacementService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            router: shared.router.clone(),
            metadata: shared.metadata.clone(),
            slot_migrations: SlotMigrations::new(shared),
        }
    }
}

#[tonic::async_trait]
impl placement_server::Placement for PlacementService {
    async fn set_replica_policy(
        &self,
        request: Request<pb::SetReplicaPolicyRequest>,
    ) -> Result<Response<pb::SetReplicaPolicyReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let pb::SetReplicaPolicyRequest { region, learners, is_confined } = request.get_ref();
        let region = self.router.known_region(region, "region")?;
        let learners = learners.map(|count| {
            u8::try_from(count).ok().filter(|count| *count <= LEARNERS_MAX).ok_or_else(|| invalid("learners"))
        });
        let policy = ReplicaPolicy { learners: learners.transpose()?, is_confined: *is_confined };
        self.metadata.submit(&operator, Command::Registry(RegistryStep::ReplicaPolicy { region, policy })).await?;
        Ok(Response::new(pb::SetReplicaPolicyReply {}))
    }

    async fn abort_slot_transfer(
        &self,
        request: Request<pb::AbortSlotTransferRequest>,
    ) -> Result<Response<pb::AbortSlotTransferReply>, Status> {
        require_operator(request.extensions())?;
        self.slot_migrations.abort(request.get_ref().map_epoch).await?;
        Ok(Response::new(pb::AbortSlotTransferReply {}))
    }
}

/// Plans as the balancer does. `statuses` has the shards that have a leader. `None` if the cluster needs no balancer.
pub(super) fn balance(
    registry: &Registry,
    map: &ShardMap,
    statuses: &BTreeMap<ShardId, ShardStatus>,
    view: &LocalView,
) -> Option<pb::Balance> {
    if !is_needed(registry, map) {
        return None;
    }
    // Every node is a member of the metadata shard, so its status shows which ones respond.
    let Some(metadata) = map.metadata_shard().and_then(|shard| statuses.get(&shard)) else {
        return Some(pb::Balance::default());
    };
    let health = node_health(registry, metadata, view);
    let cluster = Cluster { registry, map, statuses, health: &health };
    let has_other_leader = |shard: &ShardId, status: &ShardStatus| {
        let preferred = registry.assignments.get(shard).and_then(|assignment| assignment.leader.as_ref());
        preferred.is_some_and(|leader| *leader != status.leader)
    };
    let moving =
        statuses.iter().filter(|(shard, status)| !cluster.is_settled(**shard) || has_other_leader(shard, status));
    let moving: Vec<_> = moving.map(|(shard, _)| shard.0).collect();
    let planned: Vec<_> = cluster.plan().into_iter().map(|(shard, _)| shard.0).collect();
    let is_paused =
        health.unreachable.difference(&health.dead).any(|node| registry.state(node) == Some(NodeState::Active));
    let is_placed = |shard: ShardId| {
        statuses.contains_key(&shard) && (map.is_metadata(shard) || registry.assignments.contains_key(&shard))
    };
    let is_idle = moving.is_empty() && planned.is_empty() && map.transfer.is_none() && map.new_region.is_none();
    let is_balanced = is_idle && !is_paused && map.hosted().into_iter().all(|(shard, _)| is_placed(shard));
    Some(pb::Balance { is_balanced, moving, planned })
}

fn node_health(registry: &Registry, metadata: &ShardStatus, view: &LocalView) -> NodeHealth {
    let mut health = NodeHealth::default();
    for name in registry.nodes.keys() {
        let replicas = || metadata.members.iter().filter(|member| member.node == *name);
        if !replicas().any(|member| member.is_reachable) {
            health.unreachable.insert(name.clone());
            health.dead.extend(replicas().any(|member| member.is_dead).then(|| name.clone()));
        }
        health.full.extend(view.nodes.get(name).is_some_and(|node| node.is_short_of_disk).then(|| name.clone()));
    }
    health
}

pub(super) fn assignment_to_proto(assignment: &Assignment) -> pb::ShardAssignment {
    let Assignment { voters, learners, leader, is_leader_pinned, joining } = assignment.clone();
    pb::ShardAssignment { voters, learners, leader: leader.unwrap_or_default(), is_leader_pinned, joining }
}
