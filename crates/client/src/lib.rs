//! A client of Kindred: device keys that prove and approve, every call with retries, and watches that resume.
//!
//! ```text
//!   Device / Member ─sign─► Client ─► node a ┐ UNAVAILABLE, OUTCOME_UNKNOWN: the same request id,
//!                                  ─► node b ┘ the next node, after a pause; bounded
//! ```
//!
//! Owns: signing, retrying, resuming, and what a gateway can tell by itself. Must not know: what the answers are used for.
//! **Invariant:** one call is one request id and one set of arguments, however many attempts it takes; it is signed anew only
//! where the cluster asks for another nonce.
//!
//! Reading order: [`device`], [`Client`], `retries`, [`together`], [`watch`], [`chain`], [`tokens`], [`revocations`], [`gateway`];
//! [`env`] is for programs.

mod admin;
#[cfg(test)]
#[path = "../../../tests/support/allocation.rs"]
mod allocation;
mod calls;
pub mod chain;
mod codes;
pub mod device;
pub mod env;
pub mod gateway;
mod life;
#[cfg(test)]
#[path = "../../../tests/support/fuzz.rs"]
mod mangled;
mod nodes;
mod nonces;
mod operator;
mod reconcile;
mod retries;
pub mod revocations;
mod together;
pub mod tokens;
pub mod watch;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kindred_core::env::Env;
use kindred_wire::calls::{Calls, calls};
use kindred_wire::convert::Invalid;
use kindred_wire::net::Net;
use kindred_wire::nonce;
use kindred_wire::reason::{Reason, Retry};
use kindred_wire::status::{Failure, metadata, retry_after};
use tonic::{Code, Status};

use crate::device::Signing;
use crate::retries::Retries;
use crate::together::Together;

pub use admin::AccountExport;
pub use calls::Approve;
pub use chain::{Broken, View};
pub use device::{Device, Member, Qr, request_id};
pub use gateway::{Gateway, Verdict};
pub use operator::Operator;

/// A call is signed again so often, at most: once for the nonce, and once more if the first was another shard's, because
/// the home region that it named was not the account's.
const RESIGNS_MAX: u32 = 2;

/// Why a call gave no answer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Refused, or still failing after the last attempt.
    #[error("{}: {}", self.reason().map_or("no reason", Reason::name), .0.message())]
    Status(Box<Status>),
    /// An answer that does not decode.
    #[error(transparent)]
    Malformed(#[from] Invalid),
    /// An address that is none.
    #[error("cannot connect: {0}")]
    Address(#[from] tonic::transport::Error),
    /// A client needs at least one address.
    #[error("no address given")]
    NoAddress,
}

impl Error {
    /// Why it was refused; `None` if nobody said.
    pub fn reason(&self) -> Option<Reason> {
        self.status().and_then(Reason::of)
    }

    /// The status as received.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Self::Status(status) => Some(status),
            _ => None,
        }
    }

    /// A number that the refusal carries, `auth_epoch` of EPOCH_CHANGED, say.
    pub fn number(&self, key: &str) -> Option<u64> {
        self.status().and_then(|status| metadata(status).get(key)?.parse().ok())
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// How patient a client is.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    /// Most attempts at one call.
    pub attempts: u32,
    /// One attempt may take this long; then the outcome counts as unknown.
    pub attempt: Duration,
    /// First pause; doubled after each round over all nodes, up to [`Self::pause_max`] unless the answer says better. By chance, each pause takes up to half as
    /// long again.
    pub pause: Duration,
    /// Longest pause, before chance.
    pub pause_max: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            attempts: 30,
            attempt: Duration::from_secs(15),
            pause: Duration::from_millis(50),
            pause_max: Duration::from_secs(1),
        }
    }
}

/// Calls any of several nodes. A clone shares connections, and a budget: all clones together try again 1,024 times, and from then
/// on 10 times a second and once for every tenth call that is answered. Beyond that the first failure is the answer; the same
/// request id may be used later.
#[derive(Clone)]
pub struct Client {
    channels: Vec<Calls>,
    /// Approvals on their way to each of them.
    together: Arc<[Together]>,
    preferred: Arc<AtomicUsize>,
    patience: Patience,
    retries: Arc<Retries>,
}

impl Client {
    /// A client of the nodes at `addresses` (`host:port`), in order of preference. Connects when first used.
    pub fn connect(net: Arc<dyn Net>, addresses: &[String]) -> Result<Self, Error> {
        if addresses.is_empty() {
            return Err(Error::NoAddress);
        }
        let channels = addresses.iter().map(|a| calls(net.clone(), a)).collect::<Result<Vec<_>, _>>()?;
        let together = addresses.iter().map(|_| Together::default()).collect();
        let retries = Arc::new(Retries::new(env::real()));
        Ok(Self { channels, together, preferred: Arc::default(), patience: Patience::default(), retries })
    }

    /// The same client, which draws its pauses from here and begins with a full budget. For simulations, which must repeat.
    #[must_use]
    pub fn with_env(mut self, env: &Env) -> Self {
        self.retries = Arc::new(Retries::new(env.clone()));
        self
    }

