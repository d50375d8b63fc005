//! `Revocations/Await`: counts the gateways, across all nodes, that have applied a feed position.
//!
//! **Invariant:** each gateway counts once, and a node that never answers contributes no acknowledgements.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_wire::gateways::{Asked, GatewayId, Heard, reached};
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tokio::time::{Instant, sleep, sleep_until};

use crate::front::{Front, invalid};
use crate::revocations::{followed, place_in};

/// Maximum wait that a caller may request.
const WAIT_MS_MAX: u64 = 10_000;
/// Extra time that nodes get for their first answer, however short the caller's wait.
const FIRST_WITHIN: Duration = Duration::from_millis(500);
/// Delay before querying a node again after it failed to answer.
const SILENT_PAUSE_MS: u64 = 200;
/// Long-poll time of one query. The next query also detects gateways that have disconnected.
const ASK_WITHIN_MS: u64 = 1_000;
/// Maximum concurrent `Await` calls per node. Each holds a query open at every other node.
pub(crate) const WAITING_MAX: usize = 256;

/// The latest report from one node.
#[derive(Default)]
struct Node {
    /// `None` for the local node.
    name: Option<String>,
    heard: Heard,
    has_answered: bool,
    /// The last query got no answer.
    is_silent: bool,
}

impl Front {
    pub(crate) async fn who_has_applied(&self, request: pb::AwaitRequest) -> Result<pb::AwaitReply, Failure> {
        let (shard, place) = request.position.as_ref().and_then(place_in).ok_or_else(|| invalid("position"))?;
        followed(self, &[shard.0]).map_err(|_| invalid("position"))?;
        let Ok(_waits) = self.waiting().try_acquire() else {
            return Err(Failure::new(Reason::Overloaded).after(SILENT_PAUSE_MS));
        };
        let until = Instant::now() + Duration::from_millis(request.wait_ms.min(WAIT_MS_MAX));
        let names = std::iter::once(None).chain(self.shards().peers().into_iter().map(Some));
        let mut nodes: Vec<_> = names.map(|name| Node { name, is_silent: true, ..Node::default() }).collect();
        let ask = |at: usize, node: &Node| {
            let more_than = node.has_answered.then(|| reached(&node.heard));
            let left_ms = u64::try_from(until.saturating_duration_since(Instant::now()).as_millis());
            let within_ms = left_ms.unwrap_or(ASK_WITHIN_MS).min(ASK_WITHIN_MS);
            self.heard_of(at, node.name.clone(), Asked { shard, place, more_than, within_ms })
        };
        let mut answers: FuturesUnordered<_> = nodes.iter().enumerate().map(|(at, node)| ask(at, node)).collect();
        loop {
            let is_complete = nodes.iter().all(|node| node.has_answered);
            tokio::select! {
                biased;
                Some((at, heard)) = answers.next() => {
                    let Some(node) = nodes.get_mut(at) else { continue };
                    (node.has_answered, node.is_silent) = (true, heard.is_none());
                    if let Some(heard) = heard {
                        node.heard = heard;
                    }
                    let reply = counted(&nodes, request.gateways);
                    if reply.reached {
                        return Ok(reply);
                    }
                    if Instant::now() < until {
                        answers.push(ask(at, &nodes[at]));
                    }
                }
                () = sleep_until(if is_complete { until } else { until + FIRST_WITHIN }) => {
                    return Ok(counted(&nodes, request.gateways));
                }
            }
        }
    }

    async fn heard_of(&self, at: usize, node: Option<String>, asked: Asked) -> (usize, Option<Heard>) {
        let heard = match node {
            Some(peer) => self.shards().heard_at(peer, asked).await,
            None if self.shards().gateways().is_new() => None,
            None => Some(self.shards().gateways().heard(asked).await),
        };
        if heard.is_none() {
            sleep(Duration::from_millis(SILENT_PAUSE_MS)).await;
        }
        (at, heard)
    }
}

fn counted(nodes: &[Node], wanted: u32) -> pb::AwaitReply {
    let mut gateways = BTreeMap::<GatewayId, bool>::new();
    for (gateway, has_applied) in nodes.iter().flat_map(|node| &node.heard) {
        *gateways.entry(*gateway).or_default() |= has_applied;
    }
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let applied = count(gateways.values().filter(|has_applied| **has_applied).count());
    let (watching, silent_nodes) = (count(gateways.len()), count(nodes.iter().filter(|node| node.is_silent).count()));
    let reached = if wanted == 0 { applied == watching && silent_nodes == 0 } else { applied >= wanted };
    pb::AwaitReply { applied, watching, reached, silent_nodes }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(heard: &[(u8, bool)], is_silent: bool) -> Node {
        let heard = heard.iter().map(|(gateway, has_applied)| ([*gateway; 16], *has_applied)).collect();
        Node { name: None, heard, has_answered: true, is_silent }
    }

    #[test]
    fn a_gateway_that_has_moved_counts_once_and_a_silent_node_is_never_all() {
        let moved = [node(&[(1, true), (2, false)], false), node(&[(1, true)], false)];
        let reply = counted(&moved, 2);
        assert_eq!((reply.applied, reply.watching, reply.reached), (1, 2, false));
        let stale = [node(&[(1, false)], false), node(&[(1, true)], false)];
        assert!(counted(&stale, 0).reached, "the gateway's stale stream is ignored");
        let silent = [node(&[(1, true)], false), node(&[], true)];
        let (all, one) = (counted(&silent, 0), counted(&silent, 1));
        assert_eq!((all.reached, all.silent_nodes, one.reached), (false, 1, true));
    }
}
