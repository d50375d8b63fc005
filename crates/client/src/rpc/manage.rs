//! Account management calls that a device signs.

use kindred_core::id::{RequestId, SessionId};
use kindred_core::model::Device as DeviceInfo;
use kindred_core::request_hash::{self, METHOD_REPLACE_PRIMARY};
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::{account::v1 as account, session::v1 as session};

use crate::transport::nonces::Topic;
use crate::{Client, Device, Error, LinkedDevice};

impl Client {
    /// Sets the maximum number of companions that the account may have.
    pub async fn set_limit(
        &self,
        linked: &LinkedDevice,
        limit: u32,
        request: RequestId,
    ) -> Result<account::SetLimitReply, Error> {
        let hash = request_hash::set_limit(&linked.account, limit);
        let message = || account::SetLimitRequest {
            proof: Some(linked.sign(request_hash::METHOD_SET_LIMIT, request, &hash)),
            limit,
            home_region: linked.home_region.clone(),
            ..Default::default()
        };
        self.signed(&[linked.signing()], message, async |c, r| AccountClient::new(c).set_limit(r).await).await
    }

    /// Replaces the primary `linked` with `device`. Returns the new primary and the reply, which lists the ended
    /// sessions.
    pub async fn replace_primary(
        &self,
        linked: &LinkedDevice,
        device: &Device,
        info: &DeviceInfo,
        keep_companions: bool,
        request: RequestId,
    ) -> Result<(LinkedDevice, account::ReplacePrimaryReply), Error> {
        let hash = request_hash::replace_primary(&linked.account, &device.key(), info, keep_companions);
        let message = || account::ReplacePrimaryRequest {
            proof: Some(linked.sign(METHOD_REPLACE_PRIMARY, request, &hash)),
            possession: Some(device.sign_possession(METHOD_REPLACE_PRIMARY, request, &linked.account, &hash)),
            device_key: raw(device.key().as_bytes()),
            device: Some(convert::device(info)),
            keep_companions: Some(keep_companions),
            home_region: linked.home_region.clone(),
            ..Default::default()
        };
        let new = device.signing(Topic::Account(linked.account.clone()));
        let call = self.with_metadata(async |c, r| AccountClient::new(c).replace_primary(r).await);
        let reply = self.signed(&[linked.signing(), new], message, call).await?;
        Ok((device.linked(&linked.account, &reply.session, reply.auth_epoch, &reply.home_region)?, reply))
    }

    /// Deletes the account permanently. `linked` must be the primary.
    pub async fn delete_account(
        &self,
        linked: &LinkedDevice,
        request: RequestId,
    ) -> Result<account::DeleteReply, Error> {
        let hash = request_hash::delete(&linked.account);
        let message = || account::DeleteRequest {
            proof: Some(linked.sign(request_hash::METHOD_DELETE, request, &hash)),
            home_region: linked.home_region.clone(),
            ..Default::default()
        };
        self.signed(&[linked.signing()], message, async |c, r| AccountClient::new(c).delete(r).await).await
    }

    /// Pins or unpins a companion. Other companions cannot unlink a pinned one.
    pub async fn pin(
        &self,
        linked: &LinkedDevice,
        target: &SessionId,
        pinned: bool,
        request: RequestId,
    ) -> Result<session::PinReply, Error> {
        let hash = request_hash::pin(&linked.account, target, pinned);
        let message = || session::PinRequest {
            proof: Some(linked.sign(request_hash::METHOD_PIN, request, &hash)),
            session: raw(target.as_bytes()),
            pinned,
            home_region: linked.home_region.clone(),
            ..Default::default()
        };
        self.signed(&[linked.signing()], message, async |c, r| SessionClient::new(c).pin(r).await).await
    }

    /// Replaces the key of `linked`'s session with that of `device`. Persist the new key before calling this.
    pub async fn rotate_key(
        &self,
        linked: &LinkedDevice,
        device: &Device,
        request: RequestId,
    ) -> Result<(LinkedDevice, session::RotateDeviceKeyReply), Error> {
        let hash = request_hash::rotate(&linked.account, &linked.session, &device.key());
        let message = || session::RotateDeviceKeyRequest {
            proof: Some(linked.sign(request_hash::METHOD_ROTATE, request, &hash)),
            possession: Some(device.sign_possession(request_hash::METHOD_ROTATE, request, &linked.account, &hash)),
            device_key: raw(device.key().as_bytes()),
            home_region: linked.home_region.clone(),
        };
        let new = device.signing(Topic::Account(linked.account.clone()));
        let call = async |c, r| SessionClient::new(c).rotate_device_key(r).await;
        let reply = self.signed(&[linked.signing(), new], message, call).await?;
        Ok((LinkedDevice { device: device.clone(), ..linked.clone() }, reply))
    }
}
