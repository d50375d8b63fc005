//! `kindred ctl node`: lists nodes and sets their desired state.

use std::time::Duration;

use kindred_client::Client;
use kindred_connect::{ClusterArgs, RpcContext as _};
use kindred_process::output::{self, Exit, Output, table};
use kindred_reports::topology::{node_state, size};
use kindred_wire::pb::admin::v1::{GetClusterStatusReply, GetTopologyReply, NodeDetails, NodeStanding, NodeState};
use serde_json::{Value, json};

use super::scale::{self, remaining_work};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// List the nodes: location, state, shard counts, size and version.
    ///
    /// In JSON, `heard` means that the node is reachable.
    List,
    /// Move leadership and votes off a node. Stopping it then affects no shard.
    ///
    /// If shards are not stored on every node (partial placement), its replicas move to other nodes too, except that of
    /// the metadata shard. Otherwise it keeps them as learners.
    Drain(NodeArgs),
    /// Return a drained or leaving node to service. For a decommissioned node, this frees its name.
    Undrain(NodeArgs),
    /// Remove a node permanently: first its votes, then its replicas.
    Decommission(NodeArgs),
    /// Prepare for another number of nodes. They must be named PREFIX-0, PREFIX-1 and so on, as in a StatefulSet.
    ///
    /// Decommissions the nodes from ordinal COUNT on, and waits until they hold nothing, for at most --timeout
    /// (default: 10m). Lets decommissioned nodes below COUNT join again. If removing the nodes would be unsafe, exits
    /// with 3 and changes nothing. It starts and stops no node.
    Scale(scale::Args),
}

#[derive(Debug, clap::Args)]
pub(super) struct NodeArgs {
    /// Node name.
    node: String,
    #[command(flatten)]
    wait_args: WaitArgs,
}

/// Flags of commands that start a background change.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct WaitArgs {
    /// Return immediately; the change continues in the background.
    #[arg(long)]
    no_wait: bool,
}