    /// The same client with other patience.
    #[must_use]
    pub fn with_patience(mut self, patience: Patience) -> Self {
        self.patience = patience;
        self
    }

    /// The node that is asked first just now.
    fn channel(&self) -> (usize, Calls) {
        let at = self.preferred.load(Ordering::Relaxed) % self.channels.len();
        (at, self.channels[at].clone())
    }

    /// A node by number, however many there are.
    fn nth(&self, number: usize) -> Calls {
        self.channels[number % self.channels.len()].clone()
    }

    /// Prefers the node after `failed` from now on, unless somebody has moved on already.
    fn leave(&self, failed: usize) {
        let next = (failed + 1) % self.channels.len();
        let _ = self.preferred.compare_exchange(failed, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Calls until an answer, a refusal that waiting does not help, or the last attempt.
    async fn call<Req, Rep, F>(&self, request: Req, call: impl Fn(Calls, Req) -> F) -> Result<Rep, Error>
    where
        Req: Clone,
        F: Future<Output = Result<tonic::Response<Rep>, Status>>,
    {
        self.answered(request, &call).await.map(tonic::Response::into_inner)
    }

    /// The same for a signed request: where another nonce is asked for, it is signed again with that, under the same
    /// request id. Every reply brings the nonce for the next one.
    async fn signed<Req, Rep, F>(
        &self,
        by: &[Signing<'_>],
        sign: impl Fn() -> Req,
        call: impl Fn(Calls, Req) -> F,
    ) -> Result<Rep, Error>
    where
        Req: Clone,
        F: Future<Output = Result<tonic::Response<Rep>, Status>>,
    {
        signed(by, || self.answered(sign(), &call)).await
    }

    async fn answered<Req, Rep, F>(
        &self,
        request: Req,
        call: &impl Fn(Calls, Req) -> F,
    ) -> Result<tonic::Response<Rep>, Error>
    where
        Req: Clone,
        F: Future<Output = Result<tonic::Response<Rep>, Status>>,
    {
        self.insisted(|_, channel| call(channel, request.clone())).await
    }

    /// Attempts at one node after the other; each is told its number.
    async fn insisted<Rep, F>(&self, attempt: impl Fn(usize, Calls) -> F) -> Result<tonic::Response<Rep>, Error>
    where
        F: Future<Output = Result<tonic::Response<Rep>, Status>>,
    {
        let mut attempts = 0;
        loop {
            let (at, channel) = self.channel();
            let answer = tokio::time::timeout(self.patience.attempt, attempt(at, channel)).await;
            let status = match answer {
                Ok(Ok(reply)) => {
                    self.retries.answered();
                    return Ok(reply);
                }
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("no answer in time"),
            };
            attempts += 1;
            if !may_retry(&status) || attempts >= self.patience.attempts || !self.retries.take() {
                return Err(status.into());
            }
            self.leave(at);
            tokio::time::sleep(self.pause(&status, attempts)).await;
        }
    }

    /// Pauses grow with each round over all nodes: that some are down says nothing of the next one.
    fn pause(&self, status: &Status, attempt: u32) -> Duration {
        let rounds = attempt.saturating_sub(1) as usize / self.channels.len();
        let doubled = self.patience.pause.saturating_mul(1 << rounds.min(10));
        self.retries.spread(retry_after(status).unwrap_or(doubled).min(self.patience.pause_max))
    }
}

/// Signs and calls, and once more wherever another nonce is asked for.
async fn signed<Rep, F>(by: &[Signing<'_>], call: impl Fn() -> F) -> Result<Rep, Error>
where
    F: Future<Output = Result<tonic::Response<Rep>, Error>>,
{
    let mut stale = 0;
    loop {
        match call().await {
            Ok(reply) => {
                if let Some(nonce) = nonce::of_reply(reply.metadata()) {
                    by.iter().for_each(|signing| signing.keep(&nonce));
                }
                return Ok(reply.into_inner());
            }
            Err(error) => match error.status().and_then(nonce::of_status) {
                Some(nonce) if stale < RESIGNS_MAX => {
                    stale += 1;
                    by.iter().for_each(|signing| signing.keep(&nonce));
                }
                // Who asks for yet another nonce speaks for itself: an unlink may be on its way home while another region would hold it.
                Some(_) => return Err(Status::from(Failure::new(Reason::OutcomeUnknown)).into()),
                None => return Err(error),
            },
        }
    }
}

/// True where the same signed request may be sent again. A status without a reason came from the connection, and says
/// nothing about what happened: the request id makes another attempt safe.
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

    #[tokio::test]
    async fn a_call_for_which_no_nonce_will_do_is_not_taken_for_refused() {
        let told = signed::<(), _>(&[], || async { Err(Status::from(nonce::stale(&[1; 24])).into()) }).await;
        assert_eq!(told.map_err(|error| error.reason()), Err(Some(Reason::OutcomeUnknown)));
    }
}
