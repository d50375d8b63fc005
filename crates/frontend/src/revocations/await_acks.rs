//! `Revocations/Await`: counts the gateways, across all nodes, that have applied a feed position.
//!
//! **Invariant:** each gateway counts once, and a node that never answers contributes no acknowledgements.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::routing::subscribers::{AckQuery, AckReport, GatewayId, count_acked};
use kindred_wire::status::Failure;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::decode_position;
use crate::request::reply::invalid;
use crate::routing::{ShardRouter, subscribed_shards};
use crate::subsystems::Subsystems;

/// Maximum wait that a caller may request.
const WAIT_MS_MAX: u64 = 10_000;
/// Extra time that nodes get for their first answer, however short the caller's wait.
const FIRST_REPLY_GRACE: Duration = Duration::from_millis(500);
const RETRY_DELAY_MS: u64 = 200;
/// How long one query waits at a node for new acknowledgements. Each new query also detects disconnected gateways.
const LONG_POLL_MS: u64 = 1_000;
/// Maximum concurrent `Await` calls per node. Each holds a query open at every other node.
const CONCURRENT_AWAITS_MAX: usize = 256;

#[derive(Default)]
struct NodeAcks {
    /// The node's name, or `None` for the local node.
    name: Option<String>,
    acks: AckReport,
    has_answered: bool,
    /// True if the node did not answer the last query.
    is_unreachable: bool,
}

pub(super) struct AckCounter {
    router: Arc<ShardRouter>,
    permits: Semaphore,
}

impl AckCounter {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), permits: Semaphore::new(CONCURRENT_AWAITS_MAX) }
    }

    pub(super) async fn await_acks(&self, request: pb::AwaitRequest) -> Result<pb::AwaitReply, Failure> {
        let (shard, position) =
            request.position.as_ref().and_then(decode_position).ok_or_else(|| invalid("position"))?;
        subscribed_shards(&self.router, &[shard.0]).map_err(|_| invalid("position"))?;
        let Ok(_permit) = self.permits.try_acquire() else {
            return Err(Failure::new(Reason::Overloaded).after(RETRY_DELAY_MS));
        };
        let deadline = Instant::now() + Duration::from_millis(request.wait_ms.min(WAIT_MS_MAX));
        let names = std::iter::once(None).chain(self.router.shards().peers().into_iter().map(Some));
        let mut nodes: Vec<_> =
            names.map(|name| NodeAcks { name, is_unreachable: true, ..NodeAcks::default() }).collect();
        let query = |index: usize, node: &NodeAcks| {
            let more_than = node.has_answered.then(|| count_acked(&node.acks));
            let left_ms = u64::try_from(deadline.saturating_duration_since(Instant::now()).as_millis());
            let timeout_ms = left_ms.unwrap_or(LONG_POLL_MS).min(LONG_POLL_MS);
            self.query_node(index, node.name.clone(), AckQuery { shard, position, more_than, timeout_ms })
        };
        let mut answers: FuturesUnordered<_> =
            nodes.iter().enumerate().map(|(index, node)| query(index, node)).collect();
        loop {
            let is_complete = nodes.iter().all(|node| node.has_answered);
            tokio::select! {
                biased;
                Some((index, acks)) = answers.next() => {
                    let Some(node) = nodes.get_mut(index) else { continue };
                    (node.has_answered, node.is_unreachable) = (true, acks.is_none());
                    if let Some(acks) = acks {
                        node.acks = acks;
                    }
                    let reply = tally(&nodes, request.gateways);
                    if reply.reached {
                        return Ok(reply);
                    }
                    if Instant::now() < deadline {
                        answers.push(query(index, &nodes[index]));
                    }
                }
                () = sleep_until(if is_complete { deadline } else { deadline + FIRST_REPLY_GRACE }) => {
                    return Ok(tally(&nodes, request.gateways));
                }
            }
        }
    }

    async fn query_node(&self, index: usize, node: Option<String>, query: AckQuery) -> (usize, Option<AckReport>) {
        let acks = match node {
            Some(peer) => self.router.shards().peer_acks(peer, query).await,
            None if self.router.shards().subscribers().is_starting() => None,
            None => Some(self.router.shards().subscribers().acks(query).await),
        };
        if acks.is_none() {
            sleep(Duration::from_millis(RETRY_DELAY_MS)).await;
        }
        (index, acks)
    }
}

fn tally(nodes: &[NodeAcks], wanted: u32) -> pb::AwaitReply {
    let mut gateways = BTreeMap::<GatewayId, bool>::new();
    for (gateway, has_applied) in nodes.iter().flat_map(|node| &node.acks) {
        *gateways.entry(*gateway).or_default() |= has_applied;
    }
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let applied = count(gateways.values().filter(|has_applied| **has_applied).count());
    let watching = count(gateways.len());
    let silent_nodes = count(nodes.iter().filter(|node| node.is_unreachable).count());
    let reached = if wanted == 0 { applied == watching && silent_nodes == 0 } else { applied >= wanted };
    pb::AwaitReply { applied, watching, reached, silent_nodes }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(acks: &[(u8, bool)], is_unreachable: bool) -> NodeAcks {
        let acks = acks.iter().map(|(gateway, has_applied)| ([*gateway; 16], *has_applied)).collect();
        NodeAcks { name: None, acks, has_answered: true, is_unreachable }
    }

    #[test]
    fn gateway_counts_once_and_unreachable_node_blocks_all() {
        let moved = [node(&[(1, true), (2, false)], false), node(&[(1, true)], false)];
        let reply = tally(&moved, 2);
        assert_eq!((reply.applied, reply.watching, reply.reached), (1, 2, false));
        let stale = [node(&[(1, false)], false), node(&[(1, true)], false)];
        assert!(tally(&stale, 0).reached, "the gateway's stale stream is ignored");
        let unreachable = [node(&[(1, true)], false), node(&[], true)];
        let all = tally(&unreachable, 0);
        let one = tally(&unreachable, 1);
        assert_eq!((all.reached, all.silent_nodes, one.reached), (false, 1, true));
    }
}
