//! `kindred ctl node`: lists nodes and sets their desired state.

use std::time::Duration;

use kindred_cli::connect::failed;
use kindred_cli::output::{self, Exit, Output, exit, table};
use kindred_client::Client;
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeStanding, NodeState, ShardStanding};
use serde_json::{Value, json};

const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(super) enum Act {
    /// List all nodes with their location, state and shard counts.
    List,
    /// Move leadership and votes off a node, so that stopping it affects no shard.
    ///
    /// The node keeps its replicas as learners.
    Drain(Named),
    /// Return a drained or leaving node to service, or free the name of a decommissioned node.
    Undrain(Named),
    /// Remove a node permanently: first its votes, then its replicas.
    Decommission(Named),
}

#[derive(Debug, clap::Args)]
pub(super) struct Named {
    /// Node name.
    node: String,
    #[command(flatten)]
    patience: Patience,
}

/// Flags of commands that start a background change.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct Patience {
    /// Return immediately; the change continues in the background.
    #[arg(long)]
    no_wait: bool,
}

impl Patience {
    /// Polls the topology until the callback returns `None`, printing the remaining work whenever it changes.
    pub(super) async fn wait(
        self,
        client: &Client,
        left: impl Fn(&GetTopologyReply) -> Option<String>,
    ) -> anyhow::Result<GetTopologyReply> {
        let mut told = String::new();
        loop {
            let topology = topology(client).await?;
            let Some(left) = left(&topology).filter(|_| !self.no_wait) else { return Ok(topology) };
            if left != told {
                eprintln!("{left}");
                told = left;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

pub(super) async fn run(client: &Client, act: Act, output: Output) -> anyhow::Result<()> {
    let (named, state, doing) = match act {
        Act::List => return list(&topology(client).await?, output),
        Act::Drain(named) => (named, NodeState::Draining, "drain"),
        Act::Undrain(named) => (named, NodeState::Active, "undrain"),
        Act::Decommission(named) => (named, NodeState::Leaving, "decommission"),
    };
    let Named { node, patience } = named;
    if find(&topology(client).await?, &node).is_none() {
        return Err(Exit::error(exit::USAGE, format!("unknown node `{node}`; see `kindred ctl node list`")));
    }
    client.set_node_state(&node, state).await.map_err(|error| failed(doing, &error))?;
    let topology = patience.wait(client, |topology| left(topology, &node, state)).await?;
    let now = find(&topology, &node).cloned();
    let now = now.unwrap_or_else(|| NodeStanding { name: node.clone(), ..NodeStanding::default() });
    if output == Output::Json {
        return output::json(&node_json(&now));
    }
    println!("{node}: {}", said(&now));
    Ok(())
}

pub(super) async fn topology(client: &Client) -> anyhow::Result<GetTopologyReply> {
    client.topology().await.map_err(|error| failed("get cluster topology", &error))
}

fn find<'a>(topology: &'a GetTopologyReply, node: &str) -> Option<&'a NodeStanding> {
    topology.nodes.iter().find(|known| known.name == node)
}

/// Describes what remains until the node reaches the requested state; `None` when done.
fn left(topology: &GetTopologyReply, node: &str, asked: NodeState) -> Option<String> {
    let now = find(topology, node)?;
    // Stop waiting if another operator has requested a different state.
    let is_over = match asked {
        NodeState::Draining => now.state() != asked || (now.votes == 0 && topology.shards.iter().all(is_told)),
        NodeState::Leaving => now.state() != asked,
        _ => true,
    };
    if is_over {
        return None;
    }
    let silent = topology.shards.iter().find(|shard| !is_told(shard)).map(|shard| (shard, "no known leader"));
    let has_part = |shard: &&ShardStanding| shard.members.iter().any(|member| member.node == node);
    let waiting = topology.shards.iter().filter(has_part).find(|shard| !shard.waits.is_empty());
    let why = silent.or(waiting.map(|shard| (shard, shard.waits.as_str())));
    let why = why.map(|(shard, why)| format!("; shard {}: {why}", shard.shard)).unwrap_or_default();
    Some(format!("{node}: {} replicas, {} voting, {} leading{why}", now.replicas, now.votes, now.leads))
}

pub(super) fn is_told(shard: &ShardStanding) -> bool {
    !shard.leader.is_empty()
}

fn said(node: &NodeStanding) -> String {
    match node.state() {
        NodeState::Draining if node.votes == 0 => "drained; it neither leads nor votes".to_owned(),
        NodeState::Gone => {
            "decommissioned; you can stop it now. To reuse its name, run `kindred ctl node undrain`".to_owned()
        }
        NodeState::Unspecified => "removed from the registry; a new node can join under this name".to_owned(),
        _ => format!("{}; voter in {} shards, leader of {}", state(node), node.votes, node.leads),
    }
}

fn state(node: &NodeStanding) -> &'static str {
    match node.state() {
        NodeState::Active => "active",
        NodeState::Draining => "draining",
        NodeState::Leaving => "leaving",
        NodeState::Gone => "gone",
        NodeState::Unspecified => "forgotten",
    }
}

fn node_json(node: &NodeStanding) -> Value {
    json!({
        "name": node.name,
        "address": node.address,
        "region": node.region,
        "zone": node.zone,
        "state": state(node),
        "replicas": node.replicas,
        "votes": node.votes,
        "leads": node.leads,
        "heard": node.is_heard,
    })
}

fn list(topology: &GetTopologyReply, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        let nodes: Vec<_> = topology.nodes.iter().map(node_json).collect();
        return output::json(&json!({ "nodes": nodes }));
    }
    let mut shown =
        table(&["node", "region", "zone", "address", "state", "replicas", "voting", "leading", "reachable"]);
    for node in &topology.nodes {
        let zone = if node.zone.is_empty() { "-" } else { &node.zone };
        shown.add_row([
            node.name.clone(),
            node.region.clone(),
            zone.to_owned(),
            node.address.clone(),
            state(node).to_owned(),
            node.replicas.to_string(),
            node.votes.to_string(),
            node.leads.to_string(),
            if node.is_heard { "yes" } else { "no" }.to_owned(),
        ]);
    }
    println!("{shown}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use kindred_wire::pb::admin::v1::MemberStanding;

    use super::*;

    fn topology(state: NodeState, votes: bool) -> GetTopologyReply {
        let node = NodeStanding { name: "a".into(), state: state.into(), votes: votes.into(), ..Default::default() };
        let member = MemberStanding { node: "a".into(), votes, ..Default::default() };
        let waits = "d is unreachable".into();
        let shard =
            ShardStanding { shard: 100, leader: "b".into(), members: vec![member], waits, ..Default::default() };
        GetTopologyReply { nodes: vec![node], shards: vec![shard], ..Default::default() }
    }

    #[test]
    fn a_node_is_drained_once_every_leader_says_that_it_votes_no_more() {
        let told = left(&topology(NodeState::Draining, true), "a", NodeState::Draining).unwrap();
        assert!(told.contains("shard 100: d is unreachable"), "{told}");
        let mut done = topology(NodeState::Draining, false);
        assert_eq!(left(&done, "a", NodeState::Draining), None);
        done.shards[0].leader.clear();
        assert!(left(&done, "a", NodeState::Draining).unwrap().contains("no known leader"));
    }

    #[test]
    fn nobody_waits_for_what_another_operator_took_back() {
        assert!(left(&topology(NodeState::Leaving, false), "a", NodeState::Leaving).is_some());
        for state in [NodeState::Gone, NodeState::Active] {
            assert_eq!(left(&topology(state, false), "a", NodeState::Leaving), None);
        }
    }
}
