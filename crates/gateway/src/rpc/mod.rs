//! Serves one call to an allowed method: applies the method's access rule, forwards it and relays the replies.
//!
//! **Invariant:** of the client's metadata, only its app and labels, its page's origin, the id of a confirmed incident
//! and the version of a watched ticket reach a node, and its trace id if the gateway samples the call.

pub(crate) mod account_watch;
pub(crate) mod codec;
mod credit;
mod metadata;
pub(crate) mod methods;
mod observations;
mod reads;
mod redact;
mod strangers;
mod tickets;
mod watch;
mod writes;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use axum::body::Body;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderValue};
use kindred_core::id::AccountId;
use kindred_health::steps::GatewayRefusal;
use kindred_wire::calls::REQUEST_BYTES_MAX;
use kindred_wire::codec::DecodedSize;
use kindred_wire::convert::Invalid;
use kindred_wire::reason::Reason;
use kindred_wire::status::{self, Failure, WHY};
use kindred_wire::trace::Span;
use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::codec::CompressionEncoding;
use tonic::{Code, Response, Status};
use tower::{Layer as _, ServiceExt as _};

use self::codec::BytesCodec;
pub(crate) use self::metadata::client_metadata;
use self::methods::{Access, COMPLETE_RECOVERY, DIAGNOSE, GET_SUMMARY, Kind, Method, RENEW_TOKEN, WATCH_TICKET};
use self::redact::Redact;
pub(crate) use self::watch::{STREAM_MS_HEADER, planned_closing};
use crate::State;
use crate::cluster::{Replies, unavailable};
use crate::health::{Refused, User, step_of};
use crate::request::client::Peer;

type CallResult = Result<Response<Replies>, Status>;

pub(crate) struct Call {
    pub(crate) state: Arc<State>,
    pub(crate) method: &'static Method,
    pub(crate) headers: HeaderMap,
    pub(crate) client: IpAddr,
    pub(crate) peer: Peer,
    /// The method's public URL, which a DPoP proof must name.
    pub(crate) url: String,
    /// Cancelled when the client's connection is about to close.
    pub(crate) closing: CancellationToken,
    /// Set once the caller's token has been verified.
    pub(crate) account: OnceLock<AccountId>,
}

/// Counts a call whose client gives up, as it does before the gateway would if the nodes hang.
struct Unanswered<'a>(&'a Call);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if !self.0.state.cluster.can_answer() {
            self.0.count(&Refused::retryable(GatewayRefusal::NoNode));
        }
    }
}

impl Call {
    /// Answers a gRPC or gRPC-Web request.
    pub(crate) async fn serve(self, request: http::Request<Body>) -> http::Response<Body> {
        let call = Arc::new(self);
        let service = tower::service_fn(move |request| call.clone().serve_grpc(request));
        let Ok(response) = tonic_web::GrpcWebLayer::new().layer(service).oneshot(request).await;
        response.map(Body::new)
    }

    async fn serve_grpc(
        self: Arc<Self>,
        request: http::Request<tonic::body::Body>,
    ) -> Result<http::Response<tonic::body::Body>, Infallible> {
        let span = Span::public_server(self.method.full_name(), &self.headers);
        let response = span.scope(self.clone().respond(request)).await;
        span.set_rpc(self.method.full_name(), Status::from_header_map(response.headers()).as_ref());
        Ok(response)
    }

    async fn respond(self: Arc<Self>, request: http::Request<tonic::body::Body>) -> http::Response<tonic::body::Body> {
        let call = self.clone();
        let handler =
            tower::service_fn(move |request: tonic::Request<Bytes>| call.clone().relay(request.into_inner()).boxed());
        let mut grpc = tonic::server::Grpc::new(BytesCodec::single())
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(REQUEST_BYTES_MAX);
        // On the wire, a unary reply is a stream of one message.
        let mut response = grpc.server_streaming(handler, request).await;
        let mut outcome = "OK";
        if let Some(mut error) = Status::from_header_map(response.headers()) {
            if Reason::of(&error).is_none() {
                let is_large = matches!(error.code(), Code::OutOfRange | Code::ResourceExhausted);
                self.count(&Refused::new(if is_large { GatewayRefusal::Size } else { GatewayRefusal::Request }));
                error = framing_error(&error);
                let _ = error.add_header(response.headers_mut());
            }
            outcome = Reason::of(&error).map_or(outcome, Reason::name);
        }
        metrics::counter!(crate::metrics::CALLS, "method" => self.method.name(), "outcome" => outcome).increment(1);
        tracing::debug!(method = self.method.name(), client = %self.client, outcome, "call");
        add_reply_headers(response.headers_mut(), &self.state);
        response
    }

