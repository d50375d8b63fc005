//! Relays streams: shields the node from slow clients, and ends an account's watch when its caller's session ends.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use http::HeaderMap;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::status::Failure;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::redact::Redact as _;
use super::{decode_reply, encode};
use crate::State;
use crate::auth::session::{self, Caller};
use crate::cluster::{Replies, unavailable};

/// Events that a client has not read yet, per stream.
const UNREAD_BYTES_MAX: u32 = 256 * 1024;
/// What a buffered event costs besides its bytes.
const EVENT_OVERHEAD_BYTES: usize = 128;

/// The request header with which a client polls: its stream ends after this many milliseconds. A proxy that holds back
/// a response until it ends then delivers the events.
const STREAM_MS_HEADER: &str = "kindred-stream-ms";
const STREAM_MS_MIN: u32 = 1_000;

/// Ends `events` when the request's headers ask for it.
pub(super) fn limited(events: Replies, headers: &HeaderMap) -> Replies {
    match headers.get(STREAM_MS_HEADER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok()) {
        Some(ms) => events.take_until(tokio::time::sleep(Duration::from_millis(ms.max(STREAM_MS_MIN).into()))).boxed(),
        None => events,
    }
}

/// Reads `events` as they arrive. Left unread, they would fill the flow-control window of a connection that other
/// clients' calls share. The stream ends with a retryable error if its client falls too far behind, or on `closing`.
pub(super) fn buffered(mut events: Replies, closing: CancellationToken) -> Replies {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let space = Arc::new(Semaphore::new(UNREAD_BYTES_MAX as usize));
    tokio::spawn(async move {
        let error = loop {
            let event = tokio::select! {
                () = sender.closed() => return,
                () = closing.cancelled() => break unavailable("the gateway is closing this connection"),
                event = events.next() => event,
            };
            let event = match event {
                Some(Ok(event)) => event,
                Some(Err(error)) => break error,
                None => return,
            };
            let cost = u32::try_from(event.len() + EVENT_OVERHEAD_BYTES).unwrap_or(u32::MAX).min(UNREAD_BYTES_MAX);
            let Ok(permit) = space.clone().try_acquire_many_owned(cost) else {
                break unavailable("the client did not read the stream fast enough");
            };
            let _ = sender.send((Ok(event), Some(permit)));
        };
        let _ = sender.send((Err(error), None));
    });
    stream::poll_fn(move |cx| receiver.poll_recv(cx)).map(|(event, _permit)| event).boxed()
}

/// Relays the events of WatchAccount until one shows that the caller's session has ended. That event may describe other
/// sessions, so SIGNED_OUT with the caller's tombstone takes its place.
pub(super) fn while_live(state: Arc<State>, caller: Caller, events: Replies) -> Replies {
    let watch = AccountWatch { state, caller, events, is_deleted: false };
    let events = stream::try_unfold(watch, |mut watch| async move {
        Ok::<_, Status>(watch.next().await?.map(|reply| (encode(&reply), watch)))
    });
    events.boxed()
}

struct AccountWatch {
    state: Arc<State>,
    caller: Caller,
    events: Replies,
    is_deleted: bool,
}

impl AccountWatch {
    async fn next(&mut self) -> Result<Option<pb::WatchAccountReply>, Status> {
        if self.is_deleted {
            return session::recheck(&self.state, &self.caller).await.map(|()| None);
        }
        let Some(reply) = self.events.next().await else { return Ok(None) };
        let mut reply: pb::WatchAccountReply = decode_reply(reply?)?;
        reply.redact();
        let claims = &self.caller.claims;
        let is_caller = |record: &pb::SessionRecord| record.session[..] == claims.session.as_bytes()[..];
        match &reply.event {
            Some(Event::Change(change)) => {
                if let Some(own) = change.ended.iter().find(|ended| ended.session.as_ref().is_some_and(is_caller)) {
                    return Err(Failure::signed_out(own.clone()).into());
                }
            }
            Some(Event::Snapshot(pb::Snapshot { sessions, .. }) | Event::Records(pb::Records { sessions, .. })) => {
                // Absence from the set is not a sign-out. Only the cluster's verdict is.
                if !sessions.iter().any(|record| is_caller(record) && session::is_key_current(claims, record)) {
                    session::recheck(&self.state, &self.caller).await?;
                }
            }
            // The token may have expired, and a caller can ask not to get the records that show a key rotation.
            Some(Event::Heartbeat(_)) => session::recheck(&self.state, &self.caller).await?,
            Some(Event::Deleted(_)) => self.is_deleted = true,
            Some(Event::LinkRequested(_) | Event::LinkRequestOver(_)) | None => {}
        }
        Ok(Some(reply))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kindred_wire::reason::Reason;

    use super::*;

    #[tokio::test]
    async fn a_client_that_falls_behind_gets_the_buffered_events_and_a_retryable_error() {
        let (source, dropped) = tokio::sync::oneshot::channel::<()>();
        let endless = stream::repeat_with(move || {
            let _kept = &source;
            Ok(Bytes::from(vec![0; 100 * 1024]))
        });
        let events = buffered(endless.boxed(), CancellationToken::new());
        dropped.await.unwrap_err();
        let reasons: Vec<_> = events.map(|event| event.err().and_then(|error| Reason::of(&error))).collect().await;
        assert_eq!(reasons, [None, None, Some(Reason::ShardUnavailable)]);
    }
}
