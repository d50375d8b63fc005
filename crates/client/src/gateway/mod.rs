//! Local token validation for gateways. A check takes microseconds, makes no network call and keeps working while the
//! cluster is down.
//!
//! ```text
//!   token ─► cached? ─no─► verify ─► revoked? ─► expired? ─► Verdict
//!                            ▲          ▲           ▲
//!   GetKeys ─► keys ─────────┘          │           │ time up to which the set is complete
//!   Revocations/Watch ─► revocation set ┴───────────┘
//! ```
//!
//! The verdicts are specified in `docs/reference/tokens.md`. **Invariant:** only a revocation or tombstone that names
//! exactly this session yields [`Verdict::SignedOut`]. Missing, stale or corrupt data never does.
//!
//! Start with [`Gateway`], [`Verdict`] and [`Connection`]. The decision logic is in `state`.

mod connections;
#[cfg(test)]
mod fuzz;
mod hashes;
pub(crate) mod keys;
mod prefetch;
mod readiness;
mod revocation_filter;
mod revocation_replay;
pub(crate) mod revocation_set;
mod state;
mod state_file;
mod strict;
#[cfg(test)]
mod tests;
mod token_cache;
#[cfg(test)]
mod vectors;
mod verdict;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::env::Env;
use kindred_core::id::{PublicKey, SessionId};
use kindred_core::limits::{FAILSTATIC_MS_MAX, REVOCATION_TTL_MS};
use kindred_wire::convert::Invalid;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict as NodeVerdict;
use kindred_wire::tasks::CriticalTasks;
use kindred_wire::token::TokenError;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tonic::Status as RpcStatus;

use self::connections::Connections;
use self::readiness::START_WAIT;
use self::revocation_replay::RevocationReplay;
use self::state::GatewayState;
use self::state_file::StateFile;
use self::strict::StrictRules;
use self::strict::pauses::{self, Pauses};
use crate::revocations::{Feed, FeedDetails, FeedEvent};
use crate::{Client, Error, RetryPolicy};

pub use connections::{CloseReason, Connection};
pub use verdict::{Session, SignedOut, Verdict};

/// Key refresh interval. Keys are published at least an hour before use, and heartbeats announce changes.
const KEY_REFRESH_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Minimum interval between refreshes triggered by unknown key ids, which bounds the load that forged tokens cause.
const KEY_REFRESH_COOLDOWN: Duration = Duration::from_secs(30);
/// Delay before fetching the keys again if no node replied or none had the latest keys.
const KEY_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const KEY_RETRY_POLICY: RetryPolicy = RetryPolicy {
    attempts: 4,
    attempt: Duration::from_secs(5),
    pause: Duration::from_millis(50),
    pause_max: Duration::from_secs(1),
};
const FLOOR_EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);
const CONFIRMS_MAX: usize = 256;
/// Deadline for [`Gateway::confirm`] and [`Gateway::connect`], including retries.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_AFTER_MS: u64 = 1_000;

/// Configuration of a [`Gateway`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The name recorded with this gateway's device connections: 1 to 64 bytes and unique among gateways. Defaults to a
    /// random name.
    pub name: Option<String>,
    /// The file in which keys and revocations are persisted, so that the gateway can start while no node is reachable.
    /// Use one file per gateway, in a directory that it can write to. Without one, the gateway accepts no token until
    /// it has caught up with the cluster.
    pub file: Option<PathBuf>,
    /// How long sessions stay valid while no node is reachable. Capped at [`FAILSTATIC_MAX`].
    pub failstatic: Duration,
    /// Capacity of the verified-token cache, in sessions. Each takes at most 128 bytes.
    pub tokens_max: usize,
}

/// Maximum [`Options::failstatic`]. Nodes retain revocations for this long beyond a token's lifetime.
pub const FAILSTATIC_MAX: Duration = Duration::from_millis(FAILSTATIC_MS_MAX);

impl Default for Options {
    fn default() -> Self {
        Self { name: None, file: None, failstatic: FAILSTATIC_MAX, tokens_max: 1_000_000 }
    }
}

/// What a [`Gateway`] does with the revocations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// It follows the rules of `docs/reference/tokens.md`, like the packages for Node and Python.
    #[default]
    Strict,
    /// Like `Strict`, but a locked account's tokens stay valid until they expire.
    IgnoringLocks,
    /// It keeps them only to replay them after a restore. `Revocations/Await` does not count it.
    ReplayOnly,
}

