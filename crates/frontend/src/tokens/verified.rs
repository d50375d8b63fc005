//! Remembers the token that this node has last issued or verified for each session, so that a device that returns after
//! a gateway's restart costs the node no signature check.
//!
//! **Invariant:** a cache belongs to one key set, so no entry outlives the key that signed its token.

use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{Digest, SessionId};
use kindred_wire::token::signing::KeySet;
use kindred_wire::token::{self, Claims, TokenError};

use crate::cache::{self, Cache};

/// An entry takes about 110 bytes, with the cache's record of evicted keys.
const SESSIONS_MAX: usize = 524_288;

pub(crate) struct VerifiedTokens(Cache<SessionId, Digest>);

impl VerifiedTokens {
    pub(super) fn new() -> Self {
        Self(cache::new(SESSIONS_MAX))
    }

    /// Like [`token::verify`]. `keys` must be the same in every call.
    pub(super) fn verify(&self, token: &str, keys: &KeySet) -> Result<Claims, TokenError> {
        let is_known = |claims: &Claims| self.0.get(&claims.session) == Some(sha256(&[token.as_bytes()]));
        match token::claims(token).filter(is_known) {
            Some(claims) => Ok(claims),
            None => token::verify(token, keys).inspect(|claims| self.insert(claims.session, token)),
        }
    }

    /// `token` must be signed by a key of the set.
    pub(crate) fn insert(&self, session: SessionId, token: &str) {
        self.0.insert(session, sha256(&[token.as_bytes()]));
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::id::AccountId;
    use kindred_wire::token::Audience;
    use kindred_wire::token::signing::Signer;

    use super::*;

    #[test]
    fn only_the_same_token_skips_the_signature_check() {
        let claims = Claims {
            audience: Audience::Edge,
            client: "web".to_owned(),
            id: [0; 16],
            account: AccountId::new(b"ann").unwrap(),
            session: SessionId([1; 16]),
            region: "eu".to_owned(),
            set_version: 1,
            key_generation: 0,
            issued_s: 1_000,
            expires_s: 2_000,
            renew_s: 1_600,
            holder: Digest([0; 32]),
            status: None,
        };
        let signer = Signer::new(&[1; 32]);
        let keys = KeySet::new("kindred".to_owned(), 1, [("eu".to_owned(), signer.id())]);
        let genuine = token::sign(&claims, "kindred", &signer);
        let extended = token::unsigned(&Claims { expires_s: 9_000, ..claims.clone() }, "kindred", &signer.id());
        let forged = format!("{extended}.{}", genuine.rsplit('.').next().unwrap());
        let cache = VerifiedTokens::new();
        assert_eq!(cache.verify(&genuine, &keys), Ok(claims.clone()));
        for _ in 0..2 {
            assert_eq!(cache.verify(&forged, &keys), Err(TokenError::Signature));
        }
        // A check would fail without keys.
        assert_eq!(cache.verify(&genuine, &KeySet::new("kindred".to_owned(), 1, [])), Ok(claims));
    }
}
