//! Clients of the nodes' test service, which reports shard status and pauses the saga at failpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use kindred_core::id::{AccountId, ShardId};
use kindred_core::limits::VOTERS_DEFAULT;
use kindred_node::failpoints::pb;
use kindred_node::failpoints::pb::points_client::PointsClient;
use kindred_wire::net::{Net, channel};
use tokio::time::Instant;
use tonic::transport::Channel;

const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyProgress {
    /// Highest log index applied.
    pub index: u64,
    /// Entries applied since the process started.
    pub entries: u64,
}

/// For each node, the progress of its replicas by shard id.
pub type Replicas = Vec<BTreeMap<u32, ApplyProgress>>;

#[derive(Clone)]
pub struct FailpointClients {
    names: Vec<String>,
    channels: Vec<Channel>,
}

impl FailpointClients {
    /// Creates a client for each `(name, gateway address)` in `nodes`. Each connects on first use.
    pub fn new<'a>(net: &Arc<dyn Net>, nodes: impl IntoIterator<Item = (&'a str, &'a str)>) -> anyhow::Result<Self> {
        let mut names = Vec::new();
        let mut channels = Vec::new();
        for (name, gateway) in nodes {
            names.push(name.to_owned());
            channels.push(channel(net.clone(), gateway)?);
        }
        Ok(Self { names, channels })
    }

    /// Returns each node's replica status, or `None` for a node that does not respond.
    pub async fn status(&self) -> Vec<Option<Vec<pb::ShardStatus>>> {
        futures::future::join_all(self.channels.iter().map(status_of)).await
    }

    /// Waits for a leader of `shard` and returns its node index. It and a majority of the replicas must agree.
    pub async fn leader(&self, shard: ShardId, timeout: Duration) -> anyhow::Result<usize> {
        let deadline = Instant::now() + timeout;
        loop {
            let status = self.status().await;
            if let Some(leader) = self.agreed_leader(shard, &status) {
                return Ok(leader);
            }
            if Instant::now() >= deadline {
                let seconds = timeout.as_secs();
                bail!("timed out after {seconds} s waiting for the nodes to agree on a leader of shard {shard}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all replicas of every shard have applied the same entries.
    pub async fn wait_converged(&self, timeout: Duration) -> anyhow::Result<Replicas> {
        let deadline = Instant::now() + timeout;
        loop {
            let status = self.status().await;
            let replicas: Option<Replicas> = status.iter().map(|shards| Some(by_shard(shards.as_ref()?))).collect();
            if let Some(replicas) = replicas.as_ref().filter(|replicas| is_converged(replicas)) {
                return Ok(replicas.clone());
            }
            if Instant::now() >= deadline {
                bail!(
                    "timed out after {} s waiting for all replicas to apply the same entries; current state: {}",
                    timeout.as_secs(),
                    replicas.map_or_else(|| "a node is not responding".to_owned(), |replicas| format!("{replicas:?}"))
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the shards that `node` claims to lead, without asking other nodes.
    pub async fn led_by(&self, node: usize) -> Vec<ShardId> {
        let shards = status_of(&self.channels[node]).await.unwrap_or_default();
        shards.iter().filter(|s| s.leader == self.names[node]).map(|s| ShardId(s.shard)).collect()
    }

    fn agreed_leader(&self, shard: ShardId, status: &[Option<Vec<pb::ShardStatus>>]) -> Option<usize> {
        let mut votes: BTreeMap<(u64, &str), Vec<usize>> = BTreeMap::new();
        for (node, shards) in status.iter().enumerate() {
            let Some(replica) = shards.iter().flatten().find(|s| s.shard == shard.0) else { continue };
            votes.entry((replica.term, replica.leader.as_str())).or_default().push(node);
        }
        let ((_, leader), voters) = votes.last_key_value()?;
        let index = self.names.iter().position(|name| name == leader)?;
        // Only in a cluster of three is a node that reports no replica known to have one.
        let reporting = votes.values().map(Vec::len).sum::<usize>();
        let replicas = reporting.max(self.names.len().min(VOTERS_DEFAULT.into()));
        (2 * voters.len() > replicas && voters.contains(&index)).then_some(index)
    }

    /// Arms the failpoint `point` for `account` on a node and waits for the confirmation.
    pub async fn arm(
        &self,
        node: usize,
        point: &str,
        account: &AccountId,
        timeout: Duration,
    ) -> anyhow::Result<ArmedFailpoint> {
        let request = pb::HoldRequest { point: point.to_owned(), account: account.as_bytes().to_vec().into() };
        let armed = tokio::time::timeout(timeout, async {
            let mut stream = PointsClient::new(self.channels[node].clone()).hold(request).await?.into_inner();
            stream.message().await?;
            Ok::<_, tonic::Status>(stream)
        });
        let name = &self.names[node];
        match armed.await {
            Ok(Ok(stream)) => Ok(ArmedFailpoint { node, stream }),
            Ok(Err(status)) => bail!("cannot arm failpoint {point} on {name}: {}", status.message()),
            Err(_) => bail!("timed out after {} s waiting for {name} to arm failpoint {point}", timeout.as_secs()),
        }
    }
}

fn by_shard(shards: &[pb::ShardStatus]) -> BTreeMap<u32, ApplyProgress> {
    shards.iter().map(|s| (s.shard, ApplyProgress { index: s.applied_index, entries: s.entries_applied })).collect()
}

/// Whether every shard has three replicas, or one on each of fewer nodes, and all are at the same log index.
fn is_converged(replicas: &Replicas) -> bool {
    let mut indexes: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for (shard, progress) in replicas.iter().flatten() {
        indexes.entry(*shard).or_default().push(progress.index);
    }
    let required = replicas.len().min(VOTERS_DEFAULT.into());
    let is_level = |indexes: &Vec<u64>| indexes.len() >= required && indexes.iter().all(|index| *index == indexes[0]);
    !replicas.is_empty() && replicas.iter().all(|node| !node.is_empty()) && indexes.values().all(is_level)
}

async fn status_of(channel: &Channel) -> Option<Vec<pb::ShardStatus>> {
    let mut client = PointsClient::new(channel.clone());
    let answer = tokio::time::timeout(STATUS_TIMEOUT, client.status(pb::StatusRequest {})).await;
    answer.ok()?.ok().map(|reply| reply.into_inner().shards)
}

/// An armed failpoint. Dropping it resumes all paused requests.
pub struct ArmedFailpoint {
    pub node: usize,
    stream: tonic::Streaming<pb::Reached>,
}

impl ArmedFailpoint {
    /// Waits until a request reaches the failpoint, and returns the log index of the preceding step.
    pub async fn reached(&mut self) -> anyhow::Result<u64> {
        match self.stream.message().await {
            Ok(Some(reached)) => Ok(reached.log_index),
            Ok(None) => bail!("failpoint stream ended early"),
            Err(status) => bail!("failpoint stream failed: {}", status.message()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reports(leader: &str, term: u64) -> Option<Vec<pb::ShardStatus>> {
        Some(vec![pb::ShardStatus { shard: 100, leader: leader.into(), term, ..pb::ShardStatus::default() }])
    }

    #[test]
    fn lagging_replica_is_not_converged() {
        let node = |index| BTreeMap::from([(100, ApplyProgress { index, entries: index })]);
        assert!(is_converged(&vec![node(9), node(9), node(9)]));
        assert!(!is_converged(&vec![node(9), node(8), node(9)]));
    }

    #[test]
    fn shard_needs_three_replicas_but_not_every_node() {
        let node = |shards: &[u32]| shards.iter().map(|id| (*id, ApplyProgress { index: 9, entries: 9 })).collect();
        assert!(is_converged(&vec![node(&[1, 100]), node(&[1, 100]), node(&[1, 100]), node(&[1])]));
        assert!(!is_converged(&vec![node(&[1, 100]), node(&[1, 100]), node(&[1])]));
    }

    #[tokio::test]
    async fn leader_needs_own_claim_and_majority() {
        let net: Arc<dyn Net> = Arc::new(kindred_wire::net::Tcp);
        let clients =
            FailpointClients::new(&net, [("a", "127.0.0.1:1"), ("b", "127.0.0.1:1"), ("c", "127.0.0.1:1")]).unwrap();
        let agreed = |status: &[_]| clients.agreed_leader(ShardId(100), status);
        assert_eq!(agreed(&[reports("a", 2), reports("a", 2), reports("a", 2)]), Some(0));
        assert_eq!(agreed(&[None, reports("b", 3), reports("b", 3)]), Some(1));
        // A former leader that has not seen the new term does not count.
        assert_eq!(agreed(&[reports("a", 2), reports("b", 3), reports("b", 3)]), Some(1));
        assert_eq!(agreed(&[reports("a", 2), reports("a", 2), reports("b", 3)]), None);
        assert_eq!(agreed(&[None, reports("a", 3), reports("a", 3)]), None);
        assert_eq!(agreed(&[None, None, reports("c", 3)]), None);
        assert_eq!(agreed(&[reports("", 3), reports("", 3), reports("", 3)]), None);
    }
}