/// Checks tokens locally. Background tasks keep its keys and revocations current until the last clone is dropped.
#[derive(Clone)]
pub struct Gateway {
    state: Arc<GatewayState>,
    client: Client,
    file: Option<Arc<Mutex<StateFile>>>,
    confirms: Arc<Semaphore>,
    connections: Arc<Connections>,
    pauses: Option<Arc<Pauses>>,
    critical: CriticalTasks,
    tasks: Arc<Mutex<JoinSet<()>>>,
}

/// The freshness and size of a gateway's local state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Whether the gateway has keys and recent revocations. If false, valid tokens get [`Verdict::Undetermined`].
    pub is_ready: bool,
    /// How long ago the revocation set was last known to be complete; `None` if it never was.
    pub age_ms: Option<u64>,
    /// Each shard's id, with [`Self::age_ms`] for that shard alone.
    pub shards: Vec<(u32, Option<u64>)>,
    /// Version of the key set; 0 if there is none.
    pub key_set_version: u64,
    /// Number of revoked sessions.
    pub revoked: usize,
    /// Number of cached tokens.
    pub tokens: usize,
    /// How far the local wall clock is ahead of the nodes', with one-second precision. It affects no verdict while a
    /// node is reachable.
    pub clock_ahead_ms: i64,
}

impl Gateway {
    /// Loads the state file and starts following the cluster. Fails if the file exists but cannot be read. A corrupt
    /// file is logged and ignored, and so is that of another cluster.
    pub fn start(client: &Client, env: &Env, options: Options) -> io::Result<Self> {
        Self::start_as(Mode::Strict, client, env, options)
    }

    /// Like [`Self::start`], in another mode.
    pub fn start_as(mode: Mode, client: &Client, env: &Env, options: Options) -> io::Result<Self> {
        let failstatic_ms = u64::try_from(options.failstatic.min(FAILSTATIC_MAX).as_millis()).unwrap_or(u64::MAX);
        let state = Arc::new(GatewayState::new(env.clone(), failstatic_ms, options.tokens_max));
        if mode == Mode::IgnoringLocks {
            state.floors.ignore_locks();
        }
        let nodes = (0..client.nodes.count()).map(|index| client.nodes.get(index).address.clone()).collect();
        let file = options.file.map(|path| StateFile::open(&state, path, nodes)).transpose()?;
        let file = file.map(|file| Arc::new(Mutex::new(file)));
        let connections = Arc::new(Connections::new(options.name, env));
        let mut tasks = JoinSet::new();
        let critical = CriticalTasks::default();
        let takeovers = connections::poll_takeovers(connections.clone(), client.clone());
        let keys = refresh_keys(state.clone(), connections.clone(), client.clone().with_retry_policy(KEY_RETRY_POLICY));
        let pauses = (mode != Mode::ReplayOnly).then(|| Arc::new(Pauses::new(&state)));
        if let Some(pauses) = &pauses {
            tasks.spawn(critical.guard("pause detection", detect_pauses(pauses.clone(), state.clone())));
        }
        let revocations = follow_revocations(
            state.clone(),
            connections.clone(),
            client.clone(),
            mode,
            pauses.clone(),
            file.is_some(),
        );
        tasks.spawn(critical.guard("takeover polling", takeovers));
        tasks.spawn(critical.guard("key refresh", keys));
        tasks.spawn(critical.guard("revocation feed", revocations));
        tasks.spawn(critical.guard("timers", run_timers(state.clone())));
        if let Some(file) = &file {
            let writer = state_file::keep_current(Arc::downgrade(file), state.clone());
            tasks.spawn(critical.guard("state file writer", writer));
        }
        let client = client.clone();
        let confirms = Arc::new(Semaphore::new(CONFIRMS_MAX));
        let tasks = Arc::new(Mutex::new(tasks));
        Ok(Self { state, client, file, confirms, connections, pauses, critical, tasks })
    }

    /// Waits until the gateway has the keys, and the revocations up to its start. After two seconds, a state file that
    /// was saved at a shutdown or during an outage is enough.
    pub async fn ready(&self) {
        self.state.readiness.wait().await;
    }

