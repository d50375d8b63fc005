//! Recorded calls that manage an account: replace the primary, rotate a device key, lock, unlock and migrate.

use kindred_check::{Answer, Operation};
use kindred_client::{Device, Error, LinkedDevice, Operator};
use kindred_core::id::{AccountId, RequestId};
use kindred_core::model::Device as DeviceInfo;
use kindred_wire::pb::account::v1 as account;
use kindred_wire::pb::session::v1 as session;

use crate::{RecordingClient, record};

impl RecordingClient<'_> {
    /// Replaces the primary with `device`. The signer must be the current primary.
    pub async fn replace_primary(
        self,
        signer: &LinkedDevice,
        device: &Device,
        (info, keep_companions): (&DeviceInfo, bool),
        request: RequestId,
    ) -> Result<(LinkedDevice, account::ReplacePrimaryReply), Error> {
        let op = Operation::ReplacePrimary {
            account: signer.account.to_string(),
            device_key: device.key().to_string(),
            keep_companions,
            request: request.to_string(),
            ends: None,
        };
        let call = self.client.replace_primary(signer, device, info, keep_companions, request);
        self.attempt(op, call, |(_, reply)| record::primary_replaced(reply)).await
    }

    /// Replaces the primary with `device`, as an operator.
    pub async fn replace_primary_as_operator(
        self,
        account_id: &AccountId,
        device: &Device,
        (info, keep_companions): (&DeviceInfo, bool),
        request: RequestId,
    ) -> Result<(LinkedDevice, account::ReplacePrimaryReply), Error> {
        let op = Operation::ReplacePrimary {
            account: account_id.to_string(),
            device_key: device.key().to_string(),
            keep_companions,
            request: request.to_string(),
            ends: None,
        };
        let operator = Operator { client: self.client, account: account_id, request };
        let call = operator.replace_primary(device, info, keep_companions);
        self.attempt(op, call, |(_, reply)| record::primary_replaced(reply)).await
    }

    /// Changes the signer's key to that of `device`.
    pub async fn rotate_key(
        self,
        signer: &LinkedDevice,
        device: &Device,
        request: RequestId,
    ) -> Result<(LinkedDevice, session::RotateDeviceKeyReply), Error> {
        let op = Operation::RotateKey {
            account: signer.account.to_string(),
            session: signer.session.to_string(),
            device_key: device.key().to_string(),
            request: request.to_string(),
        };
        let call = self.client.rotate_key(signer, device, request);
        let answer = |(_, reply): &(LinkedDevice, session::RotateDeviceKeyReply)| Answer {
            log_index: Some(reply.log_index),
            ..Answer::default()
        };
        self.attempt(op, call, answer).await
    }

    /// Locks an account, as an operator.
    pub async fn lock(self, account_id: &AccountId, request: RequestId) -> Result<account::LockReply, Error> {
        let op = Operation::Lock { account: account_id.to_string(), request: request.to_string() };
        let operator = Operator { client: self.client, account: account_id, request };
        let answer = |reply: &account::LockReply| Answer { log_index: Some(reply.log_index), ..Answer::default() };
        self.attempt(op, operator.lock(), answer).await
    }

    /// Unlocks an account, as an operator.
    pub async fn unlock(self, account_id: &AccountId, request: RequestId) -> Result<account::UnlockReply, Error> {
        let op = Operation::Unlock { account: account_id.to_string(), request: request.to_string() };
        let operator = Operator { client: self.client, account: account_id, request };
        let answer = |reply: &account::UnlockReply| Answer { log_index: Some(reply.log_index), ..Answer::default() };
        self.attempt(op, operator.unlock(), answer).await
    }

    /// Migrates an account to another home region, as an operator.
    pub async fn move_home(self, account_id: &AccountId, to: &str, request: RequestId) -> Result<(), Error> {
        let op =
            Operation::MoveHome { account: account_id.to_string(), to: to.to_owned(), request: request.to_string() };
        let operator = Operator { client: self.client, account: account_id, request };
        self.attempt(op, operator.move_to(to), |()| Answer::default()).await
    }
}
