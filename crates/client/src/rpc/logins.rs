//! What a login adds to an account: a further device, and the owner's name.

use kindred_core::account::name;
use kindred_core::id::{AccountId, RequestId};
use kindred_core::model::Device as DeviceInfo;
use kindred_core::request_hash::{self, METHOD_JOIN};
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::pb::account::v1::logins_client::LoginsClient;
use tonic::metadata::BinaryMetadataValue;

use crate::device::SigningContext;
use crate::transport::nonces::Topic;
use crate::{Client, Device, Error, LinkedDevice};

/// Options of [`Client::join`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct JoinOptions {
    /// The account's home region, if known. A new account gets it, or else the region of the node that answers.
    pub home_region: String,
    /// Fails with ACCOUNT_NOT_FOUND if the id has no primary, so that the device can become that instead.
    pub needs_primary: bool,
}

impl JoinOptions {
    /// Sets [`Self::home_region`].
    #[must_use]
    pub fn in_region(self, name: &str) -> Self {
        Self { home_region: name.to_owned(), ..self }
    }

    /// Sets [`Self::needs_primary`].
    #[must_use]
    pub fn needing_primary(self) -> Self {
        Self { needs_primary: true, ..self }
    }
}

impl Client {
    /// Passes on the owner's name from the login. The account takes it in [`Self::register`], [`Self::join`] and a
    /// [`Self::start_recovery`] that need not wait. An invalid name is ignored. Set it on a clone, for one call.
    #[must_use]
    pub fn with_account_name(mut self, name: &str) -> Self {
        self.account_name = name::is_valid(name).then(|| BinaryMetadataValue::from_bytes(name.as_bytes()));
        self
    }

    /// Makes `device` a companion of `account`, and ends no session. An unknown id gets an account without a primary.
    /// The caller must have verified that the user owns the account, and should say when with [`Self::with_login_age`].
    ///
    /// | Reason | Next step |
    /// |---|---|
    /// | CALLER_NOT_ALLOWED | Set `accounts.join` on the nodes. |
    /// | STEP_UP_REQUIRED | A sibling must approve, so call [`Self::open_code`]. |
    /// | PROOF_INVALID, with `credential` | Log in again. The login predates a sign-out or a revocation. |
    /// | SIGNED_OUT | Use a new key. This one's session has ended. |
    pub async fn join(
        &self,
        device: &Device,
        account: &AccountId,
        info: &DeviceInfo,
        options: &JoinOptions,
        request: RequestId,
    ) -> Result<LinkedDevice, Error> {
        let home_region = options.home_region.as_str();
        let hash = request_hash::join(account, &device.key(), info, self.session_lifetime_ms);
        let message = || pb::JoinRequest {
            proof: Some(device.sign_possession(METHOD_JOIN, request, account, &hash)),
            device_key: raw(device.key().as_bytes()),
            device: Some(convert::device(info)),
            home_region: home_region.to_owned(),
            session_lifetime_ms: self.session_lifetime_ms,
            needs_primary: options.needs_primary,
        };
        let signers = [SigningContext { home_region, ..device.signing(Topic::Account(account.clone())) }];
        let call = self.with_metadata(async |c, r| LoginsClient::new(c).join(r).await);
        let reply = self.signed(&signers, message, call).await?;
        Ok(device.linked(account, &reply.session, reply.auth_epoch, &reply.home_region)?)
    }
}
