//! The node registry: each node's address and state, the operators' placement settings, the cluster version, the
//! settings that nodes must share, and the [`Linking`] state. It is one record in the metadata shard, and every node
//! has a copy.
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

use crate::cluster::archive::{Archive, ArchiveStep};
use crate::cluster::assignment::{Assignment, AssignmentChanges, ReplicaPolicy};
use crate::cluster::renewal::RenewalInterval;
use crate::cluster::settings::{self, Settings};
use crate::cluster::shard_map::ShardMap;
use crate::cluster::trust::{Trust, TrustStep};
use crate::cluster::version::ClusterVersion;
use crate::disaster_recovery::incarnation;
use crate::id::{RegionIndex, ShardId};
use crate::legacy;
use crate::limits::{
    ADDRESS_BYTES_MAX, FORMER_MAX, NODE_NAME_BYTES_MAX, NODES_MAX, PLACED_MAX, POLICIES_MAX, SETTING_BYTES_MAX,
    VOTERS_DEFAULT, VOTERS_MAX,
};
use crate::linking::{Linking, LinkingStep, StepContext};
use crate::model::Rejection;
use crate::mutant;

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

/// Whether a node may lead, vote and hold replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// May lead and vote.
    Active,
    /// Neither leads nor votes. Its assigned shards move to other nodes.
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

/// The registry's entry for one node name.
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
    /// Voters per shard: one of [`Self::VOTER_COUNTS`].
    pub voters: u8,
}

impl Policy {
    pub const VOTER_COUNTS: [u8; 3] = [1, VOTERS_DEFAULT, VOTERS_MAX];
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
    /// Raises the cluster version and records those of `settings` that have no value yet. The proposer has checked that
    /// every member supports `version`.
    Finalize {
        version: ClusterVersion,
        settings: Settings,
    },
    /// Changes one of the [`settings::SETTABLE`] settings.
    SetSetting {
        key: String,
        value: String,
    },
    /// Changes a rollout or an incident.
    Linking(LinkingStep),
    /// Records the balancer's plan. Refused unless the registry still has this `version`.
    Assign {
        version: u64,
        changes: AssignmentChanges,
    },
    /// Sets where a region's shards have non-voting replicas.
    ReplicaPolicy {
        region: RegionIndex,
        policy: ReplicaPolicy,
    },
    /// Keeps the balancer from undoing an operator's leadership transfer.
    PinLeader {
        shard: ShardId,
        node: String,
    },
    /// Changes the admitted machines or the refused certificates.
    Trust(TrustStep),
    /// Changes where the nodes archive their logs.
    Archive(ArchiveStep),
}

