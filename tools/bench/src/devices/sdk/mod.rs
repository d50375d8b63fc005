//! Devices that make the calls of the TypeScript SDK, in its order and with its timeouts and retries. This file mirrors
//! `sdk/src/rpc`, and the constants are those of `sdk/src/limits.ts`.
//!
//! A device uses what a reply offers, and makes a call for what is missing. It follows the `reconnect` hint with which
//! the gateway ends or refuses a watch, and offers to wait for its turn.

mod pairing;
mod session;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use kindred_client::{Device, dpop};
use kindred_core::env::Env;
use kindred_wire::pb::session::v1::{GetNonceReply, GetNonceRequest};
use kindred_wire::reason::{Reason, Retry};
use kindred_wire::{nonce, status};
use prost::Message;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

pub(super) use self::pairing::show_qr_code;
pub(crate) use self::session::{Session, State};
use super::transport::{Endpoint, Replies, Route};
use crate::harness::report::Counts;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const NONCE_TIMEOUT: Duration = Duration::from_secs(2);
const NONCE_AGE_MAX: Duration = Duration::from_secs(290);
const OPEN_NONCE_AGE_MAX: Duration = Duration::from_secs(35);
const STREAM_IDLE: Duration = Duration::from_secs(40);
const FIRST_TICKET_EVENT_TIMEOUT: Duration = Duration::from_secs(4);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// A watch reconnects without any delay at most this often.
const PROMPT_RECONNECT_INTERVAL: Duration = Duration::from_secs(5);
const REPAIRS_MAX: u32 = 5;
/// The length of the streams that a device asks for while it polls.
const TICKET_POLL_MS: u64 = 2_000;
const ACCOUNT_POLL_MS: u64 = 7_000;
/// Watches that start in one turn of the event loop.
const TURNS: usize = 4;

const OFFER_TO_WAIT: &str = "application/grpc-web+proto; wait=25";
const GET_NONCE: &str = "kindred.session.v1.Nonces/GetNonce";
/// What a browser sends with every call. The gateway may keep it for as long as a stream is open.
const HEADERS: [(&str, &str); 6] = [
    ("content-type", "application/grpc-web+proto"),
    ("x-grpc-web", "1"),
    ("accept", "*/*"),
    ("accept-encoding", "gzip, deflate, br, zstd"),
    ("accept-language", "en-US,en;q=0.9"),
    ("user-agent", "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0 Safari/537.36"),
];

/// What all devices share.
pub(crate) struct Context {
    pub(super) env: Env,
    pub(super) endpoint: Rc<Endpoint>,
    /// Failed attempts that the SDK repeats or ignores, by method and cause.
    pub(crate) retries: RefCell<Counts>,
    turns: Semaphore,
}

impl Context {
    pub(super) fn new(env: Env, endpoint: Rc<Endpoint>) -> Self {
        Self { env, endpoint, retries: RefCell::default(), turns: Semaphore::new(TURNS) }
    }

    fn count_retry(&self, method: &str, status: &Status) {
        self.retries.borrow_mut().add(describe(method, status));
    }

    /// Returns `is_present`. The absence of a part of a reply that would save a call is counted like a retry.
    fn can_use(&self, part: &str, is_present: bool) -> bool {
        if !is_present {
            self.retries.borrow_mut().add(format!("a reply had no usable {part}"));
        }
        is_present
    }
}

/// Names a failure by its method and reason, without the details that differ between devices.
fn describe(method: &str, status: &Status) -> String {
    let method = method.rsplit('/').next().unwrap_or(method);
    match Reason::of(status) {
        Some(reason) => format!("{method}: {}", reason.name()),
        None => format!("{method}: {}", status.message()),
    }
}

/// A call that the SDK does not repeat, or a reply that it would not accept.
pub(crate) struct Failure(pub(crate) String);

/// The latest server nonce for one account or ticket, and when it arrived.
#[derive(Default)]
struct Nonce(RefCell<Option<(Vec<u8>, Instant)>>);

impl Nonce {
    fn get(&self) -> Vec<u8> {
        self.0.borrow().as_ref().map(|(nonce, _)| nonce.clone()).unwrap_or_default()
    }

    /// Returns whether there was a nonce to keep.
    fn keep(&self, nonce: Option<Vec<u8>>) -> bool {
        nonce.filter(|nonce| !nonce.is_empty()).map(|nonce| self.0.replace(Some((nonce, Instant::now())))).is_some()
    }

