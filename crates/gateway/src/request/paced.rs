//! Takes a call through the [pacer](super::pacer), and answers it early if it stays in the long queue.
//!
//! A client cannot tell a queue from a gateway that hangs. So a queued watch gets its response's headers after a few
//! seconds, marked as `queued`. Its start is then an empty message, and its refusal is in the trailers.

use std::future::{pending, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Request};
use kindred_client::dpop::{self, Scheme};
use kindred_core::id::SessionId;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::pacer::{Priority, Turn};
use super::{Context, Protocol, Rejection};
use crate::quota::{Holder, Permit, WATCH_CREDIT_BYTES};
use crate::rpc::{add_reply_headers, methods};
use crate::server::jitter;

/// The least time before a queued watch gets its headers. After a planned closing, the SDKs hide an outage this long.
const SILENCE_MIN: Duration = Duration::from_secs(5);
/// CORS always lets a page read the content type.
const QUEUED: &str = "application/grpc-web+proto; state=queued";
const EMPTY_MESSAGE: &[u8] = &[0; 5];
/// The flag of gRPC-Web's last frame.
const TRAILERS: u8 = 0x80;

impl Context {
    /// A call that enters the long queue gives its `permit` up for one of that queue.
    pub(super) async fn serve_paced(
        &self,
        method: &'static methods::Method,
        request: Request<Bytes>,
        permit: &mut Option<Permit>,
    ) -> Response {
        let state = &self.state;
        let token = token_of(request.headers());
        let (session, issued_s) =
            token.and_then(kindred_wire::token::claims).map(|it| (it.session, it.issued_s)).unzip();
        // The gateway's clock may be behind the node's.
        let token_age_s = issued_s.map(|issued_s| issued_s.abs_diff(state.env.clock.wall_ms() / 1_000));
        let mut priority = Priority::of(method.lane(), &request, token_age_s);
        if let Priority::LongWait(wait) = priority {
            // A stale nonce is refused now, or the device would wait twice. That needs no signature check and no node.
            if self.needs_nonce(method, request.headers()) {
                return self.serve(method, request).await;
            }
            if self.protocol == Some(Protocol::GrpcWeb)
                && let Some((token, holder)) = token.zip(session.map(Holder::Session))
                && state.spot_check.passes(token, &state.env)
                && let Ok(place) = state.quotas.queued_watches.acquire(Some(holder))
            {
                *permit = None;
                return self.serve_queued(method, request, session, wait, place).await;
            }
            priority = Priority::ShortWait;
        }
        let turn = Box::pin(self.clone().wait_for_turn(priority, session)).await;
        self.serve_in_turn(method, request, turn).await
    }

    fn needs_nonce(&self, method: &methods::Method, headers: &HeaderMap) -> bool {
        let url = self.url_of(method);
        let request = dpop::Request::from_headers("POST", &url, headers);
        request.is_some_and(|it| matches!(it.scheme, Scheme::Dpop) && self.state.dpop.stream_needs_nonce(&it))
    }

    async fn serve_queued(
        &self,
        method: &'static methods::Method,
        request: Request<Bytes>,
        session: Option<SessionId>,
        wait: Duration,
        place: Permit,
    ) -> Response {
        // Charged to the budget, a wave would evict users' calls, and its own oldest watches just before their turn.
        let credit = self.claim.credit(WATCH_CREDIT_BYTES);
        // Devices that arrived together must not be answered together.
        let spread = |time: Duration| jitter(&self.state.env, time / 5);
        let mut turn = Box::pin(self.clone().wait_for_turn(Priority::LongWait(wait - spread(wait)), session));
        if let Ok(turn) = timeout(SILENCE_MIN + spread(SILENCE_MIN), &mut turn).await {
            return self.serve_after_queue(method, request, turn).await;
        }
        let context = self.clone();
        // hyper stops polling the body of a client that does not read, and the calls behind this one would then wait.
        let rest = AbortOnDropHandle::new(tokio::spawn(Box::pin(async move {
            let _held = (place, credit);
            let (head, body) = context.serve_after_queue(method, request, turn.await).await.into_parts();
            stream::once(ready(Ok(first_frame(&head.headers)))).chain(body.into_data_stream())
        })));
        let frames = rest.into_stream().map_err(axum::Error::new).try_flatten();
        let mut response = Response::new(Body::from_stream(frames));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(QUEUED));
        add_reply_headers(response.headers_mut(), &self.state);
        response
    }

    async fn wait_for_turn(self, priority: Priority, session: Option<SessionId>) -> Result<Turn, Rejection> {
        let state = &self.state;
        let signed_out = async {
            match session {
                Some(session) => state.sign_out_hints.ended(session).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            turn = state.quotas.reconnects.turn(priority, signed_out) => {
                turn.map_err(|retry_after| Rejection::Pacing { retry_after, dpop_nonce: state.dpop.nonce() })
            }
            // A short wait ends within the grace that a closing connection gives its calls.
            () = self.closing.cancelled(), if matches!(priority, Priority::LongWait(_)) => Err(Rejection::Closing),
        }
    }

    /// From its turn, a queued watch counts as a call again.
    async fn serve_after_queue(
        &self,
        method: &'static methods::Method,
        request: Request<Bytes>,
        turn: Result<Turn, Rejection>,
    ) -> Response {
        let calls = &self.state.quotas.calls(method.lane()).in_progress;
        let (_permit, turn) = match calls.acquire(Some(Holder::address(self.client))) {
            Ok(permit) => (Some(permit), turn),
            Err(exceeded) => (None, turn.and(Err(Rejection::Concurrency(exceeded)))),
        };
        self.serve_in_turn(method, request, turn).await
    }

    async fn serve_in_turn(
        &self,
        method: &'static methods::Method,
        request: Request<Bytes>,
        turn: Result<Turn, Rejection>,
    ) -> Response {
        match turn {
            Ok(turn) => self.state.quotas.reconnects.run(turn, self.serve(method, request), has_succeeded).await,
            Err(why) => self.reject(&request.into_parts().0, why),
        }
    }
}

fn token_of(headers: &HeaderMap) -> Option<&str> {
    Some(dpop::parse_authorization(headers.get(AUTHORIZATION)?.to_str().ok()?)?.1)
}

/// Only a failure has its status in the headers.
pub(super) fn has_succeeded<B>(response: &http::Response<B>) -> bool {
    !response.headers().contains_key(tonic::Status::GRPC_STATUS)
}

/// Whether a response is that of a watch that still waits for its turn.
pub(crate) fn is_queued(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value == QUEUED)
}

/// Whether a frame of a gRPC-Web body ends it, as the refusal of a queued watch does.
pub(crate) fn is_trailers(frame: &Bytes) -> bool {
    frame.first() == Some(&TRAILERS)
}

/// The frame that takes the place of a response's headers.
fn first_frame(headers: &HeaderMap) -> Bytes {
    if !headers.contains_key(tonic::Status::GRPC_STATUS) {
        return Bytes::from_static(EMPTY_MESSAGE);
    }
    let status = headers.iter().filter(|(name, _)| name.as_str().starts_with("grpc-"));
    let lines: Vec<u8> =
        status.flat_map(|(name, value)| [name.as_ref(), &b":"[..], value.as_bytes(), b"\r\n"].concat()).collect();
    [&[TRAILERS][..], &(lines.len() as u32).to_be_bytes(), &lines].concat().into()
}
