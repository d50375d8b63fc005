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
mod fetch;
#[cfg(test)]
mod fuzz;
mod keys;
mod knowledge;
mod marks;
mod reminders;
mod revoked;
mod stored;
mod tag;
#[cfg(test)]
mod tests;
mod tokens;
mod verdict;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::env::Env;
use kindred_core::id::{DeviceKey, SessionId};
use kindred_core::limits::{FAILSTATIC_MS_MAX, REVOCATION_TTL_MS};
use kindred_wire::convert::Invalid;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict as Told;
use kindred_wire::token::Problem;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status as Failed;

use self::connections::Connections;
use self::knowledge::Knowledge;
use self::reminders::Reminders;
use crate::revocations::Feed;
use crate::{Client, Error, Patience};

pub use connections::{Connection, Lost};
pub use verdict::{Session, SignedOut, Verdict};

/// Key refresh interval. Keys are published at least an hour before use, and heartbeats announce changes.
const KEYS_EVERY: Duration = Duration::from_secs(5 * 60);
/// Minimum interval between refreshes triggered by unknown key ids, which bounds the load that forged tokens cause.
pub(crate) const KEYS_COOL_DOWN: Duration = Duration::from_secs(30);
/// Retry interval if no node replied or none had the latest keys.
const KEYS_AGAIN: Duration = Duration::from_secs(1);
const KEYS_PATIENCE: Patience = Patience {
    attempts: 4,
    attempt: Duration::from_secs(5),
    pause: Duration::from_millis(50),
    pause_max: Duration::from_secs(1),
};
/// Interval between writes of the state file.
const SAVE_EVERY: Duration = Duration::from_secs(60);
/// Maximum concurrent [`Gateway::confirm`] calls.
const CONFIRMS_MAX: usize = 256;
/// Deadline for [`Gateway::confirm`] and [`Gateway::connect`], including retries.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);
/// The retry hint in [`Verdict::Undetermined`].
pub(crate) const RETRY_AFTER_MS: u64 = 1_000;

/// Configuration of a [`Gateway`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The name recorded with this gateway's device connections: 1 to 64 bytes and unique among gateways. Defaults to a
    /// random name.
    pub name: Option<String>,
    /// The file in which keys and revocations are persisted, so that the gateway can start while no node is reachable.
    /// Use one file per cluster. `None` disables persistence.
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

/// Checks tokens locally. Background tasks keep its keys and revocations current until the last clone is dropped.
#[derive(Clone)]
pub struct Gateway {
    knowledge: Arc<Knowledge>,
    client: Client,
    options: Arc<Options>,
    confirms: Arc<Semaphore>,
    connections: Arc<Connections>,
    _tasks: Arc<JoinSet<()>>,
}

/// The freshness and size of a gateway's local state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The gateway has keys and sufficiently recent revocations. If false, valid tokens get [`Verdict::Undetermined`].
    pub is_ready: bool,
    /// How long ago the revocation set was last known to be complete; `None` if it never was.
    pub age_ms: Option<u64>,
    /// The same age per shard.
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
    /// file is logged and ignored.
    pub fn start(client: &Client, env: &Env, options: Options) -> io::Result<Self> {
        let failstatic_ms = u64::try_from(options.failstatic.min(FAILSTATIC_MAX).as_millis()).unwrap_or(u64::MAX);
        let knowledge = Arc::new(Knowledge::new(env.clone(), failstatic_ms, options.tokens_max));
        if let Some(path) = &options.file {
            match stored::read(&knowledge, path) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    tracing::warn!(%error, path = %path.display(), "ignoring corrupt gateway state file; starting with empty state");
                }
                read => read?,
            }
        }
        let options = Arc::new(options);
        let connections = Arc::new(Connections::new(options.name.clone(), env));
        let mut tasks = JoinSet::new();
        tasks.spawn(connections::follow(connections.clone(), client.clone()));
        tasks.spawn(follow_keys(knowledge.clone(), client.clone().with_patience(KEYS_PATIENCE)));
        tasks.spawn(follow_revocations(knowledge.clone(), connections.clone(), client.clone()));
        tasks.spawn(keep_saved(knowledge.clone(), options.clone()));
        let (client, confirms) = (client.clone(), Arc::new(Semaphore::new(CONFIRMS_MAX)));
        Ok(Self { knowledge, client, options, confirms, connections, _tasks: Arc::new(tasks) })
    }

    /// Waits until the gateway has keys and revocations, from a node or from the state file.
    pub async fn ready(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.knowledge.is_ready().wait_for(|is_ready| *is_ready).await;
    }

    /// Checks a token locally. Gateways are not notified of account locks, so this returns [`Verdict::Suspended`] only
    /// for a session that was unlinked while its home region was unreachable.
    pub fn check(&self, token: &str) -> Verdict {
        self.knowledge.check(token, None)
    }

    /// Like [`Self::check`], and also requires the token to be bound to `holder`, a key the device has proved it holds.
    pub fn check_held(&self, token: &str, holder: &DeviceKey) -> Verdict {
        self.knowledge.check(token, Some(holder))
    }

    /// Verifies the token locally, then validates its session at a node and records a sign-out. Returns within two
    /// seconds. If no node replies or too many confirmations are in flight, the verdict is [`Verdict::Undetermined`],
    /// and the caller can fall back to [`Self::check`].
    pub async fn confirm(&self, token: &str, level: pb::Level) -> Verdict {
        let session = match self.knowledge.session(token) {
            Ok(session) => session,
            Err(verdict) => return verdict,
        };
        let doubt = Verdict::Undetermined { retry_after_ms: RETRY_AFTER_MS };
        let Ok(_permit) = self.confirms.try_acquire() else { return doubt };
        let question = pb::ValidateRequest { token: token.to_owned(), level: level.into(), ..Default::default() };
        let Ok(Ok(reply)) = timeout(CONFIRM_WITHIN, self.client.validate(question)).await else { return doubt };
        match reply.verdict {
            // A lagging replica must not override a known revocation.
            Some(Told::Valid(_)) => self.knowledge.denied(&session.id).unwrap_or(Verdict::Valid(session)),
            Some(Told::SignedOut(told)) => match tombstone(told.tombstone.as_ref(), &session.id) {
                Some(ended) => {
                    self.knowledge.take_ended(ended, reply.shard, REVOCATION_TTL_MS);
                    Verdict::SignedOut(ended)
                }
                None => doubt,
            },
            Some(Told::Suspended(told)) => Verdict::Suspended { since_ms: told.since_ms },
            Some(Told::Undetermined(told)) => Verdict::Undetermined { retry_after_ms: told.retry_after_ms },
            Some(Told::Stale(told)) => Problem::read(told.problem()).map_or(doubt, Verdict::Stale),
            Some(Told::Malformed(told)) => Problem::read(told.problem()).map_or(doubt, Verdict::Malformed),
            None => doubt,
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
        let nobody = || Error::from(Failed::unavailable("cannot register the connection: no node is reachable; retry later"));
        let session = match self.knowledge.session(token) {
            Ok(session) => session,
            Err(Verdict::Undetermined { .. }) => return Err(nobody()),
            Err(_) => return Err(Invalid("token").into()),
        };
        let acquired = self.connections.acquire(&self.client, &session, token, continues);
        let connection = timeout(CONFIRM_WITHIN, acquired).await.unwrap_or_else(|_| Err(nobody()))?;
        // The revocation may have arrived before the connection was registered.
        self.connections.end(self.knowledge.ended(&session.id).into_iter().collect());
        Ok(connection)
    }

    /// Reports the freshness and size of the local state.
    pub fn status(&self) -> Status {
        let now_ms = self.knowledge.now_ms();
        let revoked = self.knowledge.revoked();
        let age = |at_ms: i64| u64::try_from(now_ms.saturating_sub(at_ms)).unwrap_or_default();
        Status {
            is_ready: *self.knowledge.is_ready().borrow() && self.knowledge.is_fresh(),
            age_ms: self.knowledge.age_ms(),
            shards: revoked.shards().iter().map(|(shard, at_ms)| (*shard, at_ms.map(age))).collect(),
            key_set_version: self.knowledge.keys().set.version,
            revoked: revoked.len(),
            tokens: self.knowledge.tokens(),
            clock_ahead_ms: self.knowledge.clock_ahead_ms(),
        }
    }

    /// Writes the state file now. The gateway also does this once a minute.
    pub async fn save(&self) -> io::Result<()> {
        save(&self.knowledge, &self.options).await
    }
}

