//! The check that a restore or a disaster recovery does not replace a cluster that still serves.

use kindred_config::Config;
use kindred_core::cluster::registry::{NodeState, Registry};
use kindred_core::id::ClusterId;
use kindred_replica::disaster_recovery::{FormerCluster, serving_nodes};

/// Says which nodes of the cluster `id` still have a quorum, if any does. It asks the configured and the registered
/// nodes. It blocks, so call it outside a runtime.
pub fn running(config: &Config, id: ClusterId, registry: &Registry, successor: u64) -> anyhow::Result<Option<String>> {
    let net = match kindred_serve::peer_net(config) {
        Ok(net) => net,
        Err(error) => {
            eprintln!("kindred: warning: cannot ask the other nodes whether the cluster still runs: {error:#}");
            return Ok(None);
        }
    };
    let registered = registry.nodes.iter().filter(|(_, record)| record.state != NodeState::Gone);
    let registered = registered.map(|(name, record)| (name.clone(), record.node.address.clone()));
    let cluster = FormerCluster { id, nodes: registered.chain(config.cluster.peers.clone()).collect(), successor };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let nodes = Vec::from_iter(runtime.block_on(serving_nodes(&net, &config.node.name, &cluster)));
    // A lookup of a lost node's name may still hang.
    runtime.shutdown_background();
    Ok((!nodes.is_empty()).then(|| format!("cluster {id} is running, and has a quorum on {}", nodes.join(", "))))
}
