//! The node registry: each node's address and state, and the operators' placement settings. It is one record in the
//! directory shard, and every node has a copy.
//!
//! ```text
//!   Announce ─► Active ◄─► Draining ─► Leaving ─ last replica removed ─► Gone
//!      ▲                                                                  │
//!      └─────────────────── an operator frees the name ◄──────────────────┘
//! ```
//!
//! **Invariant:** no step leaves fewer Active nodes than a shard needs voters.
//!
//! **Invariant:** a node's state belongs to its name, not to its data directory. A name has one data directory at a
//! time, and a displaced data directory never gets it back.

use std::collections::BTreeMap;

use crate::id::{RegionIndex, ShardId};
use crate::limits::{
    ADDRESS_BYTES_MAX, FORMER_MAX, NODE_NAME_BYTES_MAX, NODES_MAX, PLACED_MAX, POLICIES_MAX, VOTERS_DEFAULT, VOTERS_MAX,
};
use crate::model::Rejection;

/// Failure domains of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Site {
    pub region: RegionIndex,
    /// The availability zone; empty if none is configured.
    pub zone: String,
}

/// What a node announces about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Random id of the data directory.
    pub id: u64,
    /// Peer address, `host:port`.
    pub address: String,
    pub site: Site,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// May lead and vote.
    Active,
    /// Keeps its replicas, but neither leads nor votes.
    Draining,
    /// Being decommissioned: loses its votes, then its replicas.
    Leaving,
    /// Decommissioned. The name is refused until an operator frees it.
    Gone,
}

/// Why the cluster rejects a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BanReason {
    /// An operator decommissioned it.
    Decommissioned,
    /// Another data directory has taken its name.
    Displaced,
}

impl std::fmt::Display for BanReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Decommissioned => {
                "this node was decommissioned; run `kindred ctl node undrain` with its name to let a node of that \
                 name rejoin"
            }
            Self::Displaced => {
                "another process has taken this node's name with a different data directory; to keep this node, stop \
                 the other process and restart this one with an empty data directory"
            }
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// What the node last announced about itself.
    pub node: Node,
    pub state: NodeState,
    /// Ids of the data directories that had this name before, oldest first; at most [`FORMER_MAX`].
    pub former: Vec<u64>,
}

/// The failure domain that a region's shards must tolerate losing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Survival {
    /// Voters are spread over as many regions as possible.
    #[default]
    Region,
    /// Voters stay in the home region while it has enough nodes.
    Zone,
}

/// Placement policy for the shards of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    pub survives: Survival,
    /// Voters per shard: 3 or 5.
    pub voters: u8,
}

impl Default for Policy {
    fn default() -> Self {
        Self { survives: Survival::default(), voters: VOTERS_DEFAULT }
    }
}

/// Node state requested by an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DesiredState {
    /// Participates normally. For a decommissioned node, frees the name.
    Active,
    /// Neither leads nor votes.
    Drain,
    /// Leaves the cluster permanently.
    Decommission,
}

