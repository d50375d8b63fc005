//! Asks the nodes of a cluster whether it still serves, before a restore or a disaster recovery replaces it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_core::id::ClusterId;
use kindred_wire::net::Net;
use tokio::time::{Instant, sleep};

use crate::transport::inquiry::inquire;

/// Nodes that answer without a leader are asked again for this long, in case they are holding an election.
const ELECTION_WAIT: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The cluster that is about to be replaced.
pub struct FormerCluster {
    pub id: ClusterId,
    /// Every known name with an address of it.
    pub nodes: BTreeSet<(String, String)>,
    /// The incarnation that is about to begin. In a restore onto several nodes, the others may already run in it.
    pub successor: u64,
}

/// The nodes that are in contact with the leader of some shard. `name` must be the one in the certificate of `net`.
pub async fn serving_nodes(net: &Arc<dyn Net>, name: &str, cluster: &FormerCluster) -> BTreeSet<String> {
    let deadline = Instant::now() + ELECTION_WAIT;
    loop {
        let ask = async |(peer, address): &(String, String)| {
            let (hello, report) = inquire(net, name, peer, address).await?;
            let is_former = hello.cluster == Some(cluster.id) && hello.incarnations.own.number != cluster.successor;
            let has_leader = report.replicas.iter().any(|replica| replica.has_leader);
            (is_former && !report.replicas.is_empty()).then_some((hello.name, has_leader))
        };
        let running: Vec<_> = join_all(cluster.nodes.iter().map(ask)).await.into_iter().flatten().collect();
        if running.is_empty() || running.iter().any(|(_, has_leader)| *has_leader) || Instant::now() >= deadline {
            return running.into_iter().filter_map(|(name, has_leader)| has_leader.then_some(name)).collect();
        }
        sleep(RETRY_INTERVAL).await;
    }
}
