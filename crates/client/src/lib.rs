//! The Rust client for Kindred, which stores the linked devices of each account. Use it to check session tokens in your
//! own gateway, to act as a device, or to administer a cluster.
//!
//! | To | Start with |
//! |---|---|
//! | Accept or reject a device's token | [`Gateway`], and [`dpop`] to make a stolen token useless |
//! | Create an account | [`Client::register`] |
//! | Link a companion by QR code | [`device`] |
//! | Add a companion for a login | [`Client::join`] |
//! | Keep a device's token fresh | [`tokens`] |
//! | Follow an account's sessions | [`watch`], and [`chain`] to verify them |
//! | Learn of every session that ends | [`revocations`] |
//! | Change an account as an operator | [`Operator`] |
//!
//! The client runs on Tokio. It also needs the crates `kindred-core`, for ids, and `kindred-wire`, for TLS and the
//! protobuf messages. Take all three from Kindred's repository, because the `kindred-core` on crates.io is unrelated.
//!
//! # Connect and register an account
//!
//! A [`Client`] calls the nodes' `listen.gateway` addresses with a gateway's or an operator's certificate. For a local
//! cluster, `kindred dev` prints the addresses and the directory of these files. The nodes trust the certificate's
//! holder to check who owns an account id, so never ship the certificate in an app.
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use kindred_client::{Client, Device, env, request_id};
//! use kindred_core::{id::AccountId, model};
//! use kindred_wire::{net::Tcp, tls::Files, tls::Tls};
//!
//! # async fn register() -> Result<(), Box<dyn std::error::Error>> {
//! let files = Files { certificate: "gateway.pem".into(), key: "gateway.key".into(), trust: "ca.pem".into() };
//! let net = Arc::new(Tls::new(Arc::new(Tcp), files)?);
//! let client = Client::connect(net, &["localhost:7400".to_owned()])?;
//!
//! let env = env::real();
//! let (cluster, _) = client.cluster().await?;
//! let seed: [u8; 32] = env.random(); // Store it as a secret: the device's key is derived from it.
//! let phone = Device::new(&seed, cluster);
//! let account = AccountId::new(b"ann").ok_or("an account id has 1 to 64 bytes")?;
//! let info = model::Device { platform: "android".into(), app_version: "1.0.0".into(), display_name: "Pixel".into() };
//! // An empty home region selects the region of the node that answers.
//! let (primary, _) = client.register(&phone, &account, &info, "", request_id(&env)).await?;
//! println!("registered with session {}", primary.session);
//! # Ok(()) }
//! ```
//!
//! # Check tokens in a gateway
//!
//! A [`Gateway`] follows the cluster's signing keys and revocations in the background, and checks each token locally.
//!
//! ```no_run
//! use kindred_client::{Gateway, Verdict, env, gateway::Options};
//!
//! # async fn serve(client: kindred_client::Client, token: &str) -> Result<(), Box<dyn std::error::Error>> {
//! let gateway = Gateway::start(&client, &env::real(), Options::default())?;
//! gateway.ready().await;
//! match gateway.check(token) {
//!     Verdict::Valid(session) => println!("accept {}", session.account),
//!     Verdict::SignedOut(_) => println!("reject; the device must link again"),
//!     other => println!("reject for now; the device keeps its credentials: {other:?}"),
//! }
//! # Ok(()) }
//! ```
//!
//! # Retries and errors
//!
//! If a node is unavailable or a reply is lost, the client backs off and retries on the next node, within its
//! [`RetryPolicy`]. All attempts of a call have the same request id and arguments, so the cluster applies a change only
//! once. The client signs a request again if the cluster asks for a new nonce.
//!
//! [`Error::reason`] says why a call failed. After `OUTCOME_UNKNOWN`, or a transport error without a reason, the change
//! may have been applied. Repeat the call with the same [`request_id`] to learn its result.
#![warn(missing_docs)]

