//! Operator calls on one account. They are authenticated by the client certificate and not by a device signature.

use bytes::Bytes;
use kindred_core::id::{AccountId, AccountRecoveryId, RequestId, SessionId};
use kindred_core::model::Device as DeviceInfo;
use kindred_core::request_hash::{self, METHOD_REPLACE_PRIMARY};
use kindred_wire::caller::{SHOWN_SUFFIX, is_reason_code};
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::account::v1::lifecycle_client::LifecycleClient;
use kindred_wire::pb::account::v1::logins_client::LoginsClient;
use kindred_wire::pb::admin::v1::admin_client::AdminClient;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::{account::v1 as account, admin::v1 as admin, session::v1 as session};

use crate::transport::nonces::Topic;
use crate::{Client, Device, Error, LinkedDevice};

impl Client {
    /// Records `code` as the reason for the sign-outs, locks, revocations and deletions that an [`Operator`] makes with
    /// this client. With `is_shown`, devices can read it in their tombstones. Returns `None` unless the code matches
    /// `[a-z0-9_.-]{1,32}`.
    #[must_use]
    pub fn with_reason(mut self, code: &str, is_shown: bool) -> Option<Self> {
        let suffix = if is_shown { SHOWN_SUFFIX } else { "" };
        self.reason = Some(format!("{code}{suffix}").parse().ok()?);
        is_reason_code(code).then_some(self)
    }
}

/// One operator action on one account. Reuse the request id until the action has a reply.
pub struct Operator<'a> {
    /// A client connected with an operator certificate.
    pub client: &'a Client,
    /// The account to act on.
    pub account: &'a AccountId,
    /// The action's idempotency key.
    pub request: RequestId,
}

