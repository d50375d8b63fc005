//! Recorded calls that register accounts and read or end sessions.

use kindred_check::{Answer, Level, Operation, Outcome, Recorder};
use kindred_client::{Client, Device, Error, LinkedDevice};
use kindred_core::id::{AccountId, RequestId, SessionId};
use kindred_core::model::Device as DeviceInfo;
use kindred_wire::convert::raw;
use kindred_wire::pb::account::v1 as account;
use kindred_wire::pb::session::v1 as session;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;

use crate::{failure, record};

/// A client that records each call and its outcome in the history. It does not retry.
#[derive(Clone, Copy)]
pub struct RecordingClient<'a> {
    pub recorder: &'a Recorder,
    /// The client that sends the calls. Its internal retries are recorded as one operation.
    pub client: &'a Client,
    pub actor: &'a str,
    /// The name of the client's node.
    pub node: &'a str,
}

impl RecordingClient<'_> {
    pub async fn attempt<T>(
        self,
        op: Operation,
        call: impl Future<Output = Result<T, Error>>,
        answer: impl FnOnce(&T) -> Answer,
    ) -> Result<T, Error> {
        let pending = self.recorder.call(self.actor, op);
        let result = call.await;
        let outcome = match &result {
            Ok(reply) => Outcome::Ok(Box::new(answer(reply))),
            Err(error) => failure(error),
        };
        self.recorder.done(pending, outcome);
        result
    }

    pub async fn register(
        self,
        device: &Device,
        id: &AccountId,
        (info, home_region): (&DeviceInfo, &str),
        request: RequestId,
    ) -> Result<(LinkedDevice, account::RegisterReply), Error> {
        let op = Operation::Register { account: id.to_string(), device_key: device.key().to_string() };
        let call = self.client.register(device, id, info, home_region, request);
        self.attempt(op, call, |(_, reply)| record::registered(reply)).await
    }

    pub async fn unlink(
        self,
        signer: &LinkedDevice,
        target: &SessionId,
        request: RequestId,
    ) -> Result<session::UnlinkReply, Error> {
        let op = Operation::Unlink {
            account: signer.account.to_string(),
            session: target.to_string(),
            request: request.to_string(),
        };
        let answer = |reply: &_| Answer { by: Some(signer.session.to_string()), ..record::unlinked(reply) };
        self.attempt(op, self.client.unlink(signer, target, request), answer).await
    }

    /// Unlinks every session except the signer's.
    pub async fn unlink_others(
        self,
        signer: &LinkedDevice,
        request: RequestId,
    ) -> Result<session::UnlinkOthersReply, Error> {
        let op = Operation::UnlinkOthers {
            account: signer.account.to_string(),
            keep: signer.session.to_string(),
            request: request.to_string(),
            set_version: None,
        };
        let by = Some(signer.session.to_string());
        let mut signer = signer.clone();
        let call = async { self.client.unlink_others(&mut signer, request).await };
        self.attempt(op, call, |reply| Answer { by, ..record::unlinked_others(reply) }).await
    }

    pub async fn list(self, account_id: &AccountId) -> Result<session::ListSessionsReply, Error> {
        let op = Operation::List { account: account_id.to_string(), level: Level::Linearizable };
        self.attempt(op, self.client.sessions(account_id, ""), record::listed).await
    }

    pub async fn validate(
        self,
        (account_id, target): (&AccountId, SessionId),
        level: Level,
    ) -> Result<session::ValidateReply, Error> {
        let request = session::ValidateRequest {
            account: raw(account_id.as_bytes()),
            session: raw(target.as_bytes()),
            level: level_to_proto(level).into(),
            ..session::ValidateRequest::default()
        };
        let op =
            Operation::Validate { account: account_id.to_string(), session: target.to_string(), level, token: None };
        self.attempt(op, self.client.validate(request), record::validated).await
    }

    pub async fn validate_streamed(
        self,
        (account_id, target): (&AccountId, SessionId),
        level: Level,
    ) -> Result<session::ValidateReply, Error> {
        let question = session::Question {
            account: raw(account_id.as_bytes()),
            session: raw(target.as_bytes()),
            ..Default::default()
        };
        let message = session::ValidateStreamRequest {
            level: level_to_proto(level).into(),
            questions: vec![question],
            ..Default::default()
        };
        let reply = async { Ok(self.client.validate_many(message).await?.replies.pop().unwrap_or_default()) };
        let op =
            Operation::Validate { account: account_id.to_string(), session: target.to_string(), level, token: None };
        self.attempt(op, reply, record::validated).await
    }

    pub async fn why_signed_out(
        self,
        account_id: &AccountId,
        target: SessionId,
    ) -> Result<session::WhySignedOutReply, Error> {
        let op = Operation::Why { account: account_id.to_string(), session: target.to_string() };
        let which = Which::Session(raw(target.as_bytes()));
        self.attempt(op, self.client.why(account_id, which, ""), record::explained).await
    }
}

fn level_to_proto(level: Level) -> session::Level {
    match level {
        Level::Linearizable => session::Level::Linearizable,
        Level::Local => session::Level::Local,
    }
}
