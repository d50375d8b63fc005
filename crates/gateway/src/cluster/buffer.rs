//! Holds the events of one watch until its client reads them. Left unread at the node's side, they would block a
//! connection that other clients share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::mpsc;
use futures::stream::BoxStream;
use kindred_wire::reason::Reason;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::{Replies, unavailable};

/// Events that a client has not read yet, per stream.
const UNREAD_BYTES_MAX: usize = 256 * 1024;
/// What a buffered event costs besides its bytes.
const EVENT_OVERHEAD_BYTES: usize = 128;

pub(crate) type Events = BoxStream<'static, Result<Event, Interruption>>;

pub(crate) struct Event {
    /// The encoded reply message.
    pub(crate) reply: Bytes,
    /// Set on a heartbeat if the node has spared the gateway a validation of the caller's token.
    pub(crate) is_token_trusted: bool,
}

/// Why a watch ended before its terminal event.
#[derive(Debug)]
pub(crate) enum Interruption {
    ConnectionLost,
    Failed(Status),
}

impl From<Interruption> for Status {
    fn from(interruption: Interruption) -> Self {
        match interruption {
            Interruption::ConnectionLost => unavailable("the gateway lost its node"),
            Interruption::Failed(status) => status,
        }
    }
}

/// The writing side of a buffer. Dropping it ends the watch normally.
pub(super) struct Buffer {
    events: mpsc::UnboundedSender<Result<Event, Interruption>>,
    unread_bytes: Arc<AtomicUsize>,
}

impl Buffer {
    /// Also returns the reading side.
    pub(super) fn new() -> (Self, impl futures::Stream<Item = Result<Event, Interruption>> + Send + 'static) {
        let (events, receiver) = mpsc::unbounded();
        let unread_bytes = Arc::new(AtomicUsize::new(0));
        let buffer = Self { events, unread_bytes: unread_bytes.clone() };
        let receiver = receiver.inspect(move |event: &Result<Event, Interruption>| {
            if let Ok(event) = event {
                unread_bytes.fetch_sub(cost(&event.reply), Ordering::Relaxed);
            }
        });
        (buffer, receiver)
    }

    /// Returns false, and ends the watch with a retryable error, if its client has fallen too far behind.
    pub(super) fn push(&self, reply: &[u8], is_token_trusted: bool) -> bool {
        if self.unread_bytes.fetch_add(cost(reply), Ordering::Relaxed) + cost(reply) > UNREAD_BYTES_MAX {
            self.fail(Interruption::Failed(unavailable("the client did not read the stream fast enough")));
            return false;
        }
        // A slice would keep the whole message from the node in memory.
        self.events.unbounded_send(Ok(Event { reply: Bytes::copy_from_slice(reply), is_token_trusted })).is_ok()
    }

    pub(super) fn fail(&self, interruption: Interruption) {
        _ = self.events.unbounded_send(Err(interruption));
        self.events.close_channel();
    }
}

fn cost(reply: &[u8]) -> usize {
    (reply.len() + EVENT_OVERHEAD_BYTES).min(UNREAD_BYTES_MAX)
}

/// Reads a watch that has a stream of its own.
pub(super) fn buffered(mut replies: Replies) -> Events {
    let (buffer, events) = Buffer::new();
    let reader = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(reply) if buffer.push(&reply, false) => {}
                Ok(_) => return,
                Err(status) if Reason::of(&status).is_some() => return buffer.fail(Interruption::Failed(status)),
                // Such a watch is not resumed, because its next heartbeat would come too late for its client.
                Err(_) => return buffer.fail(Interruption::Failed(Interruption::ConnectionLost.into())),
            }
        }
    }));
    events
        .inspect(move |_| {
            let _kept = &reader;
        })
        .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_falls_behind_gets_the_buffered_events_and_a_retryable_error() {
        let (source, dropped) = tokio::sync::oneshot::channel::<()>();
        let endless = futures::stream::repeat_with(move || {
            let _kept = &source;
            Ok(Bytes::from(vec![0; 100 * 1024]))
        });
        let events = buffered(endless.boxed());
        dropped.await.unwrap_err();
        let reasons: Vec<_> = events.map(|event| Reason::of(&event.err()?.into())).collect().await;
        assert_eq!(reasons, [None, None, Some(Reason::ShardUnavailable)]);
    }

    #[tokio::test]
    async fn reading_makes_room() {
        let (buffer, mut events) = Buffer::new();
        for _ in 0..5 {
            assert!(buffer.push(&vec![0; 200 * 1024], false));
            assert!(events.next().await.unwrap().is_ok());
        }
    }
}
