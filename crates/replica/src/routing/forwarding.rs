//! Sends commands and reads to the nodes that lead or store a shard, and passes shard maps between nodes.
//!
//! **Invariant:** a read from another node's replica reports that replica's age plus the round trip (I38).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::codec::{QueryResult, decode_query_result, encode_query};
use kindred_wire::shards::{ReadResult, ShardError};
use kindred_wire::trace::Span;

use crate::base::codec::Compact as _;
use crate::error::NO_LEADER;
use crate::host::placement::Placement;
use crate::host::registry::RegistryCache;
use crate::routing::routes::Routes;
use crate::state::shard_map::SharedShardMap;
use crate::transport::client::{CallError, PeerConnection, PeerPool};
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

/// Timeout for a command forwarded to the leader, including queueing and commit there.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(12);
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a local read waits for one replica before it tries the next.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Most nodes that one request tries.
const ATTEMPTS_MAX: usize = 3;
/// How often a forwarded request checks whether its leader has been replaced.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAP_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The node that was asked last, and its response.
type Attempt = (Option<Arc<PeerConnection>>, Result<Bytes, CallError>);

/// Calls the other nodes that store a shard.
pub(crate) struct Forwarder {
    pub(crate) env: Env,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) routes: Arc<Routes>,
}

impl Forwarder {
    /// Forwards a command or query to the leader. `leader` is the one that the local replica knows.
    pub(crate) async fn forward(
        &self,
        shard: ShardId,
        leader: Option<String>,
        kind: Kind,
        payload: Bytes,
    ) -> Result<Bytes, ShardError> {
        let span = Span::client(if kind == Kind::Submit { "forward submit" } else { "forward query" });
        span.set_number("kindred.shard", shard.0.into());
        let timeout = if kind == Kind::Submit { SUBMIT_TIMEOUT } else { QUERY_TIMEOUT };
        let request = Frame::request(shard.0, 0, kind, payload).in_span(&span);
        let (Some(peer), response) = self.send_to_leader(shard, leader, request, timeout).await else {
            span.fail(&NO_LEADER);
            return Err(NO_LEADER);
        };
        span.set_text("kindred.leader", peer.name());
        response.inspect_err(|error| span.fail(error)).map_err(|error| match error {
            CallError::NotSent => NO_LEADER,
            CallError::ConnectionLost | CallError::Timeout => ShardError::OutcomeUnknown,
            CallError::Peer(failed) => match failed.failure {
                Failure::Unknown => ShardError::OutcomeUnknown,
                Failure::Overloaded => ShardError::Overloaded { retry_after_ms: 100 },
                Failure::DiskFull => ShardError::DiskFull,
                _ => NO_LEADER,
            },
        })
    }

    /// A node whose replica follows the shard asks that replica's `leader` once. Any other node relies on reports,
    /// which lag, so it follows redirects for as long as the request has certainly had no effect.
    pub(crate) async fn send_to_leader(
        &self,
        shard: ShardId,
        leader: Option<String>,
        request: Frame,
        timeout: Duration,
    ) -> Attempt {
        let known = leader.and_then(|name| self.peers.get(&name));
        if !self.placement.is_remote(shard) && !self.placement.is_leaving() {
            let Some(peer) = known else { return (None, Err(CallError::NotSent)) };
            let response = tokio::select! {
                biased;
                response = peer.call(request, timeout) => response,
                () = self.wait_until_replaced(shard, &peer) => Err(CallError::Timeout),
            };
            return (Some(peer), response);
        }
        let route = self.routes.route(shard);
        let mut redirect = None;
        let mut asked = Vec::new();
        let mut last = Err(CallError::NotSent);
        let mut guesses = route.leader.iter().chain(&known).chain(&route.readers);
        while asked.len() < ATTEMPTS_MAX {
            let is_new = |peer: &&Arc<PeerConnection>| !asked.iter().any(|other| Arc::ptr_eq(peer, other));
            let Some(peer) = redirect.take().or_else(|| guesses.find(is_new).cloned()) else { break };
            last = peer.call(request.clone(), timeout).await;
            asked.push(peer);
            mutant! { if crate::mutants::follows_no_redirect() { break } }
            match &last {
                Err(CallError::Peer(PeerError { failure: Failure::NotLeader, detail })) => {
                    redirect = String::decode(detail.clone()).ok().and_then(|name| self.peers.get(&name));
                    redirect.iter().for_each(|leader| self.routes.record_redirect(shard, leader.name()));
                }
                Err(CallError::NotSent | CallError::Peer(PeerError { failure: Failure::NoReplica, .. })) => {}
                _ => break,
            }
        }
        (asked.pop(), last)
    }

