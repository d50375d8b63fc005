//! This node's cache of the region keys in the metadata shard. The node signs tokens with the active keys that it can
//! decrypt, and otherwise asks a leader in the account's home region to sign.
//!
//! **Invariant:** a signing key was its region's active key within the last 30 minutes, so no token outlives the key's
//! publication (see `kindred_core::limits`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kindred_core::crypto::canonical::sha256;
use kindred_core::crypto::region_keys::{KeyStage, Purpose, RegionKeys};
use kindred_core::env::Env;
use kindred_core::id::{Digest, RegionIndex, RegionKeyId, ShardId};
use kindred_core::limits::SIGNER_AGE_MS_MAX;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult, Shards};
use kindred_wire::status::Failure;
use kindred_wire::token;
use kindred_wire::token::signing::{KeySet, Secret, Signer, Vault};
use kindred_wire::token::status_list::{LIST_SESSIONS, StatusReference};
use kindred_wire::token::{Claims, TokenError, status_list};
use parking_lot::Mutex;

use super::document::Document;
use super::keys::key_document;
use super::status_lists::StatusLists;
use super::verified::VerifiedTokens;

/// How often the cache is refreshed from the nearest replica.
const REFRESH_INTERVAL_MS: u64 = 1_000;
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The region keys at one point in the metadata shard's log.
pub(crate) struct KeyRing {
    /// The public keys that verify tokens.
    pub(crate) set: KeySet,
    pub(crate) keys: RegionKeys,
    /// The active token keys that this node can decrypt.
    signers: BTreeMap<RegionIndex, Signer>,
    pub(crate) verified: VerifiedTokens,
}

impl KeyRing {
    fn verify(&self, token: &str) -> Result<Claims, TokenError> {
        self.verified.verify(token, &self.set)
    }

    /// The secrets of gateways' DPoP nonces, starting with the one that issues them.
    ///
    /// They follow the first region's token keys, so each is known long before and after its use. They are hashes of
    /// the encrypted keys, because every node has those, and no API returns them.
    pub(crate) fn nonce_secrets(&self) -> Vec<Digest> {
        let mut keys: Vec<_> = self.keys.keys.iter().filter(|key| key.purpose == Purpose::Token).collect();
        let first_region = keys.iter().map(|key| key.region).min();
        keys.retain(|key| Some(key.region) == first_region);
        keys.sort_by_key(|key| key.stage != KeyStage::Active);
        keys.iter().map(|key| sha256(&[b"kindred gateway nonce secret", &key.encrypted])).collect()
    }
}

#[derive(Clone)]
struct CachedKeys {
    ring: Arc<KeyRing>,
    /// Monotonic time of the read.
    read_at_ms: u64,
    /// The staleness of the replica when the keys were read from it.
    age_ms: u64,
    /// Shard time of the read.
    shard_time_ms: u64,
}

type KeyRingResult = Result<Arc<KeyRing>, Failure>;

pub struct TokenSigner {
    shards: Arc<dyn Shards>,
    env: Env,
    vault: Arc<dyn Vault>,
    issuer: Option<String>,
    /// Whether tokens reference status lists. A verifier that cannot fetch a referenced list rejects the token.
    has_status_lists: bool,
    cached: Mutex<Option<CachedKeys>>,
    /// The start time and result of the latest linearizable read. Locked during a read, so that all waiters share the
    /// result of the next one, even a failure.
    linearizable_read: tokio::sync::Mutex<Option<(u64, KeyRingResult)>>,
    /// Monotonic time of the last refresh attempt.
    refreshed_at_ms: AtomicU64,
    lists: StatusLists,
}

/// A vault that holds no keys. A node that uses it has other nodes sign its tokens.
pub struct NoVault;

impl Vault for NoVault {
    fn has_region(&self, _: &str) -> bool {
        false
    }

    fn generate(&self, _: Purpose, _: &str) -> Option<(RegionKeyId, Vec<u8>)> {
        None
    }

    fn decrypt(&self, _: Purpose, _: &str, _: &RegionKeyId, _: &[u8]) -> Option<Secret> {
        None
    }
}

fn unavailable() -> Failure {
    Failure::new(Reason::ShardUnavailable)
}

