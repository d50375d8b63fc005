//! What every HTTP request goes through: the origin rule, the rates, the allow list, the body limit, the limit on calls
//! in progress and the pacing of returning devices, in that order.
//!
//! **Invariant:** a request counts as a call only while the gateway or a node works on it. While it waits for its
//! client, it holds only its share of the listener's budget, so slow clients cannot use up the calls.

pub(crate) mod client;
pub(crate) mod origin;
mod paced;
pub(crate) mod pacer;
mod rejection;
mod simple;
pub(crate) mod spot_check;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Version};
use http_body::Body as _;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use kindred_health::facts::FactKind;
use kindred_http::budget::Claim;
use kindred_wire::calls::REQUEST_BYTES_MAX;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tower::{Layer as _, ServiceExt as _};
use tower_http::cors::{AllowHeaders, AllowOrigin, CorsLayer};

use self::client::Peer;
use self::origin::PublicUrl;
pub(crate) use self::paced::{is_queued, is_trailers};
pub(crate) use self::rejection::Rejection;
use crate::auth::quoted;
use crate::health::{User, step_of};
use crate::limits::SMALL_BODY_BYTES_MAX;
use crate::quota::{Holder, Lane, Permit};
use crate::rpc::{self, methods};
use crate::{Config, State, status};

pub(crate) const HEADER_BYTES_MAX: u32 = 16 * 1024;
/// These carry an envelope, a view of the sessions, or references to history.
const LARGE_METHODS: [&str; 3] = ["Pairing/ApproveTicket", "Session/Reconcile", "Handoff/BeginHandoff"];
const EXPOSED_HEADERS: [&str; 6] = [
    "date",
    kindred_client::dpop::NONCE_HEADER,
    kindred_wire::nonce::METADATA,
    "grpc-status",
    "grpc-message",
    "grpc-status-details-bin",
];
/// The longest that Chromium caches a preflight response.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(2 * 60 * 60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Grpc,
    GrpcWeb,
    GrpcWebText,
}

impl Protocol {
    fn of(request: &Parts) -> Option<Self> {
        let content_type = request.headers.get(CONTENT_TYPE).filter(|_| request.method == Method::POST)?;
        let media_type = content_type.to_str().ok()?.split(';').next()?.trim().to_ascii_lowercase();
        match media_type.strip_suffix("+proto").unwrap_or(&media_type) {
            "application/grpc" if request.version == Version::HTTP_2 => Some(Self::Grpc),
            "application/grpc-web" => Some(Self::GrpcWeb),
            "application/grpc-web-text" => Some(Self::GrpcWebText),
            _ => None,
        }
    }

    fn content_type(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Grpc => "application/grpc",
            Self::GrpcWeb => "application/grpc-web+proto",
            Self::GrpcWebText => "application/grpc-web-text+proto",
        })
    }
}

/// What is known about a request besides the request itself.
#[derive(Clone)]
struct Context {
    state: Arc<State>,
    routes: axum::Router,
    peer: Peer,
    client: IpAddr,
    protocol: Option<Protocol>,
    /// `None` if none is configured and the request has no valid `Host`.
    url: Option<PublicUrl>,
    closing: CancellationToken,
    claim: Claim,
}