/// The cluster's nodes and cluster-wide settings, stored as one record in the metadata shard.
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
    pub cluster_version: ClusterVersion,
    /// The settings that every node must have. Empty until the first Finalize step.
    pub settings: Settings,
    pub linking: Linking,
    /// The nodes that should store each shard.
    pub assignments: BTreeMap<ShardId, Assignment>,
    /// The replica policies that differ from the default, by region.
    pub replica_policies: BTreeMap<RegionIndex, ReplicaPolicy>,
    pub trust: Trust,
    /// `None` before [`ClusterVersion::ARCHIVE`], and until a backup has been saved.
    pub archive: Option<Archive>,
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
        let is_default_unused = (1..=self.policies.len()).contains(&self.region_count());
        let least = if is_default_unused { 1 } else { VOTERS_DEFAULT };
        self.policies.values().map(|policy| policy.voters).fold(least, u8::max)
    }

    /// 0 until the settings are recorded.
    fn region_count(&self) -> usize {
        self.settings.list(settings::REGIONS).chain(self.settings.list(settings::ADDED_REGIONS)).count()
    }

    /// Records the regions that the map has gained. They get one voter if every other region has one. `None` if
    /// nothing changes.
    pub(crate) fn with_regions_of(mut self, map: &ShardMap) -> Option<Self> {
        let known = self.region_count();
        let count = map.region_names().count();
        if !(1..count).contains(&known) {
            return None;
        }
        if self.voters_max() == 1 {
            let gained = (0..).map(RegionIndex).take(count).skip(known);
            self.policies.extend(gained.map(|region| (region, Policy { voters: 1, ..Policy::default() })));
        }
        let added: Vec<_> = map.region_names().skip(map.initial_regions()).collect();
        self.settings.0.insert(settings::ADDED_REGIONS.to_owned(), added.join(", "));
        self.version += 1;
        Some(self)
    }

    /// Notes whether the cluster has always had one node. Call it before a restore or recovery forgets the nodes.
    pub fn record_size_before_recovery(&mut self) {
        let was_single = self.settings.0.remove(settings::RESTORED_SINGLE_NODE).is_some();
        let is_single = self.nodes.len() <= 1 && (was_single || incarnation::of(self.version) == 0);
        if is_single {
            self.settings.0.insert(settings::RESTORED_SINGLE_NODE.to_owned(), true.to_string());
        }
    }

    /// Number of Active nodes other than `name`.
    fn other_active_count(&self, name: &str) -> usize {
        let active = |(other, record): &(&String, &NodeRecord)| *other != name && record.state == NodeState::Active;
        self.nodes.iter().filter(active).count()
    }

    /// [`Self::after_in`] for steps that depend on neither their author nor the time.
    pub fn after(&self, step: &RegistryStep) -> Result<Self, Rejection> {
        self.after_in(step, &StepContext::default())
    }

    /// The registry after applying `step`. A repeat changes nothing.
    pub fn after_in(&self, step: &RegistryStep, context: &StepContext<'_>) -> Result<Self, Rejection> {
        let mut next = self.clone();
        match step {
            RegistryStep::Announce { name, node } => next.announce(name, node)?,
            RegistryStep::SetState { name, desired } => next.set_state(name, *desired)?,
            RegistryStep::FinishDecommission { name, id } => next.finish_decommission(name, *id),
            RegistryStep::Policy { region, policy } => next.set_policy(*region, *policy)?,
            RegistryStep::Place { shard, voters } => next.place(*shard, voters)?,
            RegistryStep::Finalize { version, settings } => next.finalize(*version, settings),
            RegistryStep::SetSetting { key, value } => next.set_setting(key, value, context.wall_ms)?,
            RegistryStep::Assign { version, changes } => next.assign(*version, changes)?,
            RegistryStep::ReplicaPolicy { region, policy } => next.set_replica_policy(*region, *policy)?,
            RegistryStep::PinLeader { shard, node } => next.pin_leader(*shard, node),
            // The proposer gets the details by applying the step to its own copy.
            RegistryStep::Linking(step) => {
                next.linking = self.linking.after(step, context).map_err(|_| Rejection::InvalidRequest("command"))?;
            }
            RegistryStep::Archive(step) => next.archive = step.apply(next.archive.take())?,
            RegistryStep::Trust(step) => {
                next.trust.apply(step, context).map_err(|_| Rejection::InvalidRequest("command"))?;
            }
        }
        if next != *self {
            next.version += 1;
        }
        Ok(next)
    }

    fn finalize(&mut self, version: ClusterVersion, settings: &Settings) {
        if version > self.cluster_version {
            self.cluster_version = version;
            for (key, value) in &settings.0 {
                self.settings.0.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
    }

    fn set_setting(&mut self, key: &str, value: &str, wall_ms: u64) -> Result<(), Rejection> {
        if key == settings::RENEWAL_INTERVAL && legacy::has_operator_settings(self.cluster_version.0) {
            let interval = RenewalInterval::parse(value).ok_or(Rejection::InvalidRequest("value"))?;
            interval.record(&mut self.settings, wall_ms);
            return Ok(());
        }
        if key == settings::UNSCANNED_TICKETS && legacy::has_operator_settings(self.cluster_version.0) {
            if ![settings::IN_MEMORY, settings::IN_LOG].contains(&value) {
                return Err(Rejection::InvalidRequest("value"));
            }
            self.settings.0.insert(key.to_owned(), value.to_owned());
            return Ok(());
        }
        let recorded = self.settings.0.get_mut(key).filter(|_| settings::CHANGEABLE.contains(&key));
        let recorded = recorded.ok_or(Rejection::InvalidRequest("key"))?;
        if value.len() > SETTING_BYTES_MAX {
            return Err(Rejection::InvalidRequest("value"));
        }
        value.clone_into(recorded);
        Ok(())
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
        let Some(record) = self.nodes.get_mut(name) else { return Ok(()) };
        record.state = next;
        let region = record.node.site.region;
        if now == NodeState::Active && next != now { self.require_confined_voters(region) } else { Ok(()) }
    }

    /// Rejects a change that would leave fewer than `needed` nodes able to vote.
    pub(super) fn require_voters(&self, left: usize, needed: u8) -> Result<(), Rejection> {
        mutant! { if crate::mutants::drained_below_the_count() { return Ok(()) } }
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
        if !Policy::VOTER_COUNTS.contains(&policy.voters) {
            return Err(Rejection::InvalidRequest("voters"));
        }
        if policy.voters > self.voters_max() {
            self.require_voters(self.other_active_count(""), policy.voters)?;
        }
        self.policies.insert(region, policy);
        self.require_confined_voters(region)?;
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
mod tests;
