//! The keyed hash that identifies a verified token in the cache.

use kindred_core::env::Env;
use siphasher::sip128::SipHasher24;

/// A 128-bit hash of the whole token. A token whose hash is in the cache skips signature verification.
pub(crate) type TokenHash = u128;

/// SipHash-2-4 under a random key that never leaves the process, so a client cannot construct a collision.
pub(crate) struct TokenHasher(SipHasher24);

impl TokenHasher {
    pub(crate) fn new(env: &Env) -> Self {
        Self(SipHasher24::new_with_key(&env.random()))
    }

    pub(crate) fn hash(&self, token: &str) -> TokenHash {
        self.0.hash(token.as_bytes()).as_u128()
    }
}
