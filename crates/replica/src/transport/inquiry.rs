//! Asks a node about itself, without being a running node.
//!
//! The question is a handshake for a node that does not exist. A node refuses that without changing anything, and
//! answers with its cluster, its incarnation and its report.

use std::sync::Arc;
use std::time::Duration;

use kindred_wire::calls::calls_to_node;
use kindred_wire::net::Net;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::base::codec::Compact as _;
use crate::identity::hello::{FORMAT, Hello};
use crate::transport::frames::proto::NodeReport;
use crate::transport::frames::proto::peer_client::PeerClient;
use crate::transport::frames::{Frame, Kind, batch_frames};
use crate::transport::reports::PeerReport;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// `None` if the peer does not answer. `name` must be the one in the certificate of `net`.
pub(crate) async fn inquire(net: &Arc<dyn Net>, name: &str, peer: &str, address: &str) -> Option<(Hello, PeerReport)> {
    timeout(ANSWER_TIMEOUT, handshake(net.clone(), name, peer, address)).await.ok()?
}

async fn handshake(net: Arc<dyn Net>, name: &str, peer: &str, address: &str) -> Option<(Hello, PeerReport)> {
    let hello =
        Hello { format: FORMAT, cluster: None, node_id: 0, name: name.into(), incarnations: Default::default() };
    // No node's name has a space.
    let report = NodeReport { recipient: "no node".into(), ..NodeReport::default() }.encode_to_vec().into();
    let (queue, outgoing) = mpsc::channel(1);
    queue.try_send(Frame { report, ..Frame::to_node(Kind::Hello, hello.encode()) }).ok()?;
    let mut client = PeerClient::new(calls_to_node(net, address, peer).ok()?);
    let mut responses = client.exchange(batch_frames(outgoing)).await.ok()?.into_inner();
    let response = responses.message().await.ok()??.frames.into_iter().next()?;
    Some((Hello::decode(response.payload).ok()?, PeerReport::decode(&response.report)?))
}