    fn is_younger_than(&self, age: Duration) -> bool {
        self.0.borrow().as_ref().is_some_and(|(_, arrived)| arrived.elapsed() < age)
    }
}

enum Credential<'a> {
    None,
    /// A device proof in the message. `request` fetches a nonce if there is none younger than `age_max`.
    Proof {
        nonce: &'a Nonce,
        age_max: Duration,
        request: GetNonceRequest,
    },
    /// The session's token, with a DPoP proof.
    Token(&'a RefCell<String>),
}

/// One logical call, which may take several attempts.
struct Call<'a> {
    method: &'static str,
    credential: Credential<'a>,
    /// Encodes the next attempt's message, given the nonce for its proof.
    message: &'a dyn Fn(Vec<u8>) -> Vec<u8>,
}

#[derive(Default)]
struct Retries {
    failures: u32,
    repairs: u32,
    prompt_reconnect: Option<Instant>,
    has_nonce_request_failed: bool,
}

impl Retries {
    /// Returns whether a watch's next attempt is due at once.
    fn follow_reconnect_hint(&mut self, status: &Status) -> bool {
        let may_be_prompt = self.prompt_reconnect.is_none_or(|at| at.elapsed() > PROMPT_RECONNECT_INTERVAL);
        let hint = status::metadata(status).remove("reconnect").unwrap_or_default();
        let is_prompt = hint == "now" && may_be_prompt;
        if is_prompt {
            self.prompt_reconnect = Some(Instant::now());
        }
        if is_prompt || hint == "paced" {
            self.failures = 0;
        }
        is_prompt
    }
}

/// Whether a watch asks for short streams, because an endless one timed out before its first event.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Polling {
    Off,
    HeadersWereLate,
    EventWasLate,
}

/// What a watch reports to its caller.
enum Progress<M> {
    Opened,
    Reply(M),
    /// An open stream has ended or broken.
    Closed,
}

/// One device's key, and its way to the gateway.
pub(crate) struct Client {
    context: Rc<Context>,
    route: Route,
    /// The device's address, if the connection is a load balancer's.
    forwarded_for: Option<String>,
    device: Device,
    dpop_nonce: RefCell<Option<String>>,
    is_measured: Cell<bool>,
    became_measured: Notify,
}

impl Client {
    pub(super) fn new(context: Rc<Context>, route: Route, forwarded_for: Option<String>, device: Device) -> Self {
        let (dpop_nonce, is_measured, became_measured) = Default::default();
        Self { context, route, forwarded_for, device, dpop_nonce, is_measured, became_measured }
    }

    /// Another device with this one's address and connection.
    fn with_device(&self, device: Device) -> Self {
        Self::new(self.context.clone(), self.route.clone(), self.forwarded_for.clone(), device)
    }

    /// From now on the device's latency is measured, so it no longer waits for its turn.
    pub(super) fn start_measuring(&self) {
        self.is_measured.set(true);
        self.became_measured.notify_one();
    }

    async fn unary<M: Message + Default>(&self, call: &Call<'_>) -> Result<M, Status> {
        let mut retries = Retries::default();
        loop {
            let reply = match self.attempt(call, &[], ATTEMPT_TIMEOUT, &mut retries).await {
                Ok(replies) => within(ATTEMPT_TIMEOUT, replies.only()).await,
                Err(status) => Err(status),
            };
            match reply {
                Ok(reply) => return Ok(reply),
                Err(status) => self.after_failure(call, status, &mut retries).await?,
            }
        }
    }

