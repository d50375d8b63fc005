//! Renewal of the token with which a device proves its session to gateways.
//!
//! A [`TokenRefresher`] renews the token in the background. Keep one for as long as the device runs, and ask it for the
//! token before each request. [`Client::renew_token`] renews a token once.
//!
//! ```no_run
//! use kindred_client::{env, tokens::TokenRefresher};
//! use kindred_wire::{reason::Reason, token::Audience};
//!
//! # async fn renew(client: kindred_client::Client, linked: kindred_client::LinkedDevice) {
//! let refresher = TokenRefresher::start(&client, &env::real(), linked.clone(), Audience::Edge);
//! match refresher.token().await {
//!     Ok(token) => {
//!         let proof = linked.device.sign_dpop(&env::real(), "GET", "https://chat.example/inbox", &token.jwt, None);
//!         println!("Authorization: DPoP {}\nDPoP: {proof}", token.jwt);
//!     }
//!     Err(error) if error.reason() == Some(Reason::SignedOut) => println!("the session has ended; link again"),
//!     Err(error) => println!("keep the credentials and try again later: {error}"),
//! }
//! # }
//! ```
//!
//! `Audience::Edge` is for gateways that follow revocations, and its tokens last 24 hours. `Audience::JwtOnly` is for
//! gateways that only verify the JWT. They do not learn of a sign-out, so their tokens last 5 minutes.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::FutureExt as _;
use kindred_core::env::Env;
use kindred_core::id::RequestId;
use kindred_core::request_hash::{METHOD_RENEW, renew};
use kindred_wire::convert::{Invalid, raw};
use kindred_wire::pb::admin::v1::admin_client::AdminClient;
use kindred_wire::pb::edge::v1::keys_client::KeysClient;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::{admin::v1 as admin, edge::v1 as edge, session::v1 as session};
use kindred_wire::reason::Reason;
use kindred_wire::token::Audience;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::{Client, Error, LinkedDevice, may_retry, request_id};

const RETRY_INTERVAL: Duration = Duration::from_secs(20);
/// Minimum delay between renewals, however often gateways reject the token.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// What that delay grows to while they reject each new token too.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Renews one device's token in the background until the last clone is dropped.
///
/// If a renewal fails, the old token is kept: gateways accept it past its expiry while no node is reachable.
#[derive(Clone)]
pub struct TokenRefresher {
    state: watch::Receiver<TokenState>,
    renew_now: Arc<Notify>,
    _task: Arc<JoinSet<()>>,
}

#[derive(Clone, Default)]
struct TokenState {
    token: Option<session::Token>,
    /// Why the last renewal was refused. Cleared by a successful one.
    error: Option<Arc<Error>>,
}

impl TokenRefresher {
    /// Starts renewing `linked`'s token: immediately, then at a random point in the last tenth of each renewal
    /// interval, so that devices do not renew together. Must be called inside a Tokio runtime.
    pub fn start(client: &Client, env: &Env, linked: LinkedDevice, audience: Audience) -> Self {
        let (sender, state) = watch::channel(TokenState::default());
        let renew_now = Arc::new(Notify::new());
        let mut task = JoinSet::new();
        task.spawn(refresh_loop(client.clone(), env.clone(), linked, audience, sender, renew_now.clone()));
        Self { state, renew_now, _task: Arc::new(task) }
    }

    /// Returns the latest token, waiting for the first one if necessary. Fails if the cluster refused to issue one:
    /// with SIGNED_OUT and the tombstone if the session has ended.
    pub async fn token(&self) -> Result<session::Token, Arc<Error>> {
        self.replace_rejected("").await
    }

