//! Account management calls that a device signs.

use kindred_core::crypto::request_hash;
use kindred_core::id::{RequestId, SessionId};
use kindred_core::model::Device as About;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::{account::v1 as account, session::v1 as session};

use crate::device::SigningContext;
use crate::transport::nonces::Topic;
use crate::{Client, Device, Error, LinkedDevice};

impl Client {
    /// Changes the companion limit.
    pub async fn set_limit(
        &self,
        member: &LinkedDevice,
        limit: u32,
        request: RequestId,
    ) -> Result<account::SetLimitReply, Error> {
        let hash = request_hash::set_limit(&member.account, limit);
        let message = || account::SetLimitRequest {
            proof: Some(member.sign(request_hash::METHOD_SET_LIMIT, request, &hash)),
            limit,
            home_region: member.home_region.clone(),
            ..account::SetLimitRequest::default()
        };
        self.signed(&[member.signing()], message, async |c, r| AccountClient::new(c).set_limit(r).await).await
    }

    /// Replaces the primary `member` with `device`. Returns the new primary and the reply, which lists the ended
    /// sessions.
    pub async fn replace_primary(
        &self,
        member: &LinkedDevice,
        device: &Device,
        about: &About,
        keep_companions: bool,
        request: RequestId,
    ) -> Result<(LinkedDevice, account::ReplacePrimaryReply), Error> {
        let hash = request_hash::replace_primary(&member.account, &device.key(), about, keep_companions);
        let message = || account::ReplacePrimaryRequest {
            proof: Some(member.sign(request_hash::METHOD_REPLACE_PRIMARY, request, &hash)),
            possession: Some(device.sign_possession(
                request_hash::METHOD_REPLACE_PRIMARY,
                request,
                &member.account,
                &hash,
            )),
            device_key: raw(device.key().as_bytes()),
            device: Some(convert::device(about)),
            keep_companions: Some(keep_companions),
            home_region: member.home_region.clone(),
            ..account::ReplacePrimaryRequest::default()
        };
        let new = SigningContext { device, topic: Topic::Account(member.account.clone()) };
        let call = async |c, r| AccountClient::new(c).replace_primary(r).await;
        let reply = self.signed(&[member.signing(), new], message, call).await?;
        let successor = LinkedDevice {
            device: device.clone(),
            account: member.account.clone(),
            session: convert::session_id(&reply.session, "session")?,
            auth_epoch: reply.auth_epoch,
            home_region: reply.home_region.clone(),
        };
        Ok((successor, reply))
    }

    /// Deletes the account permanently. `member` must be the primary.
    pub async fn delete_account(
        &self,
        member: &LinkedDevice,
        request: RequestId,
    ) -> Result<account::DeleteReply, Error> {
        let hash = request_hash::delete(&member.account);
        let message = || account::DeleteRequest {
            proof: Some(member.sign(request_hash::METHOD_DELETE, request, &hash)),
            home_region: member.home_region.clone(),
            ..account::DeleteRequest::default()
        };
        self.signed(&[member.signing()], message, async |c, r| AccountClient::new(c).delete(r).await).await
    }

    /// Pins or unpins a companion.
    pub async fn pin(
        &self,
        member: &LinkedDevice,
        target: &SessionId,
        pinned: bool,
        request: RequestId,
    ) -> Result<session::PinReply, Error> {
        let hash = request_hash::pin(&member.account, target, pinned);
        let message = || session::PinRequest {
            proof: Some(member.sign(request_hash::METHOD_PIN, request, &hash)),
            session: raw(target.as_bytes()),
            pinned,
            home_region: member.home_region.clone(),
            ..session::PinRequest::default()
        };
        self.signed(&[member.signing()], message, async |c, r| SessionClient::new(c).pin(r).await).await
    }

    /// Replaces the key of `member`'s session with that of `device`. Persist the new key before calling this.
    pub async fn rotate_key(
        &self,
        member: &LinkedDevice,
        device: &Device,
        request: RequestId,
    ) -> Result<(LinkedDevice, session::RotateDeviceKeyReply), Error> {
        let hash = request_hash::rotate(&member.account, &member.session, &device.key());
        let message = || session::RotateDeviceKeyRequest {
            proof: Some(member.sign(request_hash::METHOD_ROTATE, request, &hash)),
            possession: Some(device.sign_possession(request_hash::METHOD_ROTATE, request, &member.account, &hash)),
            device_key: raw(device.key().as_bytes()),
            home_region: member.home_region.clone(),
        };
        let new = SigningContext { device, topic: Topic::Account(member.account.clone()) };
        let call = async |c, r| SessionClient::new(c).rotate_device_key(r).await;
        let reply = self.signed(&[member.signing(), new], message, call).await?;
        Ok((LinkedDevice { device: device.clone(), ..member.clone() }, reply))
    }
}
