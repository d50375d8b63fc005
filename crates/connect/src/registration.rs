//! A node of a new cluster can serve before it is in the node registry and has the cluster version. Until then, node
//! lists omit it and calls that need the version are refused.

use kindred_client::Client;
use kindred_reports::topology::status::{FORMING, Report};

use crate::rpc_error;

/// Checks that `node` and all members of shards are registered, and that `node` agrees with the registry on the cluster
/// version. `operator` must be connected to that node.
pub async fn check_registered(operator: &Client, node: &str) -> Result<(), String> {
    let status =
        operator.cluster_status().await.map_err(|error| rpc_error("get cluster status", &error).to_string())?;
    if let Some(forming) = Report::new(&status, None, None).problems.into_iter().find(|it| it.kind == FORMING) {
        return Err(forming.message);
    }
    let is_listed = status.topology.iter().flat_map(|topology| &topology.nodes).any(|listed| listed.name == node);
    let has_version = status.nodes.iter().any(|own| own.name == node && own.cluster_version == status.cluster_version);
    if is_listed && has_version { Ok(()) } else { Err(format!("node {node} has not finished joining the cluster")) }
}
