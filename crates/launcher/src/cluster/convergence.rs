//! Waits until a one-region cluster is balanced, and counts the moves on the way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::bail;
use kindred_client::Client;
use kindred_core::limits::{NODES_PER_DIRECTORY_SHARD, VOTERS_DEFAULT};
use kindred_reports::topology::{has_leader, node_state, pending_change, progress};
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeState, ShardKind, ShardStanding};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the topology must stay balanced. It can look balanced between two slot transfers.
const STABLE_TIME: Duration = Duration::from_secs(3);

/// How shards are spread over the active nodes. The metadata shard is on every node and is not counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    pub account_shards: usize,
    pub directory_shards: usize,
    /// Replicas of account shards on each node, in the order of the nodes' names.
    pub account_replicas: Vec<usize>,
    pub account_leaders: Vec<usize>,
    pub directory_replicas: Vec<usize>,
}

impl Spread {
    fn of(topology: &GetTopologyReply) -> Self {
        let of_kind = |kind: ShardKind| topology.shards.iter().filter(move |shard| shard.kind() == kind);
        let per_node = |kind: ShardKind, has: fn(&ShardStanding, &str) -> bool| -> Vec<usize> {
            let active = topology.nodes.iter().filter(|node| node.state() == NodeState::Active);
            active.map(|node| of_kind(kind).filter(|shard| has(shard, &node.name)).count()).collect()
        };
        Self {
            account_shards: of_kind(ShardKind::Accounts).count(),
            directory_shards: of_kind(ShardKind::Directory).count(),
            account_replicas: per_node(ShardKind::Accounts, has_member),
            account_leaders: per_node(ShardKind::Accounts, |shard, node| shard.leader == node),
            directory_replicas: per_node(ShardKind::Directory, has_member),
        }
    }
}

fn has_member(shard: &ShardStanding, node: &str) -> bool {
    shard.members.iter().any(|member| member.node == node)
}

/// The result of one wait.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Convergence {
    /// The time until the cluster was balanced and stayed so.
    pub duration_ms: u64,
    /// Replicas of account and directory shards that appeared on a node since the previous wait.
    pub replicas_moved: usize,
    /// Those that polling saw, which is a lower bound.
    pub leader_changes: usize,
    #[serde(flatten)]
    pub spread: Spread,
}

pub struct BalanceWatch {
    operator: Client,
    /// The last known leader and members of each shard.
    shards: BTreeMap<u32, (String, BTreeSet<String>)>,
}

impl BalanceWatch {
    pub fn new(operator: Client) -> Self {
        Self { operator, shards: BTreeMap::new() }
    }