/// A change to the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistryStep {
    /// Registers or updates a node. Its certificate has authenticated the name.
    Announce {
        name: String,
        node: Node,
    },
    SetState {
        name: String,
        desired: DesiredState,
    },
    /// Completes a decommission, once no shard has a replica on the node.
    FinishDecommission {
        name: String,
        /// Id of the data directory found to have no replicas. The step does nothing if the node now has another.
        id: u64,
    },
    /// Sets a region's placement policy.
    Policy {
        region: RegionIndex,
        policy: Policy,
    },
    /// Prefers these nodes as the shard's voters; others fill any remaining votes. An empty list restores automatic
    /// placement.
    Place {
        shard: ShardId,
        /// Names of the preferred nodes.
        voters: Vec<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Registry {
    /// The registry's version, incremented by every change.
    pub version: u64,
    /// The registered nodes, by name.
    pub nodes: BTreeMap<String, NodeRecord>,
    /// The placement policies that differ from the default, by region.
    pub policies: BTreeMap<RegionIndex, Policy>,
    /// Voters chosen by an operator, by shard.
    pub placed: BTreeMap<ShardId, Vec<String>>,
}

impl Registry {
    /// The state of the named node; `None` if it is not registered.
    pub fn state(&self, name: &str) -> Option<NodeState> {
        self.nodes.get(name).map(|record| record.state)
    }

    /// Whether the node may host replicas, which it may unless it is leaving or has left.
    pub fn may_have_replicas(&self, name: &str) -> bool {
        !matches!(self.state(name), Some(NodeState::Leaving | NodeState::Gone))
    }

    /// Why the node with this name and data directory id is rejected, if it is.
    pub fn ban_reason(&self, name: &str, id: u64) -> Option<BanReason> {
        let record = self.nodes.get(name)?;
        match record.state {
            NodeState::Gone => Some(BanReason::Decommissioned),
            _ => record.former.contains(&id).then_some(BanReason::Displaced),
        }
    }

    /// Whether the name is registered to a different data directory.
    pub fn is_name_taken(&self, name: &str, id: u64) -> bool {
        self.nodes.get(name).is_some_and(|record| record.node.id != id)
    }

    /// The policy for shards of this home region. Directory shards (`None`) get the strongest policy in use.
    pub fn policy(&self, home: Option<RegionIndex>) -> Policy {
        match home {
            Some(region) => self.policies.get(&region).copied().unwrap_or_default(),
            None => Policy { survives: Survival::Region, voters: self.voters_max() },
        }
    }

    /// The highest voter count of any shard.
    fn voters_max(&self) -> u8 {
        self.policies.values().map(|policy| policy.voters).fold(VOTERS_DEFAULT, u8::max)
    }

    /// Number of Active nodes other than `name`.
    fn other_active_count(&self, name: &str) -> usize {
        let active = |(other, record): &(&String, &NodeRecord)| *other != name && record.state == NodeState::Active;
        self.nodes.iter().filter(active).count()
    }

    /// The registry after applying `step`. A repeat changes nothing.
    pub fn after(&self, step: &RegistryStep) -> Result<Self, Rejection> {
        let mut next = self.clone();
        match step {
            RegistryStep::Announce { name, node } => next.announce(name, node)?,
            RegistryStep::SetState { name, desired } => next.set_state(name, *desired)?,
            RegistryStep::FinishDecommission { name, id } => next.finish_decommission(name, *id),
            RegistryStep::Policy { region, policy } => next.set_policy(*region, *policy)?,
            RegistryStep::Place { shard, voters } => next.place(*shard, voters)?,
        }
        if next != *self {
            next.version += 1;
        }
        Ok(next)
    }

    fn announce(&mut self, name: &str, node: &Node) -> Result<(), Rejection> {
        check(name, node)?;
        if self.ban_reason(name, node.id).is_some() {
            return Err(Rejection::CallerNotAllowed);
        }
        let Some(record) = self.nodes.get_mut(name) else {
            self.make_room()?;
            let record = NodeRecord { node: node.clone(), state: NodeState::Active, former: Vec::new() };
            self.nodes.insert(name.to_owned(), record);
            return Ok(());
        };
        if record.node.id != node.id {
            record.former.push(record.node.id);
            let surplus = record.former.len().saturating_sub(FORMER_MAX);
            record.former.drain(..surplus);
        }
        record.node = node.clone();
        Ok(())
    }

    /// Evicts a decommissioned node if the registry is full.
    fn make_room(&mut self) -> Result<(), Rejection> {
        if self.nodes.len() < NODES_MAX {
            return Ok(());
        }
        let gone = self.nodes.iter().find(|(_, record)| record.state == NodeState::Gone).map(|(name, _)| name.clone());
        gone.and_then(|name| self.nodes.remove(&name)).map(drop).ok_or(Rejection::InvalidRequest("node"))
    }

    fn set_state(&mut self, name: &str, desired: DesiredState) -> Result<(), Rejection> {
        let now = self.state(name).ok_or(Rejection::InvalidRequest("node"))?;
        let next = match (now, desired) {
            (NodeState::Gone, DesiredState::Decommission) => NodeState::Gone,
            (NodeState::Gone, DesiredState::Active) => {
                self.nodes.remove(name);
                return Ok(());
            }
            (NodeState::Gone, DesiredState::Drain) => return Err(Rejection::InvalidRequest("node")),
            (_, DesiredState::Active) => NodeState::Active,
            (NodeState::Leaving, DesiredState::Drain) | (_, DesiredState::Decommission) => NodeState::Leaving,
            (_, DesiredState::Drain) => NodeState::Draining,
        };
        if next != now && next != NodeState::Active {
            self.require_voters(self.other_active_count(name), self.voters_max())?;
        }
        if let Some(record) = self.nodes.get_mut(name) {
            record.state = next;
        }
        Ok(())
    }

    /// Rejects a change that would leave fewer than `needed` nodes able to vote.
    fn require_voters(&self, left: usize, needed: u8) -> Result<(), Rejection> {
        #[cfg(kindred_mutants)]
        if crate::mutants::is("drained-below-the-count") {
            return Ok(());
        }
        if left >= usize::from(needed) {
            return Ok(());
        }
        Err(Rejection::TooFewNodes { left: u32::try_from(left).unwrap_or(u32::MAX), needed: needed.into() })
    }

    fn finish_decommission(&mut self, name: &str, id: u64) {
        if let Some(record) = self.nodes.get_mut(name).filter(|record| record.node.id == id)
            && record.state == NodeState::Leaving
        {
            record.state = NodeState::Gone;
            self.placed.values_mut().for_each(|voters| voters.retain(|voter| voter != name));
            self.placed.retain(|_, voters| !voters.is_empty());
        }
    }

    fn set_policy(&mut self, region: RegionIndex, policy: Policy) -> Result<(), Rejection> {
        if ![VOTERS_DEFAULT, VOTERS_MAX].contains(&policy.voters) {
            return Err(Rejection::InvalidRequest("voters"));
        }
        if policy.voters > self.voters_max() {
            self.require_voters(self.other_active_count(""), policy.voters)?;
        }
        self.policies.insert(region, policy);
        self.policies.retain(|_, policy| *policy != Policy::default());
        if self.policies.len() > POLICIES_MAX { Err(Rejection::InvalidRequest("region")) } else { Ok(()) }
    }

    fn place(&mut self, shard: ShardId, voters: &[String]) -> Result<(), Rejection> {
        let is_valid =
            |(at, name): (usize, &String)| self.state(name) == Some(NodeState::Active) && !voters[..at].contains(name);
        if voters.len() > usize::from(VOTERS_MAX) || !voters.iter().enumerate().all(is_valid) {
            return Err(Rejection::InvalidRequest("voters"));
        }
        if voters.is_empty() {
            self.placed.remove(&shard);
        } else {
            self.placed.insert(shard, voters.to_vec());
        }
        if self.placed.len() > PLACED_MAX { Err(Rejection::InvalidRequest("shard")) } else { Ok(()) }
    }
}

fn check(name: &str, node: &Node) -> Result<(), Rejection> {
    let is_valid = (1..=NODE_NAME_BYTES_MAX).contains(&name.len())
        && node.site.zone.len() <= NODE_NAME_BYTES_MAX
        && (1..=ADDRESS_BYTES_MAX).contains(&node.address.len());
    if is_valid { Ok(()) } else { Err(Rejection::InvalidRequest("node")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> Node {
        Node { id, address: format!("10.0.0.{id}:7401"), site: Site { region: RegionIndex(0), zone: "a".into() } }
    }

    fn announce(name: &str, id: u64) -> RegistryStep {
        RegistryStep::Announce { name: name.into(), node: node(id) }
    }

    fn set_state(name: &str, desired: DesiredState) -> RegistryStep {
        RegistryStep::SetState { name: name.into(), desired }
    }

    /// A registry of nodes n1, n2, ...
    fn with_nodes(count: u64) -> Registry {
        (1..=count).fold(Registry::default(), |all, id| all.after(&announce(&format!("n{id}"), id)).unwrap())
    }

    fn too_few(left: u32, needed: u32) -> Result<Registry, Rejection> {
        Err(Rejection::TooFewNodes { left, needed })
    }

    #[test]
    fn repeated_announcement_changes_nothing() {
        let three = with_nodes(3);
        assert_eq!((three.version, three.state("n2")), (3, Some(NodeState::Active)));
        assert_eq!(three.after(&announce("n2", 2)), Ok(three.clone()));
        let moved = three.after(&announce("n2", 9)).unwrap();
        assert_eq!((moved.version, moved.nodes["n2"].node.id), (4, 9));
    }

    #[test]
    fn displaced_node_cannot_reclaim_its_name() {
        let taken = with_nodes(3).after(&announce("n2", 9)).unwrap();
        assert!(taken.is_name_taken("n2", 2) && !taken.is_name_taken("n2", 9) && !taken.is_name_taken("n9", 2));
        assert_eq!((taken.ban_reason("n2", 2), taken.ban_reason("n2", 9)), (Some(BanReason::Displaced), None));
        assert_eq!(taken.after(&announce("n2", 2)), Err(Rejection::CallerNotAllowed));
        // A repeatedly wiped node is readmitted each time, and its list of former ids stays bounded.
        let rewiped = (10..30).fold(taken, |all, id| all.after(&announce("n2", id)).unwrap());
        assert_eq!(rewiped.nodes["n2"].former, [25, 26, 27, 28]);
    }

    #[test]
    fn drain_needs_enough_remaining_nodes() {
        assert_eq!(with_nodes(3).after(&set_state("n1", DesiredState::Drain)), too_few(2, 3));
        assert_eq!(with_nodes(3).after(&set_state("n1", DesiredState::Decommission)), too_few(2, 3));
        let four = with_nodes(4).after(&set_state("n1", DesiredState::Drain)).unwrap();
        assert_eq!(four.after(&set_state("n2", DesiredState::Drain)), too_few(2, 3));
        assert_eq!(four.after(&set_state("n1", DesiredState::Active)).unwrap().state("n1"), Some(NodeState::Active));
        let leaving = four.after(&set_state("n1", DesiredState::Decommission)).unwrap();
        assert_eq!(leaving.state("n1"), Some(NodeState::Leaving));
        assert_eq!(leaving.after(&set_state("n1", DesiredState::Drain)), Ok(leaving.clone()), "already leaving");
        assert_eq!(leaving.after(&set_state("n9", DesiredState::Drain)), Err(Rejection::InvalidRequest("node")));
    }

    #[test]
    fn decommissioned_name_is_refused_until_freed() {
        let close = |id| RegistryStep::FinishDecommission { name: "n4".into(), id };
        let four = with_nodes(4);
        assert_eq!(four.after(&close(4)), Ok(four.clone()), "not leaving");
        let leaving = four.after(&set_state("n4", DesiredState::Decommission)).unwrap();
        assert!(!leaving.may_have_replicas("n4") && leaving.ban_reason("n4", 4).is_none());
        assert_eq!(leaving.after(&close(9)), Ok(leaving.clone()), "different data directory");
        let gone = leaving.after(&close(4)).unwrap();
        for id in [4, 5] {
            assert_eq!(gone.ban_reason("n4", id), Some(BanReason::Decommissioned));
            assert_eq!(gone.after(&announce("n4", id)), Err(Rejection::CallerNotAllowed));
        }
        assert_eq!(gone.after(&set_state("n4", DesiredState::Drain)), Err(Rejection::InvalidRequest("node")));
        let free = gone.after(&set_state("n4", DesiredState::Active)).unwrap();
        assert_eq!((free.version, free.state("n4")), (gone.version + 1, None));
        assert_eq!(free.after(&announce("n4", 5)).unwrap().state("n4"), Some(NodeState::Active));
    }

    #[test]
    fn wiped_node_keeps_leaving() {
        let leaving = with_nodes(4).after(&set_state("n4", DesiredState::Decommission)).unwrap();
        let wiped = leaving.after(&announce("n4", 5)).unwrap();
        assert_eq!((wiped.state("n4"), wiped.may_have_replicas("n4")), (Some(NodeState::Leaving), false));
        let close = |id| RegistryStep::FinishDecommission { name: "n4".into(), id };
        assert_eq!(wiped.after(&close(4)), Ok(wiped.clone()), "returned with a new data directory");
        assert_eq!(wiped.after(&close(5)).unwrap().state("n4"), Some(NodeState::Gone));
        assert_eq!(wiped.after(&set_state("n4", DesiredState::Active)).unwrap().state("n4"), Some(NodeState::Active));
    }

    #[test]
    fn five_voters_need_five_nodes() {
        let five = |voters| RegistryStep::Policy {
            region: RegionIndex(1),
            policy: Policy { survives: Survival::Zone, voters },
        };
        assert_eq!(with_nodes(4).after(&five(5)), too_few(4, 5));
        assert_eq!(with_nodes(9).after(&five(4)), Err(Rejection::InvalidRequest("voters")));
        let set = with_nodes(5).after(&five(5)).unwrap();
        assert_eq!(set.policy(Some(RegionIndex(1))), Policy { survives: Survival::Zone, voters: 5 });
        assert_eq!(set.policy(Some(RegionIndex(0))), Policy::default());
        assert_eq!(set.policy(None), Policy { survives: Survival::Region, voters: 5 });
        assert_eq!(set.after(&set_state("n1", DesiredState::Drain)), too_few(4, 5));
        let usual = RegistryStep::Policy { region: RegionIndex(1), policy: Policy::default() };
        assert!(set.after(&usual).unwrap().policies.is_empty());
    }

    #[test]
    fn placement_needs_distinct_active_nodes() {
        let place = |voters: &[&str]| RegistryStep::Place {
            shard: ShardId(100),
            voters: voters.iter().map(|name| (*name).to_owned()).collect(),
        };
        let four = with_nodes(4);
        for wrong in [&["n1", "n1"][..], &["n9"], &["n1", "n2", "n3", "n4", "n1", "n2"]] {
            assert_eq!(four.after(&place(wrong)), Err(Rejection::InvalidRequest("voters")), "{wrong:?}");
        }
        let placed = four.after(&place(&["n4", "n1"])).unwrap();
        let left = placed.after(&set_state("n4", DesiredState::Decommission)).unwrap();
        let gone = left.after(&RegistryStep::FinishDecommission { name: "n4".into(), id: 4 }).unwrap();
        assert_eq!(gone.placed[&ShardId(100)], ["n1"]);
        assert!(placed.after(&place(&[])).unwrap().placed.is_empty());
    }

    #[test]
    fn full_registry_evicts_a_decommissioned_node() {
        let full = with_nodes(NODES_MAX as u64);
        assert_eq!(full.after(&announce("one more", 999)), Err(Rejection::InvalidRequest("node")));
        let left = full.after(&set_state("n7", DesiredState::Decommission)).unwrap();
        let left = left.after(&RegistryStep::FinishDecommission { name: "n7".into(), id: 7 }).unwrap();
        let next = left.after(&announce("one more", 999)).unwrap();
        assert_eq!((next.nodes.len(), next.state("n7")), (NODES_MAX, None));
        let long = RegistryStep::Announce { name: "n".repeat(NODE_NAME_BYTES_MAX + 1), node: node(1) };
        assert_eq!(with_nodes(1).after(&long), Err(Rejection::InvalidRequest("node")));
    }

    fn place(shard: u32, voters: std::ops::RangeInclusive<u8>) -> RegistryStep {
        RegistryStep::Place { shard: ShardId(shard), voters: voters.map(|n| format!("n{n}")).collect() }
    }

    #[test]
    fn policies_and_placements_are_bounded() {
        let taken = |step: fn(u16) -> RegistryStep| {
            (0..1_000).scan(with_nodes(6), |all, n| all.after(&step(n)).ok().map(|next| *all = next)).count()
        };
        const ZONE: Policy = Policy { survives: Survival::Zone, voters: VOTERS_DEFAULT };
        assert_eq!(taken(|n| RegistryStep::Policy { region: RegionIndex(n), policy: ZONE }), POLICIES_MAX);
        assert_eq!(taken(|n| place(n.into(), 1..=1)), PLACED_MAX);
        assert_eq!([0, 1].map(|more| with_nodes(6).after(&place(1, 1..=VOTERS_MAX + more)).is_ok()), [true, false]);
    }

    #[test]
    fn recovery_keeps_survivor_and_decommissioned_nodes() {
        let steps = [
            place(1, 1..=2),
            place(2, 2..=3),
            set_state("n4", DesiredState::Decommission),
            RegistryStep::FinishDecommission { name: "n4".into(), id: 4 },
        ];
        let before = steps.iter().fold(with_nodes(4), |all, step| all.after(step).unwrap());
        let after = crate::recovery::incarnation::registry(before, "n1");
        assert_eq!(
            ["n1", "n2", "n4"].map(|name| after.state(name)),
            [Some(NodeState::Active), None, Some(NodeState::Gone)]
        );
        assert_eq!(after.placed, [(ShardId(1), vec!["n1".to_owned()])].into());
    }
}
