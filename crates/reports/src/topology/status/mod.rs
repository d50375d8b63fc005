//! Judges a cluster's health for `kindred ctl status`. `findings` has the rules and `screen` the text.

mod findings;
pub mod gateways;
mod screen;

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::cluster::membership::VOTER_LAG_MAX;
use kindred_core::cluster::settings::RESTORED_SINGLE_NODE;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::limits::ARCHIVE_LAG_MS_MAX;
use kindred_health::faults::{Fault, open_worst_first};
use kindred_health::snapshot::{Anomaly, Snapshot};
use kindred_node::damage::Damage;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::status::v1::ListGatewaysReply;
use serde::{Deserialize, Serialize};

use self::gateways::Gateway;
pub use self::screen::{SCREEN_COLUMNS_MAX, SCREEN_LINES_MAX};
use super::balance::Balance;
use super::{Tolerance, has_leader, node_state, transfer_json, voters_required};

/// The kind of [`Finding`] for a cluster that has yet to record a member or its version.
pub const FORMING: &str = "forming";
const NO_MEMBERS: &str = "no_members";
const USERS_AFFECTED: &str = "users_affected";

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Every shard has all its voters, and every active node is reachable and caught up.
    Healthy,
    /// Every shard serves, but with less redundancy than intended or with a node that needs attention.
    Degraded,
    /// A shard cannot serve.
    Unhealthy,
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unhealthy => "unhealthy",
        })
    }
}

