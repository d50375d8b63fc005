//! Authenticates a device by its session token and DPoP proof. The cluster checks every token linearizably, so a read
//! that starts after an unlink is refused.

use bytes::Bytes;
use futures::StreamExt as _;
use kindred_admission::Scope;
use kindred_client::dpop::{self, Scheme};
use kindred_core::id::PublicKey;
use kindred_health::steps::GatewayRefusal;
use kindred_wire::convert::raw;
use kindred_wire::pb::error::v1::Reason as PbReason;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, SCOPE, WHY};
use kindred_wire::token::{self, Claims, TokenError};
use prost::Message as _;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::{Credential, quoted, quoted_claim};
use crate::cluster::unavailable;
use crate::health::Refused;
use crate::rpc::methods::{Access, Query, VALIDATE};
use crate::rpc::{Call, decode_reply, not_allowed};
use crate::{PublicGateway, State};

impl PublicGateway {
    /// Takes the keys of DPoP nonces from the cluster that `follower` follows, so that replicas accept each other's.
    pub fn share_nonces(&self, follower: &kindred_client::Gateway) {
        self.0.dpop.follow_nonce_keys(follower);
    }
}

/// The holder of a genuine token. Not `Debug`, because the token is a credential.
pub(crate) struct Caller {
    pub(crate) token: String,
    pub(crate) claims: Claims,
    /// The account's `set_version` when the token was checked.
    pub(crate) set_version: u64,
    /// What the caller gets for any read but its own status; `None` if its session is live.
    denial: Option<Status>,
}

impl Caller {
    pub(crate) fn is_live(&self) -> bool {
        self.denial.is_none()
    }

    pub(crate) fn is(&self, account: &[u8], session: &[u8]) -> bool {
        self.claims.account.as_bytes() == account && self.claims.session.as_bytes()[..] == *session
    }

    pub(crate) fn require_live_in(&self, account: &[u8]) -> Result<(), Status> {
        if self.claims.account.as_bytes() != account {
            return Err(other_account());
        }
        self.denial.clone().map_or(Ok(()), Err)
    }
}

pub(crate) fn other_account() -> Status {
    not_allowed(GatewayRefusal::Token, "the token is for another account; a device may read only its own")
}

/// A call's token, which the cluster has yet to validate, and its verified proof.
pub(crate) struct Credentials<'a> {
    call: &'a Call,
    pub(crate) token: &'a str,
    /// Anyone can have written them.
    pub(crate) claims: Claims,
    proof: Option<dpop::Proof>,
}

impl<'a> Credentials<'a> {
    pub(crate) fn of(call: &'a Call) -> Result<Self, Status> {
        let verifier = &call.state.dpop;
        let request = dpop::Request::from_headers("POST", &call.url, &call.headers).ok_or_else(|| {
            Credential::Token
                .invalid("this call needs a session token in the Authorization header; RenewToken issues one")
        })?;
        let claims = token::claims(request.token).ok_or_else(|| Credential::Token.invalid(TokenError::Unreadable))?;
        let proof = match request.scheme {
            Scheme::Bearer if verifier.is_required() => Err(dpop::Error::Required),
            Scheme::Bearer => Ok(None),
            Scheme::Dpop if matches!(call.method.access, Access::Session(Query::WatchAccount)) => {
                verifier.verify_for_stream(&request).map(Some)
            }
            Scheme::Dpop => verifier.verify(&request).map(Some),
        };
        let proof = proof.map_err(|error| match (error, request.proofs.first()) {
            (dpop::Error::Url, Some(sent)) => url_error(sent, &call.url),
            (dpop::Error::Method | dpop::Error::IssuedAt, _) => {
                Credential::Dpop.invalid(verifier.explain(&request, error))
            }
            _ => dpop_error(verifier, error),
        })?;
        Ok(Self { call, token: request.token, claims, proof })
    }

    /// The key to which the token must be bound. Empty for a bearer token.
    pub(crate) fn holder(&self) -> Bytes {
        self.proof.as_ref().map(|proof| raw(proof.key().as_bytes())).unwrap_or_default()
    }

