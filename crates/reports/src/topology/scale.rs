//! Decides what `kindred ctl node scale` changes, and whether that is safe.

use std::collections::BTreeSet;

use kindred_core::limits::VOTERS_DEFAULT;
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeStanding, NodeState, ShardStanding};

use super::{has_leader, named, voters_required};

/// Of the nodes named `PREFIX-ORDINAL`, those with an ordinal below `replicas` stay.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    pub prefix: &'a str,
    pub replicas: u32,
}

/// What remains to be done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Nodes that stay but are leaving or decommissioned. A drained node is left as it is.
    pub undrain: Vec<String>,
    /// Nodes that do not stay and are not gone yet.
    pub decommission: Vec<String>,
}

/// Why a plan must not be carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The target is too small for the placement policy.
    TooFewNodes(String),
    /// The cluster cannot afford the change in its present state.
    Degraded(String),
}

impl Target<'_> {
    /// Whether the node stays; `None` if its name is not the prefix, a hyphen and a number without leading zeros.
    pub fn keeps(&self, name: &str) -> Option<bool> {
        let digits = name.strip_prefix(self.prefix)?.strip_prefix('-')?;
        let ordinal = digits.parse::<u64>().ok().filter(|ordinal| ordinal.to_string() == digits)?;
        Some(ordinal < u64::from(self.replicas))
    }

    pub fn plan(&self, topology: &GetTopologyReply) -> Plan {
        let mut plan = Plan::default();
        for node in &topology.nodes {
            match (self.keeps(&node.name), node.state()) {
                (Some(true), NodeState::Leaving | NodeState::Gone) => plan.undrain.push(node.name.clone()),
                (Some(false), state) if state != NodeState::Gone => plan.decommission.push(node.name.clone()),
                _ => {}
            }
        }
        // The nodes of a new cluster vote before they have registered.
        let members: BTreeSet<_> = topology.shards.iter().flat_map(|shard| &shard.members).map(|m| &m.node).collect();
        let is_registered = |name: &str| topology.nodes.iter().any(|node| node.name == name);
        let unregistered = members.into_iter().filter(|name| self.keeps(name) == Some(false) && !is_registered(name));
        plan.decommission.extend(unregistered.cloned());
        plan
    }
}

impl Plan {
    pub fn is_empty(&self) -> bool {
        self.undrain.is_empty() && self.decommission.is_empty()
    }

    /// Succeeds if the remaining nodes can take over every vote now. The nodes to be removed need not be reachable.
    pub fn check(&self, topology: &GetTopologyReply) -> Result<(), Refusal> {
        if self.decommission.is_empty() {
            return Ok(());
        }
        let remaining = topology.nodes.iter().filter(|node| match node.state() {
            NodeState::Active => !self.decommission.contains(&node.name),
            NodeState::Leaving => self.undrain.contains(&node.name),
            _ => false,
        });
        let remaining: Vec<_> = remaining.collect();
        let needed = topology.regions.iter().map(|region| region.voters).max().unwrap_or(VOTERS_DEFAULT.into());
        if remaining.len() < needed as usize {
            return Err(Refusal::TooFewNodes(format!(
                "shards need {needed} voters, but the number of active nodes would be {}; keep more replicas, add or \
                 undrain nodes, or lower the voters with `kindred ctl region set`",
                remaining.len()
            )));
        }
        for region in topology.regions.iter().filter(|region| region.is_confined) {
            let left = remaining.iter().filter(|node| node.region == region.region).count();
            if left < region.voters as usize {
                return Err(Refusal::TooFewNodes(format!(
                    "region {} is confined and its shards need {} voters, but its number of active nodes would be \
                     {left}; keep more replicas, or end the confinement with `kindred ctl region set`",
                    region.region, region.voters
                )));
            }
        }
        let leaderless: Vec<_> = topology.shards.iter().filter(|shard| !has_leader(shard)).map(|s| s.shard).collect();
        if !leaderless.is_empty() {
            let shards = named("shard", &leaderless);
            return Err(Refusal::Degraded(format!("there is no quorum in {shards}; start the unreachable voters")));
        }
        topology.shards.iter().try_for_each(|shard| self.check_shard(shard, &remaining, topology))
    }

    fn check_shard(
        &self,
        shard: &ShardStanding,
        remaining: &[&NodeStanding],
        topology: &GetTopologyReply,
    ) -> Result<(), Refusal> {
        let is_confined = topology.regions.iter().any(|region| region.is_confined && region.region == shard.region);
        let candidates = remaining.iter().filter(|node| !is_confined || node.region == shard.region);
        let (reachable, missing): (Vec<&NodeStanding>, Vec<_>) =
            candidates.copied().partition(|node| can_take_vote(node, shard));
        let missing: Vec<_> = missing.iter().map(|node| &node.name).collect();
        let members = || shard.members.iter().filter(|member| remaining.iter().any(|node| node.name == member.node));
        let id = shard.shard;
        let needed = voters_required(shard, topology);
        let loses_voter = shard.members.iter().any(|member| member.votes && self.decommission.contains(&member.node));
        let cause = if reachable.len() < needed as usize {
            format!("shard {id} needs {needed} voters, but would have only {} reachable", reachable.len())
        } else if loses_voter && members().any(|member| member.votes && !member.is_heard) {
            // The leader demotes no reachable voter while another is down, so the decommission would not finish.
            format!("shard {id} cannot move a vote while another of its voters is unreachable")
        } else if reachable.iter().all(|node| lacks_keys(node, &shard.region, topology)) {
            return Err(Refusal::Degraded(format!(
                "no remaining node has the keys of region {}, so shard {id} could not serve; give one of them the keys",
                shard.region
            )));
        } else {
            return Ok(());
        };
        Err(Refusal::Degraded(format!("{cause}; start {} and wait for it to catch up", named("node", &missing))))
    }
}

/// Whether the node has a reachable replica of the shard, or is reachable and can be given one.
fn can_take_vote(node: &NodeStanding, shard: &ShardStanding) -> bool {
    let mut replicas = shard.members.iter().filter(|member| member.node == node.name).peekable();
    if replicas.peek().is_none() {
        return shard.assignment.is_some() && node.is_heard;
    }
    replicas.any(|member| member.is_heard)
}

/// Only a node that has a replica of one of the region's shards reports this.
fn lacks_keys(node: &NodeStanding, region: &str, topology: &GetTopologyReply) -> bool {
    let shards = topology.shards.iter().filter(|shard| shard.region == region);
    shards.flat_map(|shard| &shard.members).any(|member| member.node == node.name && member.lacks_keys)
}