pub(crate) async fn respond(
    state: Arc<State>,
    routes: axum::Router,
    request: Request<Body>,
    peer: Peer,
    closing: CancellationToken,
    claim: Claim,
) -> Response {
    let (mut parts, body) = request.into_parts();
    simple::normalize(&mut parts);
    let protocol = Protocol::of(&parts);
    let is_https = state.tls.is_some() || peer.forwards_https(&parts.headers);
    let url = state.config.public_url.as_ref().map(|urls| urls.for_request(&parts));
    let url = url.or_else(|| PublicUrl::of_request(&parts, is_https));
    let client = peer.client_address(&parts.headers, &state.config.trusted_proxies);
    let client = state.config.loopback_alias.filter(|_| client.is_loopback()).unwrap_or(client);
    let context = Context { state, routes, peer, client, protocol, url, closing, claim };
    if !origin::is_allowed(&parts, context.url.as_ref(), &context.state.config.origins) {
        return context.reject(&parts, Rejection::Origin(quoted_header(&parts, ORIGIN)));
    }
    let service = tower::service_fn(move |request| Box::pin(context.clone().answer(request)));
    let Ok(mut response) = CORS.layer(service).oneshot(Request::from_parts(parts, body)).await;
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// CORS for a request whose origin is allowed. Credentials stay off: the gateway uses no cookies.
static CORS: LazyLock<CorsLayer> = LazyLock::new(|| {
    CorsLayer::new()
        .allow_origin(AllowOrigin::mirror_request())
        .allow_headers(AllowHeaders::mirror_request())
        .allow_methods([Method::GET, Method::POST, Method::PUT])
        .expose_headers(EXPOSED_HEADERS.map(HeaderName::from_static))
        .max_age(PREFLIGHT_MAX_AGE)
});

impl Context {
    async fn answer(self, request: Request<Body>) -> Result<Response, Infallible> {
        let (mut parts, body) = request.into_parts();
        let accepted = self.accept(&mut parts, body).await;
        Ok(accepted.unwrap_or_else(|why| self.reject(&parts, why)))
    }

    fn reject(&self, request: &Parts, why: Rejection) -> Response {
        if let Some(refused) = why.refused() {
            let user = User { headers: &request.headers, address: self.client, account: None };
            let State { config, counts, env, sightings, .. } = &*self.state;
            let is_loss = counts.refusal(user, step_of(request.uri.path(), user.headers), &refused);
            let is_of_proxy =
                client::is_private(self.client) && self.peer.hides_client(user.headers, &config.trusted_proxies);
            if is_loss && is_of_proxy && matches!(why, Rejection::Rate(_)) {
                sightings.record(FactKind::GatewayLimitsProxy, env.clock.monotonic_ms(), self.client.to_string());
            }
        }
        why.into_response(self.protocol, request.version)
    }

    /// Leaves `parts` to the caller if it rejects the request.
    async fn accept(&self, parts: &mut Parts, body: Body) -> Result<Response, Rejection> {
        let State { config, quotas, .. } = &*self.state;
        let client = self.client;
        let method = methods::find(parts.uri.path(), &config.methods);
        let lane = method.map_or(Lane::Other, methods::Method::lane);
        let quota = quotas.calls(lane);
        quota.rate.take(client).map_err(Rejection::Rate)?;
        if let Some(why) = kindred_http::explain_large_headers(&parts.headers, HEADER_BYTES_MAX as usize) {
            return Err(Rejection::HeaderSize(why));
        }
        let start_call = || quota.in_progress.acquire(Some(Holder::address(client))).map_err(Rejection::Concurrency);
        Ok(match (self.protocol, method) {
            (Some(_), None) => return Err(unknown_method(parts.uri.path(), config)),
            (None, Some(_)) => return Err(wrong_protocol(parts)),
            (None, None) if status::is_served(parts.uri.path(), config) => {
                let _permit = start_call()?;
                Box::pin(status::respond(&self.state, parts, client)).await
            }
            (None, None) => {
                let body = self.read_body(body, config.limits.body_bytes_max).await?;
                let _permit = start_call()?;
                let Ok(response) = self.routes.clone().oneshot(take_request(parts, body).map(Body::from)).await;
                response
            }
            (Some(protocol), Some(method)) => {
                if method.access.is_anonymous_write() {
                    quotas.anonymous_write_rate.take(client).map_err(Rejection::Rate)?;
                }
                let body = self.read_body(body, body_bytes_max(method, config)).await?;
                let permit = start_call()?;
                // tonic-web knows only the exact media types, and replies in binary unless `Accept` asks for text.
                parts.headers.insert(CONTENT_TYPE, protocol.content_type());
                if protocol == Protocol::GrpcWebText {
                    parts.headers.insert(ACCEPT, protocol.content_type());
                }
                self.call(method, take_request(parts, body), permit).await?
            }
        })
    }

    /// Reads the whole body, so that a slow or oversized one never reaches a node. No allowed method streams its
    /// request.
    async fn read_body(&self, body: Body, bytes_max: usize) -> Result<Bytes, Rejection> {
        let too_large = Rejection::BodySize(bytes_max, body.size_hint().exact());
        if body.size_hint().lower() > bytes_max as u64 {
            return Err(too_large);
        }
        let read = tokio::select! {
            biased;
            () = self.claim.evicted() => return Err(Rejection::Evicted),
            read = timeout(self.state.config.limits.read_timeout, Limited::new(body, bytes_max).collect()) => read,
        };
        match read {
            Ok(Ok(collected)) => Ok(collected.to_bytes()),
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large),
            _ => Err(Rejection::BodyIncomplete),
        }
    }

    /// Holds `permit` until the response starts. From then on, a stream has a permit of its own.
    async fn call(
        &self,
        method: &'static methods::Method,
        request: Request<Bytes>,
        permit: Permit,
    ) -> Result<Response, Rejection> {
        let mut permit = Some(permit);
        let response: BoxFuture<'_, Response> = match method.lane().is_paced() {
            true => Box::pin(self.serve_paced(method, request, &mut permit)),
            false => self.serve(method, request),
        };
        tokio::select! {
            biased;
            response = response => Ok(response),
            // A refusal says that the call has had no effect, so a write runs to its end.
            () = self.claim.evicted(), if method.kind != methods::Kind::Write => Err(Rejection::Evicted),
        }
    }

    fn url_of(&self, method: &methods::Method) -> String {
        self.url.as_ref().map(|url| url.join(method.path)).unwrap_or_default()
    }

    /// Boxed, because every layer around this future would otherwise copy it.
    fn serve(&self, method: &'static methods::Method, request: Request<Bytes>) -> BoxFuture<'static, Response> {
        let call = rpc::Call {
            method,
            client: self.client,
            peer: self.peer,
            url: self.url_of(method),
            headers: request.headers().clone(),
            closing: self.closing.clone(),
            account: OnceLock::new(),
            state: self.state.clone(),
        };
        Box::pin(call.serve(request.map(Body::from)))
    }
}