    /// Returns a replacement for a token that a gateway rejected as STALE or MALFORMED, renewing early if necessary.
    ///
    /// While gateways reject the replacements too, each call waits longer, up to a minute.
    pub async fn replace_rejected(&self, rejected: &str) -> Result<session::Token, Arc<Error>> {
        let is_match = |token: &session::Token| token.jwt == rejected;
        let mut state = self.state.clone();
        let before = state.borrow().clone();
        let needs_renewal = before.token.as_ref().is_some_and(is_match);
        if needs_renewal {
            self.renew_now.notify_one();
        }
        // The cause of an earlier refusal, such as a lock, may be gone, so wait for the renewal just requested.
        let outdated = before.error.filter(|_| needs_renewal);
        let is_current = |error: &Arc<Error>| outdated.as_ref().is_none_or(|old| !Arc::ptr_eq(old, error));
        let is_ready = |state: &TokenState| {
            state.error.as_ref().is_some_and(is_current) || state.token.as_ref().is_some_and(|token| !is_match(token))
        };
        let result = state.wait_for(is_ready).await.map(|state| state.clone());
        match result {
            Ok(TokenState { token: Some(token), .. }) if token.jwt != rejected => Ok(token),
            Ok(TokenState { error: Some(error), .. }) => Err(error),
            _ => Err(Arc::new(Status::cancelled("the token renewal task has stopped").into())),
        }
    }
}

/// Renews the device's token until its session ends.
async fn refresh_loop(
    client: Client,
    env: Env,
    linked: LinkedDevice,
    audience: Audience,
    sender: watch::Sender<TokenState>,
    renew_now: Arc<Notify>,
) {
    let mut interval = RENEWAL_INTERVAL_MIN;
    loop {
        let wall_ms = || env.clock.wall_ms();
        let renewed = client.renew_token(&linked, audience, wall_ms, request_id(&env)).await;
        let is_replaced = renewed.is_ok() && sender.borrow().token.is_some();
        let delay = match renewed {
            Ok(reply) => {
                let token = reply.token.unwrap_or_default();
                let due = Duration::from_millis(token.renew_after_ms);
                // A request that arrived during the renewal was about the previous token.
                _ = renew_now.notified().now_or_never();
                sender.send_replace(TokenState { token: Some(token), error: None });
                // Jitter adds up to half.
                due * 7 / 10 + client.retries.jitter(due / 5)
            }
            Err(error) if error.reason() == Some(Reason::SignedOut) => {
                sender.send_replace(TokenState { token: None, error: Some(Arc::new(error)) });
                return;
            }
            Err(error) => {
                // Retryable errors are not reported to callers.
                if error.status().is_some_and(|status| !may_retry(status)) {
                    sender.send_modify(|state| state.error = Some(Arc::new(error)));
                }
                client.retries.jitter(RETRY_INTERVAL * 2 / 3)
            }
        };
        let scheduled = RENEWAL_INTERVAL_MIN + delay;
        interval = wait_for_renewal(&renew_now, scheduled, interval, is_replaced).await;
    }
}

/// Waits until the `scheduled` renewal, or for a requested one but at least for `interval`. Returns the next interval.
async fn wait_for_renewal(renew_now: &Notify, scheduled: Duration, interval: Duration, is_replaced: bool) -> Duration {
    let started = Instant::now();
    sleep(interval.min(scheduled)).await;
    let is_requested = timeout(scheduled.saturating_sub(interval), renew_now.notified()).await.is_ok();
    if !is_requested || started.elapsed() > 2 * RENEWAL_INTERVAL_MAX {
        return RENEWAL_INTERVAL_MIN;
    }
    // A refused renewal may succeed soon, but a rejected replacement shows that renewing does not help.
    let factor: u32 = if is_replaced { 8 } else { 2 };
    (interval * factor).min(RENEWAL_INTERVAL_MAX)
}

impl Client {
    /// Issues a new token for `linked`'s session, regardless of the state of the previous one. `wall_ms` reads the
    /// device's clock in ms since the Unix epoch; return 0 to get no report of clock skew.
    pub async fn renew_token(
        &self,
        linked: &LinkedDevice,
        audience: Audience,
        wall_ms: impl Fn() -> u64,
        request: RequestId,
    ) -> Result<session::RenewTokenReply, Error> {
        self.renew_token_with_previous(linked, audience, "", wall_ms, request).await
    }

