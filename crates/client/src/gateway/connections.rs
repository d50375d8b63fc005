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
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use futures::StreamExt as _;
use futures::stream;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, RequestId, SessionId, hex};
use kindred_core::limits::SESSIONS_ASKED_MAX;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use super::verdict::{Session, SignedOut};
use crate::revocations::{Ended, News};
use crate::{Client, Error};

/// Interval between polls for takeovers.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Maximum concurrent lookups of the gateway that took a connection over.
const ASKED_AT_ONCE: usize = 16;
/// Maximum concurrent registrations. After an outage all devices reconnect at once, and the excess waits.
const TOLD_AT_ONCE: usize = 256;

/// Why a device connection must close.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lost {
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
    /// Distinguishes local connections that have the same number.
    ticket: u64,
    lost: watch::Receiver<Option<Lost>>,
    of: Arc<Connections>,
}

impl Connection {
    /// The number to pass as `continues` when the device reconnects automatically.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Waits until the connection is taken over or its session ends.
    pub async fn lost(&mut self) -> Lost {
        let lost = self.lost.wait_for(Option::is_some).await.ok().and_then(|lost| lost.clone());
        match lost {
            Some(why) => why,
            // The sender is gone, so no close reason can arrive.
            None => std::future::pending().await,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut held = self.of.held();
        if held.get(&self.session).is_some_and(|held| held.ticket == self.ticket) {
            held.remove(&self.session);
        }
    }
}

/// All connections of one gateway.
pub(crate) struct Connections {
    name: String,
    env: Env,
    tickets: AtomicU64,
    telling: Semaphore,
    held: Mutex<BTreeMap<SessionId, Held>>,
}

struct Held {
    account: AccountId,
    number: u64,
    ticket: u64,
    lost: watch::Sender<Option<Lost>>,
}

/// A copy of one open connection, for polling without the lock.
struct Looked {
    account: AccountId,
    session: SessionId,
    number: u64,
}

impl Connections {
    pub(crate) fn new(name: Option<String>, env: &Env) -> Self {
        let name = name.unwrap_or_else(|| format!("gateway-{}", hex(&env.random::<8>())));
        let (tickets, telling) = (AtomicU64::new(0), Semaphore::new(TOLD_AT_ONCE));
        Self { name, env: env.clone(), tickets, telling, held: Mutex::default() }
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<SessionId, Held>> {
        self.held.lock()
    }

    /// Registers the connection with the cluster and starts tracking it.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        client: &Client,
        session: &Session,
        token: &str,
        continues: u64,
    ) -> Result<Connection, Error> {
        // The semaphore is never closed.
        let _turn = self.telling.acquire().await.ok();
        let (request, ticket) = (RequestId(self.env.random()), self.tickets.fetch_add(1, Ordering::Relaxed));
        let number = client.acquire_connection(token, &self.name, continues, request).await?.number;
        Ok(self.hold(session, number, ticket))
    }

    /// Tracks a connection and closes the older one if the session already has one here.
    pub(super) fn hold(self: &Arc<Self>, session: &Session, number: u64, ticket: u64) -> Connection {
        let (account, (told, lost)) = (session.account.clone(), watch::channel(None));
        let by_another = Lost::Replaced { gateway: self.name.clone(), since_wall_ms: self.env.clock.wall_ms() };
        let mut held = self.held();
        // Replies may arrive out of connection-number order.
        if held.get(&session.id).is_some_and(|other| (other.number, other.ticket) > (number, ticket)) {
            replaced(&told, by_another);
        } else if let Some(before) = held.insert(session.id, Held { account, number, ticket, lost: told }) {
            replaced(&before.lost, by_another);
        }
        drop(held);
        Connection { session: session.id, number, ticket, lost, of: self.clone() }
    }

    /// Closes the connections of these sessions, if they have any.
    pub(crate) fn end(&self, ended: Vec<SignedOut>) {
        for ended in ended {
            if let Some(held) = self.held().get(&ended.session) {
                held.lost.send_replace(Some(Lost::SignedOut(ended)));
            }
        }
    }

    fn looked(&self) -> Vec<Looked> {
        let one = |(session, held): (&SessionId, &Held)| Looked {
            account: held.account.clone(),
            session: *session,
            number: held.number,
        };
        self.held().iter().filter(|(_, held)| held.lost.borrow().is_none()).map(one).collect()
    }

    /// Polls any replica for higher connection numbers. If the replica lags, a later poll sees the takeover.
    async fn look(&self, client: &Client, some: &[Looked]) {
        let question = |one: &Looked| pb::Question {
            account: raw(one.account.as_bytes()),
            session: raw(one.session.as_bytes()),
            ..pb::Question::default()
        };
        let message = pb::ValidateStreamRequest {
            level: pb::Level::Local.into(),
            questions: some.iter().map(question).collect(),
            ..pb::ValidateStreamRequest::default()
        };
        let Ok(answer) = client.validate_many(message).await else { return };
        let numbers = answer.replies.into_iter().map(|reply| match reply.verdict {
            Some(Verdict::Valid(valid)) => valid.connection,
            _ => 0,
        });
        let lost = some.iter().zip(numbers).filter(|(one, number)| *number > one.number).map(|(one, _)| one);
        stream::iter(lost).for_each_concurrent(ASKED_AT_ONCE, |one| self.lose(client, one)).await;
    }

    /// Looks up the gateway that took over, and closes the local connection.
    async fn lose(&self, client: &Client, one: &Looked) {
        let question = pb::ValidateRequest {
            account: raw(one.account.as_bytes()),
            session: raw(one.session.as_bytes()),
            ..pb::ValidateRequest::default()
        };
        let Ok(pb::ValidateReply { verdict: Some(Verdict::Valid(valid)), .. }) = client.validate(question).await else {
            return;
        };
        let Some(by) = valid.session.and_then(|session| session.connection) else { return };
        if let Some(held) = self.held().get(&one.session).filter(|held| held.number < by.number) {
            replaced(&held.lost, Lost::Replaced { gateway: by.gateway, since_wall_ms: by.since_wall_ms });
        }
    }
}

/// Does not overwrite an earlier close reason, such as a sign-out.
fn replaced(lost: &watch::Sender<Option<Lost>>, by: Lost) {
    lost.send_if_modified(|told| {
        let is_news = told.is_none();
        if is_news {
            *told = Some(by);
        }
        is_news
    });
}

/// All sessions that the event revokes. Not filtered by current connections, because a device may connect while the
/// event is being applied.
pub(crate) fn ended(news: &News) -> Vec<SignedOut> {
    let (News::Ended { sessions, .. } | News::Snapshot { sessions, .. }) = news else { return Vec::new() };
    let signed_out = |ended: &Ended| SignedOut {
        session: ended.session,
        seq: ended.seq,
        reason: ended.reason,
        log_index: ended.log_index,
    };
    sessions.iter().map(signed_out).collect()
}

/// Polls all connections for takeovers until the gateway is dropped.
pub(crate) async fn follow(connections: Arc<Connections>, client: Client) {
    loop {
        sleep(LOOK_EVERY).await;
        for some in connections.looked().chunks(SESSIONS_ASKED_MAX) {
            connections.look(&client, some).await;
        }
    }
}
