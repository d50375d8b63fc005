//! Which nodes store which shard. The balancer ([`crate::cluster::balance`]) records that in the node registry, and
//! each shard's leader changes its members to match. A shard without an assignment is on every node.

use crate::cluster::registry::{NodeState, Registry};
use crate::id::{RegionIndex, ShardId};
use crate::legacy;
use crate::limits::{LEARNERS_MAX, POLICIES_MAX, VOTERS_DEFAULT, VOTERS_MAX};
use crate::model::Rejection;

/// The nodes that should store a shard. Each list is sorted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    pub voters: Vec<String>,
    /// The nodes with a non-voting replica.
    pub learners: Vec<String>,
    /// The voter that should lead.
    pub leader: Option<String>,
    /// Whether an operator chose the leader, so that the balancer leaves it.
    pub is_leader_pinned: bool,
    /// The voters and learners that are still copying the shard.
    pub joining: Vec<String>,
}

impl Assignment {
    pub fn nodes(&self) -> impl Iterator<Item = &String> {
        self.voters.iter().chain(&self.learners)
    }

    pub fn has(&self, node: &str) -> bool {
        self.nodes().any(|name| name == node)
    }
}

/// Where a region's shards have replicas besides their voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaPolicy {
    /// Non-voting replicas per shard. `None` means one in each region that has no voter.
    pub learners: Option<u8>,
    /// Whether all replicas stay in the home region.
    pub is_confined: bool,
}

/// New assignments by shard; `None` deletes one.
pub type AssignmentChanges = Vec<(ShardId, Option<Assignment>)>;

impl Registry {
    /// The replica policy for shards of this home region. Directory shards (`None`) have the default.
    pub fn replica_policy(&self, home: Option<RegionIndex>) -> ReplicaPolicy {
        home.and_then(|region| self.replica_policies.get(&region).copied()).unwrap_or_default()
    }

    /// Whether a node may lack some shards. If so, a shard gains members only through its assignment.
    pub fn is_partial(&self) -> bool {
        let nodes = || self.nodes.values().filter(|record| record.state != NodeState::Gone).count();
        let is_confined = || self.replica_policies.values().any(|policy| policy.is_confined);
        let has_spare_nodes = || nodes() > usize::from(VOTERS_DEFAULT) && !legacy::is_upgraded(&self.settings.0);
        legacy::allows_assignments(self.cluster_version.0)
            && (!self.assignments.is_empty() || has_spare_nodes() || is_confined())
    }

    /// Whether the shard's assignment lists the node, or the shard has none.
    pub fn is_assigned(&self, shard: ShardId, node: &str) -> bool {
        self.assignments.get(&shard).is_none_or(|assignment| assignment.has(node))
    }

    /// Applies the balancer's changes, unless they were planned for another version of the registry.
    pub(super) fn assign(&mut self, version: u64, changes: &AssignmentChanges) -> Result<(), Rejection> {
        if version != self.version || !legacy::allows_assignments(self.cluster_version.0) {
            return Err(Rejection::InvalidRequest("command"));
        }
        for (shard, assignment) in changes {
            match assignment {
                Some(assignment) if (1..=usize::from(VOTERS_MAX)).contains(&assignment.voters.len()) => {
                    self.assignments.insert(*shard, assignment.clone());
                }
                Some(_) => return Err(Rejection::InvalidRequest("voters")),
                None => _ = self.assignments.remove(shard),
            }
        }
        Ok(())
    }

    /// Has no effect unless the node is an assigned voter of the shard.
    pub(super) fn pin_leader(&mut self, shard: ShardId, node: &String) {
        if let Some(assignment) = self.assignments.get_mut(&shard).filter(|found| found.voters.contains(node)) {
            (assignment.leader, assignment.is_leader_pinned) = (Some(node.clone()), true);
        }
    }

    pub(super) fn set_replica_policy(&mut self, region: RegionIndex, policy: ReplicaPolicy) -> Result<(), Rejection> {
        if policy.learners > Some(LEARNERS_MAX) {
            return Err(Rejection::InvalidRequest("learners"));
        }
        self.replica_policies.insert(region, policy);
        self.replica_policies.retain(|_, policy| *policy != ReplicaPolicy::default());
        if self.replica_policies.len() > POLICIES_MAX {
            return Err(Rejection::InvalidRequest("region"));
        }
        self.require_confined_voters(region)
    }

    /// Rejects a registry in which a confined region has fewer Active nodes than its shards have voters.
    pub(super) fn require_confined_voters(&self, region: RegionIndex) -> Result<(), Rejection> {
        if !self.replica_policy(Some(region)).is_confined {
            return Ok(());
        }
        let active = self.nodes.values().filter(|record| record.state == NodeState::Active);
        let left = active.filter(|record| record.node.site.region == region).count();
        self.require_voters(left, self.policy(Some(region)).voters)
    }
}
