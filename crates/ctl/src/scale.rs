//! `kindred ctl node scale`: prepares the cluster for another number of replicas of a StatefulSet.
//!
//! The command keeps no state. It compares the node registry with the target until they agree, so it can be interrupted
//! and repeated at any point.

use std::time::Duration;

use kindred_client::Client;
use kindred_config::check_name;
use kindred_connect::{ClusterArgs, RpcContext as _};
use kindred_core::limits::NODES_MAX;
use kindred_process::output::{Exit, Output};
use kindred_reports::topology::scale::{Plan, Refusal, Target};
use kindred_reports::topology::{has_leader, named, pending_change};
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeState, ShardStanding};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use super::observe::{Observation, Observer};
use super::status::is_unavailable;

const WAIT_DEFAULT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the state is read before the command gives up, so that an election does not cause a refusal.
const CHECKS_MAX: u32 = 5;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The nodes' name without the hyphen and ordinal: `kindred` for kindred-0, kindred-1 and so on.
    #[arg(long, value_name = "NAME")]
    prefix: String,
    /// How many nodes with this prefix there will be.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(0..=NODES_MAX as i64))]
    replicas: u32,
}

pub(super) async fn run(nodes: &ClusterArgs, args: &Args, output: Output) -> anyhow::Result<()> {
    check_name("--prefix", &args.prefix).map_err(Exit::usage)?;
    let observer = Observer::new(nodes)?;
    let target = Target { prefix: &args.prefix, replicas: args.replicas };
    let deadline = Instant::now() + nodes.timeout().unwrap_or(WAIT_DEFAULT);
    let plan = safe_plan(&observer, target, deadline).await?;
    if !plan.is_empty() {
        let mut progress = String::new();
        timeout_at(deadline, converge(&observer, target, &mut progress)).await.map_err(|_| {
            Exit::unavailable(format!(
                "scale: not finished within --timeout ({progress}); stop no node yet, and run the command again"
            ))
        })??;
    }
    let Plan { undrain, decommission } = &plan;
    let mut lines = Vec::new();
    lines.extend(undrain.iter().map(|node| format!("{node}: may join again")));
    lines.extend(decommission.iter().map(|node| format!("{node}: decommissioned; you can stop it now")));
    let text = if lines.is_empty() { "Nothing to change.".to_owned() } else { lines.join("\n") };
    output.print(&json!({ "decommissioned": decommission, "undrained": undrain }), text)
}

/// Returns what has to change, or why that must not be done now. Changes nothing.
async fn safe_plan(observer: &Observer, target: Target<'_>, deadline: Instant) -> anyhow::Result<Plan> {
    let mut failure = Exit::unavailable("scale: no node answered within --timeout; nothing was changed");
    for check in 0..CHECKS_MAX {
        let pause = if check == 0 { Duration::ZERO } else { POLL_INTERVAL };
        let observe = async {
            sleep(pause).await;
            observer.observe().await
        };
        let status = match timeout_at(deadline, observe).await {
            Ok(Ok(observation)) => observation.status,
            Ok(Err(error)) if is_unavailable(&error) => {
                failure = error;
                continue;
            }
            Ok(Err(error)) => return Err(error),
            Err(_) => break,
        };
        let topology = status.topology.unwrap_or_default();
        let plan = target.plan(&topology);
        failure = match plan.check(&topology) {
            _ if topology.nodes.is_empty() => Exit::unavailable(
                "scale: the node that answered knows no members, so nothing was changed; run `kindred ctl status`",
            ),
            Err(Refusal::TooFewNodes(why)) => return Err(refusal(&plan, &why)),
            Err(Refusal::Degraded(why)) => refusal(&plan, &why),
            Ok(()) if status.is_stale && !plan.is_empty() => Exit::unavailable(
                "scale: the metadata shard has no quorum, so nothing was changed; run `kindred ctl status`",
            ),
            Ok(()) => {
                warn(target, &topology, status.is_stale);
                return Ok(plan);
            }
        };
    }
    Err(failure)
}

fn refusal(plan: &Plan, why: &str) -> anyhow::Error {
    Exit::refused(format!("scale: cannot remove {}: {why}. Nothing was changed", named("node", &plan.decommission)))
}

