//! Recorded calls that manage an account: replace the primary, rotate a device key, lock, unlock and migrate.

use kindred_check::{Answer, Operation};
use kindred_client::{Device, Error, Member, Operator};
use kindred_core::id::{AccountId, RequestId};
use kindred_core::model::Device as DeviceInfo;
use kindred_wire::pb::account::v1 as account;
use kindred_wire::pb::session::v1 as session;

use crate::{Ask, record};

impl Ask<'_> {
    /// Replaces the primary with `device`. The signer must be the current primary.
    pub async fn replace_primary(
        self,
        by: &Member,
        device: &Device,
        (about, keep_companions): (&DeviceInfo, bool),
        request: RequestId,
    ) -> Result<(Member, account::ReplacePrimaryReply), Error> {
        let op = Operation::ReplacePrimary {
            account: by.account.to_string(),
            device_key: device.key().to_string(),
            keep_companions,
            request: request.to_string(),
            ends: None,
        };
        let call = self.client.replace_primary(by, device, about, keep_companions, request);
        self.attempt(op, call, |(_, reply)| record::primary_replaced(reply)).await
    }

    /// Replaces the primary with `device`, as an operator.
    pub async fn give_primary(
        self,
        of: &AccountId,
        device: &Device,
        (about, keep_companions): (&DeviceInfo, bool),
        request: RequestId,
    ) -> Result<(Member, account::ReplacePrimaryReply), Error> {
        let op = Operation::ReplacePrimary {
            account: of.to_string(),
            device_key: device.key().to_string(),
            keep_companions,
            request: request.to_string(),
            ends: None,
        };
        let operator = Operator { client: self.client, account: of, request };
        let call = operator.replace_primary(device, about, keep_companions);
        self.attempt(op, call, |(_, reply)| record::primary_replaced(reply)).await
    }

    /// Changes the signer's key to that of `device`.
    pub async fn rotate_key(
        self,
        by: &Member,
        device: &Device,
        request: RequestId,
    ) -> Result<(Member, session::RotateDeviceKeyReply), Error> {
        let op = Operation::RotateKey {
            account: by.account.to_string(),
            session: by.session.to_string(),
            device_key: device.key().to_string(),
            request: request.to_string(),
        };
        let call = self.client.rotate_key(by, device, request);
        let answer = |(_, reply): &(Member, session::RotateDeviceKeyReply)| Answer {
            log_index: Some(reply.log_index),
            ..Answer::default()
        };
        self.attempt(op, call, answer).await
    }

    /// Locks an account, as an operator.
    pub async fn lock(self, of: &AccountId, request: RequestId) -> Result<account::LockReply, Error> {
        let op = Operation::Lock { account: of.to_string(), request: request.to_string() };
        let operator = Operator { client: self.client, account: of, request };
        let answer = |reply: &account::LockReply| Answer { log_index: Some(reply.log_index), ..Answer::default() };
        self.attempt(op, operator.lock(), answer).await
    }

    /// Unlocks an account, as an operator.
    pub async fn unlock(self, of: &AccountId, request: RequestId) -> Result<account::UnlockReply, Error> {
        let op = Operation::Unlock { account: of.to_string(), request: request.to_string() };
        let operator = Operator { client: self.client, account: of, request };
        let answer = |reply: &account::UnlockReply| Answer { log_index: Some(reply.log_index), ..Answer::default() };
        self.attempt(op, operator.unlock(), answer).await
    }

    /// Migrates an account to another home region, as an operator.
    pub async fn move_home(self, of: &AccountId, to: &str, request: RequestId) -> Result<(), Error> {
        let op = Operation::MoveHome { account: of.to_string(), to: to.to_owned(), request: request.to_string() };
        let operator = Operator { client: self.client, account: of, request };
        self.attempt(op, operator.move_to(to), |()| Answer::default()).await
    }
}
