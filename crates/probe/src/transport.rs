//! HTTP as a device speaks it: gRPC-Web for the Rust client, with DPoP and, for a web page, CORS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{self, AUTHORIZATION, CONTENT_TYPE, ORIGIN};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use kindred_client::dpop::{NONCE_HEADER, PROOF_HEADER};
use kindred_client::{Client, Device, RetryPolicy};
use kindred_core::env::Env;
use kindred_wire::app::APP_METADATA;
use kindred_wire::labels::PROBE_PLATFORM;
use kindred_wire::net::{BoxError, CallService, Listener, Net, Stream, Tcp};
use kindred_wire::reason::{Reason, Retry};
use parking_lot::Mutex;
use reqwest::{Response, Url};
use tonic::Status;
use tonic::body::Body;
use tonic_web::{GrpcWebCall, GrpcWebClientService};
use tower::ServiceExt as _;

use super::cors;
use super::flags::Config;
use super::http_client::read_body;
use super::limits::{RESPONSE_BYTES_MAX, ROUND_SECONDS_MAX};
use super::problem::{CHECK_ROUTE, Problem};

const NONCE_RETRIES_MAX: u32 = 2;

/// Outlasts an election, as users' clients do. The round's time limit ends an attempt that hangs.
const RETRY_POLICY: RetryPolicy = RetryPolicy {
    attempts: 8,
    attempt: Duration::from_secs(ROUND_SECONDS_MAX),
    pause: Duration::from_millis(100),
    pause_max: Duration::from_secs(2),
};

/// What a round is waiting for, which explains a timeout.
#[derive(Default)]
pub(super) struct Activity {
    /// The request whose response has not begun.
    pub(super) pending: Option<String>,
    /// The failure that is being retried.
    pub(super) retried: Option<Problem>,
}

#[derive(Clone)]
pub(super) enum Credential {
    None,
    Login(String),
    Token(Box<Device>, String),
}

#[derive(Clone)]
pub(super) struct Transport {
    http: reqwest::Client,
    gateway: Url,
    /// `None` for a native app.
    origin: Option<HeaderValue>,
    credential: Credential,
    dpop_nonce: Arc<Mutex<Option<String>>>,
    activity: Arc<Mutex<Activity>>,
    env: Env,
}

impl Transport {
    pub(super) fn new(http: reqwest::Client, config: &Config, activity: Arc<Mutex<Activity>>) -> Self {
        Self {
            http,
            gateway: config.url.clone(),
            origin: None,
            credential: Credential::None,
            dpop_nonce: Arc::default(),
            activity,
            env: config.env.clone(),
        }
    }

    pub(super) fn in_page(&self, origin: &HeaderValue) -> Self {
        Self { origin: Some(origin.clone()), ..self.clone() }
    }

    pub(super) fn with(&self, credential: Credential) -> Self {
        Self { credential, ..self.clone() }
    }

    pub(super) fn client(&self) -> Result<Client, Problem> {
        Ok(Client::connect(Arc::new(self.clone()), &[self.gateway.to_string()])?.with_retry_policy(RETRY_POLICY))
    }

    /// Calls the app's own API, which has its own DPoP nonces.
    pub(super) async fn get(&self, url: &Url) -> Result<(), Problem> {
        self.activity.lock().pending = Some("the request to --api-url".to_owned());
        let api = Self { dpop_nonce: Arc::default(), ..self.clone() };
        let status = api.fetch(Method::GET, url, HeaderMap::new(), Bytes::new()).await?.status();
        if status.is_success() {
            return Ok(());
        }
        let advice = "Check --api-url, and the log of the middleware or sidecar that checks its tokens.";
        Err(Problem::new("HTTP_STATUS", format!("the API answered {status} to a valid token"), advice))
    }

