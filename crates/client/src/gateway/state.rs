//! The gateway's local state and the verdict rules of `docs/reference/tokens.md`. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, ClusterId, PublicKey, SessionId};
use kindred_core::mutant;
use kindred_wire::pb::edge::v1::{GetKeysReply, KeyFloor, TokenFloor};
use kindred_wire::token::signing::thumbprint;
use kindred_wire::token::{
    Audience, LEEWAY_S, TOKEN_BYTES_MAX, TokenError, claims, session_end_s, unverified_kid, verify_with_details,
};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::Notify;

use super::hashes::{SessionHash, session_hash, session_hash_in};
use super::keys::{Keys, PublishedKeys, is_same_instance};
use super::readiness::{Knowledge, Readiness};
use super::revocation_filter::RevocationFilter;
use super::revocation_set::RevocationSet;
use super::state_file::Backlog;
use super::strict::floors::TokenFloors;
use super::token_cache::{CachedToken, TokenCache};
use super::verdict::{Session, SignedOut, Verdict};
use super::{KEY_REFRESH_COOLDOWN, RETRY_AFTER_MS};
use crate::revocations::{EndedSession, FeedEvent, Position};

const NEVER_MS: i64 = i64::MIN;

/// The keys, revocations and token cache that a gateway checks tokens against. Times are milliseconds on its monotonic
/// clock, negative before its start. The local wall clock is used only until a node reports its own.
pub(crate) struct GatewayState {
    env: Env,
    failstatic_ms: i64,
    /// Replaces `failstatic_ms` if it is shorter.
    trust_ms: AtomicI64,
    pub(crate) floors: TokenFloors,
    pub(crate) nonce_secrets: Arc<ArcSwap<Vec<Bytes>>>,
    tokens: TokenCache,
    keys: ArcSwap<Keys>,
    published_keys: PublishedKeys,
    /// When a node last sent or confirmed the keys.
    keys_fetched_ms: AtomicI64,
    /// The highest key set version announced by a heartbeat of the instance that the feed follows.
    announced_key_version: AtomicU64,
    revoked: RwLock<RevocationSet>,
    /// Bloom filter in front of `revoked`.
    filter: Arc<RevocationFilter>,
    /// The time up to which the revocations of all shards are complete.
    complete_ms: AtomicI64,
    /// Like `complete_ms`, but for the most up-to-date shard: in effect, the last contact with a node.
    last_contact_ms: AtomicI64,
    /// The nodes' wall clock minus the local monotonic clock.
    wall_offset_ms: AtomicI64,
    /// Requests an early key refresh.
    pub(crate) key_refresh: Notify,
    /// Gets each change after it has taken effect, and before a position covers it.
    pub(crate) backlog: Backlog,
    pub(crate) readiness: Readiness,
    /// The cluster that the state is from. Only a gateway with a state file knows it.
    cluster: Mutex<Option<ClusterId>>,
}

/// A token with a valid signature.
struct Verified {
    session: Session,
    hash: SessionHash,
    /// The end of the session's lifetime; `u32::MAX` if it has none.
    end_s: u32,
}

impl GatewayState {
    pub(crate) fn new(env: Env, failstatic_ms: u64, tokens_max: usize) -> Self {
        let started_ms = i64::try_from(env.clock.monotonic_ms()).unwrap_or(i64::MAX);
        let revoked = RevocationSet::new(started_ms);
        let state = Self {
            failstatic_ms: i64::try_from(failstatic_ms).unwrap_or(i64::MAX),
            trust_ms: AtomicI64::new(i64::MAX),
            floors: TokenFloors::default(),
            nonce_secrets: Arc::default(),
            tokens: TokenCache::new(tokens_max, &env),
            keys: ArcSwap::default(),
            published_keys: PublishedKeys::default(),
            keys_fetched_ms: AtomicI64::new(NEVER_MS),
            announced_key_version: AtomicU64::new(0),
            filter: revoked.filter.clone(),
            revoked: RwLock::new(revoked),
            complete_ms: AtomicI64::new(NEVER_MS),
            last_contact_ms: AtomicI64::new(NEVER_MS),
            wall_offset_ms: AtomicI64::new(0),
            key_refresh: Notify::new(),
            backlog: Backlog::default(),
            readiness: Readiness::new(started_ms),
            cluster: Mutex::default(),
            env,
        };
        state.set_clock(state.env.clock.wall_ms());
        state
    }

