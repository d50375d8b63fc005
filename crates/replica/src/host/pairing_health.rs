//! Carries pairing health between nodes, in KIND_HEALTH frames. It needs no leader and no quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::cluster::version::ClusterVersion;
use kindred_wire::routing::health::{HEALTH_BYTES_MAX, HealthReply, HealthRequest};
use prost::Message;

use crate::host::Replicas;
use crate::transport::client::PeerConnection;
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

impl Replicas {
    pub(crate) fn serve_health(&self, payload: Bytes) -> Result<Bytes, PeerError> {
        let request: HealthRequest = decode_bounded(payload).ok_or(Failure::Refused)?;
        Ok(self.observer.get().ok_or(Failure::Unavailable)?.answer(request).encode_to_vec().into())
    }

    pub(super) async fn query_peer_health(&self, peer: &str, request: HealthRequest) -> Option<HealthReply> {
        let peer = self.peer_pool.get(peer).filter(|peer| knows_frame(peer))?;
        let frame = Frame::to_node(Kind::Health, request.encode_to_vec().into());
        decode_bounded(peer.call(frame, HEALTH_TIMEOUT).await.ok()?)
    }

    /// The pool has a connection for every node that is not decommissioned, whether or not it is up.
    pub(super) fn health_peer_states(&self) -> BTreeMap<String, bool> {
        self.peer_pool.all().iter().map(|peer| (peer.name().to_owned(), knows_frame(peer))).collect()
    }
}

/// Whether the peer is connected and its binary has KIND_HEALTH. The frame stores nothing, so it does not have to wait
/// for the cluster version.
fn knows_frame(peer: &PeerConnection) -> bool {
    peer.info().is_some_and(|info| info.build.supports >= ClusterVersion::LINKING_POLICY)
}

fn decode_bounded<M: Message + Default>(payload: Bytes) -> Option<M> {
    (payload.len() <= HEALTH_BYTES_MAX).then(|| M::decode(payload).ok()).flatten()
}