/// Converts the tombstone if it belongs to session `id`.
fn tombstone(told: Option<&pb::Tombstone>, id: &SessionId) -> Option<SignedOut> {
    let record = told?.session.as_ref().filter(|record| record.session == id.as_bytes())?;
    let (reason, log_index) = (told?.reason(), told?.log_index);
    Some(SignedOut { session: *id, seq: record.seq, reason, log_index })
}

async fn save(knowledge: &Arc<Knowledge>, options: &Arc<Options>) -> io::Result<()> {
    if options.file.is_none() || !*knowledge.is_ready().borrow() {
        return Ok(());
    }
    let _saving = knowledge.saving.lock().await;
    let (knowledge, options) = (knowledge.clone(), options.clone());
    let written = tokio::task::spawn_blocking(move || match &options.file {
        Some(path) => stored::write(&knowledge, path),
        None => Ok(()),
    });
    written.await.map_err(io::Error::other)?
}

async fn keep_saved(knowledge: Arc<Knowledge>, options: Arc<Options>) {
    loop {
        sleep(SAVE_EVERY).await;
        if let Err(error) = save(&knowledge, &options).await {
            tracing::warn!(%error, "cannot write the gateway state file; keeping the previous one");
        }
    }
}

/// Refreshes the keys periodically, when a heartbeat announces a newer set, and when a token has an unknown key id.
async fn follow_keys(knowledge: Arc<Knowledge>, client: Client) {
    loop {
        let begun = Instant::now();
        let answer = client.signing_keys_dated(knowledge.keys().set.version).await;
        let is_answered = answer.is_ok();
        if let Ok((told, wall_ms)) = answer {
            wall_ms.into_iter().for_each(|wall_ms| knowledge.set_clock(wall_ms));
            knowledge.take_keys(told);
        }
        let mut due = begun + if is_answered && knowledge.has_latest_keys() { KEYS_EVERY } else { KEYS_AGAIN };
        loop {
            tokio::select! {
                biased;
                () = sleep_until(due) => break,
                () = knowledge.wanted.notified() => {
                    let soon = if knowledge.has_latest_keys() { KEYS_COOL_DOWN } else { KEYS_AGAIN };
                    due = due.min(begun + soon);
                }
            }
        }
    }
}

async fn follow_revocations(knowledge: Arc<Knowledge>, connections: Arc<Connections>, client: Client) {
    let after = knowledge.revoked().positions.clone();
    let (mut feed, mut reminders) = (Feed::follow(&client, after), Reminders::default());
    loop {
        let news = tokio::select! {
            biased;
            news = feed.next() => news,
            () = reminders.send() => continue,
        };
        reminders.hear(&news, &knowledge, &client);
        let ended = connections::ended(&news);
        knowledge.take_news(news, feed.positions(), feed.shards());
        connections.end(ended);
        feed.applied();
    }
}
