//! `kindred ctl node`: the nodes of the cluster, and what is to become of them.

use std::time::Duration;

use kindred_cli::connect::failed;
use kindred_cli::output::{self, Exit, Output, exit, table};
use kindred_client::Client;
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeStanding, NodeState, ShardStanding};
use serde_json::{Value, json};

/// Between two looks at what becomes of a change.
const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(super) enum Act {
    /// All nodes: where they are, what becomes of them, and in how many shards they vote and lead.
    List,
    /// Take its votes and its leadership from a node. It keeps its replicas, and can be stopped without a shard noticing.
    Drain(Named),
    /// Let a node that was drained, or is leaving, take part again; of one that has left, free the name.
    Undrain(Named),
    /// Have a node leave the cluster for good: its votes go first, then its replicas.
    Decommission(Named),
}

#[derive(Debug, clap::Args)]
pub(super) struct Named {
    /// The node.
    node: String,
    #[command(flatten)]
    patience: Patience,
}

/// Whether to wait for the end of what goes on by itself.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct Patience {
    /// Do not wait until it is done: it goes on without this program.
    #[arg(long)]
    no_wait: bool,
}

impl Patience {
    /// Looks until `left` says that nothing is left to do, and tells what is.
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
        return Err(Exit::error(exit::USAGE, format!("there is no node `{node}`; see `kindred ctl node list`")));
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
    client.topology().await.map_err(|error| failed("look at the cluster", &error))
}

fn find<'a>(topology: &'a GetTopologyReply, node: &str) -> Option<&'a NodeStanding> {
    topology.nodes.iter().find(|known| known.name == node)
}

/// What is left to do until the node is as it was asked for.
fn left(topology: &GetTopologyReply, node: &str, asked: NodeState) -> Option<String> {
    let now = find(topology, node)?;
    // Whoever asked for something else meanwhile is who waits.
    let is_over = match asked {
        NodeState::Draining => now.state() != asked || (now.votes == 0 && topology.shards.iter().all(is_told)),
        NodeState::Leaving => now.state() != asked,
        _ => true,
    };
    if is_over {
        return None;
    }
    let silent = topology.shards.iter().find(|shard| !is_told(shard)).map(|shard| (shard, "nobody says who leads it"));
    let has_part = |shard: &&ShardStanding| shard.members.iter().any(|member| member.node == node);
    let waiting = topology.shards.iter().filter(has_part).find(|shard| !shard.waits.is_empty());
    let why = silent.or(waiting.map(|shard| (shard, shard.waits.as_str())));
    let why = why.map(|(shard, why)| format!("; shard {}: {why}", shard.shard)).unwrap_or_default();
    Some(format!("{node}: {} replicas, {} vote, {} lead{why}", now.replicas, now.votes, now.leads))
}

pub(super) fn is_told(shard: &ShardStanding) -> bool {
    !shard.leader.is_empty()
}

fn said(node: &NodeStanding) -> String {
    match node.state() {
        NodeState::Draining if node.votes == 0 => "drained; it neither leads nor votes".to_owned(),
        NodeState::Gone => {
            "it has left; stop it. Before a node of this name comes again: `kindred ctl node undrain`".to_owned()
        }
        NodeState::Unspecified => "it had left, and is forgotten; whoever comes under this name is let in".to_owned(),
        _ => format!("{}; it votes in {} shards and leads {}", state(node), node.votes, node.leads),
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
    let mut shown = table(&["node", "region", "zone", "address", "state", "replicas", "votes", "leads", "heard"]);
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
        let waits = "nothing is heard of d".into();
        let shard =
            ShardStanding { shard: 100, leader: "b".into(), members: vec![member], waits, ..Default::default() };
        GetTopologyReply { nodes: vec![node], shards: vec![shard], ..Default::default() }
    }

    #[test]
    fn a_node_is_drained_once_every_leader_says_that_it_votes_no_more() {
        let told = left(&topology(NodeState::Draining, true), "a", NodeState::Draining).unwrap();
        assert!(told.contains("shard 100: nothing is heard of d"), "{told}");
        let mut done = topology(NodeState::Draining, false);
        assert_eq!(left(&done, "a", NodeState::Draining), None);
        done.shards[0].leader.clear();
        assert!(left(&done, "a", NodeState::Draining).unwrap().contains("nobody says who leads it"));
    }

    #[test]
    fn nobody_waits_for_what_another_operator_took_back() {
        assert!(left(&topology(NodeState::Leaving, false), "a", NodeState::Leaving).is_some());
        for state in [NodeState::Gone, NodeState::Active] {
            assert_eq!(left(&topology(state, false), "a", NodeState::Leaving), None);
        }
    }
}
