//! The gateway's local state and the verdict rules of `docs/reference/tokens.md`. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};
use arc_swap::ArcSwap;
use kindred_core::env::Env;
use kindred_core::id::{DeviceKey, SessionId};
use kindred_wire::pb::edge::v1::GetKeysReply;
use kindred_wire::signing::thumbprint;
use kindred_wire::token::{Audience, LEEWAY_S, Problem, TOKEN_BYTES_MAX, claims, verified};
use tokio::sync::{Mutex, Notify, watch};

use super::keys::{Keys, Signers};
use super::marks::Marks;
use super::revoked::Revoked;
use super::tokens::{Known, Place, Tokens, place_in, place_of};
use super::verdict::{Session, SignedOut, Verdict};
use super::{KEYS_COOL_DOWN, RETRY_AFTER_MS};
use crate::revocations::{News, Position};

/// The timestamp of something that has not happened.
const NEVER_MS: i64 = i64::MIN;

/// Times are milliseconds on the gateway's monotonic clock, negative before its start. The local wall clock is used
/// only until a node reports its own.
pub(crate) struct Knowledge {
    env: Env,
    failstatic_ms: i64,
    tokens: Tokens,
    keys: ArcSwap<Keys>,
    signers: Signers,
    /// When a node last sent or confirmed the keys.
    keys_ms: AtomicI64,
    /// The highest key set version announced by a heartbeat.
    keys_told: AtomicU64,
    revoked: RwLock<Revoked>,
    /// Bloom filter in front of `revoked`.
    marks: Arc<Marks>,
    /// The time up to which the revocations of all shards are complete.
    complete_ms: AtomicI64,
    /// The same for the most current shard: in effect, the last contact with a node.
    heard_ms: AtomicI64,
    /// The nodes' wall clock minus the local monotonic clock.
    epoch_ms: AtomicI64,
    /// Requests an early key refresh.
    pub(crate) wanted: Notify,
    /// Serializes writes of the state file.
    pub(crate) saving: Mutex<()>,
    is_ready: watch::Sender<bool>,
}

impl Knowledge {
    pub(crate) fn new(env: Env, failstatic_ms: u64, tokens_max: usize) -> Self {
        let revoked = Revoked::default();
        let knowledge = Self {
            failstatic_ms: i64::try_from(failstatic_ms).unwrap_or(i64::MAX),
            tokens: Tokens::new(tokens_max, &env),
            keys: ArcSwap::default(),
            signers: Signers::default(),
            keys_ms: AtomicI64::new(NEVER_MS),
            keys_told: AtomicU64::new(0),
            marks: revoked.marks.clone(),
            revoked: RwLock::new(revoked),
            complete_ms: AtomicI64::new(NEVER_MS),
            heard_ms: AtomicI64::new(NEVER_MS),
            epoch_ms: AtomicI64::new(0),
            wanted: Notify::new(),
            saving: Mutex::default(),
            is_ready: watch::Sender::new(false),
            env,
        };
        knowledge.set_clock(knowledge.env.clock.wall_ms());
        knowledge
    }

    /// `holder` is the key that the device has proved it holds, if any.
    pub(crate) fn check(&self, token: &str, holder: Option<&DeviceKey>) -> Verdict {
        match self.named(token) {
            Ok(_) if holder.is_some_and(|holder| !is_held_by(token, holder)) => Verdict::Malformed(Problem::Holder),
            Ok((session, place)) => self.judge(session, place),
            Err(verdict) => verdict,
        }
    }

    /// Verifies the token and returns its session, ignoring expiry and revocation.
    pub(crate) fn session(&self, token: &str) -> Result<Session, Verdict> {
        self.named(token).map(|(session, _)| session)
    }

