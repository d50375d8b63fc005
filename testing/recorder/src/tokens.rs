//! Recorded calls for tokens and region keys.

use kindred_check::{Answer, Level, Operation};
use kindred_client::{Error, LinkedDevice};
use kindred_core::id::{AccountId, RequestId, SessionId};
use kindred_wire::pb::session::v1 as session;
use kindred_wire::token::{Audience, unverified_kid};

use crate::{RecordingClient, record};

#[derive(Clone, Debug)]
pub struct Token {
    pub jwt: String,
    /// The token's label in the history: a unique prefix of its signature.
    name: String,
    pub key: String,
}

impl Token {
    fn parse(jwt: &str) -> Option<Self> {
        let (_, signature) = jwt.rsplit_once('.')?;
        let key = unverified_kid(jwt)?;
        let name = signature.get(..22)?.to_owned();
        Some(Self { jwt: jwt.to_owned(), name, key })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Forges a token with these claims and this signature under the header of `other`, which names another key.
    /// Returns `None` if the headers are equal.
    #[must_use]
    pub fn with_header_of(&self, other: &Self) -> Option<Self> {
        let (_, rest) = self.jwt.split_once('.')?;
        let (header, _) = other.jwt.split_once('.')?;
        let jwt = format!("{header}.{rest}");
        (jwt != self.jwt).then(|| Self {
            jwt,
            name: format!("{} under {}", self.name, other.key),
            key: other.key.clone(),
        })
    }
}

impl RecordingClient<'_> {
    /// Renews the signer's token. Returns `None` if the new token cannot be parsed.
    pub async fn renew(self, signer: &LinkedDevice, request: RequestId) -> Result<Option<Token>, Error> {
        let op = Operation::Renew { account: signer.account.to_string(), session: signer.session.to_string() };
        let call = async {
            let reply = self.client.renew_token(signer, Audience::Edge, || 0, request).await?;
            Ok(Token::parse(&reply.token.unwrap_or_default().jwt))
        };
        let answer = |token: &Option<Token>| Answer {
            token: token.as_ref().map(|token| token.name.clone()),
            key: token.as_ref().map(|token| token.key.clone()),
            ..Answer::default()
        };
        self.attempt(op, call, answer).await
    }

    pub async fn validate_token(
        self,
        (account_id, target): (&AccountId, SessionId),
        token: &Token,
    ) -> Result<session::ValidateReply, Error> {
        let request = session::ValidateRequest { token: token.jwt.clone(), ..session::ValidateRequest::default() };
        let op = Operation::Validate {
            account: account_id.to_string(),
            session: target.to_string(),
            level: Level::Linearizable,
            token: Some(token.name.clone()),
        };
        self.attempt(op, self.client.validate(request), record::validated).await
    }

    /// Rotates a region's signing key immediately or, with `retires`, retires the key.
    pub async fn rotate_region_key(self, key: &str, retires: bool) -> Result<(), Error> {
        let op = Operation::TurnKey { key: key.to_owned(), retires };
        let call = async {
            match retires {
                true => self.client.retire_region_key(key).await.map(drop),
                false => self.client.rotate_region_key(key, true).await.map(drop),
            }
        };
        self.attempt(op, call, |()| Answer::default()).await
    }
}
