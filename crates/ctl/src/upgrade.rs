//! `kindred ctl upgrade`: the cluster version and the nodes' binaries.

use std::time::Duration;

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_process::output::{self, Exit, Output, table};
use kindred_reports::records::json_list;
use kindred_reports::topology::balance::Balance;
use kindred_wire::pb::admin::v1::{GetClusterStatusReply, NodeDetails, NodeStanding, NodeState};
use serde_json::json;

use super::nodes::{ClusterStatus, or_dash};

/// After finalizing, wait up to ten seconds for the connected nodes to record the new version.
const POLLS_MAX: u32 = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Show whether the upgrade can be finalized: the cluster version and each node's binary.
    Status,
    /// Switch to the new release's formats. Every node must run it. Afterwards no node can be rolled back.
    Finalize,
}

pub(super) async fn run(client: &Client, command: Command, output: Output) -> anyhow::Result<()> {
    let mut status = ClusterStatus::get(client).await?;
    if matches!(command, Command::Finalize) {
        if !status.details.blockers.is_empty() {
            return Err(Exit::refused(format!("finalize: {}", status.details.blockers.join("; "))));
        }
        let version = client.finalize_upgrade().await.rpc_context("finalize")?;
        for _ in 0..POLLS_MAX {
            status = ClusterStatus::get(client).await?;
            if status.details.nodes.iter().all(|node| node.cluster_version >= version) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    let members: Vec<_> = status.topology.nodes.iter().filter(|node| node.state() != NodeState::Gone).collect();
    let GetClusterStatusReply { cluster_version, target_version, blockers, .. } = &status.details;
    if output == Output::Json {
        let node = |node: &&NodeStanding| {
            let details = status.node(&node.name);
            json!({
                "name": node.name,
                "version": details.map(|details| &details.version),
                "commit": details.map(|details| &details.commit).filter(|commit| !commit.is_empty()),
                "supported_version": details.map(|details| details.supported_version),
                "cluster_version": details.map(|details| details.cluster_version),
            })
        };
        return output::json(&json!({
            "cluster_version": cluster_version, "target_version": target_version,
            "finalized": cluster_version >= target_version, "blockers": blockers, "nodes": json_list(&members, node),
        }));
    }
    let mut rows = table(&["node", "version", "commit", "supports", "data directory"]);
    for node in &members {
        let cell = |value: fn(&NodeDetails) -> String| or_dash(&status.node(&node.name).map(value).unwrap_or_default());
        rows.add_row([
            node.name.clone(),
            cell(|details| details.version.clone()),
            cell(|details| details.commit.clone()),
            cell(|details| details.supported_version.to_string()),
            cell(|details| details.cluster_version.to_string()),
        ]);
    }
    println!("{rows}\n{}", summary(&status.details));
    if !Balance::of(&status.topology).balanced {
        println!("Replicas are moving; `kindred ctl status` shows the progress.");
    }
    Ok(())
}

fn summary(GetClusterStatusReply { cluster_version, target_version, blockers, .. }: &GetClusterStatusReply) -> String {
    if cluster_version >= target_version {
        format!("The cluster version is {cluster_version}. The upgrade is finalized.")
    } else if blockers.is_empty() {
        format!(
            "The cluster version is {cluster_version}, so nodes can still be rolled back. Run `kindred ctl upgrade \
             finalize` to raise it to {target_version}."
        )
    } else {
        format!("The cluster version is {cluster_version}. It cannot be raised yet:\n  {}", blockers.join("\n  "))
    }
}
