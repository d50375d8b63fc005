//! Sends commands and reads to the nodes that lead or store a shard, and passes shard maps between nodes.
//!
//! **Invariant:** a read from another node's replica reports that replica's age plus the round trip (I38).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::id::ShardId;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::codec::{QueryResult, decode_query, decode_query_result, encode_query, encode_query_result};
use kindred_wire::shards::{ReadResult, ShardError};
use kindred_wire::trace::Span;

use crate::error::NO_LEADER;
use crate::host::Replicas;
use crate::raft::codec::Compact as _;
use crate::transport::client::{CallError, PeerConnection};
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

/// Timeout for a command forwarded to the leader, including queueing and commit there.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(12);
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a local read waits for one replica before it tries the next.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Most nodes that one request tries.
const ATTEMPTS_MAX: usize = 3;
const MAP_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The node that was asked last, and its response.
type Attempt = (Option<Arc<PeerConnection>>, Result<Bytes, CallError>);

impl Replicas {
    /// Forwards a command or query to the leader. `leader` is the one that the local replica knows.
    pub(super) async fn forward(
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
        let known = leader.and_then(|name| self.peer_pool.get(&name));
        if !self.is_remote(shard) && !self.is_leaving() {
            let Some(peer) = known else { return (None, Err(CallError::NotSent)) };
            let response = peer.call(request, timeout).await;
            return (Some(peer), response);
        }
        let route = self.route(shard);
        let (mut redirect, mut asked, mut last) = (None, Vec::new(), Err(CallError::NotSent));
        let mut guesses = route.leader.iter().chain(&known).chain(&route.readers);
        while asked.len() < ATTEMPTS_MAX {
            let is_new = |peer: &&Arc<PeerConnection>| !asked.iter().any(|other| Arc::ptr_eq(peer, other));
            let Some(peer) = redirect.take().or_else(|| guesses.find(is_new).cloned()) else { break };
            last = peer.call(request.clone(), timeout).await;
            asked.push(peer);
            match &last {
                #[cfg(kindred_mutants)]
                _ if kindred_core::mutants::is("stale-route") => break,
                Err(CallError::Peer(PeerError { failure: Failure::NotLeader, detail })) => {
                    redirect = String::decode(detail.clone()).ok().and_then(|name| self.peer_pool.get(&name));
                    redirect.iter().for_each(|leader| self.record_redirect(shard, leader.name()));
                }
                Err(CallError::NotSent | CallError::Peer(PeerError { failure: Failure::NoReplica, .. })) => {}
                _ => break,
            }
        }
        (asked.pop(), last)
    }

    /// Answers a local read from the nearest node that has the shard. `None` if none responds.
    pub(super) async fn read_nearby(&self, shard: ShardId, query: &Query) -> Option<ReadResult> {
        let span = Span::client("forward query");
        span.set_number("kindred.shard", shard.0.into());
        let request = Frame::request(shard.0, 0, Kind::Read, encode_query(query)).in_span(&span);
        for peer in self.route(shard).readers.iter().take(ATTEMPTS_MAX) {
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
            #[cfg(kindred_mutants)]
            let answer = self.mutant_skip_at_new_source(shard, peer.name(), answer);
            let age_ms = age_ms.saturating_add(self.env.clock.monotonic_ms().saturating_sub(sent_ms));
            return Some(ReadResult { shard, answer, age_ms, shard_time_ms, applied_index });
        }
        span.fail(&NO_LEADER);
        None
    }

    /// Handles READ. The map epoch is read last, so that it is at least that of the state.
    pub(crate) fn serve_read(&self, shard: ShardId, payload: &Bytes) -> Result<Bytes, PeerError> {
        let query = decode_query(payload).map_err(|_| Failure::Refused)?;
        let replica = self.replica(shard).ok_or(Failure::NoReplica)?;
        let ReadResult { answer, age_ms, shard_time_ms, applied_index, .. } = replica.query_local(&query)?;
        let result = encode_query_result(&QueryResult { answer, age_ms, shard_time_ms, applied_index });
        Ok([self.shard_map.latest().epoch.encode(), result].concat().into())
    }

    pub(crate) fn serve_map(&self) -> Bytes {
        let answer = Answer::Map(Some(Box::new(self.shard_map.latest().as_ref().clone())));
        encode_query_result(&QueryResult { answer, age_ms: 0, shard_time_ms: 0, applied_index: 0 })
    }

    async fn fetch_map(&self, peer: &Arc<PeerConnection>) -> Option<()> {
        let response = peer.call(Frame::to_node(Kind::Map, Bytes::new()), READ_TIMEOUT).await.ok()?;
        let Answer::Map(Some(map)) = decode_query_result(&response).ok()?.answer else { return None };
        self.shard_map.observe(&map);
        Some(())
    }

    /// Mutant: continues a revocation feed at the latest entry of its new source.
    #[cfg(kindred_mutants)]
    fn mutant_skip_at_new_source(&self, shard: ShardId, source: &str, mut answer: Answer) -> Answer {
        if let Answer::Revoked { last, entries, .. } = &mut answer
            && kindred_core::mutants::is("feed-skips-at-new-source")
            && self.mutant_is_new_source(shard, source)
        {
            (*last, *entries) = (0, Vec::new());
        }
        answer
    }
}

/// Fetches newer shard maps from peers. While slots move, the source shard writes the map, and this node may lack it.
pub(super) async fn follow_maps(replicas: Arc<Replicas>) {
    loop {
        tokio::time::sleep(MAP_POLL_INTERVAL).await;
        if !replicas.registry().is_partial() {
            continue;
        }
        for peer in replicas.peer_pool.all() {
            if peer.with_report(|report| report.map_epoch) > Some(replicas.shard_map.latest().epoch) {
                replicas.fetch_map(&peer).await;
            }
        }
    }
}
