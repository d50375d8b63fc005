//! Server nonces (RFC 9449 §9). A nonce is authenticated, not stored, so handing one out costs no memory.
//!
//! ```text
//!   base64url( issuer: 8 random bytes | time: 8 bytes, big-endian ms | first 16 bytes of HMAC-SHA-256 of both )
//! ```

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use kindred_core::env::Env;
use sha2::{Digest as _, Sha256, Sha512};

use super::{Error, NONCE_TTL_MS};

/// How far the clock of another replica may be ahead.
const CLOCK_SKEW_MS_MAX: i64 = 5_000;
const TAG_LEN: usize = 16;

/// The secret under which replicas accept each other's nonces.
#[derive(Clone)]
pub struct NonceKey([u8; 64]);

impl NonceKey {
    /// Minimum length of the secret.
    pub const SECRET_BYTES_MIN: usize = 32;

    /// Derives the key from a random secret in any encoding; `None` if that is shorter than [`Self::SECRET_BYTES_MIN`].
    pub fn from_secret(secret: &[u8]) -> Option<Self> {
        let derive = || Sha512::new().chain_update(b"kindred dpop nonce key").chain_update(secret).finalize();
        (secret.len() >= Self::SECRET_BYTES_MIN).then(|| Self(derive().into()))
    }

    pub(super) fn random(env: &Env) -> Self {
        Self(env.random())
    }
}

impl fmt::Debug for NonceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NonceKey(secret)")
    }
}

pub(super) struct Nonces {
    mac: Hmac<Sha256>,
    /// Verifiers of release 0.3.0 use it to recognize their own nonces.
    issuer: [u8; 8],
}

impl Nonces {
    pub(super) fn new(env: &Env, key: &NonceKey) -> Self {
        Self { mac: Hmac::new(&key.0.into()), issuer: env.random() }
    }

    pub(super) fn issue(&self, now_ms: i64) -> String {
        let time = now_ms.to_be_bytes();
        let tag = self.mac(&self.issuer, &time).finalize().into_bytes();
        URL_SAFE_NO_PAD.encode([&self.issuer[..], &time[..], &tag[..TAG_LEN]].concat())
    }

    /// Returns when `nonce` was issued, if it is genuine and current.
    pub(super) fn issued_ms(&self, nonce: &str, now_ms: i64) -> Result<i64, Error> {
        let issued_ms = self.authenticate(nonce).ok_or(Error::NonceUnknown)?;
        let is_current = (-CLOCK_SKEW_MS_MAX..=NONCE_TTL_MS).contains(&now_ms.saturating_sub(issued_ms));
        if is_current { Ok(issued_ms) } else { Err(Error::NonceStale) }
    }

    fn authenticate(&self, nonce: &str) -> Option<i64> {
        let bytes = URL_SAFE_NO_PAD.decode(nonce).ok()?;
        let (issuer, rest) = bytes.split_first_chunk::<8>()?;
        let (time, tag) = rest.split_first_chunk::<8>()?;
        let is_genuine = tag.len() == TAG_LEN && self.mac(issuer, time).verify_truncated_left(tag).is_ok();
        is_genuine.then(|| i64::from_be_bytes(*time))
    }

    fn mac(&self, issuer: &[u8; 8], time: &[u8; 8]) -> Hmac<Sha256> {
        self.mac.clone().chain_update(issuer).chain_update(time)
    }
}