pub mod chain;
pub mod device;
pub mod dpop;
pub mod env;
pub mod gateway;
#[cfg(kindred_mutants)]
mod mutants;
pub mod revocations;
mod rpc;
pub mod tokens;
mod transport;
pub mod watch;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use kindred_core::env::Env;
use kindred_wire::app::App;
use kindred_wire::calls::RpcChannel;
use kindred_wire::convert::Invalid;
use kindred_wire::labels::LABELS_METADATA;
use kindred_wire::net::Net;
use kindred_wire::nonce;
use kindred_wire::reason::{Reason, Retry};
use kindred_wire::resend::resend_if_unsent;
use kindred_wire::status::{Failure, SCOPE, metadata, retry_after};
use tonic::metadata::{AsciiMetadataValue, BinaryMetadataValue, MetadataMap};
use tonic::{Code, Response, Status};

use crate::device::SigningContext;
use crate::transport::nodes::Nodes;
use crate::transport::retries::RetryBudget;

pub use chain::{ChainError, View};
pub use device::{Device, LinkedDevice, Qr, request_id};
pub use gateway::{Gateway, Verdict};
pub use kindred_core::id::{KeyType, PublicKey};
pub use kindred_wire::labels::ClientLabels;
pub use rpc::account_recovery::AccountRecoveryProgress;
pub use rpc::admin::AccountExport;
pub use rpc::backup::BackupStream;
pub use rpc::calls::Approve;
pub use rpc::events::EventWatch;
pub use rpc::handoff::HandoffWatch;
pub use rpc::lifecycle::recovery_check_code;
pub use rpc::logins::JoinOptions;
pub use rpc::operator::Operator;

/// Maximum times a call is signed again: once for a fresh nonce, and once more if that nonce came from the wrong shard
/// because the request named the wrong home region.
const RESIGNS_MAX: u32 = 2;

type RpcResult<Rep> = Result<Response<Rep>, Status>;
type AnyReply = Box<dyn Any + Send>;
type Attempt<'a> = dyn Fn(usize, RpcChannel) -> BoxFuture<'a, Result<AnyReply, Status>> + Sync + 'a;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster refused the call, or the last attempt failed.
    #[error("{}: {}", self.reason().map_or("no reason", Reason::name), .0.message())]
    Status(Box<Status>),
    /// The reply cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] Invalid),
    /// An address is invalid.
    #[error("cannot connect: {0}")]
    Address(#[from] tonic::transport::Error),
    /// A client needs at least one address.
    #[error("no node address given; pass at least one host:port")]
    NoAddress,
}

impl Error {
    /// The cluster's reason for the failure; `None` if the status carries none.
    pub fn reason(&self) -> Option<Reason> {
        self.status().and_then(Reason::of)
    }

    /// The gRPC status, if the error is one.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Self::Status(status) => Some(status),
            _ => None,
        }
    }

    /// How long the cluster asked the caller to wait before it retries.
    pub fn retry_after(&self) -> Option<Duration> {
        retry_after(self.status()?)
    }

    /// A numeric field of the error's metadata, such as `auth_epoch` for EPOCH_CHANGED.
    pub fn number(&self, key: &str) -> Option<u64> {
        self.status().and_then(|status| metadata(status).get(key)?.parse().ok())
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// Attempts, timeout and backoff for each call.
#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    /// Maximum attempts per call. Resending a request that a closing connection did not accept is not counted.
    pub attempts: u32,
    /// Timeout per attempt. After it, the outcome is unknown.
    pub attempt: Duration,
    /// Initial backoff. It doubles after each pass over all nodes, and a retry hint from the server overrides it. The
    /// result is capped at [`Self::pause_max`], then gets up to 50% jitter.
    pub pause: Duration,
    /// Maximum backoff, before jitter. RATE_LIMITED with a longer delay is returned to the caller.
    pub pause_max: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            attempts: 30,
            attempt: Duration::from_secs(15),
            pause: Duration::from_millis(50),
            pause_max: Duration::from_secs(1),
        }
    }
}

impl RetryPolicy {
    /// Whether a rate limit would still refuse a retry after the longest backoff.
    fn is_limited_for_too_long(&self, status: &Status) -> bool {
        Reason::of(status) == Some(Reason::RateLimited) && retry_after(status) > Some(self.pause_max)
    }
}

