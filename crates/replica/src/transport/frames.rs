//! Frames of the peer protocol. One gRPC message batches frames from many shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use futures::Stream;
use kindred_core::id::ShardId;
use kindred_wire::routing::subscribers::{AckQuery, GatewayId, LogPosition};
use kindred_wire::shards::ShardError;
use kindred_wire::trace::{Carrier, Span};
use tokio::sync::mpsc;

use crate::base::codec::{Compact, Malformed, compact_struct, read_bytes};
use crate::error::RequestError;

#[allow(clippy::all, clippy::pedantic, clippy::unwrap_used)]
pub mod proto {
    tonic::include_proto!("kindred.raft.v1");
}

pub use proto::{Failure, Frame, Frames, Kind};

/// Send queue length per stream.
pub const FRAMES_QUEUED_MAX: usize = 4_096;
/// Frames per message.
const BATCH_FRAMES_MAX: usize = 256;
/// A message is sent once its payloads reach this size.
const BATCH_BYTES: usize = 1 << 20;
/// Maximum gRPC message size: a full batch of frames plus one append of maximum-size entries.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

impl Frame {
    /// A request addressed to a replica of `shard`.
    pub fn request(shard: u32, replica: u64, kind: Kind, payload: Bytes) -> Self {
        Self { shard, replica, kind: kind.into(), payload, ..Self::default() }
    }

    /// A request addressed to the node itself.
    pub fn to_node(kind: Kind, payload: Bytes) -> Self {
        Self::request(0, 0, kind, payload)
    }

    pub fn response(&self, result: Result<Bytes, PeerError>) -> Self {
        let (payload, failure) = match result {
            Ok(payload) => (payload, Failure::None),
            Err(error) => (error.detail, error.failure),
        };
        Self { payload, failure: failure.into(), ..Self::header(self) }
    }

    /// The frame without its payload, report and trace context.
    pub fn header(&self) -> Self {
        let Self { shard, replica, correlation, kind, .. } = *self;
        Self { shard, replica, correlation, kind, ..Self::default() }
    }

    /// Makes the receiver's span a child of `span`.
    pub(crate) fn in_span(self, span: &Span) -> Self {
        let Carrier { traceparent, tracestate } = span.carrier();
        Self { traceparent, tracestate, ..self }
    }

    /// Starts the span in which the frame is served, if it belongs to a trace.
    pub(crate) fn span(&self, name: &'static str) -> Span {
        let parent = || Carrier { traceparent: self.traceparent.clone(), tracestate: self.tracestate.clone() };
        let span = if self.traceparent.is_empty() { Span::default() } else { Span::server(name, &parent()) };
        span.set_number("kindred.shard", self.shard.into());
        span
    }

    pub fn result(self) -> Result<Bytes, PeerError> {
        match self.failure() {
            Failure::None => Ok(self.payload),
            failure => Err(PeerError { failure, detail: self.payload }),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .failure.as_str_name())]
pub struct PeerError {
    pub failure: Failure,
    /// The leader's name, if known, for NOT_LEADER; the reason for SHUT_OUT.
    pub detail: Bytes,
}

impl PeerError {
    /// The error for a caller that is barred from the cluster.
    pub(crate) fn shut_out(reason: &impl ToString) -> Self {
        Self { failure: Failure::ShutOut, detail: reason.to_string().into() }
    }
}

impl From<Failure> for PeerError {
    fn from(failure: Failure) -> Self {
        Self { failure, detail: Bytes::new() }
    }
}

impl From<Malformed> for PeerError {
    fn from(_: Malformed) -> Self {
        Failure::Refused.into()
    }
}

compact_struct!(ShardId: 0);
compact_struct!(LogPosition: incarnation, log_index);
compact_struct!(AckQuery: shard, position, more_than, timeout_ms);

/// A gateway and whether it has acknowledged the requested position.
impl Compact for (GatewayId, bool) {
    fn write_to(&self, out: &mut BytesMut) {
        out.extend_from_slice(&self.0);
        self.1.write_to(out);
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        let id = read_bytes(input, size_of::<GatewayId>())?;
        Ok((id[..].try_into().map_err(|_| Malformed("gateway"))?, bool::read_from(input)?))
    }
}

/// Batches queued frames into messages. Ends when all senders are dropped.
pub fn batch_frames(queue: mpsc::Receiver<Frame>) -> impl Stream<Item = Frames> + Send + 'static {
    Burst::default().batch_frames(queue)
}

/// Tells a stream that the tasks of several shards are about to queue frames.
///
/// On a runtime with several threads, the task that a frame wakes runs before all others, so each frame would leave in
/// a message, a TLS record and a system call of its own.
#[derive(Clone, Default)]
pub(crate) struct Burst(Arc<AtomicBool>);

impl Burst {
    /// Makes the next message wait for the tasks that are ready to run. It waits for no timer.
    pub(crate) fn announce(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn batch_frames(self, queue: mpsc::Receiver<Frame>) -> impl Stream<Item = Frames> + Send + 'static {
        futures::stream::unfold((self, queue), |(burst, mut queue)| async move {
            let first = queue.recv().await?;
            if burst.0.load(Ordering::Relaxed) {
                tokio::task::yield_now().await;
                burst.0.store(false, Ordering::Relaxed);
            }
            let mut bytes = first.payload.len();
            let mut frames = vec![first];
            while frames.len() < BATCH_FRAMES_MAX && bytes < BATCH_BYTES {
                let Ok(frame) = queue.try_recv() else { break };
                bytes += frame.payload.len();
                frames.push(frame);
            }
            Some((Frames { frames, clock_ms: None }, (burst, queue)))
        })
    }
}

impl From<RequestError> for PeerError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NotLeader(leader) => {
                let detail = leader.map(|name| name.encode()).unwrap_or_default();
                Self { failure: Failure::NotLeader, detail }
            }
            RequestError::Shard(ShardError::Unavailable { .. }) => Failure::Unavailable.into(),
            RequestError::Shard(ShardError::Overloaded { .. }) => Failure::Overloaded.into(),
            RequestError::Shard(ShardError::OutcomeUnknown) => Failure::Unknown.into(),
            RequestError::Shard(ShardError::DiskFull) => Failure::DiskFull.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;

    use super::*;

    /// The number of frames in each message when six tasks that are ready together queue one frame each.
    async fn message_sizes(is_announced: bool) -> Vec<usize> {
        let burst = Burst::default();
        let (queue, outgoing) = mpsc::channel(FRAMES_QUEUED_MAX);
        let messages = burst.clone().batch_frames(outgoing).map(|message| message.frames.len());
        let sizes = tokio::spawn(messages.collect::<Vec<_>>());
        tokio::spawn(async move {
            for shard in 0..6 {
                let burst = burst.clone();
                let queue = queue.clone();
                tokio::spawn(async move {
                    if is_announced {
                        burst.announce();
                    }
                    queue.try_send(Frame::request(shard, 0, Kind::Append, Bytes::new())).unwrap();
                });
            }
        });
        sizes.await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn frames_of_an_announced_burst_share_one_message() {
        assert_eq!(message_sizes(true).await, [6]);
        assert!(message_sizes(false).await.len() > 1, "other frames must not wait");
    }
}