    pub(crate) async fn authenticate(self) -> Result<Caller, Status> {
        let validation = validate(&self.call.state, self.token, self.holder()).await?;
        self.into_caller(validation)
    }

    /// `validation` must be the cluster's linearizable verdict on this token and [`Self::holder`].
    pub(crate) fn into_caller(self, validation: pb::ValidateReply) -> Result<Caller, Status> {
        let Self { call, token, claims, proof } = self;
        let State { env, dpop: verifier, .. } = &*call.state;
        let denial = denial(validation.verdict, &claims, env.clock.wall_ms() / 1_000)?;
        if let Some(proof) = proof {
            verifier.consume(proof).map_err(|error| dpop_error(verifier, error))?;
        }
        call.account.get_or_init(|| claims.account.clone());
        Ok(Caller { token: token.to_owned(), claims, set_version: validation.set_version, denial })
    }
}

/// Asks the cluster whether an authenticated caller may still read its account.
pub(crate) async fn recheck(state: &State, caller: &Caller) -> Result<(), Status> {
    let verdict = validate(state, &caller.token, Bytes::new()).await?.verdict;
    denial(verdict, &caller.claims, state.env.clock.wall_ms() / 1_000)?.map_or(Ok(()), Err)
}

/// Whether the token was issued for the session's present device key.
pub(crate) fn is_key_current(claims: &Claims, record: &pb::SessionRecord) -> bool {
    PublicKey::from_slice(&record.device_key).is_some_and(|key| token::signing::thumbprint(&key) == claims.holder)
}

pub(crate) async fn validate(state: &State, token: &str, holder: Bytes) -> Result<pb::ValidateReply, Status> {
    let request = pb::ValidateRequest {
        token: token.to_owned(),
        holder,
        level: pb::Level::Linearizable.into(),
        ..Default::default()
    };
    let response = state.cluster.call(&VALIDATE, request.encode_to_vec().into(), MetadataMap::new()).await?;
    let reply = response.into_inner().next().await.transpose()?.unwrap_or_default();
    decode_reply(reply)
}

/// Fails unless the verdict shows that the token is genuine. Otherwise returns [`Caller::denial`].
fn denial(verdict: Option<Verdict>, claims: &Claims, now_s: u64) -> Result<Option<Status>, Status> {
    match verdict {
        Some(Verdict::Valid(_)) => Ok(None),
        Some(Verdict::SignedOut(ended)) => match ended.tombstone {
            Some(tombstone) => Ok(Some(Failure::signed_out(tombstone).into())),
            None => Err(undetermined()),
        },
        Some(Verdict::Suspended(pb::Suspended { unlinked: true, .. })) => {
            Ok(Some(unavailable("the session is suspended until the account's home region decides on its unlink")))
        }
        // A lock ends no session, so a device may still ask about its own, or end it. But the node has not checked that
        // the token is current, and would not renew it now.
        Some(Verdict::Suspended(locked)) => {
            let is_current =
                !claims.is_expired(now_s) && locked.session.is_some_and(|own| is_key_current(claims, &own));
            let locked = Failure::new(Reason::AccountLocked).into();
            if is_current { Ok(Some(locked)) } else { Err(locked) }
        }
        Some(Verdict::Stale(stale)) => Err(token_error(stale.problem())),
        Some(Verdict::Malformed(malformed)) => Err(token_error(malformed.problem())),
        // A restore may have lost the session. The device learns that from the refusal of its renewal.
        Some(Verdict::Undetermined(doubt))
            if matches!(doubt.reason(), PbReason::SessionUnknown | PbReason::AccountNotFound) =>
        {
            Err(Credential::Token
                .outdated("the cluster does not know the token's session; the device must renew the token"))
        }
        Some(Verdict::Undetermined(_)) | None => Err(undetermined()),
    }
}

fn undetermined() -> Status {
    unavailable("the cluster cannot check the session now")
}

fn token_error(problem: pb::TokenProblem) -> Status {
    let error = TokenError::from_proto(problem).unwrap_or(TokenError::Unreadable);
    if error.is_stale() { Credential::Token.outdated(error) } else { Credential::Token.invalid(error) }
}

