//! Server nonces (RFC 9449 §9). A nonce is authenticated, not stored, so handing one out costs no memory.
//!
//! ```text
//!   base64url( issuer: 8 random bytes | time: 8 bytes, big-endian ms | first 16 bytes of HMAC-SHA-256 of both )
//! ```

use std::fmt;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption, Guard};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hmac::{Hmac, KeyInit as _, Mac as _};
use kindred_core::env::Env;
use sha2::{Digest as _, Sha256, Sha512};

use super::Error;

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
    own_key: Hmac<Sha256>,
    /// Whether other processes have `own_key`. It then issues the nonces, because they may have no other.
    is_own_key_shared: bool,
    /// The cluster's current secrets, and the keys that were last derived from them.
    secrets: ArcSwapOption<ArcSwap<Vec<Bytes>>>,
    of_cluster: ArcSwap<ClusterKeys>,
    /// Part of the format that the packages for Node and Python share. No verifier compares it.
    issuer: [u8; 8],
}

#[derive(Default)]
struct ClusterKeys {
    secrets: Arc<Vec<Bytes>>,
    keys: Vec<Hmac<Sha256>>,
}

impl Nonces {
    pub(super) fn new(env: &Env, shared: Option<NonceKey>) -> Self {
        let is_own_key_shared = shared.is_some();
        let own_key = Hmac::new(&shared.unwrap_or_else(|| NonceKey::random(env)).0.into());
        Self {
            own_key,
            is_own_key_shared,
            secrets: ArcSwapOption::empty(),
            of_cluster: ArcSwap::default(),
            issuer: env.random(),
        }
    }

    pub(super) fn follow(&self, secrets: Arc<ArcSwap<Vec<Bytes>>>) {
        self.secrets.store(Some(secrets));
    }

    fn cluster_keys(&self) -> Guard<Arc<ClusterKeys>> {
        if let Some(secrets) = self.secrets.load().as_ref().map(|secrets| secrets.load_full())
            && !Arc::ptr_eq(&secrets, &self.of_cluster.load().secrets)
        {
            let keys = secrets.iter().filter_map(|secret| NonceKey::from_secret(secret));
            let keys = keys.map(|key| Hmac::new(&key.0.into())).collect();
            self.of_cluster.store(Arc::new(ClusterKeys { secrets, keys }));
        }
        self.of_cluster.load()
    }

    pub(super) fn issue(&self, now_ms: i64) -> String {
        let time = now_ms.to_be_bytes();
        let of_cluster = self.cluster_keys();
        let key = of_cluster.keys.first().filter(|_| !self.is_own_key_shared).unwrap_or(&self.own_key);
        let tag = mac(key, &self.issuer, &time).finalize().into_bytes();
        URL_SAFE_NO_PAD.encode([&self.issuer[..], &time[..], &tag[..TAG_LEN]].concat())
    }

    /// Returns when `nonce` was issued, if it is genuine and at most `ttl_ms` old.
    pub(super) fn issued_ms(&self, nonce: &str, now_ms: i64, ttl_ms: i64) -> Result<i64, Error> {
        let issued_ms = self.authenticate(nonce).ok_or(Error::NonceUnknown)?;
        let is_current = (-CLOCK_SKEW_MS_MAX..=ttl_ms).contains(&now_ms.saturating_sub(issued_ms));
        if is_current { Ok(issued_ms) } else { Err(Error::NonceStale) }
    }

    /// How far a genuine nonce is in the future, if that is too far.
    pub(super) fn ahead_ms(&self, nonce: &str, now_ms: i64) -> Option<i64> {
        Some(self.authenticate(nonce)?.saturating_sub(now_ms)).filter(|ahead_ms| *ahead_ms > CLOCK_SKEW_MS_MAX)
    }

    fn authenticate(&self, nonce: &str) -> Option<i64> {
        let bytes = URL_SAFE_NO_PAD.decode(nonce).ok()?;
        let (issuer, rest) = bytes.split_first_chunk::<8>()?;
        let (time, tag) = rest.split_first_chunk::<8>()?;
        let of_cluster = self.cluster_keys();
        let mut keys = of_cluster.keys.iter().chain([&self.own_key]);
        let is_genuine =
            tag.len() == TAG_LEN && keys.any(|key| mac(key, issuer, time).verify_truncated_left(tag).is_ok());
        is_genuine.then(|| i64::from_be_bytes(*time))
    }
}

fn mac(key: &Hmac<Sha256>, issuer: &[u8; 8], time: &[u8; 8]) -> Hmac<Sha256> {
    key.clone().chain_update(issuer).chain_update(time)
}