/// A client that fails over between nodes.
///
/// Clones share their connections and a retry budget. The budget holds up to 1,024 retries and refills by 10 per second
/// and by one per ten successful calls. When it is empty, a call returns its first failure; the caller can retry later
/// with the same request id.
#[derive(Clone)]
pub struct Client {
    nodes: Arc<Nodes>,
    retry_policy: RetryPolicy,
    call_timeout: Option<Duration>,
    retries: Arc<RetryBudget>,
    confirmed_incident: Option<u64>,
    reason: Option<AsciiMetadataValue>,
    login_age_ms: Option<u64>,
    account_name: Option<BinaryMetadataValue>,
    /// 0 for no limit.
    session_lifetime_ms: u64,
    app: Option<App>,
    /// Encoded once, so that a call only clones it.
    labels: Option<AsciiMetadataValue>,
    requests_nonces: bool,
    /// When a server last failed to offer `GetNonce`.
    nonces_unsupported_at: Arc<parking_lot::Mutex<Option<tokio::time::Instant>>>,
}

impl Client {
    /// Creates a client for the nodes at `addresses` (`host:port`), in order of preference. Connects on first use.
    pub fn connect(net: Arc<dyn Net>, addresses: &[String]) -> Result<Self, Error> {
        let retries = Arc::new(RetryBudget::new(env::real()));
        Ok(Self {
            nodes: Arc::new(Nodes::new(net, addresses)?),
            retry_policy: RetryPolicy::default(),
            call_timeout: None,
            retries,
            confirmed_incident: None,
            reason: None,
            login_age_ms: None,
            account_name: None,
            session_lifetime_ms: 0,
            app: None,
            labels: None,
            requests_nonces: true,
            nonces_unsupported_at: Arc::default(),
        })
    }

    /// Replaces the nodes of this client and its clones. An address that stays keeps its connection, and calls and
    /// streams in progress continue. After an error, the nodes are unchanged.
    pub fn set_addresses(&self, addresses: &[String]) -> Result<(), Error> {
        self.nodes.replace(addresses)
    }

    /// Takes backoff jitter from `env` and starts a new retry budget. For deterministic simulations.
    #[must_use]
    pub fn with_env(mut self, env: &Env) -> Self {
        self.retries = Arc::new(RetryBudget::new(env.clone()));
        self
    }

    /// Names the app that the device runs now, for pairing health. Without it, the app at registration counts.
    /// The client then also reports its operating system; see [`Self::with_labels`].
    #[must_use]
    pub fn with_app(mut self, platform: &str, app_version: &str) -> Self {
        self.app = Some(App { platform: platform.to_owned(), version: app_version.to_owned() });
        if self.labels.is_some() { self } else { self.with_labels(ClientLabels::default()) }
    }

    /// Sets the labels by which health groups this device, such as a release channel. `os` defaults to the operating
    /// system of this process, so set it if the client acts for another device. Never put a user's id in a label.
    #[must_use]
    pub fn with_labels(mut self, mut labels: ClientLabels) -> Self {
        if labels.get("os").is_none() {
            _ = labels.insert("os", std::env::consts::OS);
        }
        let mut metadata = MetadataMap::new();
        labels.add_to(&mut metadata);
        self.labels = metadata.remove(LABELS_METADATA);
        self
    }

    /// Sets the retry policy.
    #[must_use]
    pub fn with_retry_policy(mut self, retry_policy: RetryPolicy) -> Self {
        self.retry_policy = retry_policy;
        self
    }

