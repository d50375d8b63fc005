//! Recorded calls that manage an account: replace the primary, rotate a device key, pin, lock, migrate, import
//! and delete.

use kindred_check::{Answer, Operation};
use kindred_client::{Device, Error, LinkedDevice, Operator};
use kindred_core::id::{AccountId, RequestId, SessionId, hex};
use kindred_core::model::Device as DeviceInfo;
use kindred_wire::pb::account::v1 as account;
use kindred_wire::pb::admin::v1 as admin;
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
        let op = replacement(&signer.account, device, keep_companions, request);
        let call = self.client.replace_primary(signer, device, info, keep_companions, request);
        self.attempt(op, call, |(_, reply)| record::primary_replaced(reply)).await
    }

    pub async fn replace_primary_as_operator(
        self,
        account_id: &AccountId,
        device: &Device,
        info: &DeviceInfo,
        keep_companions: bool,
        request: RequestId,
    ) -> Result<(LinkedDevice, account::ReplacePrimaryReply), Error> {
        let op = replacement(account_id, device, keep_companions, request);
        let operator = Operator { client: self.client, account: account_id, request };
        let call = operator.replace_primary(device, info, keep_companions);
        self.attempt(op, call, |(_, reply)| record::primary_replaced(reply)).await
    }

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
        self.attempt(op, call, |(_, reply)| committed_at(reply.log_index)).await
    }

    pub async fn pin(
        self,
        signer: &LinkedDevice,
        (target, pinned): (&SessionId, bool),
        request: RequestId,
    ) -> Result<session::PinReply, Error> {
        let account = signer.account.to_string();
        let session = target.to_string();
        let op = Operation::Pin { account, session, pinned, request: request.to_string() };
        self.attempt(op, self.client.pin(signer, target, pinned, request), |reply| committed_at(reply.log_index)).await
    }

    /// Imports an account whose companions are past their quarantine. A refused item is recorded as unknown.
    pub async fn import(self, account_id: &AccountId, item: &admin::ImportItem) -> Result<admin::Installed, Error> {
        let sessions = |role| {
            let all = item.account.iter().flat_map(|bundle| &bundle.sessions);
            all.filter(move |record| record.role() == role).map(|record| hex(&record.session))
        };
        let op = Operation::Import {
            account: account_id.to_string(),
            primary: sessions(session::Role::Primary).next().unwrap_or_default(),
            companions: sessions(session::Role::Companion).collect(),
        };
        let call = async {
            match self.client.import_accounts(vec![item.clone()]).await?.results.pop().and_then(|item| item.result) {
                Some(admin::import_result::Result::Installed(installed)) => Ok(installed),
                other => Err(tonic::Status::unavailable(format!("the account was not imported: {other:?}")).into()),
            }
        };
        self.attempt(op, call, |_| Answer::default()).await
    }

    /// Deletes the account as its primary, or else as an operator.
    pub async fn delete(
        self,
        account_id: &AccountId,
        primary: Option<&LinkedDevice>,
        request: RequestId,
    ) -> Result<account::DeleteReply, Error> {
        let op = Operation::Delete { account: account_id.to_string(), request: request.to_string() };
        let call = async {
            match primary {
                Some(primary) => self.client.delete_account(primary, request).await,
                None => Operator { client: self.client, account: account_id, request }.delete_account().await,
            }
        };
        let answer = |reply: &account::DeleteReply| Answer {
            set_version: Some(reply.set_version),
            tombstones: reply.stubs.iter().map(record::tombstone).collect(),
            ..committed_at(reply.log_index)
        };
        self.attempt(op, call, answer).await
    }

    /// Ends a session as an operator, which may declare its key to be compromised.
    pub async fn unlink_as_operator(
        self,
        (account_id, target): (&AccountId, &SessionId),
        is_compromised: bool,
        request: RequestId,
    ) -> Result<session::UnlinkReply, Error> {
        let account = account_id.to_string();
        let session = target.to_string();
        let op = Operation::Unlink { account, session, request: request.to_string() };
        let operator = Operator { client: self.client, account: account_id, request };
        self.attempt(op, operator.unlink(target, is_compromised), record::unlinked).await
    }

    pub async fn lock(self, account_id: &AccountId, request: RequestId) -> Result<account::LockReply, Error> {
        let op = Operation::Lock { account: account_id.to_string(), request: request.to_string() };
        let operator = Operator { client: self.client, account: account_id, request };
        self.attempt(op, operator.lock(), |reply| committed_at(reply.log_index)).await
    }

    pub async fn unlock(self, account_id: &AccountId, request: RequestId) -> Result<account::UnlockReply, Error> {
        let op = Operation::Unlock { account: account_id.to_string(), request: request.to_string() };
        let operator = Operator { client: self.client, account: account_id, request };
        self.attempt(op, operator.unlock(), |reply| committed_at(reply.log_index)).await
    }

    pub async fn move_home(self, account_id: &AccountId, to: &str, request: RequestId) -> Result<(), Error> {
        let op =
            Operation::MoveHome { account: account_id.to_string(), to: to.to_owned(), request: request.to_string() };
        let operator = Operator { client: self.client, account: account_id, request };
        self.attempt(op, operator.move_to(to), |()| Answer::default()).await
    }
}

fn committed_at(log_index: u64) -> Answer {
    Answer { log_index: Some(log_index), ..Answer::default() }
}

fn replacement(account: &AccountId, device: &Device, keep_companions: bool, request: RequestId) -> Operation {
    let account = account.to_string();
    let device_key = device.key().to_string();
    let request = request.to_string();
    Operation::ReplacePrimary { account, device_key, keep_companions, request, ends: None }
}
