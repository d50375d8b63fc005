//! Validation by token: verifies the token, then validates its session by id.
//!
//! **Invariant:** a token error never becomes a sign-out. SIGNED_OUT comes only from the session named by a token with
//! a valid signature.

use kindred_core::crypto::canonical::Canonical;
use kindred_core::id::{PublicKey, RequestId, SessionId};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use kindred_wire::token::signing::thumbprint;
use kindred_wire::token::{Claims, TokenError, verify};

use crate::context::{ServiceContext, invalid};
use crate::principal::RequestPrincipal;
use crate::session::validate::{consistency, undetermined};

impl ServiceContext {
    pub(crate) async fn verdict_by_token(&self, request: pb::ValidateRequest) -> Result<pb::ValidateReply, Failure> {
        if !request.account.is_empty() || !request.session.is_empty() {
            return Err(invalid("token"));
        }
        consistency(request.level)?;
        let holder = match request.holder.is_empty() {
            true => None,
            false => Some(convert::device_key(&request.holder, "holder")?),
        };
        let claims = match self.verify_token(&request.token).await {
            Ok(Ok(claims)) => claims,
            Ok(Err(error)) => return Ok(token_error_reply(error)),
            Err(failure) => return Ok(undetermined(failure.reason, failure.retry_after_ms)),
        };
        if holder.is_some_and(|holder| thumbprint(&holder) != claims.holder) {
            return Ok(token_error_reply(TokenError::Holder));
        }
        let by_ids = pb::ValidateRequest {
            account: convert::raw(claims.account.as_bytes()),
            session: convert::raw(claims.session.as_bytes()),
            min_set_version: request.min_set_version.max(claims.set_version),
            home_region: claims.region.clone(),
            ..request
        };
        let subject = pb::TokenSubject { account: by_ids.account.clone(), session: by_ids.session.clone() };
        let reply = self.verdict_by_ids(by_ids).await?;
        let verdict = match reply.verdict {
            Some(Verdict::Valid(valid)) => Some(self.check_token_current(&claims, valid)),
            verdict => verdict,
        };
        Ok(pb::ValidateReply { verdict, subject: Some(subject.into()), ..reply })
    }

    /// Authenticates the bearer of a valid token for its own session. The request id is derived from the token, so a
    /// retry is idempotent.
    pub(crate) async fn token_principal(&self, token: &str) -> Result<(RequestPrincipal, SessionId), Failure> {
        let invalid = || Failure::new(Reason::ProofInvalid);
        let claims = self.verify_token(token).await?.map_err(|_| invalid())?;
        let (_, account, _) = self.account_for_caller(Some(&claims.session), &claims.account, &claims.region).await?;
        let live = account.sessions.iter().find(|session| session.id == claims.session);
        // An ended session passes this check, so that the command can return its tombstone.
        let is_rotated = live.is_some_and(|session| thumbprint(&session.device_key) != claims.holder);
        if is_rotated || claims.is_expired(self.env().clock.wall_ms() / 1_000) {
            return Err(invalid());
        }
        let digest = Canonical::new("kindred/token-logout/v1").bytes(token.as_bytes()).digest();
        let mut request = RequestId([0; RequestId::LEN]);
        request.0.copy_from_slice(&digest.0[..RequestId::LEN]);
        Ok((
            RequestPrincipal::TokenHolder { session: claims.session, account: claims.account, request },
            claims.session,
        ))
    }

    /// Verifies a token. Before it reports an unknown key, it rereads the keys linearizably, because this node's cache
    /// may predate the token.
    pub(crate) async fn verify_token(&self, token: &str) -> Result<Result<Claims, TokenError>, Failure> {
        let read = verify(token, &self.signing().ring().await?.set);
        if read != Err(TokenError::Key) {
            return Ok(read);
        }
        Ok(verify(token, &self.signing().latest_ring().await?.set))
    }

    /// Returns STALE if a live session's token has expired or predates a device key rotation.
    fn check_token_current(&self, claims: &Claims, valid: pb::Valid) -> Verdict {
        let key = valid.session.as_ref().and_then(|session| PublicKey::from_slice(&session.device_key));
        if key.is_none_or(|key| thumbprint(&key) != claims.holder) {
            return stale(TokenError::Rotated);
        }
        #[cfg(kindred_mutants)]
        if crate::session::renew::mutant_generation(&claims.account, false) > claims.key_generation {
            return stale(TokenError::Rotated);
        }
        if claims.is_expired(self.env().clock.wall_ms() / 1_000) {
            return stale(TokenError::Expired);
        }
        Verdict::Valid(valid)
    }
}

fn stale(error: TokenError) -> Verdict {
    Verdict::Stale(pb::Stale { problem: error.proto().into() })
}

/// The verdict for a token that does not reliably identify a session.
fn token_error_reply(error: TokenError) -> pb::ValidateReply {
    #[cfg(kindred_mutants)]
    if error == TokenError::Key && kindred_core::mutants::is("token-unknown-is-signed-out") {
        return crate::session::validate::mutant_signed_out();
    }
    let verdict = match error.is_stale() {
        true => stale(error),
        false => Verdict::Malformed(pb::Malformed { problem: error.proto().into() }),
    };
    pb::ValidateReply { verdict: Some(verdict), ..pb::ValidateReply::default() }
}
