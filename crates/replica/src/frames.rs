//! Frames of the peer protocol. One gRPC message batches frames from many shards.

use bytes::{Bytes, BytesMut};
use futures::Stream;
use kindred_core::id::{ClusterId, ShardId};
use kindred_wire::gateways::{Asked, GatewayId, Place};
use tokio::sync::mpsc;

use crate::codec::{Compact, Malformed, take_bytes, take_option};
use crate::lineage::Lineage;

/// Generated from `kindred/raft/v1/peer.proto`.
#[allow(missing_docs, clippy::all, clippy::pedantic, clippy::unwrap_used)]
pub mod proto {
    tonic::include_proto!("kindred.raft.v1");
}

pub use proto::{Failure, Frame, Frames, Kind};

/// Send queue length per stream.
pub const FRAMES_QUEUED_MAX: usize = 4_096;
/// Frames per message.
const FRAMES_PACKED_MAX: usize = 256;
/// A message is sent once its payloads reach this size.
const PACKED_BYTES: usize = 1 << 20;
/// Leaves room for a full batch plus one append of maximum-size entries.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

impl Frame {
    /// A request addressed to a replica of `shard`.
    pub fn request(shard: u32, replica: u64, kind: Kind, payload: Bytes) -> Self {
        Self { shard, replica, correlation: 0, kind: kind.into(), payload, failure: Failure::None.into() }
    }

    /// A request addressed to the node itself.
    pub fn to_node(kind: Kind, payload: Bytes) -> Self {
        Self::request(0, 0, kind, payload)
    }

    /// Builds the response to this request.
    pub fn answer(&self, result: Result<Bytes, Failed>) -> Self {
        let (payload, failure) = match result {
            Ok(payload) => (payload, Failure::None),
            Err(failed) => (failed.detail, failed.failure),
        };
        Self { payload, failure: failure.into(), ..Self::head(self) }
    }

    /// The frame without its payload.
    pub fn head(&self) -> Self {
        Self {
            shard: self.shard,
            replica: self.replica,
            correlation: self.correlation,
            kind: self.kind,
            payload: Bytes::new(),
            failure: Failure::None.into(),
        }
    }

    /// Converts a response into its payload or error.
    pub fn result(self) -> Result<Bytes, Failed> {
        match self.failure() {
            Failure::None => Ok(self.payload),
            failure => Err(Failed { failure, detail: self.payload }),
        }
    }
}

/// An error response from a peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .failure.as_str_name())]
pub struct Failed {
    pub failure: Failure,
    /// The leader's name, if known, for NOT_LEADER; the reason for SHUT_OUT.
    pub detail: Bytes,
}

impl Failed {
    /// The caller is barred from the cluster.
    pub(crate) fn shut_out(why: &impl ToString) -> Self {
        Self { failure: Failure::ShutOut, detail: why.to_string().into() }
    }
}

impl From<Failure> for Failed {
    fn from(failure: Failure) -> Self {
        Self { failure, detail: Bytes::new() }
    }
}

impl From<Malformed> for Failed {
    fn from(_: Malformed) -> Self {
        Failure::Refused.into()
    }
}

impl Compact for ClusterId {
    fn put(&self, out: &mut BytesMut) {
        out.extend_from_slice(self.as_bytes());
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        ClusterId::from_slice(&take_bytes(input, Self::LEN)?).ok_or(Malformed("cluster id"))
    }
}

/// Version of the peer protocol, including the entries and snapshots it carries. Nodes with different versions refuse
/// to connect, because one could not apply the other's entries.
pub const FORMAT: u16 = 1;

/// A node's identity, sent in the handshake and in pings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The sender's [`FORMAT`]. Must remain the first field in every version.
    pub format: u16,
    /// `None` if the node is empty.
    pub cluster: Option<ClusterId>,
    pub node_id: u64,
    pub name: String,
    pub lineage: Lineage,
}

impl Compact for Hello {
    fn put(&self, out: &mut BytesMut) {
        self.format.put(out);
        self.cluster.put(out);
        self.node_id.put(out);
        self.name.put(out);
        self.lineage.put(out);
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (format, cluster) = (u16::take(input)?, take_option(input)?);
        let (node_id, name) = (u64::take(input)?, String::take(input)?);
        Ok(Self { format, cluster, node_id, name, lineage: Lineage::take(input)? })
    }
}

impl Compact for Asked {
    fn put(&self, out: &mut BytesMut) {
        self.shard.0.put(out);
        self.place.incarnation.put(out);
        self.place.log_index.put(out);
        self.more_than.put(out);
        self.within_ms.put(out);
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self {
            shard: ShardId(u32::take(input)?),
            place: Place { incarnation: u64::take(input)?, log_index: u64::take(input)? },
            more_than: take_option(input)?,
            within_ms: u64::take(input)?,
        })
    }
}

/// A gateway and whether it has acknowledged the requested position.
impl Compact for (GatewayId, bool) {
    fn put(&self, out: &mut BytesMut) {
        out.extend_from_slice(&self.0);
        self.1.put(out);
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let id = take_bytes(input, size_of::<GatewayId>())?;
        Ok((id[..].try_into().map_err(|_| Malformed("gateway"))?, bool::take(input)?))
    }
}

/// Batches queued frames into messages. Ends when all senders are dropped.
pub fn pack(queue: mpsc::Receiver<Frame>) -> impl Stream<Item = Frames> + Send + 'static {
    futures::stream::unfold(queue, |mut queue| async move {
        let first = queue.recv().await?;
        let mut bytes = first.payload.len();
        let mut frames = vec![first];
        while frames.len() < FRAMES_PACKED_MAX && bytes < PACKED_BYTES {
            let Ok(frame) = queue.try_recv() else { break };
            bytes += frame.payload.len();
            frames.push(frame);
        }
        Some((Frames { frames }, queue))
    })
}
