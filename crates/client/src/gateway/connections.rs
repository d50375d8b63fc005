//! Tracks device connections. A device is connected to one gateway at a time, and its session record names that
//! gateway.
//!
//! ```text
//!   connect(token) ─► AcquireConnection ─► number 3               another gateway acquires number 4
//!   every 10 s ─► ValidateStream for all connections ─► number 4 ─► Connection::closed
//!   Revocations/Watch ─► the session has ended ───────────────────────┘
//! ```
//!
//! **Invariant:** a takeover does not affect the session (I21).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, RequestId, SessionId, hex};
use kindred_core::limits::SESSIONS_PER_QUERY_MAX;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use super::verdict::{Session, SignedOut};
use crate::revocations::{EndedSession, FeedEvent};
use crate::{Client, Error};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum concurrent lookups of the gateway that took a connection over.
const CONCURRENT_LOOKUPS: usize = 16;
/// Maximum concurrent registrations. After an outage all devices reconnect at once, and the excess waits.
const CONCURRENT_REGISTRATIONS: usize = 256;

/// Why a device connection must close.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// Another connection took over. The device keeps its credentials and reconnects only at the user's request.
    Replaced {
        /// The gateway that has the new connection, which may be this one.
        gateway: String,
        /// When the takeover happened, in ms since the Unix epoch.
        since_wall_ms: u64,
    },
    /// The session has ended: a committed tombstone names it.
    SignedOut(SignedOut),
}

/// A device's connection to this gateway. The gateway tracks it until it is dropped.
pub struct Connection {
    session: SessionId,
    number: u64,
    /// A process-local id that distinguishes connections with the same `number`.
    local_id: u64,
    closed: watch::Receiver<Option<CloseReason>>,
    connections: Arc<Connections>,
}