    /// Reopens a stream whenever it ends, breaks or falls silent, until `observe` returns a result or the refusal is
    /// final. A ticket's watch has `ticket_version`, and begins with an event.
    async fn watch<M: Message + Default, T>(
        &self,
        call: &Call<'_>,
        ticket_version: Option<&Cell<u64>>,
        mut observe: impl FnMut(Progress<M>) -> Option<T>,
    ) -> Result<T, Status> {
        let mut retries = Retries::default();
        let mut polling = Polling::Off;
        let is_ticket = ticket_version.is_some();
        loop {
            let poll_ms = (polling != Polling::Off).then_some(if is_ticket { TICKET_POLL_MS } else { ACCOUNT_POLL_MS });
            let first_timeout = (is_ticket && poll_ms.is_none()).then_some(FIRST_TICKET_EVENT_TIMEOUT);
            let version = ticket_version.map(Cell::get);
            let headers = [("kindred-stream-ms", poll_ms), (kindred_wire::caller::TICKET_VERSION_METADATA, version)];
            let mut opened = None;
            let mut first_event = None;
            let stream = async {
                let limit = first_timeout.unwrap_or(ATTEMPT_TIMEOUT);
                // Connecting comes first, so that no signature is wasted while the gateway is down.
                let connection = self.route.connection();
                if !connection.is_open() {
                    self.take_turn().await;
                    within(limit, connection.open()).await?;
                }
                self.take_turn().await;
                let mut replies = Box::pin(self.attempt(call, &headers, limit, &mut retries)).await?;
                opened = Some(Instant::now());
                let mut result = observe(Progress::Opened);
                let mut limit = first_timeout.unwrap_or(STREAM_IDLE);
                while result.is_none() {
                    let Some(reply) = within(limit, replies.next()).await? else { break };
                    first_event.get_or_insert_with(Instant::now);
                    (result, limit) = (observe(Progress::Reply(reply)), STREAM_IDLE);
                }
                Ok::<_, Status>(result)
            };
            let ended = stream.await;
            if opened.is_some() {
                observe(Progress::Closed);
            }
            let is_older = |at: Option<Instant>, age: Duration| at.is_some_and(|at| at.elapsed() > age);
            if is_older(opened, ATTEMPT_TIMEOUT) {
                retries = Retries::default();
            }
            match (ended, poll_ms.map(|ms| Duration::from_millis(ms / 2))) {
                (Ok(Some(result)), _) => return Ok(result),
                (Ok(None), Some(half)) => {
                    if is_older(if polling == Polling::HeadersWereLate { opened } else { first_event }, half) {
                        polling = Polling::Off;
                    }
                    retries = Retries::default();
                }
                (Ok(None), None) => self.back_off(&mut retries, Duration::ZERO).await,
                (Err(status), _) => {
                    let is_timeout = status.code() == Code::DeadlineExceeded && Reason::of(&status).is_none();
                    if is_timeout && polling == Polling::Off && first_event.is_none() {
                        polling = if opened.is_none() { Polling::HeadersWereLate } else { Polling::EventWasLate };
                    }
                    if !is_timeout || (opened.is_none() && first_timeout.is_none()) {
                        if !retries.follow_reconnect_hint(&status) {
                            self.after_failure(call, status, &mut retries).await?;
                        }
                    } else if !is_ticket || first_event.is_none() {
                        // Only a ticket's watch may be silent after its first event.
                        self.context.count_retry(call.method, &status);
                    }
                }
            }
        }
    }