    /// Like [`Self::session`], and also returns the session's hash.
    fn named(&self, token: &str) -> Result<(Session, Place), Verdict> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Verdict::Malformed(Problem::Unreadable));
        }
        let place = place_in(token);
        self.marks.fetch(place);
        let at = self.tokens.at(place, token);
        if let Some(known) = self.tokens.get(at).filter(|known| self.signers.has(known.signer))
            && let Some(account) = known.subject.read(token)
        {
            return Ok((Session { account, id: known.session, expires_s: known.expires_s }, place));
        }
        let keys = self.keys.load();
        let verified = match verified(token, &keys.set) {
            Ok(verified) if verified.claims.audience == Audience::Edge => verified,
            Ok(_) => return Err(Verdict::Malformed(Problem::Audience)),
            Err(Problem::Key) => return Err(self.unknown_key()),
            Err(problem) => return Err(Verdict::Malformed(problem)),
        };
        let (session, expires_s) = (verified.claims.session, verified.claims.expires_s);
        // A token with its claims in a nonstandard order hashes to the wrong bucket, so it is not cached.
        let own = place_of(&session);
        if let (Some(signer), Some(subject)) = (keys.number(&verified.kid), verified.subject)
            && own == place
        {
            self.tokens.put(at, &Known { session, expires_s, signer, subject }, self.wall_s(self.now_ms()));
        }
        Ok((Session { account: verified.claims.account, id: session, expires_s }, own))
    }

    /// An unknown key is STALE only if the key set was just refreshed. Otherwise this requests a refresh.
    fn unknown_key(&self) -> Verdict {
        let age_ms = self.now_ms().saturating_sub(self.keys_ms.load(Ordering::Relaxed));
        if self.has_latest_keys() && u128::try_from(age_ms).is_ok_and(|age_ms| age_ms <= KEYS_COOL_DOWN.as_millis()) {
            return Verdict::Stale(Problem::Key);
        }
        self.wanted.notify_one();
        Verdict::Undetermined { retry_after_ms: RETRY_AFTER_MS }
    }

    fn judge(&self, session: Session, place: Place) -> Verdict {
        let since_ms = self.since_ms();
        // Load these before the revocation lookup, so that they never cover revocations that the lookup missed.
        let (heard_ms, complete_ms) = (self.heard_ms.load(Ordering::Acquire), self.complete_ms.load(Ordering::Acquire));
        if let Some(denied) = self.denied_at(place, &session.id) {
            return denied;
        }
        if heard_ms <= since_ms {
            return Verdict::Undetermined { retry_after_ms: RETRY_AFTER_MS };
        }
        // A token is stale only if it had expired while its home shard could still renew it. The gateway does not know
        // that shard, so it uses the least current one.
        if self.wall_s(complete_ms.max(since_ms)) >= session.expires_s.saturating_add(LEEWAY_S) {
            return Verdict::Stale(Problem::Expired);
        }
        Verdict::Valid(session)
    }

    /// The verdict for a revoked or suspended session, regardless of its token.
    pub(crate) fn denied(&self, session: &SessionId) -> Option<Verdict> {
        self.denied_at(place_of(session), session)
    }

    fn denied_at(&self, place: Place, session: &SessionId) -> Option<Verdict> {
        let may_be_known = self.marks.may_have(place);
        #[cfg(kindred_mutants)]
        let may_be_known = may_be_known || kindred_core::mutants::is("filter-unconfirmed");
        if !may_be_known {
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
        self.heard_ms.load(Ordering::Acquire) > self.since_ms()
    }

    /// The start of the fail-static window. Older information is too stale for a verdict.
    pub(crate) fn since_ms(&self) -> i64 {
        self.now_ms().saturating_sub(self.failstatic_ms)
    }

    /// Converts a local monotonic time to the nodes' wall clock, in seconds.
    fn wall_s(&self, at_ms: i64) -> u64 {
        let wall_ms = at_ms.saturating_add(self.epoch_ms.load(Ordering::Relaxed));
        u64::try_from(wall_ms.div_euclid(1_000)).unwrap_or_default()
    }

    /// Applies a `GetKeys` reply.
    pub(crate) fn take_keys(&self, told: GetKeysReply) {
        let present = self.keys.load();
        let is_same = told.version > 0 && (&told.issuer, told.version) == (&present.set.issuer, present.set.version);
        if self.replace_keys(told) || is_same {
            self.keys_ms.store(self.now_ms(), Ordering::Relaxed);
        }
    }

    /// False if a heartbeat has announced a newer key set.
    pub(crate) fn has_latest_keys(&self) -> bool {
        self.keys.load().set.version >= self.keys_told.load(Ordering::Relaxed)
    }

    /// Installs the keys if [`Keys::next`] accepts them, and returns whether it did.
    pub(crate) fn replace_keys(&self, told: GetKeysReply) -> bool {
        let before = self.keys.load();
        let Some(next) = before.next(told) else { return false };
        self.signers.replace(&next);
        self.keys.store(Arc::new(next));
        self.look();
        true
    }

    /// Applies a feed event, with the feed's positions after it and the current list of shards.
    pub(crate) fn take_news(&self, news: News, positions: &BTreeMap<u32, Position>, shards: &BTreeSet<u32>) {
        if let News::Alive { key_set_version, .. } = &news {
            // A lagging node must not lower the announced version.
            self.keys_told.fetch_max(*key_set_version, Ordering::Relaxed);
            if !self.has_latest_keys() {
                self.wanted.notify_one();
            }
        }
        self.change(|revoked, now_ms| {
            revoked.name(shards);
            revoked.take(news, now_ms);
            revoked.positions.clone_from(positions);
        });
    }

    /// Records a sign-out that a node reported for one session.
    pub(crate) fn take_ended(&self, ended: SignedOut, shard: u32, keep_ms: u64) {
        self.change(|revoked, now_ms| revoked.end(ended, shard, now_ms.saturating_add_unsigned(keep_ms)));
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Revoked, i64)) {
        let mut revoked = self.revoked.write();
        change(&mut revoked, self.now_ms());
        let (complete_ms, heard_ms) = revoked.complete_ms().unwrap_or((NEVER_MS, NEVER_MS));
        self.complete_ms.store(complete_ms, Ordering::Release);
        self.heard_ms.store(heard_ms, Ordering::Release);
        drop(revoked);
        self.look();
    }

    pub(crate) fn revoked(&self) -> RwLockReadGuard<'_, Revoked> {
        self.revoked.read()
    }

    pub(crate) fn keys(&self) -> Arc<Keys> {
        self.keys.load_full()
    }

    /// Synchronizes with a node's current wall clock.
    pub(crate) fn set_clock(&self, wall_ms: u64) {
        let wall_ms = i64::try_from(wall_ms).unwrap_or(i64::MAX);
        self.epoch_ms.store(wall_ms.saturating_sub(self.now_ms()), Ordering::Relaxed);
    }

    /// How far the local wall clock is ahead of the last node's.
    pub(crate) fn clock_ahead_ms(&self) -> i64 {
        let wall_ms = i64::try_from(self.env.clock.wall_ms()).unwrap_or(i64::MAX);
        wall_ms.saturating_sub(self.now_ms()).saturating_sub(self.epoch_ms.load(Ordering::Relaxed))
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

    /// Becomes true once there are keys and revocations.
    pub(crate) fn is_ready(&self) -> watch::Receiver<bool> {
        self.is_ready.subscribe()
    }

    fn look(&self) {
        let is_ready = self.keys.load().set.version > 0 && self.complete_ms.load(Ordering::Relaxed) != NEVER_MS;
        self.is_ready.send_if_modified(|was| std::mem::replace(was, is_ready) != is_ready);
    }
}

/// Whether a verified token is bound to this device key.
fn is_held_by(token: &str, holder: &DeviceKey) -> bool {
    claims(token).is_some_and(|claims| claims.holder == thumbprint(holder))
}
