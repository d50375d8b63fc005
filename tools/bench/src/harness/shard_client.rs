//! Submits commands to a shard's leader over the peer protocol, batched on one stream as another node would.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::{Bytes, BytesMut};
use kindred_config::{Config, Overrides};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::ShardId;
use kindred_replica::raft::codec::Compact as _;
use kindred_wire::net::channel;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tonic::Streaming;

use super::Harness;
use super::raw_rpc::CALL_TIMEOUT;

#[allow(clippy::all, clippy::pedantic, clippy::unwrap_used)]
mod proto {
    tonic::include_proto!("kindred.raft.v1");
}

use proto::peer_client::PeerClient;
use proto::{Failure, Frame, Frames, Kind, NodeReport};

const QUEUED_MAX: usize = 4_096;
const BATCH_MAX: usize = 256;
/// Decoding limit. One message can carry many replies.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

type PendingReplies = Arc<Mutex<BTreeMap<u64, oneshot::Sender<Frame>>>>;

pub(crate) struct ShardClient {
    shard: ShardId,
    queue: mpsc::Sender<Frame>,
    pending: PendingReplies,
    correlation: AtomicU64,
}

impl ShardClient {
    /// Connects to the leader under another node's name, because a leader accepts only cluster members. The stream
    /// carries only submissions, so that node is unaffected.
    pub(crate) async fn open(harness: &Harness<'_>, shard: ShardId) -> anyhow::Result<Self> {
        let nodes = &harness.cluster.nodes;
        let leader = harness.failpoints.leader(shard, LEADER_TIMEOUT).await?;
        let name = &nodes[(leader + 1) % nodes.len()].name;
        let config = Config::load(&nodes[leader].config(), Overrides::default())?;
        let net = kindred_connect::net(harness.cluster.tls.as_deref(), name)?;
        let (queue, frames) = mpsc::channel(QUEUED_MAX);
        let mut hello = BytesMut::new();
        // Must match `Hello` in `kindred-replica`: format, cluster, node id, name.
        kindred_replica::FORMAT.write_to(&mut hello);
        true.write_to(&mut hello);
        hello.extend_from_slice(harness.fixtures.cluster.as_bytes());
        0_u64.write_to(&mut hello);
        name.clone().write_to(&mut hello);
        let report = NodeReport { supported_version: ClusterVersion::LATEST.0, ..NodeReport::default() };
        let hello = Frame { report: report.encode_to_vec().into(), ..frame(0, 0, Kind::Hello, hello.freeze()) };
        queue.send(hello).await.context("greet")?;
        let mut client =
            PeerClient::new(channel(net, &config.listen.node)?).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let mut replies = client.exchange(batch_frames(frames)).await.context("connect to the leader")?.into_inner();
        let first = replies.message().await.context("read the leader's handshake reply")?;
        let Some(handshake_reply) = first.and_then(|frames| frames.frames.into_iter().next()) else {
            bail!("the leader of shard {shard} did not reply to the handshake");
        };
        ensure!(handshake_reply.failure() == Failure::None, "the leader of shard {shard} rejected the handshake");
        let pending = PendingReplies::default();
        tokio::spawn(dispatch_replies(replies, pending.clone()));
        Ok(Self { shard, queue, pending, correlation: AtomicU64::new(1) })
    }

    pub(crate) async fn submit(&self, payload: Bytes) -> Result<Bytes, String> {
        let correlation = self.correlation.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        self.pending.lock().insert(correlation, sender);
        let sent = self.queue.send(frame(self.shard.0, correlation, Kind::Submit, payload)).await;
        let frame = match sent {
            Ok(()) => tokio::time::timeout(CALL_TIMEOUT, receiver).await,
            Err(_) => return Err("stream broken".to_owned()),
        };
        self.pending.lock().remove(&correlation);
        match frame {
            Ok(Ok(frame)) if frame.failure() == Failure::None => Ok(frame.payload),
            Ok(Ok(frame)) => Err(frame.failure().as_str_name().to_owned()),
            Ok(Err(_)) => Err("stream broken".to_owned()),
            Err(_) => Err("no answer in time".to_owned()),
        }
    }
}

fn frame(shard: u32, correlation: u64, kind: Kind, payload: Bytes) -> Frame {
    Frame { shard, correlation, kind: kind.into(), payload, ..Frame::default() }
}

fn batch_frames(queue: mpsc::Receiver<Frame>) -> impl futures::Stream<Item = Frames> + Send + 'static {
    futures::stream::unfold(queue, |mut queue| async move {
        let mut frames = Vec::new();
        let count = queue.recv_many(&mut frames, BATCH_MAX).await;
        (count > 0).then_some((Frames { frames, ..Frames::default() }, queue))
    })
}

/// Dispatches replies by correlation id. When the stream ends, all pending submissions fail.
async fn dispatch_replies(mut replies: Streaming<Frames>, pending: PendingReplies) {
    while let Ok(Some(frames)) = replies.message().await {
        let mut pending = pending.lock();
        for frame in frames.frames {
            if let Some(sender) = pending.remove(&frame.correlation) {
                let _ = sender.send(frame);
            }
        }
    }
    pending.lock().clear();
}
