//! Carries revocation acknowledgements and pairing health between nodes. Neither needs a leader or a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kindred_wire::routing::health::{HEALTH_BYTES_MAX, HealthObserver, HealthReply, HealthRequest, ObserverSlot};
use kindred_wire::routing::subscribers::{AckQuery, AckReport, Subscribers};
use kindred_wire::shards::{BoxFuture, PeerExchange};
use prost::Message;

use crate::base::codec::{Compact as _, read_list, write_list};
use crate::transport::client::PeerPool;
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

/// How long a peer may wait for gateways to acknowledge a revocation before it responds.
const ACK_WAIT_MAX_MS: u64 = 2_000;
/// Allowance for the network round trip.
const ACK_ROUND_TRIP: Duration = Duration::from_millis(500);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends these requests to peers, and answers theirs.
pub(crate) struct Exchange {
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) observer: ObserverSlot,
    pub(crate) subscribers: Arc<Subscribers>,
}

impl Exchange {
    pub(crate) async fn serve_ack_query(&self, payload: Bytes) -> Result<Bytes, PeerError> {
        let query = AckQuery::decode(payload)?;
        if self.subscribers.is_starting() {
            return Err(Failure::Unavailable.into());
        }
        let acks = self.subscribers.acks(AckQuery { timeout_ms: query.timeout_ms.min(ACK_WAIT_MAX_MS), ..query }).await;
        let mut out = BytesMut::new();
        write_list(acks.into_iter(), &mut out);
        Ok(out.freeze())
    }

    pub(crate) fn serve_health(&self, payload: Bytes) -> Result<Bytes, PeerError> {
        let request: HealthRequest = decode_bounded(payload).ok_or(Failure::Refused)?;
        Ok(self.observer.get().ok_or(Failure::Unavailable)?.answer(request).encode_to_vec().into())
    }

    async fn query_peer_acks(&self, peer: &str, query: AckQuery) -> Option<AckReport> {
        let timeout_ms = query.timeout_ms.min(ACK_WAIT_MAX_MS);
        let frame = Frame::to_node(Kind::Heard, AckQuery { timeout_ms, ..query }.encode());
        let mut answer =
            self.peers.get(peer)?.call(frame, Duration::from_millis(timeout_ms) + ACK_ROUND_TRIP).await.ok()?;
        read_list(&mut answer).ok()
    }

    async fn query_peer_health(&self, peer: &str, request: HealthRequest) -> Option<HealthReply> {
        let peer = self.peers.get(peer).filter(|peer| peer.info().is_some())?;
        let frame = Frame::to_node(Kind::Health, request.encode_to_vec().into());
        decode_bounded(peer.call(frame, HEALTH_TIMEOUT).await.ok()?)
    }
}

impl PeerExchange for Exchange {
    fn subscribers(&self) -> &Arc<Subscribers> {
        &self.subscribers
    }

    fn peers(&self) -> Vec<String> {
        self.peers.all().iter().map(|peer| peer.name().to_owned()).collect()
    }

    fn peer_acks(&self, peer: String, query: AckQuery) -> BoxFuture<'_, Option<AckReport>> {
        Box::pin(async move { self.query_peer_acks(&peer, query).await })
    }

    fn set_observer(&self, observer: Arc<dyn HealthObserver>) {
        self.observer.get_or_init(|| observer);
    }

    fn health_peers(&self) -> BTreeMap<String, bool> {
        // The pool has a connection for every node that is not decommissioned, whether or not it is up.
        self.peers.all().iter().map(|peer| (peer.name().to_owned(), peer.info().is_some())).collect()
    }

    fn peer_health(&self, peer: String, request: HealthRequest) -> BoxFuture<'_, Option<HealthReply>> {
        Box::pin(async move { self.query_peer_health(&peer, request).await })
    }
}

fn decode_bounded<M: Message + Default>(payload: Bytes) -> Option<M> {
    (payload.len() <= HEALTH_BYTES_MAX).then(|| M::decode(payload).ok()).flatten()
}
