//! Opens a stream for a client, within the limits on streams, and ends it when its time is up.

use std::task::Poll;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use tonic::{Response, Status};

use super::{Call, CallResult};
use crate::cluster::Replies;
use crate::cluster::buffer::Events;
use crate::quota::Holder;
use crate::request::Rejection;

/// The request header with which a client polls: its stream ends after this many milliseconds. A proxy that holds back
/// a response until it ends then delivers the events.
pub(crate) const STREAM_MS_HEADER: &str = "kindred-stream-ms";
const STREAM_MS_MIN: u32 = 1_000;
/// Only a stream of this age ends to make room for another. If a session has more live clients than its limit, they
/// would otherwise displace each other all the time.
const YIELDING_AGE_MS_MIN: u64 = 20_000;

pub(crate) fn planned_closing() -> Failure {
    planned_end("the gateway is closing this connection; keep the credentials and try again")
}

/// Tells the SDKs that nothing has failed, so they reconnect at once and report no outage.
fn planned_end(why: &str) -> Failure {
    Failure::new(Reason::ShardUnavailable).with(WHY, why).with("reconnect", "now")
}

impl Call {
    /// Opens a watch whose events the client gets unchanged. `shared` is the same request for a shared stream.
    pub(super) async fn relay_stream(&self, message: bytes::Bytes, shared: Option<Action>) -> CallResult {
        let unchanged = |events: Events| -> BoxStream<'static, _> { events.map(|event| Ok(event?.reply)).boxed() };
        let cluster = &self.state.cluster;
        let watch = async {
            match shared {
                Some(action) => cluster.watch_shared(self.method, action.into()).await,
                None => cluster.watch(self.method, message, self.metadata()?).await,
            }
        };
        self.open_stream(Holder::address(self.client), async { Ok(watch.await?.map(unchanged)) }).await
    }

    /// Runs `open` if `holder` may have another stream. That stream ends with a retryable error when the client's
    /// connection is about to close.
    ///
    /// It also ends after its next event once its session has been refused another stream. Some proxies keep a stream
    /// open after its client has left, and only a client that is still there opens a new one.
    pub(super) async fn open_stream(&self, holder: Holder, open: impl Future<Output = CallResult>) -> CallResult {
        let permit = self.state.quotas.streams.acquire(Some(holder));
        let permit = permit.map_err(|exceeded| Rejection::Concurrency(exceeded).into_status())?;
        let response: Response<Replies> = Box::pin(open).await?;
        let mut closing = Box::pin(self.closing.clone().cancelled_owned());
        let clock = self.state.env.clock.clone();
        let yields_from_ms = clock.monotonic_ms() + YIELDING_AGE_MS_MIN;
        let must_yield = move || clock.monotonic_ms() >= yields_from_ms && permit.is_contested();
        Ok(response.map(|replies| {
            let mut replies = Some(self.limited(replies));
            let replies = stream::poll_fn(move |cx| -> Poll<Option<Result<_, Status>>> {
                let Some(open) = &mut replies else { return Poll::Ready(None) };
                let polled = open.poll_next_unpin(cx);
                let end = if polled.is_ready() {
                    return polled;
                } else if closing.as_mut().poll(cx).is_ready() {
                    planned_closing()
                } else if must_yield() {
                    planned_end("this session has too many watches open; keep the credentials and watch again")
                } else {
                    return Poll::Pending;
                };
                replies = None;
                Poll::Ready(Some(Err(end.into())))
            });
            replies.boxed()
        }))
    }

    /// Ends `replies` when the request's headers ask for it.
    fn limited(&self, replies: Replies) -> Replies {
        let limit_ms = self.headers.get(STREAM_MS_HEADER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
        match limit_ms.map(|ms| Duration::from_millis(ms.max(STREAM_MS_MIN).into())) {
            Some(limit) => replies.take_until(tokio::time::sleep(limit)).boxed(),
            None => replies,
        }
    }
}
