//! Validation by token: verifies the token, then validates its session by id.
//!
//! **Invariant:** a token error never becomes a sign-out. SIGNED_OUT comes only from the session named by a token with
//! a valid signature.

use kindred_core::canonical::Canonical;
use kindred_core::id::{DeviceKey, RequestId, SessionId};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::reason::Reason;
use kindred_wire::signing::thumbprint;
use kindred_wire::status::Failure;
use kindred_wire::token::{Claims, Problem, verify};

use crate::by::By;
use crate::front::{Front, invalid};
use crate::validate::{consistency, undetermined};

impl Front {
    pub(crate) async fn verdict_of_token(&self, request: pb::ValidateRequest) -> Result<pb::ValidateReply, Failure> {
        if !request.account.is_empty() || !request.session.is_empty() {
            return Err(invalid("token"));
        }
        consistency(request.level)?;
        let holder = match request.holder.is_empty() {
            true => None,
            false => Some(convert::device_key(&request.holder, "holder")?),
        };
        let claims = match self.claims(&request.token).await {
            Ok(Ok(claims)) => claims,
            Ok(Err(problem)) => return Ok(told(problem)),
            Err(failure) => return Ok(undetermined(failure.reason, failure.retry_after_ms)),
        };
        if holder.is_some_and(|holder| thumbprint(&holder) != claims.holder) {
            return Ok(told(Problem::Holder));
        }
        let by_ids = pb::ValidateRequest {
            account: convert::raw(claims.account.as_bytes()),
            session: convert::raw(claims.session.as_bytes()),
            min_set_version: request.min_set_version.max(claims.set_version),
            home_region: claims.region.clone(),
            ..request
        };
        let subject = pb::TokenSubject { account: by_ids.account.clone(), session: by_ids.session.clone() };
        let reply = self.verdict_of_ids(by_ids).await?;
        let verdict = match reply.verdict {
            Some(Verdict::Valid(valid)) => Some(self.renewed_in_time(&claims, valid)),
            verdict => verdict,
        };
        Ok(pb::ValidateReply { verdict, subject: Some(subject.into()), ..reply })
    }

    /// Authenticates the bearer of a valid token for its own session. The request id is derived from the token, so a
    /// retry is idempotent.
    pub(crate) async fn by_token(&self, token: &str) -> Result<(By, SessionId), Failure> {
        let invalid = || Failure::new(Reason::ProofInvalid);
        let claims = self.claims(token).await?.map_err(|_| invalid())?;
        let (_, account, _) = self.account_for(Some(&claims.session), &claims.account, &claims.region).await?;
        let held = account.sessions.iter().find(|session| session.id == claims.session);
        // An ended session passes this check, so that the command can return its tombstone.
        let is_rotated = held.is_some_and(|session| thumbprint(&session.device_key) != claims.holder);
        if is_rotated || claims.is_expired(self.env().clock.wall_ms() / 1_000) {
            return Err(invalid());
        }
        let digest = Canonical::new("kindred/token-logout/v1").bytes(token.as_bytes()).digest();
        let mut request = RequestId([0; RequestId::LEN]);
        request.0.copy_from_slice(&digest.0[..RequestId::LEN]);
        Ok((By::Holder { session: claims.session, account: claims.account, request }, claims.session))
    }

    /// Verifies a token. Before it reports an unknown key, it rereads the keys linearizably, because this node's cache
    /// may predate the token.
    pub(crate) async fn claims(&self, token: &str) -> Result<Result<Claims, Problem>, Failure> {
        let read = verify(token, &self.signing().ring().await?.set);
        if read != Err(Problem::Key) {
            return Ok(read);
        }
        Ok(verify(token, &self.signing().ring_now().await?.set))
    }

    /// Returns STALE if a live session's token has expired or predates a device key rotation.
    fn renewed_in_time(&self, claims: &Claims, valid: pb::Valid) -> Verdict {
        let key = valid.session.as_ref().and_then(|session| DeviceKey::from_slice(&session.device_key));
        if key.is_none_or(|key| thumbprint(&key) != claims.holder) {
            return stale(Problem::Rotated);
        }
        #[cfg(kindred_mutants)]
        if crate::renew::generation_by_mistake(&claims.account, false) > claims.key_generation {
            return stale(Problem::Rotated);
        }
        if claims.is_expired(self.env().clock.wall_ms() / 1_000) {
            return stale(Problem::Expired);
        }
        Verdict::Valid(valid)
    }
}

fn stale(problem: Problem) -> Verdict {
    Verdict::Stale(pb::Stale { problem: problem.proto().into() })
}

/// The verdict for a token that does not reliably identify a session.
fn told(problem: Problem) -> pb::ValidateReply {
    #[cfg(kindred_mutants)]
    if problem == Problem::Key && kindred_core::mutants::is("token-unknown-is-signed-out") {
        return crate::validate::signed_out_by_mistake();
    }
    let verdict = match problem.is_stale() {
        true => stale(problem),
        false => Verdict::Malformed(pb::Malformed { problem: problem.proto().into() }),
    };
    pb::ValidateReply { verdict: Some(verdict), ..pb::ValidateReply::default() }
}