    /// Waits until exactly `nodes` nodes are members and nothing is left to move. The error says what was left.
    pub async fn wait(&mut self, nodes: usize, timeout: Duration) -> anyhow::Result<Convergence> {
        let started = Instant::now();
        let mut result = Convergence::default();
        let mut left = "no node returned the topology".to_owned();
        let mut balanced_since = None;
        loop {
            let reply = timeout_at(started + timeout, self.operator.topology()).await;
            match reply {
                Ok(Ok(topology)) => {
                    let changes = result.replicas_moved + result.leader_changes;
                    self.count_moves(&topology, &mut result);
                    result.spread = Spread::of(&topology);
                    match remaining_work(&topology, nodes) {
                        Some(work) => (left, balanced_since) = (work, None),
                        None if changes == result.replicas_moved + result.leader_changes => {
                            balanced_since.get_or_insert_with(Instant::now);
                        }
                        None => (left, balanced_since) = ("replicas or leaders still move".to_owned(), None),
                    }
                }
                Ok(Err(error)) => (left, balanced_since) = (format!("get the topology: {error}"), None),
                Err(_) => {}
            }
            if let Some(since) = balanced_since.filter(|since: &Instant| since.elapsed() >= STABLE_TIME) {
                result.duration_ms = u64::try_from((since - started).as_millis()).unwrap_or(u64::MAX);
                return Ok(result);
            }
            if started.elapsed() >= timeout {
                bail!("the cluster was not balanced on {nodes} nodes within {} s: {left}", timeout.as_secs());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn count_moves(&mut self, topology: &GetTopologyReply, result: &mut Convergence) {
        for shard in topology.shards.iter().filter(|shard| has_leader(shard) && shard.kind() != ShardKind::Metadata) {
            let members: BTreeSet<_> = shard.members.iter().map(|member| member.node.clone()).collect();
            let (leader, known) = self.shards.entry(shard.shard).or_insert((shard.leader.clone(), BTreeSet::new()));
            result.replicas_moved += members.difference(known).count();
            result.leader_changes += usize::from(*leader != shard.leader);
            (*leader, *known) = (shard.leader.clone(), members);
        }
    }
}

/// What keeps the cluster from being balanced on `nodes` nodes, with the default replica policy.
fn remaining_work(topology: &GetTopologyReply, nodes: usize) -> Option<String> {
    let members: Vec<_> = topology.nodes.iter().filter(|node| node.state() != NodeState::Gone).collect();
    if let Some(node) = members.iter().find(|node| node.state() != NodeState::Active) {
        return Some(format!("node {} is {} and has {} replicas", node.name, node_state(node), node.replicas));
    }
    if members.len() != nodes {
        return Some(format!("{} nodes are members", members.len()));
    }
    if let Some(transfer) = topology.transfer {
        return Some(progress(transfer));
    }
    let voters = usize::from(VOTERS_DEFAULT);
    for shard in &topology.shards {
        let expected = if shard.kind() == ShardKind::Metadata { nodes } else { voters };
        let present = shard.members.len();
        let reachable = shard.members.iter().filter(|member| member.is_heard).count();
        let count = (present != expected || reachable != expected)
            .then(|| format!("{present} replicas, of which {reachable} are reachable; expected {expected}"));
        if let Some(work) = pending_change(shard).or(count) {
            return Some(format!("shard {}: {work}", shard.shard));
        }
    }
    let directory_shards = topology.shards.iter().filter(|shard| shard.kind() == ShardKind::Directory).count();
    if nodes > NODES_PER_DIRECTORY_SHARD && directory_shards < nodes.div_ceil(NODES_PER_DIRECTORY_SHARD) {
        return Some(format!("the account directory has only {directory_shards} shards of its own"));
    }
    let balance = topology.balance.as_ref().filter(|balance| !balance.is_balanced)?;
    Some(format!("the balancer is moving shards {:?} and plans to move {:?}", balance.moving, balance.planned))
}

#[cfg(test)]
mod tests {
    use kindred_wire::pb::admin::v1::{Balance, MemberStanding, NodeStanding};

    use super::*;

    /// Nodes and members have one-letter names. The first member leads, and the first three vote.
    fn topology(nodes: &str, shards: &[(ShardKind, &str)]) -> GetTopologyReply {
        let node =
            |name: char| NodeStanding { name: name.into(), state: NodeState::Active.into(), ..Default::default() };
        let member = |(at, name): (usize, char)| MemberStanding {
            node: name.into(),
            votes: at < 3,
            is_heard: true,
            ..Default::default()
        };
        let shard = |(shard, (kind, members)): (u32, &(ShardKind, &str))| ShardStanding {
            shard,
            kind: (*kind).into(),
            leader: members[..1].to_owned(),
            members: members.chars().enumerate().map(member).collect(),
            wanted: members.chars().take(3).map(String::from).collect(),
            ..Default::default()
        };
        let nodes = nodes.chars().map(node).collect();
        let shards = (1..).zip(shards).map(shard).collect();
        GetTopologyReply { nodes, shards, ..Default::default() }
    }

    #[test]
    fn surplus_replicas_missing_nodes_and_planned_moves_are_not_balanced() {
        use ShardKind::{Accounts, Directory, Metadata};
        let mut balanced =
            topology("abcd", &[(Metadata, "abcd"), (Directory, "abc"), (Accounts, "dbc"), (Directory, "abd")]);
        assert_eq!(remaining_work(&balanced, 4), None);
        let spread = Spread::of(&balanced);
        assert_eq!((spread.account_replicas, spread.account_leaders), (vec![0, 1, 1, 1], vec![0, 0, 0, 1]));
        assert_eq!(remaining_work(&balanced, 5).unwrap(), "4 nodes are members");
        let surplus = topology("abcd", &[(Metadata, "abcd"), (Directory, "abc"), (Accounts, "dbca")]);
        assert!(remaining_work(&surplus, 4).unwrap().starts_with("shard 3: 4 replicas"));
        let no_directory = topology("abcd", &[(Metadata, "abcd"), (Accounts, "dbc")]);
        assert!(remaining_work(&no_directory, 4).unwrap().contains("account directory"));
        balanced.balance = Some(Balance { planned: vec![3], ..Default::default() });
        assert!(remaining_work(&balanced, 4).unwrap().contains("plans to move [3]"));
    }
}