impl WaitArgs {
    /// Polls the topology until the callback returns `None`, printing the remaining work whenever it changes.
    pub(super) async fn wait(
        self,
        client: &Client,
        remaining: impl Fn(&GetTopologyReply) -> Option<String>,
    ) -> anyhow::Result<GetTopologyReply> {
        let mut message = String::new();
        loop {
            let topology = topology(client).await?;
            let Some(remaining) = remaining(&topology).filter(|_| !self.no_wait) else { return Ok(topology) };
            if remaining != message {
                eprintln!("{remaining}");
                message = remaining;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

pub(super) async fn run(nodes: &ClusterArgs, client: &Client, command: Command, output: Output) -> anyhow::Result<()> {
    let (args, state, operation) = match command {
        Command::List => return list(&ClusterStatus::get(client).await?, output),
        Command::Scale(args) => return scale::run(nodes, &args, output).await,
        Command::Drain(args) => (args, NodeState::Draining, "drain"),
        Command::Undrain(args) => (args, NodeState::Active, "undrain"),
        Command::Decommission(args) => (args, NodeState::Leaving, "decommission"),
    };
    let NodeArgs { node, wait_args } = args;
    let before = topology(client).await?;
    if find(&before, &node).is_none() {
        let valid = kindred_wire::expected::one_of(before.nodes.iter().map(|known| &known.name));
        return Err(Exit::usage(format!("unknown node `{node}`; expected {valid}")));
    }
    client.set_node_state(&node, state).await.rpc_context(operation)?;
    let topology = wait_args.wait(client, |topology| remaining_work(topology, &node, state)).await?;
    let current = find(&topology, &node).cloned();
    let current = current.unwrap_or_else(|| NodeStanding { name: node.clone(), ..NodeStanding::default() });
    if output == Output::Json {
        return output::json(&node_json(&current));
    }
    println!("{node}: {}", describe_state(&current));
    Ok(())
}

pub(super) async fn topology(client: &Client) -> anyhow::Result<GetTopologyReply> {
    client.topology().await.rpc_context("get cluster topology")
}

/// The cluster's status for listings, which is available even without a quorum.
pub(super) struct ClusterStatus {
    pub(super) topology: GetTopologyReply,
    pub(super) details: GetClusterStatusReply,
}

impl ClusterStatus {
    pub(super) async fn get(client: &Client) -> anyhow::Result<Self> {
        let mut details = client.cluster_status().await.rpc_context("get cluster status")?;
        if details.is_stale {
            eprintln!("The metadata shard has no quorum. This is the last state known to the node that answered.");
        }
        Ok(Self { topology: details.topology.take().unwrap_or_default(), details })
    }

    /// What the node reports about itself; `None` if it is not connected to the node that answered.
    pub(super) fn node(&self, name: &str) -> Option<&NodeDetails> {
        self.details.nodes.iter().find(|node| node.name == name)
    }
}

pub(super) fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

fn find<'a>(topology: &'a GetTopologyReply, node: &str) -> Option<&'a NodeStanding> {
    topology.nodes.iter().find(|known| known.name == node)
}

fn describe_state(node: &NodeStanding) -> String {
    match node.state() {
        NodeState::Draining if node.votes == 0 => "drained; it neither leads nor votes".to_owned(),
        NodeState::Gone => {
            "decommissioned; you can stop it now. To reuse its name, run `kindred ctl node undrain`".to_owned()
        }
        NodeState::Unspecified => "removed from the registry; a new node can join under this name".to_owned(),
        _ => format!("{}; voter in {} shards, leader of {}", node_state(node), node.votes, node.leads),
    }
}

fn node_json(node: &NodeStanding) -> Value {
    json!({
        "name": node.name,
        "address": node.address,
        "region": node.region,
        "zone": node.zone,
        "state": node_state(node),
        "replicas": node.replicas,
        "votes": node.votes,
        "leads": node.leads,
        "heard": node.is_heard,
        "bytes": node.bytes,
    })
}

fn list(status: &ClusterStatus, output: Output) -> anyhow::Result<()> {
    let nodes = status.topology.nodes.iter().map(|node| (node, status.node(&node.name)));
    if output == Output::Json {
        let nodes = nodes.map(|(node, details)| {
            let mut value = node_json(node);
            value["version"] = json!(details.map(|details| &details.version));
            value["commit"] = json!(details.map(|details| &details.commit).filter(|commit| !commit.is_empty()));
            value["short_of_disk"] = json!(details.map(|details| details.is_short_of_disk));
            value
        });
        return output::json(&json!({ "nodes": nodes.collect::<Vec<_>>(), "stale": status.details.is_stale }));
    }
    let mut rows = table(&[
        "node",
        "region",
        "zone",
        "address",
        "state",
        "replicas",
        "voting",
        "leading",
        "size",
        "reachable",
        "version",
        "commit",
    ]);
    for (node, details) in nodes {
        let details = details.cloned().unwrap_or_default();
        rows.add_row([
            node.name.clone(),
            node.region.clone(),
            or_dash(&node.zone),
            node.address.clone(),
            format!("{}{}", node_state(node), if details.is_short_of_disk { ", short of disk" } else { "" }),
            node.replicas.to_string(),
            node.votes.to_string(),
            node.leads.to_string(),
            size(node.bytes),
            if node.is_heard { "yes" } else { "no" }.to_owned(),
            or_dash(&details.version),
            or_dash(&details.commit),
        ]);
    }
    println!("{rows}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use kindred_wire::pb::admin::v1::MemberStanding;

    use kindred_wire::pb::admin::v1::ShardStanding;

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
    fn drain_completes_when_all_leaders_report_no_vote() {
        let message = remaining_work(&topology(NodeState::Draining, true), "a", NodeState::Draining).unwrap();
        assert!(message.contains("shard 100: d is unreachable"), "{message}");
        let mut done = topology(NodeState::Draining, false);
        assert_eq!(remaining_work(&done, "a", NodeState::Draining), None);
        done.shards[0].leader.clear();
        assert!(remaining_work(&done, "a", NodeState::Draining).unwrap().contains("no known leader"));
    }

    #[test]
    fn wait_ends_when_desired_state_changes() {
        assert!(remaining_work(&topology(NodeState::Leaving, false), "a", NodeState::Leaving).is_some());
        for state in [NodeState::Gone, NodeState::Active] {
            assert_eq!(remaining_work(&topology(state, false), "a", NodeState::Leaving), None);
        }
    }
}