    /// Waits until the missed revocations arrive: up to 2 s after the start, and 10 s after a pause of this process.
    /// Until then, a check of an otherwise valid token is [`Verdict::Undetermined`].
    pub async fn caught_up(&self) {
        while self.state.readiness.is_starting() || self.is_catching_up() {
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    fn is_catching_up(&self) -> bool {
        self.pauses.as_ref().is_some_and(|pauses| pauses.is_catching_up(&self.state))
    }

    fn check_for(&self, token: &str, holder: Option<&PublicKey>) -> Verdict {
        let is_behind = self.is_catching_up();
        match self.state.check(token, holder) {
            Verdict::Valid(_) if is_behind => Verdict::Undetermined { retry_after_ms: RETRY_AFTER_MS },
            verdict => verdict,
        }
    }

    /// The nodes' clock, in ms since the Unix epoch. It is this machine's until a node has answered.
    pub fn cluster_time_ms(&self) -> u64 {
        self.state.wall_ms().saturating_add_signed(-self.state.clock_ahead_ms())
    }

    /// Whether a token is from before a lock or a restore that affects it. A check reports it as expired.
    pub fn is_below_floor(&self, token: &str) -> bool {
        self.state.session(token).is_ok_and(|session| self.state.floors.denies(&session.account, token))
    }

    /// The token's home region, if a check is [`Verdict::Undetermined`] because that region has sent no revocations.
    pub fn missing_region(&self, token: &str) -> Option<String> {
        self.state.missing_region(token)
    }

    pub(crate) fn nonce_secrets(&self) -> Arc<arc_swap::ArcSwap<Vec<bytes::Bytes>>> {
        self.state.nonce_secrets.clone()
    }

    /// Completes with the name of a background task that has panicked. The gateway then no longer follows the cluster,
    /// so start a new one or end the process.
    pub async fn panicked(&self) -> &'static str {
        self.critical.panicked().await
    }

    /// Checks a token locally. It returns [`Verdict::Suspended`] only for a session that was unlinked while its home
    /// region was unreachable. The token of a locked account is stale.
    pub fn check(&self, token: &str) -> Verdict {
        self.check_for(token, None)
    }

    /// Like [`Self::check`], and also requires the token to be bound to `holder`, a key the device has proved it holds.
    pub fn check_with_key(&self, token: &str, holder: &PublicKey) -> Verdict {
        self.check_for(token, Some(holder))
    }

    /// Why a token that [`Self::check`] has accepted is now refused, if it is. Use it to end a long response. It
    /// verifies neither the signature nor the expiry, because a response may outlive its token.
    pub fn recheck(&self, token: &str) -> Option<Verdict> {
        self.state.recheck(token)
    }

    /// Whether the token has the cluster's signature and has not expired. Its session may have ended.
    pub fn is_genuine(&self, token: &str) -> bool {
        self.state.is_genuine(token)
    }

    /// Whether the gateway has a revocation for the session. `false` does not mean that the session is live.
    pub fn is_signed_out(&self, session: &SessionId) -> bool {
        self.state.ended(session).is_some()
    }

    /// Verifies the token locally, then validates its session at a node and records a sign-out. Returns within two
    /// seconds. If no node replies or too many confirmations are in flight, the verdict is [`Verdict::Undetermined`],
    /// and the caller can fall back to [`Self::check`].
    pub async fn confirm(&self, token: &str, level: pb::Level) -> Verdict {
        let session = match self.state.session(token) {
            Ok(session) => session,
            Err(verdict) => return verdict,
        };
        let undetermined = Verdict::Undetermined { retry_after_ms: RETRY_AFTER_MS };
        let Ok(_permit) = self.confirms.try_acquire() else { return undetermined };
        let request = pb::ValidateRequest { token: token.to_owned(), level: level.into(), ..Default::default() };
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        let Ok(Ok(reply)) = timeout_at(deadline, self.client.validate(request)).await else { return undetermined };
        match reply.verdict {
            // A lagging replica must not override a known revocation.
            Some(NodeVerdict::Valid(_)) if self.is_below_floor(token) => self.check(token),
            Some(NodeVerdict::Valid(_)) => self.state.denied(&session.id).unwrap_or(Verdict::Valid(session)),
            Some(NodeVerdict::SignedOut(received)) => match tombstone(received.tombstone.as_ref(), &session.id) {
                Some(ended) => {
                    if !self.is_signed_out(&session.id) {
                        let lifted = self.state.backlog.lift_seals(Some(reply.shard), self.state.now_ms());
                        let _ = timeout_at(deadline, lifted).await;
                    }
                    self.state.record_sign_out(ended, reply.shard, REVOCATION_TTL_MS);
                    Verdict::SignedOut(ended)
                }
                None => undetermined,
            },
            Some(NodeVerdict::Suspended(received)) => Verdict::Suspended { since_ms: received.since_ms },
            Some(NodeVerdict::Undetermined(hint)) => Verdict::Undetermined { retry_after_ms: hint.retry_after_ms },
            Some(NodeVerdict::Stale(stale)) => {
                TokenError::from_proto(stale.problem()).map_or(undetermined, Verdict::Stale)
            }
            Some(NodeVerdict::Malformed(received)) => {
                TokenError::from_proto(received.problem()).map_or(undetermined, Verdict::Malformed)
            }
            None => undetermined,
        }
    }

    /// Registers the token's device as connected to this gateway. Only [`Self::check`] decides whether to accept the
    /// device: while no node is reachable, registration fails but sessions stay valid.
    ///
    /// `continues` is the [`Connection::number`] that an automatic reconnect resumes. Pass 0 for a connection that the
    /// user requested, which takes over from any existing one. Resuming a connection that was taken over fails with
    /// CONNECTION_REPLACED, and the device must not retry automatically.
    ///
    /// Fails with UNAVAILABLE if no node replies within two seconds. Keep retrying with the same `continues` while the
    /// device is connected: until registration succeeds, this gateway cannot detect a takeover.
    pub async fn connect(&self, token: &str, continues: u64) -> Result<Connection, Error> {
        let unavailable =
            || Error::from(RpcStatus::unavailable("cannot register the connection: no node is reachable; retry later"));
        let session = match self.state.session(token) {
            Ok(session) => session,
            Err(Verdict::Undetermined { .. }) => return Err(unavailable()),
            Err(_) => return Err(Invalid("token").into()),
        };
        let acquired = self.connections.acquire(&self.client, &session, token, continues);
        let connection = timeout(CONFIRM_TIMEOUT, acquired).await.unwrap_or_else(|_| Err(unavailable()))?;
        // The revocation may have arrived before the connection was registered.
        self.connections.end(self.state.ended(&session.id).into_iter().collect());
        Ok(connection)
    }

    /// Reports the freshness and size of the local state.
    pub fn status(&self) -> Status {
        let now_ms = self.state.now_ms();
        let revoked = self.state.revoked();
        let age = |at_ms: i64| u64::try_from(now_ms.saturating_sub(at_ms)).unwrap_or_default();
        Status {
            is_ready: self.state.readiness.is_ready() && self.state.is_fresh(),
            age_ms: self.state.age_ms(),
            shards: revoked.shards().iter().map(|(shard, at_ms)| (*shard, at_ms.map(age))).collect(),
            key_set_version: self.state.keys().set.version,
            revoked: revoked.len(),
            tokens: self.state.tokens(),
            clock_ahead_ms: self.state.clock_ahead_ms(),
        }
    }

    /// Waits until the state file has everything received so far. The gateway writes each change by itself. At a
    /// shutdown, prefer [`Self::stop`], because the next message from a node outdates what this call has saved.
    pub async fn save(&self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let file = file.clone().lock_owned().await;
        self.state.backlog.set_idle();
        state_file::save(file, self.state.clone()).await
    }

    /// Stops following the cluster, also in all clones, and completes the state file. The next process can then accept
    /// tokens even if no node is reachable. Call it after the last check.
    pub async fn stop(self) -> io::Result<()> {
        self.tasks.lock().await.shutdown().await;
        self.state.end_start_wait();
        self.save().await
    }
}

/// Converts a tombstone to a [`SignedOut`]; `None` unless it belongs to session `id`.
fn tombstone(received: Option<&pb::Tombstone>, id: &SessionId) -> Option<SignedOut> {
    let record = received?.session.as_ref().filter(|record| record.session == id.as_bytes())?;
    let reason = received?.reason();
    let log_index = received?.log_index;
    Some(SignedOut { session: *id, seq: record.seq, reason, expired: received?.expired, log_index })
}

async fn run_timers(state: Arc<GatewayState>) {
    sleep(START_WAIT).await;
    state.end_start_wait();
    loop {
        sleep(FLOOR_EXPIRY_INTERVAL).await;
        state.floors.expire(state.now_ms());
    }
}

/// Refreshes the keys periodically, when a heartbeat announces a newer set, and when a token has an unknown key id.
async fn refresh_keys(state: Arc<GatewayState>, connections: Arc<Connections>, client: Client) {
    loop {
        let started = Instant::now();
        let reply = client.signing_keys_with_clock(state.keys().set.version).await;
        let has_reply = reply.is_ok();
        if let Ok((received, wall_ms)) = reply {
            wall_ms.into_iter().for_each(|wall_ms| state.set_clock(wall_ms));
            if !received.keys.is_empty() && !state.keys().is_same_cluster(&received) {
                connections.reset_numbers();
            }
            // The new set may lack a key.
            if state.keys().next(received.clone()).is_some() {
                state.backlog.lift_seals(None, state.now_ms()).await;
            }
            state.apply_keys(received);
            if !state.has_latest_keys() {
                // This node lags behind the one that the feed follows, and may be cut off.
                client.nodes.fail_over(client.nodes.preferred());
            }
        }
        let mut due =
            started + if has_reply && state.has_latest_keys() { KEY_REFRESH_INTERVAL } else { KEY_RETRY_INTERVAL };
        loop {
            tokio::select! {
                biased;
                () = sleep_until(due) => break,
                () = state.key_refresh.notified() => {
                    let interval = if state.has_latest_keys() { KEY_REFRESH_COOLDOWN } else { KEY_RETRY_INTERVAL };
                    due = due.min(started + interval);
                }
            }
        }
    }
}

async fn detect_pauses(pauses: Arc<Pauses>, state: Arc<GatewayState>) {
    loop {
        sleep(pauses::TICK).await;
        pauses.detect(&state);
    }
}

async fn follow_revocations(
    state: Arc<GatewayState>,
    connections: Arc<Connections>,
    client: Client,
    mode: Mode,
    pauses: Option<Arc<Pauses>>,
    mut must_identify: bool,
) {
    let after = state.revoked().positions.clone();
    let mut feed = Feed::follow(&client, after);
    feed.is_uncounted = mode == Mode::ReplayOnly;
    feed.details = Some(FeedDetails::default());
    let mut rules = pauses.map(|pauses| StrictRules::new(pauses, client.nodes.count()));
    let mut replay = RevocationReplay::default();
    loop {
        let mut event = tokio::select! {
            biased;
            event = feed.next_or_failure() => event,
            () = replay.drive() => continue,
            // A heartbeat counts as no newer than the last look at the stream, which would make the first ones too old.
            () = sleep(CATCH_UP_POLL_INTERVAL), if state.readiness.is_starting() => continue,
        };
        // The state file may be another cluster's. This waits for an event, so that the rules see all failures first.
        if must_identify && event.is_some() {
            match client.clone().with_retry_policy(KEY_RETRY_POLICY).cluster().await {
                Ok((cluster, _)) => {
                    state.set_cluster(cluster);
                    must_identify = false;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot get the cluster's id; check the nodes");
                    sleep(KEY_RETRY_INTERVAL).await;
                }
            }
            feed.restart(state.revoked().positions.clone());
            continue;
        }
        if let Some(
            FeedEvent::Ended { shard, .. } | FeedEvent::Snapshot { shard, .. } | FeedEvent::Suspended { shard, .. },
        ) = &event
        {
            state.backlog.lift_seals(Some(*shard), state.now_ms()).await;
        }
        if let Some(details) = &mut feed.details {
            state.raise_floors(std::mem::take(&mut details.floors), std::mem::take(&mut details.key_floors));
            if let Some(secrets) = details.nonce_secrets.take() {
                state.nonce_secrets.store(secrets.into());
                state.backlog.add_header();
            }
        }
        if let Some(rules) = &mut rules {
            event = rules.observe(event, &mut feed, &state);
        }
        let Some(event) = event else { continue };
        replay.observe(&event, &state, &client);
        let ended = connections::revoked_sessions(&event);
        state.apply_event(event, feed.positions(), feed.shards());
        connections.end(ended);
        feed.applied();
    }
}
