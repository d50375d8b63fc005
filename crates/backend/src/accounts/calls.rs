//! Turns a backend's change into calls of the frontend.

use bytes::Bytes;
use kindred_core::cluster::version::ClusterVersion;
use kindred_wire::pb::account::v1 as account;
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::account::v1::lifecycle_client::LifecycleClient;
use kindred_wire::pb::account::v1::logins_client::LoginsClient;
use kindred_wire::pb::session::v1 as session;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, SCOPE, WHY};

use crate::cluster::{Actor, Cluster, reply};

/// Attempts at a change while the account's sessions keep changing.
const ATTEMPTS_MAX: u32 = 5;

pub(super) enum Change {
    SignOut { session: Bytes, is_compromised: bool, skips_wait: bool },
    SignOutAll { keeps_primary: bool, skips_wait: bool },
    RevokeAccess,
    Lock,
    Unlock,
    Delete,
}

/// The frontend's calls about one account, by one actor.
pub(super) struct AccountCalls<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) actor: Actor,
    pub(super) account: Bytes,
}

type Ended = Result<Vec<session::Tombstone>, Failure>;

impl AccountCalls<'_> {
    pub(super) fn with_reason_shown(mut self, is_shown: Option<bool>) -> Self {
        if is_shown == Some(true) {
            self.actor = self.actor.showing_reason();
        }
        self
    }

    pub(super) async fn apply(&self, change: &Change) -> Ended {
        for _ in 0..ATTEMPTS_MAX {
            let result = match change {
                Change::SignOut { session, skips_wait: true, .. } => self.sign_out_without_wait(session).await,
                Change::SignOut { session, is_compromised, .. } => self.unlink(session.clone(), *is_compromised).await,
                Change::SignOutAll { keeps_primary: true, .. } => self.sign_out_companions().await,
                Change::SignOutAll { skips_wait, .. } => self.sign_out_primary(None, *skips_wait).await,
                Change::RevokeAccess => self.revoke_access(true).await.map(|revoked| revoked.tombstones),
                Change::Lock => self.lock().await,
                Change::Unlock => self.unlock().await,
                Change::Delete => self.delete().await,
            };
            let result = self.with_logins_revoked(change, result).await;
            if !result.as_ref().is_err_and(|failure| failure.reason == Reason::SetVersionConflict) {
                return result;
            }
        }
        let why = "the account's sessions keep changing; the call had no effect; try again";
        Err(Failure::new(Reason::Overloaded).with(SCOPE, "account").with(WHY, why))
    }

    /// Voids the earlier logins where the change itself has not: if it keeps the primary, has found no account,
    /// or ends the primary before cluster version 5.
    async fn with_logins_revoked(&self, change: &Change, result: Ended) -> Ended {
        let is_needed = match (change, &result) {
            (Change::SignOutAll { keeps_primary, .. }, Ok(_)) => *keeps_primary,
            (Change::SignOut { .. }, Ok(ended)) if self.cluster.shards.cluster_version() < ClusterVersion::REMOVALS => {
                ended.iter().flat_map(|it| &it.session).any(|it| it.role() == session::Role::Primary)
            }
            (Change::SignOutAll { .. } | Change::Delete, Err(failure)) => failure.reason == Reason::AccountNotFound,
            _ => false,
        };
        if !is_needed {
            return result;
        }
        let partial = "earlier logins may still work; repeat the call, which is safe";
        match self.revoke_access(false).await {
            // The id has just been registered, so the change must be made again.
            Ok(revoked) if result.is_err() && revoked.set_version > 0 => Err(Failure::new(Reason::SetVersionConflict)),
            Ok(_) => result,
            Err(_) => Err(Failure::new(Reason::OutcomeUnknown).with(WHY, partial)),
        }
    }

    async fn revoke_access(&self, end_companions: bool) -> Result<account::RevokeAccessReply, Failure> {
        let (account, request_id) = self.ids();
        let request = account::RevokeAccessRequest { account, request_id, end_companions };
        reply(LifecycleClient::new(self.cluster.channel()).revoke_access(self.actor.request(request)).await)
    }

    pub(super) async fn reject_recovery(&self, recovery: Bytes) -> Result<bool, Failure> {
        let (account, request_id) = self.ids();
        let request = self.actor.request(account::RejectRecoveryRequest { account, request_id, recovery });
        Ok(reply(LifecycleClient::new(self.cluster.channel()).reject_recovery(request).await)?.cancelled)
    }

    pub(super) async fn set_name(&self, name: String) -> Result<(), Failure> {
        let (account, request_id) = self.ids();
        let request = self.actor.request(account::SetNameRequest { account, request_id, name, ..Default::default() });
        reply(LoginsClient::new(self.cluster.channel()).set_name(request).await).map(drop)
    }

    /// The fields that every change has: the account, and a new request id.
    fn ids(&self) -> (Bytes, Bytes) {
        (self.account.clone(), self.cluster.request_id())
    }

    pub(super) async fn list(&self) -> Result<session::ListSessionsReply, Failure> {
        let request = session::ListSessionsRequest { account: self.account.clone(), ..Default::default() };
        reply(SessionClient::new(self.cluster.channel()).list_sessions(self.actor.request(request)).await)
    }

    async fn sign_out_without_wait(&self, session: &Bytes) -> Ended {
        match self.list().await {
            Ok(listed) if primary(&listed).as_ref() == Some(session) => {
                self.sign_out_primary(Some(session.clone()), true).await
            }
            Err(failure) if failure.reason != Reason::AccountNotFound => Err(failure),
            // The unlink also denies the tokens of an account that a restore has lost.
            _ => self.unlink(session.clone(), false).await,
        }
    }

    async fn unlink(&self, session: Bytes, compromised: bool) -> Ended {
        let (account, request_id) = self.ids();
        let request = session::UnlinkRequest { account, request_id, session, compromised, ..Default::default() };
        let unlinked = reply(SessionClient::new(self.cluster.channel()).unlink(self.actor.request(request)).await)?;
        Ok(unlinked.tombstone.filter(|_| !unlinked.already_ended).into_iter().chain(unlinked.approved).collect())
    }

    /// Ends the primary if it is `session`. Without `session`, ends all sessions.
    async fn sign_out_primary(&self, session: Option<Bytes>, skip_recovery_wait: bool) -> Ended {
        let (account, request_id) = self.ids();
        let end_companions = session.is_none();
        let session = session.unwrap_or_default();
        let request = account::SignOutPrimaryRequest {
            account,
            request_id,
            session,
            end_companions,
            skip_recovery_wait,
            ..Default::default()
        };
        let mut client = LifecycleClient::new(self.cluster.channel());
        Ok(reply(client.sign_out_primary(self.actor.request(request)).await)?.tombstones)
    }

    async fn sign_out_companions(&self) -> Ended {
        let listed = self.list().await?;
        let Some(keep) = primary(&listed) else {
            // UnlinkOthers needs a session to keep.
            self.cluster.check_no_incident(&listed.home_region)?;
            return Ok(self.revoke_access(true).await?.tombstones);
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