impl TokenSigner {
    /// Creates a signer. `issuer` is the `iss` claim and defaults to a URL derived from the cluster id. If
    /// `has_status_lists` is set, tokens reference status lists, which must be served under the issuer's URL.
    pub fn new(
        shards: Arc<dyn Shards>,
        env: Env,
        vault: Arc<dyn Vault>,
        issuer: Option<String>,
        has_status_lists: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            shards,
            env,
            vault,
            issuer,
            has_status_lists,
            cached: Mutex::default(),
            linearizable_read: tokio::sync::Mutex::default(),
            refreshed_at_ms: AtomicU64::new(0),
            lists: StatusLists::default(),
        })
    }

    /// Returns the JWKS, server metadata or status list at the URL `path`, or `None` if there is no such document. An
    /// error is a one-line message and means that the document is temporarily unavailable.
    pub async fn document(self: &Arc<Self>, path: &str) -> Result<Option<Document>, String> {
        let document = match status_list::parse_path(path) {
            Some((shard, list)) => self.lists.document(self, shard, list).await,
            None => key_document(self, path).await,
        };
        document.map_err(|failure| failure.reason.advice().to_owned())
    }

    /// Verifies a token. Before it reports an unknown key, it rereads the keys linearizably, because this node's cache
    /// may predate the token.
    pub(crate) async fn verify_token(&self, token: &str) -> Result<Result<Claims, TokenError>, Failure> {
        let read = self.ring().await?.verify(token);
        if read != Err(TokenError::Key) {
            return Ok(read);
        }
        Ok(self.latest_ring().await?.verify(token))
    }

    /// A token's reference to `status_index` in `shard`. `None` if this cluster serves no lists or the index is unset.
    pub(crate) fn status_reference(&self, issuer: &str, shard: ShardId, status_index: u64) -> Option<StatusReference> {
        let first_index = self.shards().instance().first_status_list() * LIST_SESSIONS;
        let is_listed = self.has_status_lists && status_index != 0;
        StatusReference::new(issuer, shard.0, first_index + status_index).filter(|_| is_listed)
    }

    /// Returns the cached region keys. They may be stale, so the newest keys may be missing.
    pub(crate) async fn ring(&self) -> Result<Arc<KeyRing>, Failure> {
        self.cached().await.map(|cached| cached.ring)
    }

    /// The version of the cached keys, or 0 if there are none yet.
    pub(crate) fn known_version(&self) -> u64 {
        self.peek_cache().map_or(0, |cached| cached.ring.set.version)
    }

    /// The cached keys, without a refresh.
    pub(crate) fn known_ring(&self) -> Option<Arc<KeyRing>> {
        self.peek_cache().map(|cached| cached.ring)
    }

    pub(crate) async fn latest_ring(&self) -> Result<Arc<KeyRing>, Failure> {
        let called_ms = self.now_ms();
        let mut last_read = self.linearizable_read.lock().await;
        if let Some((_, result)) = last_read.as_ref().filter(|(started_ms, _)| *started_ms > called_ms) {
            return result.clone();
        }
        let started_ms = self.now_ms();
        let result = self.read(Consistency::Linearizable).await.map(|cached| cached.ring);
        *last_read = Some((started_ms, result.clone()));
        result
    }

    /// Returns the key ring and the id of the region's active token key.
    pub(crate) async fn active_key(&self, region: RegionIndex) -> Result<(Arc<KeyRing>, RegionKeyId), Failure> {
        let cached = self.cached().await?;
        let is_stale =
            cached.age_ms.saturating_add(self.now_ms().saturating_sub(cached.read_at_ms)) > SIGNER_AGE_MS_MAX;
        let active = |ring: &KeyRing| ring.keys.active(Purpose::Token, region).map(|key| key.id);
        // The region's first key may have just been created.
        let ring = match is_stale || active(&cached.ring).is_none() {
            true => self.latest_ring().await?,
            false => cached.ring,
        };
        let key = active(&ring).ok_or_else(unavailable)?;
        Ok((ring, key))
    }

    /// Signs a JWT with the region's active key: locally if this node has it, otherwise at the leader of `shard`, which
    /// must be in that region.
    pub(crate) async fn sign(
        &self,
        ring: &KeyRing,
        region: RegionIndex,
        shard: ShardId,
        unsigned: String,
    ) -> Result<String, Failure> {
        if let Some(signer) = ring.signers.get(&region) {
            let signature = signer.sign(unsigned.as_bytes());
            return Ok(token::signed(unsigned, &signature));
        }
        let key = ring.keys.active(Purpose::Token, region).ok_or_else(unavailable)?;
        let encrypted = key.encrypted.clone();
        let message = unsigned.as_bytes().to_vec();
        let query = Query::Sign { key: key.id, encrypted, message };
        match self.query(shard, query, Consistency::Linearizable).await?.answer {
            Answer::Signed(Some(signature)) => Ok(token::signed(unsigned, &signature)),
            _ => Err(unavailable()),
        }
    }

    /// Estimates the metadata shard's current shard time.
    pub(crate) fn shard_time_ms(&self) -> u64 {
        self.peek_cache().map_or(0, |cached| cached.shard_time_ms + self.now_ms().saturating_sub(cached.read_at_ms))
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.clock.monotonic_ms()
    }

    pub(crate) fn wall_ms(&self) -> u64 {
        self.env.clock.wall_ms()
    }

    pub(crate) fn shards(&self) -> &dyn Shards {
        &*self.shards
    }

    fn peek_cache(&self) -> Option<CachedKeys> {
        self.cached.lock().clone()
    }

    async fn cached(&self) -> Result<CachedKeys, Failure> {
        let before = self.peek_cache();
        if let Some(cached) = &before {
            let refreshed_at_ms = cached.read_at_ms.max(self.refreshed_at_ms.load(Ordering::Relaxed));
            if self.now_ms().saturating_sub(refreshed_at_ms) < REFRESH_INTERVAL_MS {
                return Ok(cached.clone());
            }
            // One caller refreshes while the others keep using the cache.
            self.refreshed_at_ms.store(self.now_ms(), Ordering::Relaxed);
        }
        self.read(Consistency::Local).await.or_else(|failure| before.ok_or(failure))
    }

    pub(crate) async fn query(&self, shard: ShardId, query: Query, level: Consistency) -> Result<ReadResult, Failure> {
        let answer = tokio::time::timeout(QUERY_TIMEOUT, self.shards.query(shard, query, level)).await;
        Ok(answer.map_err(|_| unavailable())??)
    }

    async fn read(&self, level: Consistency) -> Result<CachedKeys, Failure> {
        let shard = self.shards.map().metadata_shard().ok_or_else(unavailable)?;
        let observed = self.query(shard, Query::RegionKeys, level).await?;
        let ReadResult { answer: Answer::RegionKeys(keys), age_ms, shard_time_ms, .. } = observed else {
            return Err(unavailable());
        };
        let mut cached = self.cached.lock();
        // An answer of unknown age confirms nothing.
        if let Some(cached) = cached.as_ref().filter(|_| age_ms == u64::MAX) {
            return Ok(cached.clone());
        }
        let ring = match cached.as_ref().map(|cached| &cached.ring) {
            // An older answer may arrive after a newer one.
            Some(ring) if ring.keys.version >= keys.version => ring.clone(),
            _ => Arc::new(self.build_ring(keys)?),
        };
        let fresh = CachedKeys { ring, read_at_ms: self.now_ms(), age_ms, shard_time_ms };
        *cached = Some(fresh.clone());
        Ok(fresh)
    }

    fn build_ring(&self, keys: RegionKeys) -> Result<KeyRing, Failure> {
        let cluster = self.shards.cluster().ok_or_else(unavailable)?;
        let issuer = self.issuer.clone().unwrap_or_else(|| format!("https://{cluster}.kindred.invalid"));
        let map = self.shards.map();
        let name = |region: RegionIndex| map.region_name(region).map(str::to_owned);
        // Gateways would keep a set without a new region's keys until the next version.
        if keys.keys.iter().any(|key| map.region_name(key.region).is_none()) {
            return Err(unavailable());
        }
        let token_keys = || keys.keys.iter().filter(|key| key.purpose == Purpose::Token);
        let named = token_keys().filter_map(|key| Some((name(key.region)?, key.id)));
        let set = KeySet::new(issuer, self.shards.instance().key_set_version(keys.version), named);
        let active = token_keys().filter(|key| key.stage == KeyStage::Active);
        let signers = active.filter_map(|key| {
            let secret = self.vault.decrypt(Purpose::Token, &name(key.region)?, &key.id, &key.encrypted)?;
            Some((key.region, secret.signer()))
        });
        let signers = signers.collect();
        Ok(KeyRing { set, signers, keys, verified: VerifiedTokens::new() })
    }
}