fn take_request(parts: &mut Parts, body: Bytes) -> Request<Bytes> {
    let mut rest = Request::new(()).into_parts().0;
    rest.version = parts.version;
    Request::from_parts(std::mem::replace(parts, rest), body)
}

fn body_bytes_max(method: &methods::Method, config: &Config) -> usize {
    let max = config.limits.body_bytes_max;
    if LARGE_METHODS.contains(&method.name()) { max } else { max.min(SMALL_BODY_BYTES_MAX) }
}

/// What a request's message may take beside its body.
pub(crate) fn decompressed_bytes_max(headers: &HeaderMap) -> usize {
    if headers.get("grpc-encoding").is_some_and(|encoding| encoding != "identity") { REQUEST_BYTES_MAX } else { 0 }
}

fn unknown_method(path: &str, config: &Config) -> Rejection {
    let has_prefix = path.rfind("/kindred.").is_some_and(|at| methods::find(&path[at..], &config.methods).is_some());
    let seen = quoted(&path.into());
    if has_prefix { Rejection::Prefix(seen) } else { Rejection::Method(seen) }
}

fn wrong_protocol(request: &Parts) -> Rejection {
    let method = quoted(&request.method.as_str().into());
    let content_type = quoted_header(request, CONTENT_TYPE);
    Rejection::ContentType(format!("{method} with the content type {content_type} over {:?}", request.version))
}

fn quoted_header(request: &Parts, name: HeaderName) -> String {
    quoted(&request.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes())).into())
}

/// Keeps `guard` until the response body has been sent or abandoned.
pub fn keep_until_sent(response: Response, guard: impl Send + 'static) -> Response {
    response.map(|body| {
        Body::new(body.map_err(move |error| {
            let _kept = &guard;
            error
        }))
    })
}