impl Connection {
    /// The connection's number. Pass it to [`super::Gateway::connect`] when the device reconnects automatically.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Waits until the connection is taken over or its session ends.
    pub async fn closed(&mut self) -> CloseReason {
        let closed = self.closed.wait_for(Option::is_some).await.ok().and_then(|closed| closed.clone());
        match closed {
            Some(reason) => reason,
            // The sender is gone, so no close reason can arrive.
            None => std::future::pending().await,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut entries = self.connections.entries();
        if entries.get(&self.session).is_some_and(|entry| entry.local_id == self.local_id) {
            entries.remove(&self.session);
        }
    }
}

pub(crate) struct Connections {
    name: String,
    env: Env,
    next_local_id: AtomicU64,
    registrations: Semaphore,
    entries: Mutex<BTreeMap<SessionId, Entry>>,
}

struct Entry {
    account: AccountId,
    number: u64,
    local_id: u64,
    closed: watch::Sender<Option<CloseReason>>,
}

/// A copy of one open connection, for polling without the lock.
struct OpenConnection {
    account: AccountId,
    session: SessionId,
    number: u64,
}

impl Connections {
    pub(crate) fn new(name: Option<String>, env: &Env) -> Self {
        let name = name.unwrap_or_else(|| format!("gateway-{}", hex(&env.random::<8>())));
        let next_local_id = AtomicU64::new(0);
        let registrations = Semaphore::new(CONCURRENT_REGISTRATIONS);
        Self { name, env: env.clone(), next_local_id, registrations, entries: Mutex::default() }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<SessionId, Entry>> {
        self.entries.lock()
    }

    pub(crate) async fn acquire(
        self: &Arc<Self>,
        client: &Client,
        session: &Session,
        token: &str,
        continues: u64,
    ) -> Result<Connection, Error> {
        // The semaphore is never closed.
        let _permit = self.registrations.acquire().await.ok();
        let request = RequestId(self.env.random());
        let local_id = self.next_local_id.fetch_add(1, Ordering::Relaxed);
        let number = client.acquire_connection(token, &self.name, continues, request).await?.number;
        Ok(self.track(session, number, local_id))
    }

    /// Tracks a connection and closes the older one if the session already has one here.
    pub(super) fn track(self: &Arc<Self>, session: &Session, number: u64, local_id: u64) -> Connection {
        let account = session.account.clone();
        let (sender, closed) = watch::channel(None);
        let takeover = CloseReason::Replaced { gateway: self.name.clone(), since_wall_ms: self.env.clock.wall_ms() };
        let mut entries = self.entries();
        // Replies may arrive out of connection-number order.
        if entries.get(&session.id).is_some_and(|other| (other.number, other.local_id) > (number, local_id)) {
            mark_replaced(&sender, takeover);
        } else if let Some(before) = entries.insert(session.id, Entry { account, number, local_id, closed: sender }) {
            mark_replaced(&before.closed, takeover);
        }
        drop(entries);
        Connection { session: session.id, number, local_id, closed, connections: self.clone() }
    }

    pub(crate) fn end(&self, ended: Vec<SignedOut>) {
        for ended in ended {
            if let Some(entry) = self.entries().get(&ended.session) {
                entry.closed.send_replace(Some(CloseReason::SignedOut(ended)));
            }
        }
    }

    /// Call before accepting another cluster's tokens. That cluster numbers connections from 1 again, and any
    /// connection registered there must take over from one that is open now.
    pub(crate) fn reset_numbers(&self) {
        self.entries().values_mut().for_each(|entry| entry.number = 0);
    }

    fn open_connections(&self) -> Vec<OpenConnection> {
        let connection = |(session, entry): (&SessionId, &Entry)| OpenConnection {
            account: entry.account.clone(),
            session: *session,
            number: entry.number,
        };
        self.entries().iter().filter(|(_, entry)| entry.closed.borrow().is_none()).map(connection).collect()
    }

    /// Closes the connections in `batch` that were taken over. If the replica lags, a later poll sees the takeover.
    async fn poll(&self, client: &Client, batch: &[OpenConnection]) {
        let question = |connection: &OpenConnection| pb::Question {
            account: raw(connection.account.as_bytes()),
            session: raw(connection.session.as_bytes()),
            ..Default::default()
        };
        let message = pb::ValidateStreamRequest {
            level: pb::Level::Local.into(),
            questions: batch.iter().map(question).collect(),
            ..Default::default()
        };
        let Ok(answer) = client.validate_many(message).await else { return };
        let numbers = answer.replies.into_iter().map(|reply| match reply.verdict {
            Some(Verdict::Valid(valid)) => valid.connection,
            _ => 0,
        });
        let closed = batch
            .iter()
            .zip(numbers)
            .filter(|(connection, number)| *number > connection.number)
            .map(|(connection, _)| connection);
        stream::iter(closed)
            .for_each_concurrent(CONCURRENT_LOOKUPS, |connection| self.close_replaced(client, connection))
            .await;
    }

    /// Looks up the gateway that took over, and closes the local connection.
    async fn close_replaced(&self, client: &Client, connection: &OpenConnection) {
        let question = pb::ValidateRequest {
            account: raw(connection.account.as_bytes()),
            session: raw(connection.session.as_bytes()),
            ..Default::default()
        };
        let Ok(pb::ValidateReply { verdict: Some(Verdict::Valid(valid)), .. }) = client.validate(question).await else {
            return;
        };
        let Some(by) = valid.session.and_then(|session| session.connection) else { return };
        if let Some(entry) = self.entries().get(&connection.session).filter(|entry| entry.number < by.number) {
            let takeover = CloseReason::Replaced { gateway: by.gateway, since_wall_ms: by.since_wall_ms };
            mark_replaced(&entry.closed, takeover);
        }
    }
}

/// Closes a connection with reason `by`, unless it already has a close reason, such as a sign-out.
fn mark_replaced(closed: &watch::Sender<Option<CloseReason>>, by: CloseReason) {
    closed.send_if_modified(|reason| {
        let is_first = reason.is_none();
        reason.get_or_insert(by);
        is_first
    });
}

/// All sessions that the event revokes. Not filtered by current connections, because a device may connect while the
/// event is being applied.
pub(crate) fn revoked_sessions(event: &FeedEvent) -> Vec<SignedOut> {
    let (FeedEvent::Ended { sessions, .. } | FeedEvent::Snapshot { sessions, .. }) = event else { return Vec::new() };
    sessions.iter().map(EndedSession::signed_out).collect()
}

/// Polls all connections for takeovers until the gateway is dropped.
pub(crate) async fn poll_takeovers(connections: Arc<Connections>, client: Client) {
    loop {
        sleep(POLL_INTERVAL).await;
        for batch in connections.open_connections().chunks(SESSIONS_PER_QUERY_MAX) {
            connections.poll(&client, batch).await;
        }
    }
}
