//! Issues tokens: the first one with LINKED, later ones through `RenewToken` with a device proof.
//!
//! **Invariant:** a token is signed only for a session that a linearizable read has just shown to be live.

use kindred_core::crypto::request_hash::{METHOD_RENEW, renew as renew_arguments};
use kindred_core::id::{AccountId, RegionIndex, SessionId, ShardId};
use kindred_core::limits::{TOKEN_RENEW_JITTER_MS, TOKEN_RENEW_MS};
use kindred_core::model::{Account, Session};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use kindred_wire::token::signing::thumbprint;
use kindred_wire::token::{Audience, Claims, unsigned};

use crate::context::{NonceResult, ServiceContext, SignedRequest, invalid};

impl ServiceContext {
    pub(crate) async fn renew(&self, request: pb::RenewTokenRequest) -> NonceResult<pb::RenewTokenReply> {
        let clock_ahead_ms = self.clock_skew_ms(request.device_wall_ms);
        let audience = match pb::Audience::try_from(request.audience) {
            Ok(pb::Audience::Edge | pb::Audience::Unspecified) => Audience::Edge,
            Ok(pb::Audience::JwtOnly) => Audience::JwtOnly,
            Err(_) => return Err(invalid("audience")),
        };
        let signed = SignedRequest::decode(request.proof)?;
        let (id, session) = (signed.account()?, signed.session()?);
        let _permit = self.admit_renewal((&id, &session), &request.home_region).await?;
        let arguments = renew_arguments(&id, &session, audience.name());
        let (mut home, mut account, mut read) =
            self.account_for_caller(Some(&session), &id, &request.home_region).await?;
        let has_session = account.live_sessions().any(|s| s.id == session && s.device_key == signed.key);
        if !has_session
            && !request.token.is_empty()
            && self.readmit(home, &signed, (&request.token, account.set_version), (METHOD_RENEW, &arguments)).await?
        {
            (home, account, read) = self.account_for_caller(Some(&session), &id, &request.home_region).await?;
        }
        let Some(session) = account.live_sessions().find(|s| s.id == session) else {
            return Err(self.not_live_failure(home, &signed, METHOD_RENEW, &arguments).await);
        };
        if !self.is_valid_proof(&session.device_key, METHOD_RENEW, &signed.proof, &arguments) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        // Check the nonce, so that a replayed proof cannot obtain tokens indefinitely.
        let shard = read.shard;
        let next = self.check_nonce(shard, &signed.proof.nonce).await?;
        // A session of a locked account still counts as active.
        self.record_session_activity(shard, &id, session);
        if account.locked_at_ms.is_some() {
            return Err(Failure::new(Reason::AccountLocked));
        }
        let token = self.issue_token((home, shard), &account, session, audience).await?;
        let reply = pb::RenewTokenReply {
            token: Some(token),
            clock_ahead_ms,
            set_version: account.set_version,
            session: Some(convert::session(session)),
        };
        Ok((reply, next))
    }

    /// Issues a newly linked session's first token. Returns `None` if the session has ended, the account is locked or
    /// signing failed; the device learns which from `RenewToken`.
    pub(crate) async fn first_token(&self, id: &AccountId, session: &SessionId) -> Option<pb::Token> {
        let (home, account, read) = self.account(id, "").await.ok()?;
        let session = account.live_sessions().find(|s| s.id == *session).filter(|_| account.locked_at_ms.is_none())?;
        self.issue_token((home, read.shard), &account, session, Audience::Edge).await.ok()
    }

    /// Issues a token. `shard` must be the shard that the session was read from, because its status list index belongs
    /// to that shard.
    async fn issue_token(
        &self,
        (home, shard): (RegionIndex, ShardId),
        account: &Account,
        session: &Session,
        audience: Audience,
    ) -> Result<pb::Token, Failure> {
        let (ring, key) = self.signing().active_key(home).await?;
        let status = self.signing().status_reference(&ring.set.issuer, shard, session.status_index);
        let now_ms = self.env().clock.wall_ms();
        let jitter_ms = u64::from(u16::from_be_bytes(self.env().random())) * 2 * TOKEN_RENEW_JITTER_MS / 0xFFFF;
        let renew_ms = (TOKEN_RENEW_MS - TOKEN_RENEW_JITTER_MS + jitter_ms).min(audience.ttl_ms() / 2);
        let key_generation = session.key_generation;
        #[cfg(kindred_mutants)]
        let key_generation = key_generation.max(mutant_generation(&account.id, true));
        let claims = Claims {
            audience,
            client: session.device.platform.clone(),
            id: self.env().random(),
            account: account.id.clone(),
            session: session.id,
            region: self.region_name(home),
            set_version: account.set_version,
            key_generation,
            issued_s: now_ms / 1_000,
            expires_s: (now_ms + audience.ttl_ms()) / 1_000,
            renew_s: (now_ms + renew_ms) / 1_000,
            holder: thumbprint(&session.device_key),
            status: status.filter(|_| audience == Audience::Edge),
        };
        let unsigned = unsigned(&claims, &ring.set.issuer, &key);
        let jwt = self.signing().sign(&ring, (home, shard), unsigned).await?;
        Ok(pb::Token { jwt, renew_after_ms: renew_ms, expires_after_ms: audience.ttl_ms() })
    }

    /// How far the device's clock is ahead of this node's. `None` if the device sent no time.
    fn clock_skew_ms(&self, device_ms: u64) -> Option<i64> {
        let local_ms = self.env().clock.wall_ms();
        let ahead_ms = i64::try_from(i128::from(device_ms) - i128::from(local_ms));
        (device_ms != 0).then(|| ahead_ms.unwrap_or(i64::MAX))
    }
}

/// An injected bug for mutation tests: keeps one token generation per account, so that a renewal invalidates the other
/// sessions' tokens. Returns that generation, or 0 unless the bug is enabled.
#[cfg(kindred_mutants)]
pub(crate) fn mutant_generation(account: &AccountId, is_renewal: bool) -> u64 {
    static GENERATIONS: parking_lot::Mutex<std::collections::BTreeMap<AccountId, u64>> =
        parking_lot::Mutex::new(std::collections::BTreeMap::new());
    if !kindred_core::mutants::is("renewal-voids-siblings") {
        return 0;
    }
    let mut generations = GENERATIONS.lock();
    let generation = generations.entry(account.clone()).or_insert(1_000);
    *generation += u64::from(is_renewal);
    *generation
}