fn warn(target: Target<'_>, topology: &GetTopologyReply, is_stale: bool) {
    if is_stale {
        eprintln!("The metadata shard has no quorum. This is the last state known to the node that answered.");
    }
    if topology.nodes.iter().all(|node| target.keeps(&node.name).is_none()) {
        let names: Vec<_> = topology.nodes.iter().map(|node| &node.name).collect();
        let prefix = target.prefix;
        let names = named("node", &names);
        eprintln!("kindred: warning: no node is named {prefix}-ORDINAL; the cluster has {names}");
    }
}

/// Repeats [`step`] until nothing remains. `progress` is the last line printed.
async fn converge(observer: &Observer, target: Target<'_>, progress: &mut String) -> anyhow::Result<()> {
    let mut refusals = 0;
    loop {
        let remaining = match step(observer, target).await {
            Ok(None) => return Ok(()),
            Ok(Some(remaining)) => remaining,
            Err(error) if is_unavailable(&error) => format!("{error:#}"),
            // Freeing a name is refused if an earlier attempt, whose reply was lost, has already freed it.
            Err(error) if refusals + 1 < CHECKS_MAX => {
                refusals += 1;
                format!("{error:#}")
            }
            Err(error) => return Err(error),
        };
        if remaining != *progress {
            eprintln!("{remaining}");
            *progress = remaining;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Requests the states that the nodes do not have yet. Returns what remains, or `None` if nothing does.
async fn step(observer: &Observer, target: Target<'_>) -> anyhow::Result<Option<String>> {
    let Observation { status, client, .. } = observer.observe().await?;
    let topology = status.topology.unwrap_or_default();
    if status.is_stale {
        return Ok(Some("waiting for a node that can read the metadata shard".to_owned()));
    }
    let plan = target.plan(&topology);
    // First, because a decommission is refused unless enough nodes are active.
    for node in &plan.undrain {
        client.set_node_state(node, NodeState::Active).await.rpc_context("undrain")?;
    }
    decommission(&client, &plan, &topology).await?;
    Ok(match (plan.decommission.first(), plan.undrain.as_slice()) {
        (Some(node), _) => {
            remaining_work(&topology, node, NodeState::Leaving).or_else(|| Some(format!("{node}: decommissioning")))
        }
        (None, []) => None,
        (None, nodes) => Some(format!("undraining {}", named("node", nodes))),
    })
}

async fn decommission(client: &Client, plan: &Plan, topology: &GetTopologyReply) -> anyhow::Result<()> {
    let staying = topology.nodes.iter().filter(|node| node.state() != NodeState::Leaving);
    for node in staying.filter(|node| plan.decommission.contains(&node.name)) {
        client.set_node_state(&node.name, NodeState::Leaving).await.rpc_context("decommission")?;
    }
    Ok(())
}

/// Describes what remains until the node reaches the requested state; `None` when done.
pub(super) fn remaining_work(topology: &GetTopologyReply, node: &str, desired: NodeState) -> Option<String> {
    let current = topology.nodes.iter().find(|known| known.name == node)?;
    let has_replica = |shard: &&ShardStanding| shard.members.iter().any(|member| member.node == node);
    let is_drained = |shard: &ShardStanding| has_leader(shard) && !(shard.assignment.is_some() && has_replica(&shard));
    // Stop waiting if another operator has requested a different state.
    let is_done = match desired {
        NodeState::Draining => {
            current.state() != desired || (current.votes == 0 && topology.shards.iter().all(is_drained))
        }
        NodeState::Leaving => current.state() != desired,
        _ => true,
    };
    if is_done {
        return None;
    }
    let affected = topology.shards.iter().filter(|shard| !has_leader(shard) || has_replica(shard));
    let pending = affected.filter_map(|shard| Some((shard, pending_change(shard)?)));
    let blocker = pending.min_by_key(|(shard, _)| (has_leader(shard), shard.waits.is_empty()));
    let blocker = blocker.map(|(shard, blocker)| format!("; shard {}: {blocker}", shard.shard)).unwrap_or_default();
    Some(format!("{node}: {} replicas, {} voting, {} leading{blocker}", current.replicas, current.votes, current.leads))
}