    /// Signs and sends one request with the given numeric headers, and returns when its response begins.
    async fn attempt(
        &self,
        call: &Call<'_>,
        numbers: &[(&'static str, Option<u64>)],
        limit: Duration,
        retries: &mut Retries,
    ) -> Result<Replies, Status> {
        let mut headers = self.headers()?;
        if call.method == session::WATCH_ACCOUNT {
            headers.insert(ACCEPT, HeaderValue::from_static(OFFER_TO_WAIT));
        }
        let mut proof_nonce = Vec::new();
        for (name, number) in numbers {
            headers.extend(number.map(|number| (HeaderName::from_static(name), HeaderValue::from(number))));
        }
        match &call.credential {
            Credential::None => {}
            Credential::Proof { nonce, age_max, request } => {
                if !retries.has_nonce_request_failed && !nonce.is_younger_than(*age_max) {
                    let fetched = Box::pin(self.get_nonce(request)).await;
                    retries.has_nonce_request_failed = !nonce.keep(Some(fetched.nonce.to_vec()));
                }
                proof_nonce = nonce.get();
            }
            Credential::Token(token) => {
                let url = self.context.endpoint.url(call.method);
                let token = token.borrow();
                let nonce = self.dpop_nonce.borrow();
                let proof = self.device.sign_dpop(&self.context.env, "POST", &url, &token, nonce.as_deref());
                headers.insert(AUTHORIZATION, header_value(&format!("DPoP {token}"))?);
                headers.insert(dpop::PROOF_HEADER, header_value(&proof)?);
            }
        }
        let message = (call.message)(proof_nonce);
        let (headers, mut replies) = within(limit, self.send(call.method, headers, &message)).await?;
        // A queued watch is open only from its first message, which is empty.
        if headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().ends_with(b"queued")) {
            within(STREAM_IDLE, replies.next::<()>()).await?;
        }
        if let Credential::Proof { nonce, .. } = &call.credential {
            nonce.keep(nonce::from_reply(&MetadataMap::from_headers(headers)));
            retries.has_nonce_request_failed = false;
        }
        Ok(replies)
    }

    async fn send(&self, method: &str, headers: HeaderMap, message: &[u8]) -> Result<(HeaderMap, Replies), Status> {
        let response = self.route.connection().send(method, headers, message).await;
        self.keep_dpop_nonce(match &response {
            Ok((headers, _)) => dpop_nonce_in(headers),
            Err(status) => status.metadata().get(dpop::NONCE_HEADER).and_then(|value| value.to_str().ok()),
        });
        response
    }

    /// Makes one attempt. After a failure, the reply is empty.
    async fn get_nonce(&self, request: &GetNonceRequest) -> GetNonceReply {
        let call = async { self.send(GET_NONCE, self.headers()?, &request.encode_to_vec()).await?.1.only().await };
        let reply: Result<GetNonceReply, Status> = within(NONCE_TIMEOUT, call).await;
        reply.inspect_err(|status| self.context.count_retry(GET_NONCE, status)).unwrap_or_default()
    }

    /// Returns when the next attempt is due, or with the call's error.
    async fn after_failure(&self, call: &Call<'_>, status: Status, retries: &mut Retries) -> Result<(), Status> {
        let is_repaired = match &call.credential {
            Credential::None => false,
            Credential::Proof { nonce, .. } => nonce.keep(nonce::from_status(&status)),
            Credential::Token(_) => {
                let is_stale = Reason::of(&status) == Some(Reason::NonceStale);
                let offered = status::metadata(&status).remove("dpop_nonce");
                self.keep_dpop_nonce(offered.as_deref()) && is_stale
            }
        };
        retries.repairs += 1;
        if is_repaired && retries.repairs <= REPAIRS_MAX {
            // A device that has no current DPoP nonce learns one from a refusal, so that refusal is no fault.
            if !matches!(call.credential, Credential::Token(_)) || retries.repairs > 1 {
                self.context.count_retry(call.method, &status);
            }
            return Ok(());
        }
        let reason = Reason::of(&status);
        let retry_after = status::retry_after(&status);
        let is_transient = |reason: Reason| matches!(reason.retry(), Retry::After | Retry::SameRequestId);
        if !is_repaired && retry_after.is_none() && !reason.is_none_or(is_transient) {
            return Err(status);
        }
        retries.repairs = 0;
        self.context.count_retry(call.method, &status);
        self.back_off(retries, retry_after.unwrap_or_default()).await;
        Ok(())
    }

    async fn back_off(&self, retries: &mut Retries, at_least: Duration) {
        let ceiling = BACKOFF_MAX.min(BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(retries.failures)));
        let jitter = f64::from(u16::from_be_bytes(self.context.env.random())) / f64::from(u16::MAX);
        retries.failures += 1;
        sleep(at_least.max(ceiling / 2).mul_f64(1.0 + jitter)).await;
    }

    /// Real devices sign in parallel, but here they share a thread. Watches start in turns, so that after a restart a
    /// measured call does not wait behind thousands of signatures.
    async fn take_turn(&self) {
        if !self.is_measured.get() {
            tokio::select! {
                _turn = self.context.turns.acquire() => tokio::task::yield_now().await,
                () = self.became_measured.notified() => {}
            }
        }
    }

    /// Returns whether there was a nonce to keep.
    fn keep_dpop_nonce(&self, nonce: Option<&str>) -> bool {
        nonce.map(|nonce| self.dpop_nonce.replace(Some(nonce.to_owned()))).is_some()
    }

    fn headers(&self) -> Result<HeaderMap, Status> {
        let fixed = HEADERS.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let mut headers = HeaderMap::from_iter(fixed);
        headers.insert(http::header::ORIGIN, header_value(&self.context.endpoint.origin)?);
        if let Some(address) = &self.forwarded_for {
            headers.insert("x-forwarded-for", header_value(address)?);
        }
        Ok(headers)
    }
}

impl Call<'_> {
    fn failure(&self, status: &Status) -> Failure {
        Failure(describe(self.method, status))
    }
}

fn dpop_nonce_in(headers: &HeaderMap) -> Option<&str> {
    headers.get(dpop::NONCE_HEADER)?.to_str().ok()
}

fn header_value(text: &str) -> Result<HeaderValue, Status> {
    HeaderValue::from_str(text).map_err(|error| Status::internal(error.to_string()))
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")))
}