    async fn relay(self: Arc<Self>, message: Bytes) -> CallResult {
        let started = tokio::time::Instant::now();
        let unanswered = Unanswered(&self);
        let result = match self.method.access {
            Access::Unchecked if self.method.path == WATCH_TICKET.path => self.watch_ticket(message).await,
            Access::Unchecked if self.method.path == GET_SUMMARY.path => self.get_summary(message).await,
            Access::Unchecked if self.method.path == DIAGNOSE.path => self.diagnose(message).await,
            Access::Unchecked => self.forward(message).await,
            Access::Proof if self.method.path == RENEW_TOKEN.path => self.renew_token(message).await,
            Access::Proof if self.method.path == COMPLETE_RECOVERY.path => self.complete_recovery(message).await,
            Access::Proof => self.signed(message).await,
            Access::ScanTicket => self.scan_ticket(message).await,
            Access::OpenTicket => Box::pin(self.open_ticket(message)).await,
            Access::GetNonce => Box::pin(self.get_nonce(message)).await,
            Access::Join => self.join(message).await,
            Access::Register => self.register(message).await,
            Access::StartRecovery => self.start_recovery(message).await,
            Access::Unlink => self.unlink(message).await,
            Access::Session(query) => self.read(query, message).await,
        };
        std::mem::forget(unanswered);
        if let Some(refused) = result.as_ref().err().and_then(Refused::of) {
            self.count(refused);
        } else if result.as_ref().is_err_and(|it| Reason::of(it) == Some(Reason::ShardUnavailable)) {
            // A node that serves nobody counts nobody.
            drop(Unanswered(&self));
        } else if result.is_ok() && self.method.kind == Kind::Write {
            self.state.counts.duration(self.user(), step_of(self.method.path, &self.headers), started.elapsed());
        }
        Ok(result.map_err(redact::error)?.map(|replies| replies.map_err(redact::error).boxed()))
    }

    fn user(&self) -> User<'_> {
        User { headers: &self.headers, address: self.client, account: self.account.get().map(AccountId::as_bytes) }
    }

    fn count(&self, refused: &Refused) {
        self.state.counts.refusal(self.user(), step_of(self.method.path, &self.headers), refused);
    }

    async fn forward(&self, message: Bytes) -> CallResult {
        match self.method.kind {
            Kind::Watch => self.relay_stream(message, None).await,
            Kind::Read | Kind::Write => self.state.cluster.call(self.method, message, self.metadata()?).await,
        }
    }
}

pub(crate) fn add_reply_headers(headers: &mut HeaderMap, state: &State) {
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // NGINX would otherwise hold back a stream's events.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    if let Some(Ok(nonce)) = state.dpop.nonce().map(HeaderValue::try_from) {
        headers.insert(kindred_client::dpop::NONCE_HEADER, nonce);
    }
}

/// Gives a reason to an error from tonic, which could not extract a message from the request body.
fn framing_error(error: &Status) -> Status {
    match error.code() {
        Code::OutOfRange | Code::ResourceExhausted => {
            Failure::from(Invalid("size")).expecting(format!("a message of at most {REQUEST_BYTES_MAX} bytes")).into()
        }
        // An unsupported compression. The gRPC specification prescribes this code.
        Code::Unimplemented => status::with_reason(error, Code::Unimplemented, Reason::InvalidRequest),
        _ => status::with_reason(error, Code::InvalidArgument, Reason::InvalidRequest),
    }
}

/// Decodes a request as the node will. The error of a malformed one gets its reason in [`framing_error`].
fn decode<M: Message + Default + DecodedSize>(message: &Bytes) -> Result<M, Status> {
    kindred_wire::codec::read(message.clone())
        .map_err(|error| if Reason::of(&error).is_some() { malformed(error) } else { error })
}

fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub(crate) fn decode_reply<M: Message + Default>(reply: Bytes) -> Result<M, Status> {
    M::decode(reply).map_err(|_| unavailable("the gateway cannot decode the node's reply"))
}

/// A reply that the gateway gives itself.
fn single_reply(reply: &impl Message) -> Response<Replies> {
    Response::new(futures::stream::iter([Ok(encode(reply))]).boxed())
}

/// Rewrites each reply with `change`.
fn map_replies<M: Message + Default + 'static>(
    response: Response<Replies>,
    change: impl Fn(&mut M) + Send + 'static,
) -> Response<Replies> {
    let rewrite = move |reply: Result<Bytes, Status>| {
        let mut reply = decode_reply(reply?)?;
        change(&mut reply);
        Ok(encode(&reply))
    };
    response.map(|replies| replies.map(rewrite).boxed())
}

fn redacted<M: Message + Default + Redact + 'static>(response: Response<Replies>) -> Response<Replies> {
    map_replies(response, M::redact)
}

pub(crate) fn not_allowed(reason: GatewayRefusal, why: &str) -> Status {
    Refused::new(reason).mark(Failure::new(Reason::CallerNotAllowed).with(WHY, why))
}

fn malformed(error: impl Into<Status>) -> Status {
    Refused::new(GatewayRefusal::Request).mark(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A larger future shares the allocator's size class with h2's read buffer of 8 KiB. Each new connection would then
    /// get a buffer whose pages are both resident, although it uses only the first.
    #[test]
    fn the_future_of_a_call_is_smaller_than_a_read_buffer() {
        fn size_of_future<F>(_: fn(Arc<Call>, Bytes) -> F) -> usize {
            size_of::<F>()
        }
        let size = size_of_future(Call::relay);
        assert!(size <= 7 * 1024, "the future has {size} bytes; box its largest branch");
    }
}