/// Something that an operator should know, for all the nodes or shards that it affects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub kind: String,
    /// The best level that the cluster can have with this finding. A notice has [`Level::Healthy`].
    pub level: Level,
    pub message: String,
    pub next_step: String,
    pub nodes: Vec<String>,
    pub shards: Vec<u32>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub status: Level,
    /// Worst first.
    pub problems: Vec<Finding>,
    pub notices: Vec<Finding>,
    stale: bool,
    nodes: Vec<Node>,
    shards: ShardCounts,
    /// What every shard survives.
    tolerance: Option<Tolerance>,
    pub balance: Balance,
    /// The split or merge in progress.
    transfer: Option<serde_json::Value>,
    differing_settings: Vec<String>,
    pub upgrade: Upgrade,
    /// `None` if the nodes do not archive their logs.
    pub archive: Option<Archive>,
    /// `None` if the node that answered did not report policies and incidents.
    linking: Option<Linking>,
    /// `None` if they could not be read.
    anomalies: Option<Vec<Anomaly>>,
    /// The open ones, worst first.
    pub faults: Option<Vec<Fault>>,
    gateways: Option<Vec<Gateway>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Node {
    name: String,
    region: String,
    zone: String,
    state: String,
    reachable: bool,
    replicas: u32,
    votes: u32,
    leads: u32,
    bytes: u64,
    version: Option<String>,
    commit: Option<String>,
    supported_version: Option<u32>,
    clock_offset_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct ShardCounts {
    total: usize,
    with_quorum: usize,
    with_all_voters: usize,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Upgrade {
    pub cluster_version: u32,
    pub finalized: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Archive {
    pub location: String,
    pub lag_ms: u64,
    /// Why a node cannot write there, while no other can or changes wait for too long.
    pub problem: Option<String>,
}

impl Archive {
    fn new(archive: &pb::ArchiveStanding) -> Self {
        let matters = !archive.is_working || archive.lag_ms > ARCHIVE_LAG_MS_MAX;
        let problem = archive.problems.values().next().filter(|_| matters).cloned();
        Self { location: archive.location.clone(), lag_ms: archive.lag_ms, problem }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Linking {
    policy_version: u64,
    /// The rollout that is running or halted.
    rollout: Option<Rollout>,
    open_incidents: Vec<Incident>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Rollout {
    policy_version: u64,
    state: String,
    /// From 1.
    stage: u32,
    stages: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Incident {
    id: u64,
    /// `None` for the whole cluster.
    region: Option<String>,
    message: String,
}

/// What the rules read.
struct Facts<'a> {
    status: &'a pb::GetClusterStatusReply,
    topology: &'a pb::GetTopologyReply,
    /// Without those that a split has yet to fill or a merge has emptied.
    shards: Vec<&'a pb::ShardStanding>,
    details: BTreeMap<&'a str, &'a pb::NodeDetails>,
    expected_nodes: Option<u32>,
}

impl Report {
    /// `expected_nodes` is the fewest active nodes that the cluster should have. If that is fewer than the voters that
    /// a policy asks for, a vote on each of them is enough.
    pub fn new(
        status: &pb::GetClusterStatusReply,
        linking: Option<&pb::GetLinkingReply>,
        expected_nodes: Option<u32>,
    ) -> Self {
        let topology = &status.topology.clone().unwrap_or_default();
        let is_new = |shard: u32| topology.transfer.is_some_and(|new| new.is_founding && new.to == shard);
        let is_in_use =
            |shard: &&pb::ShardStanding| shard.slots > 0 || (shard.region.is_empty() && !is_new(shard.shard));
        let shards = topology.shards.iter().filter(is_in_use).collect();
        let details = status.nodes.iter().map(|node| (node.name.as_str(), node)).collect();
        let expected_nodes = expected_nodes.or(is_single_node(status, topology).then_some(1));
        let facts = Facts { status, topology, shards, details, expected_nodes };
        let linking = linking.map(Linking::new);
        let mut findings = findings::all(&facts, linking.as_ref());
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.level));
        let (problems, notices): (Vec<_>, Vec<_>) = findings.into_iter().partition(|f| f.level > Level::Healthy);
        let led = || facts.shards.iter().filter(|shard| has_leader(shard));
        Self {
            status: problems.first().map_or(Level::Healthy, |worst| worst.level),
            problems,
            notices,
            stale: status.is_stale,
            nodes: topology.nodes.iter().map(|node| Node::new(node, &facts)).collect(),
            shards: ShardCounts {
                total: facts.shards.len(),
                with_quorum: led().count(),
                with_all_voters: led().filter(|shard| facts.has_all_voters(shard)).count(),
            },
            tolerance: facts.shards.iter().map(|shard| Tolerance::of(shard, topology)).reduce(Tolerance::and),
            balance: Balance::of(topology),
            transfer: topology.transfer.map(transfer_json),
            differing_settings: facts.differing_settings().into_keys().map(str::to_owned).collect(),
            upgrade: Upgrade {
                cluster_version: status.cluster_version,
                finalized: status.cluster_version >= status.target_version,
            },
            archive: status.archive.as_ref().map(Archive::new),
            linking,
            anomalies: None,
            faults: None,
            gateways: None,
        }
    }

    /// Adds what users experience, or why that could not be read. Either is a notice, because a rolling restart must
    /// not wait for a broken app to be fixed.
    pub fn with_health(mut self, snapshot: Result<Snapshot, String>) -> Self {
        match snapshot {
            Ok(snapshot) => {
                self.notices.splice(..0, findings::users(&snapshot.faults));
                self.faults = Some(open_worst_first(&snapshot.faults).into_iter().cloned().collect());
                self.anomalies = Some(snapshot.anomalies);
            }
            Err(cause) => self.notices.push(findings::unread_anomalies(&cause)),
        }
        self
    }

    /// Whether the node that answered has no data of any cluster.
    pub fn has_no_members(&self) -> bool {
        self.problems.iter().any(|problem| problem.kind == NO_MEMBERS)
    }

    /// Adds the nodes whose store is damaged. They come first, because they explain the other problems.
    pub fn with_damage(mut self, damage: &[Damage]) -> Self {
        if !damage.is_empty() {
            self.status = self.status.max(Level::Degraded);
            self.problems.retain(|problem| problem.kind != NO_MEMBERS);
            let level = self.status;
            self.problems.splice(..0, damage.iter().map(|damage| findings::damaged(damage, level)));
        }
        self
    }

    pub fn with_gateways(mut self, list: &ListGatewaysReply) -> Self {
        self.notices.splice(..0, gateways::findings(list));
        for node in &mut self.nodes {
            node.clock_offset_ms = list.node_clock_offsets_ms.get(&node.name).copied();
        }
        Self { gateways: Some(Gateway::all(list)), ..self }
    }
}

impl Facts<'_> {
    fn is_reachable(&self, node: &pb::NodeStanding) -> bool {
        node.is_heard || (node.replicas == 0 && self.details.contains_key(node.name.as_str()))
    }

    fn has_all_voters(&self, shard: &pb::ShardStanding) -> bool {
        let caught_up = shard.members.iter().filter(|member| member.votes && is_caught_up(member));
        let nodes: BTreeSet<_> = caught_up.map(|member| &member.node).collect();
        let required = voters_required(shard, self.topology).min(self.expected_nodes.unwrap_or(u32::MAX));
        nodes.len() >= required as usize
    }

    /// For each setting, the nodes whose value is not the cluster's, or not the most common one if it records none.
    fn differing_settings(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut values = BTreeMap::<&str, BTreeMap<&str, Vec<&str>>>::new();
        for node in &self.status.nodes {
            for (key, value) in &node.settings {
                values.entry(key).or_default().entry(value).or_default().push(&node.name);
            }
        }
        let differing = values.into_iter().map(|(key, mut nodes)| {
            let most_common = nodes.iter().max_by_key(|(_, names)| names.len()).map(|(value, _)| *value);
            let expected = self.status.settings.get(key).map(String::as_str).or(most_common);
            nodes.retain(|value, _| Some(*value) != expected);
            (key, nodes.into_values().flatten().collect::<Vec<_>>())
        });
        differing.filter(|(_, nodes)| !nodes.is_empty()).collect()
    }
}

/// Whether the cluster was created with one node and still has one. What remains of a larger cluster after a restore
/// or a recovery is waiting for its other nodes.
fn is_single_node(status: &pb::GetClusterStatusReply, topology: &pb::GetTopologyReply) -> bool {
    let [node] = topology.nodes.as_slice() else { return false };
    let began_alone = incarnation::of(topology.version) == 0 || status.settings.contains_key(RESTORED_SINGLE_NODE);
    began_alone && topology.shards.iter().flat_map(|shard| &shard.members).all(|member| member.node == node.name)
}

fn is_caught_up(member: &pb::MemberStanding) -> bool {
    member.is_heard && member.behind <= VOTER_LAG_MAX
}

impl Node {
    fn new(node: &pb::NodeStanding, facts: &Facts<'_>) -> Self {
        let details = facts.details.get(node.name.as_str());
        Self {
            name: node.name.clone(),
            region: node.region.clone(),
            zone: node.zone.clone(),
            state: node_state(node).to_owned(),
            reachable: facts.is_reachable(node),
            replicas: node.replicas,
            votes: node.votes,
            leads: node.leads,
            bytes: node.bytes,
            version: details.map(|details| details.version.clone()),
            commit: details.map(|details| details.commit.clone()).filter(|commit| !commit.is_empty()),
            supported_version: details.map(|details| details.supported_version),
            clock_offset_ms: None,
        }
    }

    fn build(&self) -> Option<String> {
        let version = self.version.as_ref()?;
        Some(match &self.commit {
            Some(commit) => format!("{version} ({commit})"),
            None => version.clone(),
        })
    }
}

impl Linking {
    fn new(reply: &pb::GetLinkingReply) -> Self {
        let rollout = reply.rollouts.first().and_then(|rollout| {
            let state = match rollout.state() {
                pb::RolloutState::Running => "running",
                pb::RolloutState::Halted => "halted",
                _ => return None,
            };
            let plan = rollout.plan.as_ref()?;
            let stage = rollout.stage.saturating_add(1);
            let stages = plan.stages.len();
            Some(Rollout { policy_version: plan.policy.as_ref()?.version, state: state.to_owned(), stage, stages })
        });
        let open = reply.incidents.iter().filter(|incident| incident.closed.is_none()).map(|incident| Incident {
            id: incident.id,
            region: (!incident.region.is_empty()).then(|| incident.region.clone()),
            message: incident.message.clone(),
        });
        let policy_version = reply.active.as_ref().map_or(0, |policy| policy.version);
        Self { policy_version, rollout, open_incidents: open.collect() }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn faults_lead_with_their_whole_next_step_and_hide_no_problem() {
        let fault = Fault {
            severity: kindred_health::faults::Severity::Warning,
            cause: "Scanning fails".into(),
            next_step: format!("{}Then roll back.", "Look closely. ".repeat(18)),
            ..Fault::default()
        };
        let snapshot = Snapshot { faults: vec![fault; 9], ..Snapshot::default() };
        let text = Report::new(&Default::default(), None, None).with_health(Ok(snapshot)).to_string();
        assert!(text.starts_with("The cluster is unhealthy, and users are affected.\n\nfault      Scanning"), "{text}");
        assert!(text.contains("Then roll back.") && text.contains("reports no members"), "{text}");
    }

    #[test]
    fn unread_anomalies_are_not_reported_as_none() {
        let report = |snapshot| Report::new(&Default::default(), None, None).with_health(snapshot);
        let unread = report(Err("no node answered".into()));
        let none = report(Ok(Snapshot::default()));
        assert!(unread.to_string().contains("Pairing health could not be read"), "{unread}");
        assert_eq!((unread.notices.len(), unread.status), (none.notices.len() + 1, none.status));
        assert_eq!([unread.anomalies, none.anomalies], [None, Some(Vec::new())]);
    }
}