fn url_error(proof: &str, url: &str) -> Status {
    let seen = quoted_claim(proof, "htu");
    let expected = quoted(&serde_json::Value::from(url));
    let error = Credential::Dpop.invalid(format!(
        "the DPoP proof is for another URL: its htu is {seen}, and the gateway expected {expected}; if a proxy changes \
         the scheme, host or path, the gateway's operator must set --public-url"
    ));
    Refused::of_value(GatewayRefusal::ProofUrl, &seen).mark(error)
}

fn dpop_error(verifier: &dpop::Verifier, error: dpop::Error) -> Status {
    match verifier.nonce().filter(|_| error.needs_nonce()) {
        Some(nonce) => Failure::new(Reason::NonceStale).with("dpop_nonce", nonce).with(WHY, error).into(),
        None if error == dpop::Error::Overloaded => {
            let failure = Failure::new(Reason::Overloaded).with(SCOPE, Scope::Gateway.name()).with(WHY, error);
            Refused::retryable(GatewayRefusal::Busy).mark(failure)
        }
        None => Credential::Dpop.invalid(error),
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::id::{AccountId, ClusterId, SessionId};

    use super::*;

    #[test]
    fn only_a_tombstone_is_a_sign_out_and_a_lock_authenticates_only_a_current_token() {
        let [key, other_key] = [1, 2].map(|seed| kindred_client::Device::new(&[seed; 32], ClusterId([0; 16])).key());
        let claims = Claims {
            audience: token::Audience::Edge,
            client: String::new(),
            id: [0; 16],
            account: AccountId::new(b"ann").unwrap(),
            session: SessionId([1; 16]),
            region: String::new(),
            set_version: 1,
            key_generation: 0,
            issued_s: 0,
            expires_s: 100,
            renew_s: 50,
            holder: token::signing::thumbprint(&key),
            status: None,
        };
        let reason = |verdict, now_s| {
            denial(verdict, &claims, now_s).unwrap_or_else(Some).map(|error| Reason::of(&error).unwrap())
        };
        let suspended = |unlinked, key: PublicKey| {
            let record = pb::SessionRecord { device_key: raw(key.as_bytes()), ..Default::default() };
            Some(Verdict::Suspended(pb::Suspended { since_ms: 0, session: Some(record.into()), unlinked }))
        };
        let ended = |tombstone| Some(Verdict::SignedOut(pb::SignedOut { tombstone }.into()));
        let doubt = |reason: PbReason| {
            Some(Verdict::Undetermined(pb::Undetermined { retry_after_ms: 0, reason: reason.into() }))
        };
        for (key, now_s, is_current) in [(key, 0, true), (key, 1_000, false), (other_key, 0, false)] {
            assert_eq!(reason(suspended(false, key), now_s), Some(Reason::AccountLocked));
            assert_eq!(denial(suspended(false, key), &claims, now_s).is_ok(), is_current);
        }
        assert_eq!(reason(ended(Some(pb::Tombstone::default())), 1_000), Some(Reason::SignedOut));
        assert_eq!(reason(doubt(PbReason::SessionUnknown), 0), Some(Reason::ProofInvalid));
        for verdict in [None, ended(None), suspended(true, key), doubt(PbReason::SignedOut)] {
            assert_eq!(reason(verdict, 0), Some(Reason::ShardUnavailable));
        }
    }

    #[test]
    fn an_expired_token_is_no_refusal_but_a_forged_one_is() {
        let problems = [pb::TokenProblem::TokenExpired, pb::TokenProblem::TokenSignature];
        assert_eq!(problems.map(|problem| Refused::of(&token_error(problem)).is_some()), [false, true]);
    }

    #[test]
    fn url_error_names_both_urls() {
        // The claims are {"htu":"https://a.example/x"}.
        let status = url_error("e30.eyJodHUiOiJodHRwczovL2EuZXhhbXBsZS94In0.AA", "http://b.example/x");
        let both = r#"is "https://a.example/x", and the gateway expected "http://b.example/x";"#;
        assert!(status.message().contains(both), "{}", status.message());
    }
}
