//! Access rules for the reads that carry no device proof. A live session may read its own account. Any other session
//! may learn only its own status.

use bytes::Bytes;
use kindred_core::id::PublicKey;
use kindred_wire::convert::{Invalid, raw};
use kindred_wire::pb::account::v1::{GetAccountReply, GetAccountRequest};
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::status::Failure;
use kindred_wire::token::signing::thumbprint;
use kindred_wire::token::unverified_ids;

use super::methods::Query;
use super::redact::Redact as _;
use super::{Call, CallResult, decode, encode, malformed, map_replies, redacted};
use crate::auth::session::{Caller, Credentials};

impl Call {
    pub(super) async fn read(&self, query: Query, message: Bytes) -> CallResult {
        let credentials = Credentials::of(self)?;
        match query {
            Query::GetAccount => {
                let caller = credentials.authenticate().await?;
                caller.require_live_in(&decode::<GetAccountRequest>(&message)?.account)?;
                self.forward(message).await.map(redacted::<GetAccountReply>)
            }
            Query::ListSessions => {
                let caller = credentials.authenticate().await?;
                caller.require_live_in(&decode::<pb::ListSessionsRequest>(&message)?.account)?;
                self.forward(message).await
            }
            Query::Reconcile => {
                let caller = credentials.authenticate().await?;
                caller.require_live_in(&decode::<pb::ReconcileRequest>(&message)?.account)?;
                self.forward(message).await.map(redacted::<pb::ReconcileReply>)
            }
            Query::WatchAccount => self.watch_account(credentials, decode(&message)?).await,
            Query::Validate => self.validate(&credentials.authenticate().await?, message).await,
            Query::WhySignedOut => self.why_signed_out(&credentials.authenticate().await?, message).await,
        }
    }

    async fn validate(&self, caller: &Caller, message: Bytes) -> CallResult {
        let request: pb::ValidateRequest = decode(&message)?;
        let (account, session) = match request.token.is_empty() {
            true => (request.account, request.session),
            false => token_ids(&request.token)?,
        };
        if caller.is_live() || !caller.is(&account, &session) {
            caller.require_live_in(&account)?;
            return self.forward(message).await.map(redacted::<pb::ValidateReply>);
        }
        let own_verdict = |reply: &mut pb::ValidateReply| {
            *reply = pb::ValidateReply {
                verdict: reply.verdict.take(),
                subject: reply.subject.take(),
                ..Default::default()
            };
            reply.redact();
        };
        Ok(map_replies(self.forward(message).await?, own_verdict))
    }

    async fn why_signed_out(&self, caller: &Caller, message: Bytes) -> CallResult {
        let mut request: pb::WhySignedOutRequest = decode(&message)?;
        match &request.which {
            Some(Which::Token(token)) if request.account.is_empty() => {
                let (account, session) = token_ids(token)?;
                (request.account, request.which) = (account, Some(Which::Session(session)));
            }
            // The key may have been linked again since, and that session is not the caller's.
            Some(Which::DeviceKey(key))
                if !caller.is_live()
                    && PublicKey::from_slice(key).is_some_and(|key| thumbprint(&key) == caller.claims.holder) =>
            {
                request.which = Some(Which::Session(raw(caller.claims.session.as_bytes())));
            }
            _ => {}
        }
        let is_own = matches!(&request.which, Some(Which::Session(session)) if caller.is(&request.account, session));
        if caller.is_live() || !is_own {
            caller.require_live_in(&request.account)?;
            return self.forward(encode(&request)).await.map(redacted::<pb::WhySignedOutReply>);
        }
        let own_answer = |reply: &mut pb::WhySignedOutReply| {
            // The current version would show how often the account has changed since.
            if let Some(pb::why_signed_out_reply::Answer::Ended(tombstone)) = &reply.answer {
                reply.set_version = tombstone.set_version;
            }
            reply.redact();
        };
        Ok(map_replies(self.forward(encode(&request)).await?, own_answer))
    }
}

/// The account and session that a request asks about by token.
fn token_ids(token: &str) -> Result<(Bytes, Bytes), tonic::Status> {
    let (account, session) = unverified_ids(token).ok_or_else(|| malformed(Failure::from(Invalid("token"))))?;
    Ok((raw(account.as_bytes()), raw(session.as_bytes())))
}
