//! Token renewal, token-signing keys and region key administration.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use kindred_core::arguments::{METHOD_RENEW, renew};
use kindred_core::env::Env;
use kindred_core::id::RequestId;
use kindred_wire::convert::{Invalid, raw};
use kindred_wire::pb::admin::v1::admin_client::AdminClient;
use kindred_wire::pb::edge::v1::keys_client::KeysClient;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::{admin::v1 as admin, edge::v1 as edge, session::v1 as session};
use kindred_wire::reason::Reason;
use kindred_wire::token::Audience;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::{Client, Error, Member, may_retry, request_id};

/// Delay after a failed renewal.
const AGAIN_AFTER: Duration = Duration::from_secs(20);
/// Minimum delay between renewals, however often gateways reject the token.
const APART: Duration = Duration::from_secs(1);

/// Renews one device's token in the background until the last clone is dropped.
///
/// If a renewal fails, the old token is kept: gateways accept it past its expiry while no node is reachable.
#[derive(Clone)]
pub struct Keeper {
    held: watch::Receiver<Held>,
    wanted: Arc<Notify>,
    _task: Arc<JoinSet<()>>,
}

#[derive(Clone, Default)]
struct Held {
    token: Option<session::Token>,
    /// Why the last renewal was refused. Cleared by a successful one.
    refused: Option<Arc<Error>>,
}

impl Keeper {
    /// Renews immediately, then at a random point in the last third of each renewal interval, so that devices that
    /// started together do not renew together. Must be called inside a Tokio runtime.
    pub fn start(client: &Client, env: &Env, member: Member, audience: Audience) -> Self {
        let (tell, held) = watch::channel(Held::default());
        let (wanted, mut task) = (Arc::new(Notify::new()), JoinSet::new());
        task.spawn(keep((client.clone(), env.clone()), member, audience, tell, wanted.clone()));
        Self { held, wanted, _task: Arc::new(task) }
    }

    /// Returns the latest token, waiting for the first one if necessary. Fails if the cluster refused to issue one:
    /// with SIGNED_OUT and the tombstone if the session has ended.
    pub async fn token(&self) -> Result<session::Token, Arc<Error>> {
        self.other_than("").await
    }

    /// Returns a replacement for a token that a gateway rejected as STALE or MALFORMED, renewing early if necessary.
    pub async fn other_than(&self, refused: &str) -> Result<session::Token, Arc<Error>> {
        let is_it = |token: &session::Token| token.jwt == refused;
        let mut held = self.held.clone();
        if held.borrow().token.as_ref().is_some_and(is_it) {
            self.wanted.notify_one();
        }
        let is_news = |held: &Held| held.refused.is_some() || held.token.as_ref().is_some_and(|token| !is_it(token));
        let told = held.wait_for(is_news).await.map(|held| held.clone());
        match told {
            Ok(Held { token: Some(token), .. }) if token.jwt != refused => Ok(token),
            Ok(Held { refused: Some(why), .. }) => Err(why),
            _ => Err(Arc::new(Status::cancelled("the token renewal task has stopped").into())),
        }
    }
}

/// Renews until the session ends.
async fn keep(
    (client, env): (Client, Env),
    member: Member,
    audience: Audience,
    tell: watch::Sender<Held>,
    wanted: Arc<Notify>,
) {
    loop {
        let wall_ms = || env.clock.wall_ms();
        let mut renewed = client.renew_token(&member, audience, wall_ms, request_id(&env)).await;
        if renewed.as_ref().is_err_and(|error| error.reason() == Some(Reason::ProofInvalid)) {
            // A disaster recovery may have lost the session. The last token lets the cluster readmit it.
            let last = tell.borrow().token.as_ref().map(|token| token.jwt.clone());
            if let Some(last) = last {
                renewed = client.renew_token_by(&member, audience, &last, wall_ms, request_id(&env)).await;
            }
        }
        let due = match renewed {
            Ok(reply) => {
                let token = reply.token.unwrap_or_default();
                let due = Duration::from_millis(token.renew_after_ms);
                tell.send_replace(Held { token: Some(token), refused: None });
                due
            }
            Err(error) if error.reason() == Some(Reason::SignedOut) => {
                tell.send_replace(Held { token: None, refused: Some(Arc::new(error)) });
                return;
            }
            Err(error) => {
                // Retryable errors are not reported to callers.
                if error.status().is_some_and(|status| !may_retry(status)) {
                    tell.send_modify(|held| held.refused = Some(Arc::new(error)));
                }
                AGAIN_AFTER
            }
        };
        sleep(APART).await;
        let _ = timeout(client.retries.spread(due * 2 / 3), wanted.notified()).await;
    }
}

impl Client {
    /// Issues a new token for `member`'s session, regardless of the state of the previous one. `wall_ms` reads the
    /// device's clock in ms since the Unix epoch; return 0 to get no report of clock skew.
    pub async fn renew_token(
        &self,
        member: &Member,
        audience: Audience,
        wall_ms: impl Fn() -> u64,
        request: RequestId,
    ) -> Result<session::RenewTokenReply, Error> {
        self.renew_token_by(member, audience, "", wall_ms, request).await
    }

    /// Like [`Self::renew_token`], for use after it failed with PROOF_INVALID. `last` is the device's previous token,
    /// which may have expired. If a disaster recovery lost the session and no revocation of it is known, the cluster
    /// readmits it.
    pub async fn renew_token_by(
        &self,
        member: &Member,
        audience: Audience,
        last: &str,
        wall_ms: impl Fn() -> u64,
        request: RequestId,
    ) -> Result<session::RenewTokenReply, Error> {
        let hash = renew(&member.account, &member.session, audience.name());
        let message = || session::RenewTokenRequest {
            proof: Some(member.sign(METHOD_RENEW, request, &hash)),
            audience: match audience {
                Audience::Edge => session::Audience::Edge.into(),
                Audience::JwtOnly => session::Audience::JwtOnly.into(),
            },
            device_wall_ms: wall_ms(),
            home_region: member.home_region.clone(),
            token: last.to_owned(),
        };
        self.signed(&[member.signing()], message, async |c, r| SessionClient::new(c).renew_token(r).await).await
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
        Ok(self.signing_keys_dated(version).await?.0)
    }

    /// Also returns the node's wall clock from the `date` header, if present, in ms since the Unix epoch with
    /// one-second precision.
    pub(crate) async fn signing_keys_dated(&self, version: u64) -> Result<(edge::GetKeysReply, Option<u64>), Error> {
        let message = edge::GetKeysRequest { version };
        let reply = self.answered(message, &async |c, r| KeysClient::new(c).get_keys(r).await).await?;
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