    /// Limits the time that a call spends on all its attempts together. For a stream, it covers only the start.
    #[must_use]
    pub fn with_call_timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = Some(timeout);
        self
    }

    fn channel(&self) -> (usize, RpcChannel) {
        let node = self.nodes.preferred();
        (node, self.nth(node))
    }

    /// Returns the channel to the node at index `number`, modulo the number of nodes.
    fn nth(&self, number: usize) -> RpcChannel {
        self.nodes.get(number).channel.clone()
    }

    /// Prefers the node after `failed`, unless another call has already failed over.
    fn fail_over(&self, failed: usize) {
        self.nodes.fail_over(failed);
    }

    /// Sends a request, retrying until success, a non-retryable error or the last attempt.
    async fn call<Req: Clone + Sync, Rep: Any + Send, F: Future<Output = RpcResult<Rep>> + Send>(
        &self,
        request: Req,
        call: impl Fn(RpcChannel, Req) -> F + Sync,
    ) -> Result<Rep, Error> {
        self.call_with_metadata(request, &call).await.map(Response::into_inner)
    }

    /// Like [`Self::call`] for a signed request. Fetches a nonce if the signers lack one. If the cluster asks for
    /// a new nonce, signs again under the same request id. Stores the nonce from the reply for the next call.
    async fn signed<Req: Clone + Sync, Rep: Any + Send, F: Future<Output = RpcResult<Rep>> + Send>(
        &self,
        signers: &[SigningContext<'_>],
        sign: impl Fn() -> Req,
        call: impl Fn(RpcChannel, Req) -> F + Sync,
    ) -> Result<Rep, Error> {
        self.prepare_nonce(signers).await;
        signed(signers, || self.call_with_metadata(sign(), &call)).await
    }

    async fn call_with_metadata<Req: Clone + Sync, Rep: Any + Send, F: Future<Output = RpcResult<Rep>> + Send>(
        &self,
        request: Req,
        call: &(impl Fn(RpcChannel, Req) -> F + Sync),
    ) -> Result<Response<Rep>, Error> {
        self.call_with_retries(|_, channel| call(channel, request.clone())).await
    }

    /// Repeats `attempt`, which receives the node's index and channel.
    async fn call_with_retries<Rep: Any + Send, F: Future<Output = RpcResult<Rep>> + Send>(
        &self,
        attempt: impl Fn(usize, RpcChannel) -> F + Sync,
    ) -> Result<Response<Rep>, Error> {
        let erased = |node, channel| attempt(node, channel).map_ok(|reply| Box::new(reply) as AnyReply).boxed();
        let reply = self.boxed_retry_loop(&erased).await?;
        Ok(*reply.downcast().unwrap_or_else(|_| unreachable!("the loop returns the reply of an attempt")))
    }

    /// Without the boxes, every crate would compile the loop again for each method that it calls.
    fn boxed_retry_loop<'a>(&'a self, attempt: &'a Attempt<'a>) -> BoxFuture<'a, Result<AnyReply, Error>> {
        self.retry_loop(attempt).boxed()
    }

    async fn retry_loop<'a>(&'a self, attempt: &'a Attempt<'a>) -> Result<AnyReply, Error> {
        let started = tokio::time::Instant::now();
        let time_left = || self.call_timeout.map_or(Duration::MAX, |limit| limit.saturating_sub(started.elapsed()));
        let mut attempts = 0;
        let mut transport_error = None::<Status>;
        let mut refusal = None::<Status>;
        loop {
            let (node, channel) = self.channel();
            let sent = resend_if_unsent(|| attempt(node, channel.clone()));
            let result = tokio::time::timeout(self.retry_policy.attempt.min(time_left()), sent).await;
            let status = match result {
                Ok(Ok(reply)) => {
                    self.retries.record_success();
                    return Ok(reply);
                }
                Ok(Err(status)) => status,
                // If the call's limit cut a retry short, the earlier error says more. Both leave the outcome unknown.
                Err(_) => (transport_error.take().filter(|_| time_left().is_zero()))
                    .unwrap_or_else(|| Status::deadline_exceeded("the attempt timed out")),
            };
            attempts += 1;
            let is_futile = !may_retry(&status) || self.retry_policy.is_limited_for_too_long(&status);
            // A node that is down says less than one that has answered, and the attempt on it had no effect.
            let is_unsent = kindred_wire::status::causes(&status).any(|error| error.is::<tonic::ConnectError>());
            refusal = if is_unsent { refusal } else { Reason::of(&status).map(|_| status.clone()) };
            if is_futile || attempts >= self.retry_policy.attempts || !self.retries.take() {
                return Err(refusal.unwrap_or(status).into());
            }
            if may_be_local_to_node(&status) {
                self.fail_over(node);
            }
            let backoff = self.backoff(&status, attempts);
            if backoff >= time_left() {
                return Err(refusal.unwrap_or(status).into());
            }
            transport_error = Reason::of(&status).is_none().then_some(status);
            tokio::time::sleep(backoff).await;
        }
    }

    /// Returns the delay before the next attempt. It doubles per pass over all nodes and not per attempt, because one
    /// node being down implies nothing about the next.
    fn backoff(&self, status: &Status, attempt: u32) -> Duration {
        let rounds = attempt.saturating_sub(1) as usize / self.nodes.count();
        let doubled = self.retry_policy.pause.saturating_mul(1 << rounds.min(10));
        self.retries.jitter(retry_after(status).unwrap_or(doubled).min(self.retry_policy.pause_max))
    }
}

