//! The six calls about an account, for both HTTP and gRPC.

use bytes::Bytes;
use kindred_core::id::{SessionId, hex, unhex};
use kindred_wire::convert::{self, Invalid};
use kindred_wire::pb::account::v1 as account;
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::account::v1::lifecycle_client::LifecycleClient;
use kindred_wire::pb::session::v1 as session;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::reason::{Reason, Retry};
use kindred_wire::status::{DELETED, Failure, SCOPE, WHY};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::change_limits::{ChangeBudgets, ChangeLimits};
use crate::cluster::{Actor, Cluster, reply};
use crate::events::json::role_name;
use crate::keys::Backend;
use crate::limits::{LISTINGS_MAX, REASON_BYTES_MAX};
use crate::pb;

/// Attempts at a change while the account's sessions keep changing.
const ATTEMPTS_MAX: u32 = 5;

pub(crate) struct Accounts {
    cluster: Cluster,
    budgets: Mutex<ChangeBudgets>,
    listings: Semaphore,
}

enum Change {
    SignOut { session: Bytes, is_compromised: bool },
    SignOutAll { keeps_primary: bool },
    Lock,
    Unlock,
    Delete,
}

impl Accounts {
    pub(crate) fn new(cluster: Cluster, limits: ChangeLimits) -> Self {
        Self { cluster, budgets: Mutex::new(ChangeBudgets::new(limits)), listings: Semaphore::new(LISTINGS_MAX) }
    }

    pub(crate) async fn list_sessions(
        &self,
        backend: &Backend,
        request: pb::ListSessionsRequest,
    ) -> Result<pb::ListSessionsReply, Failure> {
        let account = account_id(request.account)?;
        let _permit =
            self.listings.try_acquire().map_err(|_| Failure::new(Reason::Overloaded).with(SCOPE, "backend"))?;
        let listed = AccountCalls { cluster: &self.cluster, actor: Actor::reading(backend), account }.list().await?;
        Ok(pb::ListSessionsReply {
            locked: listed.locked,
            sessions: listed.sessions.into_iter().map(summary).collect(),
        })
    }

    pub(crate) async fn sign_out(
        &self,
        backend: &Backend,
        request: pb::SignOutRequest,
    ) -> Result<pb::SignOutReply, Failure> {
        let change = Change::SignOut { session: session_id(&request.session)?, is_compromised: request.compromised() };
        Ok(pb::SignOutReply { sessions: self.change(backend, request.account, &request.reason, change).await? })
    }

    pub(crate) async fn sign_out_all(
        &self,
        backend: &Backend,
        request: pb::SignOutAllRequest,
    ) -> Result<pb::SignOutAllReply, Failure> {
        let change = Change::SignOutAll { keeps_primary: request.keep_primary() };
        Ok(pb::SignOutAllReply { sessions: self.change(backend, request.account, &request.reason, change).await? })
    }

    pub(crate) async fn lock(&self, backend: &Backend, request: pb::LockRequest) -> Result<pb::LockReply, Failure> {
        self.change(backend, request.account, &request.reason, Change::Lock).await.map(|_| pb::LockReply {})
    }

    pub(crate) async fn unlock(
        &self,
        backend: &Backend,
        request: pb::UnlockRequest,
    ) -> Result<pb::UnlockReply, Failure> {
        self.change(backend, request.account, &request.reason, Change::Unlock).await.map(|_| pb::UnlockReply {})
    }

    pub(crate) async fn delete_account(
        &self,
        backend: &Backend,
        request: pb::DeleteAccountRequest,
    ) -> Result<pb::DeleteAccountReply, Failure> {
        let sessions = match self.change(backend, request.account, &request.reason, Change::Delete).await {
            Err(failure) if failure.metadata.contains_key(DELETED) => Vec::new(),
            result => result?,
        };
        Ok(pb::DeleteAccountReply { sessions })
    }

    /// Makes a change within the backend's limits. Returns the ids of the sessions that it ended.
    async fn change(
        &self,
        backend: &Backend,
        account: String,
        reason: &str,
        change: Change,
    ) -> Result<Vec<String>, Failure> {
        let account = account_id(account)?;
        let actor = Actor::changing(backend, reason_code(reason)?);
        self.budgets.lock().charge(backend, self.cluster.env.clock.monotonic_ms())?;
        let result = AccountCalls { cluster: &self.cluster, actor, account }.apply(&change).await;
        // A refusal that the cluster caused costs the backend nothing (P7).
        if result.as_ref().is_err_and(|it| it.reason.retry() == Retry::After || it.reason == Reason::IncidentFrozen) {
            self.budgets.lock().refund(backend);
        }
        let ended = result?.into_iter().filter_map(|tombstone| tombstone.session);
        Ok(ended.map(|record| hex(&record.session)).collect())
    }
}

/// The frontend's calls about one account, by one actor.
struct AccountCalls<'a> {
    cluster: &'a Cluster,
    actor: Actor,
    account: Bytes,
}

type Ended = Result<Vec<session::Tombstone>, Failure>;