    async fn grpc_web(
        self,
        request: Request<GrpcWebCall<Body>>,
    ) -> Result<http::Response<Limited<reqwest::Body>>, Status> {
        let (parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        self.activity.lock().pending = parts.uri.path().rsplit('.').next().map(str::to_owned);
        let result = self.post(parts.uri.path(), parts.headers, body).await;
        let is_retried = |reason: Reason| matches!(reason.retry(), Retry::After | Retry::SameRequestId);
        let retried = match &result {
            Ok(response) => Status::from_header_map(response.headers())
                .filter(|status| Reason::of(status).is_some_and(is_retried))
                .map(|status| Problem::from(&status)),
            Err(problem) => Some(problem.clone()),
        };
        *self.activity.lock() = Activity { pending: None, retried };
        let response = http::Response::<reqwest::Body>::from(result.map_err(Problem::into_status)?);
        Ok(response.map(|body| Limited::new(body, RESPONSE_BYTES_MAX)))
    }

    async fn post(&self, path: &str, mut headers: HeaderMap, body: Bytes) -> Result<Response, Problem> {
        let mut url = self.gateway.clone();
        url.set_path(&format!("{}{path}", self.gateway.path().trim_end_matches('/')));
        headers.remove(header::TE);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc-web+proto"));
        headers.insert("x-grpc-web", HeaderValue::from_static("1"));
        headers.insert(APP_METADATA, header_value(&format!("{PROBE_PLATFORM}/{}", env!("CARGO_PKG_VERSION")))?);
        let response = self.fetch(Method::POST, &url, headers, body).await?;
        if has_type(&response, "application/grpc") {
            return Ok(response);
        }
        let cause = format!("{url} answered {}, and not with gRPC-Web", response.status());
        Err(Problem::new("HTTP_STATUS", cause, "Check --url, and that the proxy routes this path to the gateway."))
    }

    /// Sends a request, and repeats it if the server asks for a new DPoP nonce.
    async fn fetch(&self, method: Method, url: &Url, mut headers: HeaderMap, body: Bytes) -> Result<Response, Problem> {
        let cross_origin = self.origin.as_ref().filter(|origin| **origin != url.origin().ascii_serialization());
        let mut retries = 0;
        loop {
            let sent_nonce = self.dpop_nonce.lock().clone();
            self.authorize(&mut headers, &method, url, sent_nonce.as_deref())?;
            if let Some(origin) = cross_origin.filter(|_| retries == 0) {
                self.preflight(origin, &method, url, &headers).await?;
            }
            let mut request = self.http.request(method.clone(), url.clone()).headers(headers.clone());
            if let Some(origin) = &self.origin {
                request = request.header(ORIGIN, origin);
            }
            let response = require_available(request.body(body.clone()).send().await?)?;
            if let Some(origin) = cross_origin {
                cors::check_response(origin, response.headers())
                    .map_err(|problem| cors::problem(format!("{problem} (status {})", response.status())))?;
            }
            let nonce = response.headers().get(NONCE_HEADER).and_then(|value| value.to_str().ok()).map(str::to_owned);
            if nonce.is_none() || nonce == sent_nonce {
                return Ok(response);
            }
            *self.dpop_nonce.lock() = nonce;
            let reason = Status::from_header_map(response.headers()).and_then(|status| Reason::of(&status));
            let is_refused = response.status() == StatusCode::UNAUTHORIZED || reason == Some(Reason::NonceStale);
            if !is_refused || !headers.contains_key(PROOF_HEADER) || retries == NONCE_RETRIES_MAX {
                return Ok(response);
            }
            retries += 1;
        }
    }

    fn authorize(
        &self,
        headers: &mut HeaderMap,
        method: &Method,
        url: &Url,
        nonce: Option<&str>,
    ) -> Result<(), Problem> {
        let authorization = match &self.credential {
            Credential::None => return Ok(()),
            Credential::Login(jwt) => format!("Bearer {jwt}"),
            Credential::Token(device, token) => {
                let proof = device.sign_dpop(&self.env, method.as_str(), url.as_str(), token, nonce);
                headers.insert(PROOF_HEADER, header_value(&proof)?);
                format!("DPoP {token}")
            }
        };
        headers.insert(AUTHORIZATION, header_value(&authorization)?);
        Ok(())
    }

    async fn preflight(
        &self,
        origin: &HeaderValue,
        method: &Method,
        url: &Url,
        headers: &HeaderMap,
    ) -> Result<(), Problem> {
        // The SDK does without this header if a proxy refuses it.
        let mut headers = headers.clone();
        headers.remove(APP_METADATA);
        let mut names: Vec<_> = headers.keys().map(http::HeaderName::as_str).collect();
        names.sort_unstable();
        let request = (self.http.request(Method::OPTIONS, url.clone()))
            .header(ORIGIN, origin)
            .header(header::ACCESS_CONTROL_REQUEST_METHOD, method.as_str())
            .header(header::ACCESS_CONTROL_REQUEST_HEADERS, names.join(","));
        let response = require_available(request.send().await?)?;
        if response.status().is_success() {
            return cors::check_preflight(origin, &headers, response.headers());
        }
        let mut cause = format!("the CORS preflight got {}", response.status());
        // Only this body is ever quoted, because its request had no credentials for a server to repeat.
        if has_type(&response, "text/plain") && url.query().is_none() {
            let body = read_body(response).await;
            cause = format!("{cause}: {}", String::from_utf8_lossy(&body));
        }
        Err(cors::problem(cause))
    }
}

/// A proxy's error page has no CORS headers, which must not be taken for the cause.
fn require_available(response: Response) -> Result<Response, Problem> {
    if !response.status().is_server_error() {
        return Ok(response);
    }
    let server = response.url().origin().ascii_serialization();
    Err(Problem::new("UNREACHABLE", format!("{server} answered {}", response.status()), CHECK_ROUTE))
}

fn has_type(response: &Response, prefix: &str) -> bool {
    response.headers().get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(prefix.as_bytes()))
}

fn header_value(text: &str) -> Result<HeaderValue, Problem> {
    text.parse().map_err(|_| Problem::unexpected("a token has characters that an HTTP header cannot carry"))
}

impl Net for Transport {
    fn calls(&self, _: &str) -> Option<CallService> {
        let transport = self.clone();
        let send = tower::service_fn(move |request: Request<GrpcWebCall<Body>>| {
            Box::pin(transport.clone().grpc_web(request)) as BoxFuture<'static, _>
        });
        let service = GrpcWebClientService::new(send);
        Some(CallService::new(tower::service_fn(move |request: Request<Body>| {
            let response = service.clone().oneshot(request);
            futures::FutureExt::map(response, |result| match result {
                Ok(response) => Ok(response.map(Body::new)),
                Err(status) => Err(BoxError::from(status)),
            })
        })))
    }

    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        Tcp.dial(address)
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        Tcp.listen(address)
    }
}