    /// Like [`Self::renew_token`], for a device that still has the token `last`, which may have expired. A busy node
    /// may then delay the renewal by up to 100 ms, to serve it together with others.
    pub async fn renew_token_with_previous(
        &self,
        linked: &LinkedDevice,
        audience: Audience,
        last: &str,
        wall_ms: impl Fn() -> u64,
        request: RequestId,
    ) -> Result<session::RenewTokenReply, Error> {
        let hash = renew(&linked.account, &linked.session, audience.name());
        let message = || session::RenewTokenRequest {
            proof: Some(linked.sign(METHOD_RENEW, request, &hash)),
            audience: match audience {
                Audience::Edge => session::Audience::Edge.into(),
                Audience::JwtOnly => session::Audience::JwtOnly.into(),
            },
            device_wall_ms: wall_ms(),
            home_region: linked.home_region.clone(),
            token: last.to_owned(),
        };
        self.signed(
            &[linked.signing()],
            message,
            self.with_metadata(async |c, r| SessionClient::new(c).renew_token(r).await),
        )
        .await
    }

    /// Registers the token's device as connected to `gateway`. [`crate::Gateway::connect`] also watches for takeovers.
    pub async fn acquire_connection(
        &self,
        token: &str,
        gateway: &str,
        continues: u64,
        request: RequestId,
    ) -> Result<session::Connection, Error> {
        let message = session::AcquireConnectionRequest {
            token: token.to_owned(),
            gateway: gateway.to_owned(),
            continues,
            request_id: raw(request.as_bytes()),
        };
        let reply = self.call(message, async |c, r| SessionClient::new(c).acquire_connection(r).await).await?;
        Ok(reply.connection.ok_or(Invalid("connection"))?)
    }

    /// Fetches the public token-signing keys. The reply omits the keys if `version` is current.
    pub async fn signing_keys(&self, version: u64) -> Result<edge::GetKeysReply, Error> {
        Ok(self.signing_keys_with_clock(version).await?.0)
    }

    /// Like [`Self::signing_keys`], and also returns the node's wall clock from the `date` header, if present, in ms
    /// since the Unix epoch with one-second precision.
    pub(crate) async fn signing_keys_with_clock(
        &self,
        version: u64,
    ) -> Result<(edge::GetKeysReply, Option<u64>), Error> {
        let message = edge::GetKeysRequest { version };
        let reply = self.call_with_metadata(message, &async |c, r| KeysClient::new(c).get_keys(r).await).await?;
        let date = reply.metadata().get("date").and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        let since = date.and_then(|date| date.duration_since(UNIX_EPOCH).ok());
        let wall_ms = since.and_then(|since| u64::try_from(since.as_millis()).ok());
        Ok((reply.into_inner(), wall_ms))
    }

    /// Lists the names and rotation states of all regions' keys. For operators.
    pub async fn region_keys(&self) -> Result<Vec<admin::RegionKey>, Error> {
        let message = admin::ListRegionKeysRequest {};
        Ok(self.call(message, async |c, r| AdminClient::new(c).list_region_keys(r).await).await?.keys)
    }

    /// Rotates the named key if it is the active one, and returns all keys. `at_once` skips the wait for the next key
    /// to be published for an hour. For operators.
    pub async fn rotate_region_key(&self, name: &str, at_once: bool) -> Result<Vec<admin::RegionKey>, Error> {
        let message = admin::RotateRegionKeyRequest { name: name.to_owned(), at_once };
        Ok(self.call(message, async |c, r| AdminClient::new(c).rotate_region_key(r).await).await?.keys)
    }

    /// Retires a key immediately and returns all keys. For operators.
    pub async fn retire_region_key(&self, name: &str) -> Result<Vec<admin::RegionKey>, Error> {
        let message = admin::RetireRegionKeyRequest { name: name.to_owned() };
        Ok(self.call(message, async |c, r| AdminClient::new(c).retire_region_key(r).await).await?.keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn renewals_slow_down_while_every_token_is_rejected() {
        let renew_now = Notify::new();
        let scheduled = Duration::from_secs(600);
        let mut interval = RENEWAL_INTERVAL_MIN;
        for (index, seconds) in [1, 2, 16, 60, 60].into_iter().enumerate() {
            let started = Instant::now();
            renew_now.notify_one();
            interval = wait_for_renewal(&renew_now, scheduled, interval, index > 0).await;
            assert_eq!(started.elapsed().as_secs(), seconds);
        }
        let started = Instant::now();
        assert_eq!(wait_for_renewal(&renew_now, scheduled, interval, true).await, RENEWAL_INTERVAL_MIN);
        assert_eq!(started.elapsed().as_secs(), 600);
    }
}