impl AccountCalls<'_> {
    async fn apply(&self, change: &Change) -> Ended {
        for _ in 0..ATTEMPTS_MAX {
            let result = match change {
                Change::SignOut { session, is_compromised } => self.sign_out(session, *is_compromised).await,
                Change::SignOutAll { keeps_primary: true } => self.sign_out_companions().await,
                Change::SignOutAll { keeps_primary: false } => self.sign_out_primary(None).await,
                Change::Lock => self.lock().await,
                Change::Unlock => self.unlock().await,
                Change::Delete => self.delete().await,
            };
            if !result.as_ref().is_err_and(|failure| failure.reason == Reason::SetVersionConflict) {
                return result;
            }
        }
        let why = "the account's sessions keep changing; the call had no effect; try again";
        Err(Failure::new(Reason::Overloaded).with(SCOPE, "account").with(WHY, why))
    }

    /// The fields that every change has: the account, and a new request id.
    fn ids(&self) -> (Bytes, Bytes) {
        (self.account.clone(), self.cluster.request_id())
    }

    async fn list(&self) -> Result<session::ListSessionsReply, Failure> {
        let request = session::ListSessionsRequest { account: self.account.clone(), ..Default::default() };
        reply(SessionClient::new(self.cluster.channel()).list_sessions(self.actor.request(request)).await)
    }

    async fn sign_out(&self, session: &Bytes, is_compromised: bool) -> Ended {
        if !is_compromised && primary(&self.list().await?).as_ref() == Some(session) {
            return self.sign_out_primary(Some(session.clone())).await;
        }
        self.unlink(session.clone(), is_compromised).await
    }

    async fn unlink(&self, session: Bytes, compromised: bool) -> Ended {
        let (account, request_id) = self.ids();
        let request = session::UnlinkRequest { account, request_id, session, compromised, ..Default::default() };
        let unlinked = reply(SessionClient::new(self.cluster.channel()).unlink(self.actor.request(request)).await)?;
        Ok(unlinked.tombstone.filter(|_| !unlinked.already_ended).into_iter().collect())
    }

    /// Ends the primary if it is `session`. Without `session`, ends all sessions.
    async fn sign_out_primary(&self, session: Option<Bytes>) -> Ended {
        let (account, request_id) = self.ids();
        let end_companions = session.is_none();
        let session = session.unwrap_or_default();
        let request =
            account::SignOutPrimaryRequest { account, request_id, session, end_companions, ..Default::default() };
        let mut client = LifecycleClient::new(self.cluster.channel());
        Ok(reply(client.sign_out_primary(self.actor.request(request)).await)?.tombstones)
    }

    async fn sign_out_companions(&self) -> Ended {
        let listed = self.list().await?;
        let Some(keep) = primary(&listed) else {
            // UnlinkOthers needs a session to keep, and SignOutPrimary would waive the wait for the next primary.
            self.cluster.check_no_incident(&listed.home_region)?;
            let unlinks = listed.sessions.into_iter().map(|record| self.unlink(record.session, false));
            let ended = futures::future::try_join_all(unlinks).await;
            let partial = "some sessions may not have ended; repeat the call, which is safe";
            return Ok(ended.map_err(|_| Failure::new(Reason::OutcomeUnknown).with(WHY, partial))?.concat());
        };
        let (account, request_id) = self.ids();
        let request = session::UnlinkOthersRequest { account, request_id, keep, ..Default::default() };
        match reply(SessionClient::new(self.cluster.channel()).unlink_others(self.actor.request(request)).await) {
            // The primary has ended since the listing.
            Err(failure) if failure.reason == Reason::SessionUnknown => Err(Failure::new(Reason::SetVersionConflict)),
            result => Ok(result?.tombstones),
        }
    }

    async fn lock(&self) -> Ended {
        let (account, request_id) = self.ids();
        let request = account::LockRequest { account, request_id, ..Default::default() };
        reply(AccountClient::new(self.cluster.channel()).lock(self.actor.request(request)).await).map(|_| Vec::new())
    }

    async fn unlock(&self) -> Ended {
        let (account, request_id) = self.ids();
        let request = account::UnlockRequest { account, request_id, ..Default::default() };
        reply(AccountClient::new(self.cluster.channel()).unlock(self.actor.request(request)).await).map(|_| Vec::new())
    }

    async fn delete(&self) -> Ended {
        // The frontend lets an operator delete an account during an incident.
        self.cluster.check_no_incident(&self.list().await?.home_region)?;
        let (account, request_id) = self.ids();
        let request = account::DeleteRequest { account, request_id, ..Default::default() };
        Ok(reply(AccountClient::new(self.cluster.channel()).delete(self.actor.request(request)).await)?.stubs)
    }
}

fn primary(listed: &session::ListSessionsReply) -> Option<Bytes> {
    listed.sessions.iter().find(|record| record.role() == session::Role::Primary).map(|record| record.session.clone())
}

fn summary(record: session::SessionRecord) -> pb::Session {
    let role = role_name(record.role()).to_owned();
    let device = record.device.unwrap_or_default();
    pb::Session {
        id: hex(&record.session),
        role,
        name: String::from_utf8_lossy(&device.display_name).into_owned(),
        platform: device.platform,
        app_version: device.app_version,
        linked_at_ms: record.linked_wall_ms,
        last_seen_at_ms: record.seen_wall_ms.max(record.linked_wall_ms),
    }
}

fn account_id(text: String) -> Result<Bytes, Failure> {
    convert::account_id(text.as_bytes(), "account")?;
    Ok(text.into())
}

fn session_id(text: &str) -> Result<Bytes, Failure> {
    let id = unhex(text).filter(|id| id.len() == SessionId::LEN).map(Bytes::from);
    id.ok_or_else(|| Failure::from(Invalid("session")).expecting("a session id of 32 hexadecimal digits"))
}

fn reason_code(text: &str) -> Result<&str, Failure> {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'.' | b'-');
    if (1..=REASON_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed) {
        return Ok(text);
    }
    let expected = format!("1 to {REASON_BYTES_MAX} characters from a-z 0-9 _ . -, such as `password_changed`");
    Err(Failure::from(Invalid("reason")).expecting(expected))
}