/// Runs `call`, which signs the request, and repeats it if the cluster asks for a new nonce.
async fn signed<Rep, F: Future<Output = Result<Response<Rep>, Error>>>(
    signers: &[SigningContext<'_>],
    call: impl Fn() -> F,
) -> Result<Rep, Error> {
    let mut stale = 0;
    loop {
        match call().await {
            Ok(reply) => {
                if let Some(nonce) = nonce::from_reply(reply.metadata()) {
                    signers.iter().for_each(|signing| signing.store_nonce(&nonce));
                }
                return Ok(reply.into_inner());
            }
            Err(error) => match error.status().and_then(nonce::from_status) {
                Some(nonce) if stale < RESIGNS_MAX => {
                    stale += 1;
                    signers.iter().for_each(|signing| signing.store_nonce(&nonce));
                }
                // Not a definite refusal: an earlier attempt of an unlink may be reaching the home region while another
                // region asks for its own nonce in order to hold it.
                Some(_) => return Err(Status::from(Failure::new(Reason::OutcomeUnknown)).into()),
                None => return Err(error),
            },
        }
    }
}

/// Whether to try another node. An overloaded shard is the same through every node, and a rate limit is not to be
/// evaded.
fn may_be_local_to_node(status: &Status) -> bool {
    match Reason::of(status) {
        Some(Reason::RateLimited) => false,
        Some(Reason::Overloaded) => metadata(status).get(SCOPE).is_none_or(|scope| scope != "shard"),
        _ => true,
    }
}

/// Whether the same signed request may be retried. A status without a reason comes from the transport and leaves the
/// outcome unknown; the request id makes the retry safe.
fn may_retry(status: &Status) -> bool {
    match Reason::of(status) {
        Some(reason) => matches!(reason.retry(), Retry::After | Retry::SameRequestId),
        None => matches!(
            status.code(),
            Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded | Code::Internal
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn call_timeout_reports_an_earlier_error_only_if_its_outcome_is_unknown() {
        let no_effect = Status::from(Failure::new(Reason::ShardUnavailable));
        for (first, expected) in [(Status::unavailable("refused"), "refused"), (no_effect, "the attempt timed out")] {
            let client = Client::connect(Arc::new(kindred_wire::net::Tcp), &["a:1".into(), "b:1".into()]).unwrap();
            let client = client.with_call_timeout(Duration::from_secs(2));
            let first = &first;
            let attempt = |node, _| async move {
                if node == 0 { RpcResult::<()>::Err(first.clone()) } else { std::future::pending().await }
            };
            let error = client.call_with_retries(attempt).await.unwrap_err();
            assert_eq!(error.status().map(Status::message), Some(expected));
        }
    }

    #[tokio::test]
    async fn only_a_device_reports_labels_and_its_own_take_precedence() {
        let client = || Client::connect(Arc::new(kindred_wire::net::Tcp), &["127.0.0.1:1".into()]).unwrap();
        let sent = |client: Client| {
            let request = client.with_metadata(|_, request: tonic::Request<()>| request)(client.nth(0), ());
            request.metadata().get(LABELS_METADATA).map(|value| value.to_str().unwrap().to_owned())
        };
        assert_eq!(sent(client()), None);
        assert!(sent(client().with_app("desktop", "1")).unwrap().starts_with("os="));
        let own = "channel=a%26b&os=tv";
        assert_eq!(sent(client().with_labels(ClientLabels::parse(own)).with_app("tv", "1")).unwrap(), own);
    }

    #[tokio::test]
    async fn repeated_stale_nonce_is_an_unknown_outcome() {
        let result = signed::<(), _>(&[], || async { Err(Status::from(nonce::stale(&[1; 24])).into()) }).await;
        assert_eq!(result.map_err(|error| error.reason()), Err(Some(Reason::OutcomeUnknown)));
    }
}