    /// Completes once `leader` is silent and has a successor. One that still responds is awaited even then, because it
    /// can tell whether a command had an effect.
    async fn wait_until_replaced(&self, shard: ShardId, leader: &PeerConnection) {
        loop {
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
            if leader.is_silent() && self.routes.leader(shard).is_some_and(|current| current != leader.name()) {
                return;
            }
        }
    }

    /// Answers a local read from the nearest node that has the shard. `None` if none responds.
    pub(crate) async fn read_nearby(&self, shard: ShardId, query: &Query) -> Option<ReadResult> {
        self.read_from(&self.routes.route(shard).readers, shard, query).await
    }

    pub(crate) async fn read_at_leader(&self, shard: ShardId, query: &Query) -> Option<ReadResult> {
        self.read_from(&[self.peers.get(&self.routes.leader(shard)?)?], shard, query).await
    }

    async fn read_from(&self, peers: &[Arc<PeerConnection>], shard: ShardId, query: &Query) -> Option<ReadResult> {
        let span = Span::client("forward query");
        span.set_number("kindred.shard", shard.0.into());
        let request = Frame::request(shard.0, 0, Kind::Read, encode_query(query)).in_span(&span);
        for peer in peers.iter().take(ATTEMPTS_MAX) {
            let sent_ms = self.env.clock.monotonic_ms();
            let Ok(mut response) = peer.call(request.clone(), READ_TIMEOUT).await else { continue };
            let Ok(map_epoch) = u64::read_from(&mut response) else { continue };
            let Ok(QueryResult { answer, age_ms, shard_time_ms, applied_index }) = decode_query_result(&response)
            else {
                continue;
            };
            // A reader of the revocation feed must also learn which shards took slots from this one.
            if map_epoch > self.shard_map.latest().epoch && self.fetch_map(peer).await.is_none() {
                continue;
            }
            mutant!(let answer = self.routes.feed_sources.skip_at_new_source(shard, peer.name(), answer));
            let age_ms = age_ms.saturating_add(self.env.clock.monotonic_ms().saturating_sub(sent_ms));
            return Some(ReadResult { shard, answer, age_ms, shard_time_ms, applied_index });
        }
        span.fail(&NO_LEADER);
        None
    }

    async fn fetch_map(&self, peer: &Arc<PeerConnection>) -> Option<()> {
        let response = peer.call(Frame::to_node(Kind::Map, Bytes::new()), READ_TIMEOUT).await.ok()?;
        let Answer::Map(Some(map)) = decode_query_result(&response).ok()?.answer else { return None };
        self.shard_map.observe(&map);
        Some(())
    }

    /// Fetches newer shard maps from peers, until aborted. While slots move, the source shard writes the map, and this
    /// node may lack that shard. A node of a new region has no shard at all.
    pub(crate) async fn follow_maps(self: Arc<Self>, registry: Arc<RegistryCache>) {
        loop {
            tokio::time::sleep(MAP_POLL_INTERVAL).await;
            let awaits_region = self.shard_map.latest().new_region.is_some() || !self.routes.node.is_region_known();
            if !registry.latest().is_partial() && !awaits_region {
                continue;
            }
            for peer in self.peers.all() {
                if peer.with_report(|report| report.map_epoch) > Some(self.shard_map.latest().epoch) {
                    self.fetch_map(&peer).await;
                }
            }
        }
    }
}