impl Operator<'_> {
    fn ids(&self) -> (Bytes, Bytes) {
        (raw(self.account.as_bytes()), raw(self.request.as_bytes()))
    }

    /// Locks the account, which refuses links and other changes but ends no session.
    pub async fn lock(&self) -> Result<account::LockReply, Error> {
        let (account, request_id) = self.ids();
        let message = account::LockRequest { account, request_id, home_region: String::new() };
        let call = self.client.with_metadata(async |c, r| AccountClient::new(c).lock(r).await);
        self.client.call(message, call).await
    }

    /// Unlocks the account.
    pub async fn unlock(&self) -> Result<account::UnlockReply, Error> {
        let (account, request_id) = self.ids();
        let message = account::UnlockRequest { account, request_id, home_region: String::new() };
        let call = self.client.with_metadata(async |c, r| AccountClient::new(c).unlock(r).await);
        self.client.call(message, call).await
    }

    /// Sets the maximum number of companions that the account may have.
    pub async fn set_limit(&self, limit: u32) -> Result<account::SetLimitReply, Error> {
        let (account, request_id) = self.ids();
        let message = account::SetLimitRequest { account, request_id, limit, ..Default::default() };
        self.client.call(message, async |c, r| AccountClient::new(c).set_limit(r).await).await
    }

    /// Sets the name under which devices show the account: at most 256 bytes, without control characters. An empty name
    /// removes it.
    pub async fn set_name(&self, name: &str) -> Result<(), Error> {
        let (account, request_id) = self.ids();
        let message = account::SetNameRequest { account, request_id, name: name.to_owned(), ..Default::default() };
        self.client.call(message, async |c, r| LoginsClient::new(c).set_name(r).await).await.map(drop)
    }

    /// Makes `device` the primary, replacing the current one if there is one. `device` signs a proof of possession.
    pub async fn replace_primary(
        &self,
        device: &Device,
        info: &DeviceInfo,
        keep_companions: bool,
    ) -> Result<(LinkedDevice, account::ReplacePrimaryReply), Error> {
        let hash = request_hash::replace_primary(self.account, &device.key(), info, keep_companions);
        let message = || {
            let (account, request_id) = self.ids();
            let possession = device.sign_possession(METHOD_REPLACE_PRIMARY, self.request, self.account, &hash);
            account::ReplacePrimaryRequest {
                possession: Some(possession),
                device_key: raw(device.key().as_bytes()),
                device: Some(convert::device(info)),
                keep_companions: Some(keep_companions),
                account,
                request_id,
                ..Default::default()
            }
        };
        let new = device.signing(Topic::Account(self.account.clone()));
        let call = self.client.with_metadata(async |c, r| AccountClient::new(c).replace_primary(r).await);
        let reply = self.client.signed(&[new], message, call).await?;
        Ok((device.linked(self.account, &reply.session, reply.auth_epoch, &reply.home_region)?, reply))
    }

    /// Ends the primary's session, and with `end_companions` all others. Earlier logins become void, and the next
    /// primary needs an account recovery, with its waiting period.
    pub async fn sign_out_primary(&self, end_companions: bool) -> Result<account::SignOutPrimaryReply, Error> {
        self.end_primary(end_companions, false).await
    }

    /// Like [`Self::sign_out_primary`], but whoever logs in next becomes the primary at once.
    pub async fn sign_out_primary_without_wait(
        &self,
        end_companions: bool,
    ) -> Result<account::SignOutPrimaryReply, Error> {
        self.end_primary(end_companions, true).await
    }

    async fn end_primary(
        &self,
        end_companions: bool,
        skip_recovery_wait: bool,
    ) -> Result<account::SignOutPrimaryReply, Error> {
        let (account, request_id) = self.ids();
        let message = account::SignOutPrimaryRequest {
            account,
            request_id,
            end_companions,
            skip_recovery_wait,
            ..Default::default()
        };
        let call = self.client.with_metadata(async |c, r| LifecycleClient::new(c).sign_out_primary(r).await);
        self.client.call(message, call).await
    }

    /// Ends the waiting period of a recovery. Returns false if that recovery is not pending.
    pub async fn approve_recovery(&self, recovery: &AccountRecoveryId) -> Result<bool, Error> {
        let (account, request_id) = self.ids();
        let recovery = raw(recovery.as_bytes());
        let message = account::ApproveRecoveryRequest { account, request_id, recovery, ..Default::default() };
        Ok(self.client.call(message, async |c, r| LifecycleClient::new(c).approve_recovery(r).await).await?.approved)
    }

    /// Objects to a recovery on the owner's behalf. Returns false if it had completed, expired or been replaced.
    pub async fn reject_recovery(&self, recovery: &AccountRecoveryId) -> Result<bool, Error> {
        let (account, request_id) = self.ids();
        let message = account::RejectRecoveryRequest { account, request_id, recovery: raw(recovery.as_bytes()) };
        let call = self.client.with_metadata(async |c, r| LifecycleClient::new(c).reject_recovery(r).await);
        Ok(self.client.call(message, call).await?.cancelled)
    }

    /// Keeps all earlier logins from registering or recovering the id, whether or not it has an account, and cancels a
    /// pending recovery. The primary stays.
    pub async fn revoke_access(&self, end_companions: bool) -> Result<account::RevokeAccessReply, Error> {
        let (account, request_id) = self.ids();
        let message = account::RevokeAccessRequest { account, request_id, end_companions };
        let call = self.client.with_metadata(async |c, r| LifecycleClient::new(c).revoke_access(r).await);
        self.client.call(message, call).await
    }

    /// Deletes the account permanently.
    pub async fn delete_account(&self) -> Result<account::DeleteReply, Error> {
        let (account, request_id) = self.ids();
        let message = account::DeleteRequest { account, request_id, ..Default::default() };
        let call = self.client.with_metadata(async |c, r| AccountClient::new(c).delete(r).await);
        self.client.call(message, call).await
    }

    /// Starts migrating the account to another home region. [`Client::account`] shows the progress.
    pub async fn move_to(&self, region: &str) -> Result<(), Error> {
        let (account, request_id) = self.ids();
        let message = admin::MoveAccountRequest { account, request_id, region: region.to_owned() };
        self.client.call(message, async |c, r| AdminClient::new(c).move_account(r).await).await.map(drop)
    }

    /// Pins or unpins a companion. Other companions cannot unlink a pinned one.
    pub async fn pin(&self, target: &SessionId, pinned: bool) -> Result<session::PinReply, Error> {
        let (account, request_id) = self.ids();
        let session = raw(target.as_bytes());
        let message = session::PinRequest { account, request_id, session, pinned, ..Default::default() };
        self.client.call(message, async |c, r| SessionClient::new(c).pin(r).await).await
    }

    /// Ends a session. `compromised` records that its key is compromised.
    pub async fn unlink(&self, target: &SessionId, compromised: bool) -> Result<session::UnlinkReply, Error> {
        let (account, request_id) = self.ids();
        let session = raw(target.as_bytes());
        let message = session::UnlinkRequest { account, request_id, session, compromised, ..Default::default() };
        let call = self.client.with_metadata(async |c, r| SessionClient::new(c).unlink(r).await);
        self.client.call(message, call).await
    }

    /// Ends all sessions except the primary's and `keep`.
    pub async fn unlink_others(&self, keep: &SessionId) -> Result<session::UnlinkOthersReply, Error> {
        let (account, request_id) = self.ids();
        let keep = raw(keep.as_bytes());
        let message = session::UnlinkOthersRequest { account, request_id, keep, ..Default::default() };
        let call = self.client.with_metadata(async |c, r| SessionClient::new(c).unlink_others(r).await);
        self.client.call(message, call).await
    }
}
