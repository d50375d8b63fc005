//! The session hash, which locates a session in the gateway's tables, and the token hash, which identifies a token.

use kindred_core::env::Env;
use kindred_core::id::SessionId;
use kindred_wire::token::{session_part, session_part_for};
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

/// An unkeyed hash of a session id. It is uniform because session ids are random.
pub(crate) type SessionHash = u64;

/// Returns the hash of the session id in a token, without parsing it. A malformed token gives an arbitrary value.
pub(crate) fn session_hash_in(token: &str) -> SessionHash {
    hash_encoded_id(session_part(token))
}

/// Returns the hash of a session id. It equals [`session_hash_in`] of any token that a node issued for the session.
pub(crate) fn session_hash(session: &SessionId) -> SessionHash {
    hash_encoded_id(&session_part_for(session))
}

/// Mixes the encoded session id, whose entropy is spread thinly over its characters.
fn hash_encoded_id(part: &[u8; 48]) -> u64 {
    const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
    let (words, _) = part.as_chunks();
    let mix = |sum: u64, word: &[u8; 8]| (sum.rotate_left(32) ^ u64::from_le_bytes(*word)).wrapping_mul(ODD);
    words.iter().fold(0, mix)
}
