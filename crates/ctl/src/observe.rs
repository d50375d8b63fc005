//! Reads the cluster's status from whichever node knows it best, for commands that must work during an outage.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_client::{Client, Error, RetryPolicy};
use kindred_connect::{ClusterArgs, is_final, rpc_error};
use kindred_node::damage::Damage;
use kindred_reports::topology::has_leader;
use kindred_wire::caller::Role;
use kindred_wire::net::Net;
use kindred_wire::pb::admin::v1::GetClusterStatusReply;
use kindred_wire::reason::Reason;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

/// A node without a quorum may take 8 s to give up on the metadata shard and on the other shards' leaders.
const READ_TIMEOUT: Duration = Duration::from_secs(12);
/// After a reply from a node that has no current view, how long the other nodes have to give a better one.
const GRACE: Duration = Duration::from_secs(2);
const RETRY_POLICY: RetryPolicy = RetryPolicy {
    attempts: 2,
    attempt: READ_TIMEOUT,
    pause: Duration::from_millis(100),
    pause_max: Duration::from_millis(250),
};

pub(super) struct Observer {
    net: Arc<dyn Net>,
    addresses: Vec<String>,
}

pub(super) struct Observation {
    pub(super) status: GetClusterStatusReply,
    /// A client of the node that answered.
    pub(super) client: Client,
    /// What the nodes whose store is damaged have answered.
    pub(super) damage: Vec<Damage>,
}

impl Observer {
    pub(super) fn new(nodes: &ClusterArgs) -> anyhow::Result<Self> {
        Ok(Self { net: nodes.net(Role::Operator)?, addresses: nodes.addresses().to_vec() })
    }

    /// Asks all nodes at once. Each call connects anew, so that behind a load balancer a command that polls does not
    /// stay with a node that is cut off or was just decommissioned.
    pub(super) async fn observe(&self) -> anyhow::Result<Observation> {
        let read = |address: &String| {
            let client = Client::connect(self.net.clone(), std::slice::from_ref(address));
            async move {
                let client = client?.with_retry_policy(RETRY_POLICY);
                let reply = client.cluster_status().await;
                let damage = reply.as_ref().err().and_then(Error::status).and_then(Damage::from_status);
                let status = match reply {
                    Err(error) if error.reason() == Some(Reason::ShardUnavailable) => {
                        GetClusterStatusReply { is_stale: true, ..GetClusterStatusReply::default() }
                    }
                    status => status?,
                };
                Ok::<_, Error>(Observation { status, client, damage: damage.into_iter().collect() })
            }
        };
        let mut reads: FuturesUnordered<_> = self.addresses.iter().map(read).collect();
        let mut deadline = Instant::now() + READ_TIMEOUT;
        let mut best: Option<Observation> = None;
        let mut failure: Option<Error> = None;
        let mut damage = Vec::new();
        while let Ok(Some(result)) = timeout_at(deadline, reads.next()).await {
            match result {
                Ok(observation) if observation.is_final() => return Ok(Observation { damage, ..observation }),
                Ok(mut observation) => {
                    if observation.damage.is_empty() {
                        deadline = deadline.min(Instant::now() + GRACE);
                    }
                    damage.append(&mut observation.damage);
                    best = best.into_iter().chain([observation]).max_by_key(Observation::rank);
                }
                Err(error) if failure.is_none() || is_final(&error) => failure = Some(error),
                Err(_) => {}
            }
        }
        let timed_out = || Status::deadline_exceeded(format!("timed out after {} s", READ_TIMEOUT.as_secs())).into();
        let best = best.map(|best| Observation { damage, ..best });
        best.ok_or_else(|| rpc_error("get cluster status", &failure.unwrap_or_else(timed_out)))
    }
}

impl Observation {
    /// Whether the other nodes can add nothing: it is current, and has no shard without a leader, which a damaged node
    /// may explain.
    fn is_final(&self) -> bool {
        let mut shards = self.status.topology.iter().flat_map(|topology| &topology.shards);
        let has_leaders = shards.all(|shard| shard.slots == 0 || has_leader(shard));
        !self.status.is_stale && has_leaders
    }

    fn rank(&self) -> (bool, Option<u64>, usize) {
        let version = self.status.topology.as_ref().map(|topology| topology.version);
        (!self.status.is_stale, version, self.status.nodes.len())
    }
}
