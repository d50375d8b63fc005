//! Operator RPCs for nodes and shard placement (see [`kindred_core::cluster::registry`]). The desired state is
//! committed to the metadata shard, and each shard's leader converges on it.

use std::sync::Arc;

use kindred_core::cluster::membership::{LEADER_LAG_MAX, ShardStatus};
use kindred_core::cluster::registry::{DesiredState, NodeState, Policy, RegistryStep, Survival};
use kindred_core::id::ShardId;
use kindred_core::limits::{NODE_NAME_BYTES_MAX, VOTERS_MAX};
use kindred_core::state_machine::command::Command;
use kindred_wire::expected::one_of;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use crate::request::reply::invalid;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

pub(super) struct NodeAdmin {
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
}

impl NodeAdmin {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), metadata: shared.metadata.clone() }
    }

    pub(super) async fn set_state(&self, operator: &str, request: pb::SetNodeStateRequest) -> Result<(), Failure> {
        let desired = match request.state() {
            pb::NodeState::Active => DesiredState::Active,
            pb::NodeState::Draining => DesiredState::Drain,
            pb::NodeState::Leaving => DesiredState::Decommission,
            pb::NodeState::Unspecified | pb::NodeState::Gone => return Err(invalid("state")),
        };
        let step = RegistryStep::SetState { name: valid_node_name(request.node, "node")?, desired };
        match self.metadata.submit(operator, Command::Registry(step)).await {
            Err(failure) if failure.is_invalid("node") => {
                Err(failure.expecting(self.node_names(|state| state != NodeState::Gone).await?))
            }
            result => result,
        }
    }

    /// Lists the nodes in the given states, as the valid values of a field.
    async fn node_names(&self, is_valid: fn(NodeState) -> bool) -> Result<String, Failure> {
        let nodes = self.metadata.registry().await?.nodes;
        Ok(one_of(nodes.iter().filter(|(_, record)| is_valid(record.state)).map(|(name, _)| name)))
    }

    pub(super) async fn place_shard(&self, operator: &str, request: pb::MoveShardRequest) -> Result<(), Failure> {
        let shard = self.known_shard(request.shard)?;
        if request.voters.len() > usize::from(VOTERS_MAX) {
            return Err(invalid("voters"));
        }
        let voters =
            request.voters.into_iter().map(|name| valid_node_name(name, "voters")).collect::<Result<_, _>>()?;
        match self.metadata.submit(operator, Command::Registry(RegistryStep::Place { shard, voters })).await {
            Err(failure) if failure.is_invalid("voters") => {
                let active = self.node_names(|state| state == NodeState::Active).await?;
                Err(failure.expecting(format!("different active nodes, each {active}")))
            }
            result => result,
        }
    }

    pub(super) async fn set_policy(&self, operator: &str, request: pb::SetRegionPolicyRequest) -> Result<(), Failure> {
        let region = self.router.known_region(&request.region, "region")?;
        let survives = match request.survives() {
            pb::Survival::Region => Survival::Region,
            pb::Survival::Zone => Survival::Zone,
            pb::Survival::Unspecified => return Err(invalid("survives")),
        };
        let counts = Policy::VOTER_COUNTS;
        let voters = counts.into_iter().find(|count| u32::from(*count) == request.voters);
        let voters = voters.ok_or_else(|| invalid("voters").expecting(one_of(counts)))?;
        let step = RegistryStep::Policy { region, policy: Policy { survives, voters } };
        self.metadata.submit(operator, Command::Registry(step)).await
    }

    /// Transfers a shard's leadership to the requested node. Refuses a node that is not eligible to lead the shard.
    pub(super) async fn request_leader_transfer(&self, request: pb::TransferLeaderRequest) -> Result<(), Failure> {
        let shard = self.known_shard(request.shard)?;
        let node = valid_node_name(request.node, "node")?;
        let unavailable = || Failure::new(Reason::ShardUnavailable);
        let status = self.router.shards().shard_status(shard).await.ok_or_else(unavailable)?;
        if status.leader == node {
            return Ok(());
        }
        if !status.may_lead.contains(&node) {
            let failure = invalid("node").with("why", ineligibility_reason(&status, &node));
            return Err(if status.may_lead.is_empty() { failure } else { failure.expecting(one_of(&status.may_lead)) });
        }
        if self.router.shards().transfer_leader(shard, node).await { Ok(()) } else { Err(unavailable()) }
    }

    fn known_shard(&self, shard: u32) -> Result<ShardId, Failure> {
        let all: Vec<_> = self.router.shards().map().shards().into_iter().map(|(id, _)| id).collect();
        all.iter().copied().find(|id| id.0 == shard).ok_or_else(|| invalid("shard").expecting(one_of(all)))
    }
}

fn ineligibility_reason(status: &ShardStatus, node: &str) -> String {
    match status.members.iter().find(|member| member.node == node && member.is_voter) {
        None => "the node is not a voter in this shard".to_owned(),
        Some(member) if member.lacks_keys => "the node lacks the keys of the shard's region".to_owned(),
        Some(member) if !member.is_reachable => "the node is unreachable".to_owned(),
        Some(member) if member.lag > LEADER_LAG_MAX => format!("the node lags by {} log entries", member.lag),
        Some(_) if status.may_lead.is_empty() => "no node is currently eligible to lead this shard".to_owned(),
        Some(_) => format!("the node would immediately transfer leadership to one of: {}", status.may_lead.join(" ")),
    }
}

fn valid_node_name(name: String, field: &'static str) -> Result<String, Failure> {
    if (1..=NODE_NAME_BYTES_MAX).contains(&name.len()) { Ok(name) } else { Err(invalid(field)) }
}