    /// Returns the verdict for `token`. If `holder` is given, the token must be bound to that device key.
    pub(crate) fn check(&self, token: &str, holder: Option<&PublicKey>) -> Verdict {
        match self.verify(token) {
            Ok(_) if holder.is_some_and(|holder| !is_bound_to(token, holder)) => Verdict::Malformed(TokenError::Holder),
            Ok(verified) => self.verdict(token, verified),
            Err(verdict) => verdict,
        }
    }

    /// Verifies the token and returns its session, ignoring expiry and revocation.
    pub(crate) fn session(&self, token: &str) -> Result<Session, Verdict> {
        self.verify(token).map(|verified| verified.session)
    }

    pub(crate) fn is_genuine(&self, token: &str) -> bool {
        self.session(token).is_ok_and(|session| session.expires_s > self.wall_s(self.now_ms()))
    }

    fn verify(&self, token: &str) -> Result<Verified, Verdict> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Verdict::Malformed(TokenError::Unreadable));
        }
        let hash = session_hash_in(token);
        self.filter.prefetch(hash);
        let cache_key = self.tokens.key(hash, token);
        if let Some(cached) = self.tokens.get(cache_key).filter(|cached| self.published_keys.contains(cached.signer))
            && let Some(account) = cached.subject.read(token)
        {
            let session = Session { account, id: cached.session, expires_s: cached.expires_s.into() };
            return Ok(Verified { session, hash, end_s: cached.session_end_s });
        }
        let keys = self.keys.load();
        let verified = match verify_with_details(token, &keys.set) {
            Ok(verified) if verified.claims.audience == Audience::Edge => verified,
            Ok(_) => return Err(Verdict::Malformed(TokenError::Audience)),
            Err(TokenError::Key) => return Err(self.unknown_key()),
            Err(problem) => return Err(Verdict::Malformed(problem)),
        };
        let session = verified.claims.session;
        let expires_s = verified.claims.expires_s;
        let end_s = verified.session_end_s.and_then(|end_s| u32::try_from(end_s).ok()).unwrap_or(u32::MAX);
        // A token with its claims in a nonstandard order hashes to the wrong bucket, so it is not cached.
        let own_hash = session_hash(&session);
        if let (Some(signer), Some(subject)) = (keys.number(&verified.kid), verified.subject)
            && own_hash == hash
            && let Ok(expires_s) = u32::try_from(expires_s)
        {
            let cached = CachedToken { session, expires_s, session_end_s: end_s, signer, subject };
            self.tokens.put(cache_key, &cached, self.wall_s(self.now_ms()));
        }
        let session = Session { account: verified.claims.account, id: session, expires_s };
        Ok(Verified { session, hash: own_hash, end_s })
    }

    /// The verdict for a token with an unknown key id: STALE if the keys were just refreshed, otherwise UNDETERMINED,
    /// and a refresh is requested.
    fn unknown_key(&self) -> Verdict {
        let age_ms = self.now_ms().saturating_sub(self.keys_fetched_ms.load(Ordering::Relaxed));
        if self.has_latest_keys()
            && u128::try_from(age_ms).is_ok_and(|age_ms| age_ms <= KEY_REFRESH_COOLDOWN.as_millis())
        {
            return Verdict::Stale(TokenError::Key);
        }
        self.key_refresh.notify_one();
        Verdict::Undetermined { retry_after_ms: RETRY_AFTER_MS }
    }

    fn verdict(&self, token: &str, Verified { session, hash, end_s }: Verified) -> Verdict {
        let window_start_ms = self.window_start_ms();
        // Load these before the revocation lookup, so that they never cover revocations that the lookup missed.
        let is_ready = self.readiness.is_ready();
        let (mut complete_ms, last_contact_ms) = self.sync_ms();
        if complete_ms == NEVER_MS {
            complete_ms =
                claims(token).and_then(|it| self.revoked().region_complete_ms(&it.region)).unwrap_or(NEVER_MS);
        }
        if let Some(denied) = self.denied_at(hash, &session.id) {
            return denied;
        }
        if end_s < u32::MAX && self.has_passed(end_s.into()) {
            return Verdict::Stale(TokenError::Expired);
        }
        if !is_ready || last_contact_ms <= window_start_ms || complete_ms == NEVER_MS {
            return Verdict::Undetermined { retry_after_ms: RETRY_AFTER_MS };
        }
        if let Some(problem) = self.below_floor(&session.account, &session.id, token) {
            return Verdict::Stale(problem);
        }
        // A token is stale only if it had expired while its home shard could still renew it. The gateway does not know
        // that shard, so it uses the least current one.
        if self.wall_s(complete_ms.max(window_start_ms)) >= session.expires_s.saturating_add(LEEWAY_S) {
            return Verdict::Stale(TokenError::Expired);
        }
        Verdict::Valid(session)
    }

    pub(crate) fn recheck(&self, token: &str) -> Option<Verdict> {
        let Some(claims) = claims(token) else { return Some(Verdict::Malformed(TokenError::Unreadable)) };
        let has_ended = session_end_s(token).is_some_and(|end_s| self.has_passed(end_s));
        let is_retired = || unverified_kid(token).is_none_or(|kid| self.keys.load().set.get(&kid).is_none());
        let problem = match has_ended {
            true => Some(TokenError::Expired),
            false => (self.is_fresh() && self.has_latest_keys() && is_retired()).then_some(TokenError::Key),
        };
        let stale =
            || problem.or_else(|| self.below_floor(&claims.account, &claims.session, token)).map(Verdict::Stale);
        let undetermined = (!self.is_fresh()).then_some(Verdict::Undetermined { retry_after_ms: RETRY_AFTER_MS });
        self.denied(&claims.session).or_else(stale).or(undetermined)
    }

    fn below_floor(&self, account: &AccountId, session: &SessionId, token: &str) -> Option<TokenError> {
        if self.floors.denies_key(session, token) {
            return Some(TokenError::Rotated);
        }
        self.floors.denies(account, token).then_some(TokenError::Expired)
    }

    /// Unlike a token's expiry, the end of a session is compared with the present, because no renewal could move it.
    fn has_passed(&self, end_s: u64) -> bool {
        self.wall_s(self.now_ms()) >= end_s
    }

    /// The token's home region, if only other regions' revocations have arrived.
    pub(crate) fn missing_region(&self, token: &str) -> Option<String> {
        let is_partial = self.is_fresh() && self.age_ms().is_none() && self.verify(token).is_ok();
        claims(token).map(|it| it.region).filter(|it| is_partial && self.revoked().region_complete_ms(it).is_none())
    }

    /// The verdict for a revoked or suspended session, regardless of its token.
    pub(crate) fn denied(&self, session: &SessionId) -> Option<Verdict> {
        self.denied_at(session_hash(session), session)
    }

    fn denied_at(&self, hash: SessionHash, session: &SessionId) -> Option<Verdict> {
        let may_be_denied = self.filter.may_contain(hash);
        mutant!(let may_be_denied = may_be_denied || crate::mutants::filter_unconfirmed());
        if !may_be_denied {
            return None;
        }
        let revoked = self.revoked();
        let suspended = || revoked.suspended(session, self.now_ms()).map(|since_ms| Verdict::Suspended { since_ms });
        revoked.get(session).map(Verdict::SignedOut).or_else(suspended)
    }

    pub(crate) fn ended(&self, session: &SessionId) -> Option<SignedOut> {
        match self.denied(session) {
            Some(Verdict::SignedOut(ended)) => Some(ended),
            _ => None,
        }
    }

    /// Whether the revocations are recent enough for a verdict.
    pub(crate) fn is_fresh(&self) -> bool {
        self.last_contact_ms.load(Ordering::Acquire) > self.window_start_ms()
    }

    /// The start of the fail-static window. Older information is too stale for a verdict.
    pub(crate) fn window_start_ms(&self) -> i64 {
        self.now_ms().saturating_sub(self.failstatic_ms.min(self.trust_ms.load(Ordering::Relaxed)))
    }

    pub(crate) fn limit_trust(&self, trust_ms: i64) {
        self.trust_ms.store(trust_ms, Ordering::Relaxed);
    }

    /// The times up to which the least and the most current shard are complete.
    pub(crate) fn sync_ms(&self) -> (i64, i64) {
        let last_contact_ms = self.last_contact_ms.load(Ordering::Acquire);
        (self.complete_ms.load(Ordering::Acquire), last_contact_ms)
    }

    /// Converts a local monotonic time to the nodes' wall clock, in seconds.
    fn wall_s(&self, at_ms: i64) -> u64 {
        let wall_ms = at_ms.saturating_add(self.wall_offset_ms.load(Ordering::Relaxed));
        u64::try_from(wall_ms.div_euclid(1_000)).unwrap_or_default()
    }

    pub(crate) fn apply_keys(&self, reply: GetKeysReply) {
        let current = self.keys.load();
        let is_same = reply.version > 0 && (&reply.issuer, reply.version) == (&current.set.issuer, current.set.version);
        if self.replace_keys(reply) || is_same {
            self.keys_fetched_ms.store(self.now_ms(), Ordering::Relaxed);
        }
    }

    /// Whether the key set is at least as new as the latest that a heartbeat announced.
    pub(crate) fn has_latest_keys(&self) -> bool {
        let version = self.keys.load().set.version;
        let announced = self.announced_key_version.load(Ordering::Relaxed);
        version > 0 && (announced == 0 || (is_same_instance(version, announced) && version >= announced))
    }

    /// Installs the keys if [`Keys::next`] accepts them, and returns whether it did.
    pub(crate) fn replace_keys(&self, reply: GetKeysReply) -> bool {
        let before = self.keys.load();
        let Some(next) = before.next(reply).map(Arc::new) else { return false };
        mutant! { if crate::mutants::token_cache_outlives_key(&self.keys, &before, &next) { return true } }
        self.published_keys.replace(&next);
        self.keys.store(next);
        self.backlog.add_header();
        self.update_readiness(false);
        true
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        *self.cluster.lock()
    }

    /// Forgets the state if it is from another cluster. Its floors would lock out this cluster's accounts of the same
    /// name, its positions would skip revocations, and its key set version would keep out this cluster's keys.
    pub(crate) fn set_cluster(&self, cluster: ClusterId) {
        if let Some(other) = self.cluster().filter(|known| *known != cluster) {
            tracing::info!(%other, %cluster, "discarding the gateway state of another cluster");
            self.update_revocations(|revoked, _| revoked.clear());
            self.floors.expire(i64::MAX);
            let keys = self.keys.load().emptied();
            self.published_keys.replace(&keys);
            self.keys.store(keys.into());
            self.key_refresh.notify_one();
            self.backlog.add_everything();
        }
        *self.cluster.lock() = Some(cluster);
        self.backlog.add_header();
    }

    pub(crate) fn raise_floors(&self, floors: Vec<TokenFloor>, key_floors: Vec<KeyFloor>) {
        floors.iter().for_each(|floor| self.floors.raise(floor, self.now_ms()));
        key_floors.iter().for_each(|floor| self.floors.raise_key(floor, self.now_ms()));
        self.backlog.add_floors(floors, key_floors);
    }

    /// Applies a feed event, with the feed's positions after it and the current list of shards.
    pub(crate) fn apply_event(&self, event: FeedEvent, positions: &BTreeMap<u32, Position>, shards: &BTreeSet<u32>) {
        if let FeedEvent::Alive { key_set_version, .. } = &event {
            // A lagging node must not lower the announced version, but a cluster's successor may.
            let announced = self.announced_key_version.load(Ordering::Relaxed);
            if *key_set_version > announced || (*key_set_version > 0 && !is_same_instance(*key_set_version, announced))
            {
                self.announced_key_version.store(*key_set_version, Ordering::Relaxed);
            }
            if !self.has_latest_keys() {
                self.key_refresh.notify_one();
            }
        }
        self.update_revocations(|revoked, now_ms| {
            self.backlog.add_event(&event, now_ms);
            revoked.set_shards(shards);
            revoked.apply(event, now_ms);
            revoked.positions.clone_from(positions);
        });
    }

    pub(crate) fn record_sign_out(&self, ended: SignedOut, shard: u32, keep_ms: u64) {
        self.update_revocations(|revoked, now_ms| revoked.end(ended, shard, now_ms.saturating_add_unsigned(keep_ms)));
        let SignedOut { session, seq, reason, expired, log_index } = ended;
        self.backlog.add_revocation(shard, EndedSession { session, seq, reason, expired, log_index, keep_ms });
    }

    pub(crate) fn update_revocations(&self, change: impl FnOnce(&mut RevocationSet, i64)) {
        let mut revoked = self.revoked.write();
        change(&mut revoked, self.now_ms());
        let newest_region_ms = || revoked.regions.values().filter_map(|name| revoked.region_complete_ms(name)).max();
        let (complete_ms, last_contact_ms) =
            revoked.complete_ms().unwrap_or_else(|| (NEVER_MS, newest_region_ms().unwrap_or(NEVER_MS)));
        self.complete_ms.store(complete_ms, Ordering::Release);
        self.last_contact_ms.store(last_contact_ms, Ordering::Release);
        drop(revoked);
        self.update_readiness(false);
    }

    pub(crate) fn revoked(&self) -> RwLockReadGuard<'_, RevocationSet> {
        self.revoked.read()
    }

    pub(crate) fn keys(&self) -> Arc<Keys> {
        self.keys.load_full()
    }

    pub(crate) fn set_clock(&self, wall_ms: u64) {
        let wall_ms = i64::try_from(wall_ms).unwrap_or(i64::MAX);
        self.wall_offset_ms.store(wall_ms.saturating_sub(self.now_ms()), Ordering::Relaxed);
    }

    /// How far the local wall clock is ahead of the last node's.
    pub(crate) fn clock_ahead_ms(&self) -> i64 {
        let wall_ms = i64::try_from(self.env.clock.wall_ms()).unwrap_or(i64::MAX);
        wall_ms.saturating_sub(self.now_ms()).saturating_sub(self.wall_offset_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn now_ms(&self) -> i64 {
        i64::try_from(self.env.clock.monotonic_ms()).unwrap_or(i64::MAX)
    }

    pub(crate) fn wall_ms(&self) -> u64 {
        self.env.clock.wall_ms()
    }

    pub(crate) fn tokens(&self) -> usize {
        self.tokens.len()
    }

    /// Time since the revocations were last complete; `None` if they never were.
    pub(crate) fn age_ms(&self) -> Option<u64> {
        let complete_ms = self.complete_ms.load(Ordering::Relaxed);
        (complete_ms != NEVER_MS).then(|| u64::try_from(self.now_ms().saturating_sub(complete_ms)).unwrap_or_default())
    }

    /// Lets a gateway that has not caught up fall back on its state file.
    pub(crate) fn end_start_wait(&self) {
        self.update_readiness(true);
    }

    fn update_readiness(&self, ends_wait: bool) {
        self.readiness.update(ends_wait, || {
            let (complete_ms, last_contact_ms) = self.sync_ms();
            // Until all shards have reported, the most current region counts.
            let complete_ms = if complete_ms == NEVER_MS { last_contact_ms } else { complete_ms };
            let has_both = self.keys.load().set.version > 0 && complete_ms != NEVER_MS;
            has_both.then(|| Knowledge { complete_ms, has_latest_keys: self.has_latest_keys() })
        });
    }
}

fn is_bound_to(token: &str, holder: &PublicKey) -> bool {
    claims(token).is_some_and(|claims| claims.holder == thumbprint(holder))
}
