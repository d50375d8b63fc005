//! Serves `KIND_BACKUP`: holds this node's replicas for the backups that its peers take, and for per-shard backups.
//!
//! **Invariant:** a session's snapshots are dropped with it, and a step for a session that has ended fails.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kindred_core::id::ShardId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::backup::messages::{Reply, Request, Step};
use crate::backup::reader::ShardReader;
use crate::backup::{CUT_TIMEOUT, DURATION_MAX, RELEASED_BYTES_MAX, SESSION_IDLE_TIMEOUT, SESSIONS_MAX, STALL_TIMEOUT};
use crate::base::codec::Compact as _;
use crate::host::running::RunningReplicas;
use crate::state::State;
use crate::transport::frames::{Failure, PeerError};

const ENDED: &str = "it has dropped its snapshots after a restart, a timeout or too many later backups";

type ById = BTreeMap<u64, Session>;
type SharedReader = Arc<tokio::sync::Mutex<ShardReader>>;

/// The open sessions. A node takes one backup at a time, so its new session replaces its previous one.
#[derive(Clone, Default)]
pub(crate) struct Sessions(Arc<Mutex<ById>>);

struct Session {
    /// The only node that may use the session; `None` once it is shared.
    owner: Option<String>,
    opened_at: Instant,
    used_at: Instant,
    /// Memory left for released accounts.
    budget: Arc<AtomicUsize>,
    readers: BTreeMap<ShardId, SharedReader>,
    /// The shard whose pages the owner is reading.
    paging: Option<ShardId>,
}

impl Session {
    fn expires_at(&self) -> Instant {
        match self.owner {
            Some(_) => (self.used_at + SESSION_IDLE_TIMEOUT).min(self.opened_at + CUT_TIMEOUT + DURATION_MAX),
            None => self.used_at + STALL_TIMEOUT,
        }
    }

    fn is_owned_by(&self, node: &str) -> bool {
        self.owner.as_deref() == Some(node)
    }

    fn reader(&mut self, shard: ShardId, is_paging: bool) -> Option<SharedReader> {
        let reader = self.readers.get(&shard)?.clone();
        // An owner reads the shards one after another, so the previous one's last page has arrived.
        if is_paging
            && self.owner.is_some()
            && let Some(previous) = self.paging.replace(shard).filter(|previous| *previous != shard)
        {
            self.readers.remove(&previous);
        }
        Some(reader)
    }
}

impl Sessions {
    pub(crate) async fn serve(
        &self,
        running: &RunningReplicas,
        shard: ShardId,
        caller: &str,
        payload: Bytes,
    ) -> Result<Bytes, PeerError> {
        let reply = self.run(running, shard, caller, Request::decode(payload)?).await;
        Ok(reply.map_err(|cause| PeerError { failure: Failure::Unavailable, detail: cause.into() })?.encode())
    }

    /// An error is the cause, as a clause about this node.
    pub(super) async fn run(
        &self,
        running: &RunningReplicas,
        shard: ShardId,
        caller: &str,
        Request { session, step }: Request,
    ) -> Result<Reply, String> {
        match step {
            Step::Watch => {
                let replica = running.get(shard).ok_or("it has no replica of the shard")?;
                self.watch(caller, session, replica.state.clone())?;
            }
            Step::KeepAlive => self.with(caller, session, |_| ())?,
            Step::Share => {
                self.with(caller, session, |open| open.owner = None)?;
                self.limit_shared();
            }
            Step::Close => self.0.lock().retain(|id, open| *id != session || !open.is_owned_by(caller)),
            Step::Release => self.0.lock().retain(|id, open| *id != session || open.owner.is_some()),
            Step::Freeze(_) | Step::LaterReleases(_) | Step::Page(_) => {
                let reader = self.with(caller, session, |open| open.reader(shard, matches!(step, Step::Page(_))))?;
                let reader = reader.ok_or("it has no snapshot of the shard")?;
                let reply = reader.lock().await.run(step).await;
                return reply.map_err(|error| error.cause());
            }
        }
        Ok(Reply::Done)
    }

    /// Opens a shared session with snapshots that this node took for itself.
    pub(super) fn share_local(&self, id: u64, readers: BTreeMap<ShardId, ShardReader>) -> Result<(), String> {
        let readers = readers.into_iter().map(|(shard, reader)| (shard, Arc::new(tokio::sync::Mutex::new(reader))));
        self.open(&mut self.0.lock(), id, None)?.readers.extend(readers);
        self.limit_shared();
        Ok(())
    }

    /// Drops the longest unused sessions. Refusing the new one would let those of a killed caller block its retries.
    fn limit_shared(&self) {
        let mut sessions = self.0.lock();
        let shared = sessions.iter().filter(|(_, open)| open.owner.is_none());
        let mut shared: Vec<_> = shared.map(|(id, open)| (open.used_at, *id)).collect();
        shared.sort_unstable();
        for (_, id) in shared.iter().rev().skip(SESSIONS_MAX) {
            sessions.remove(id);
        }
    }

    fn watch(&self, caller: &str, id: u64, state: Arc<State>) -> Result<(), String> {
        let mut sessions = self.0.lock();
        sessions.retain(|other, session| *other == id || !session.is_owned_by(caller));
        let session = self.open(&mut sessions, id, Some(caller))?;
        let shard = state.shard;
        let reader = ShardReader::watch(state, session.budget.clone());
        session.readers.insert(shard, Arc::new(tokio::sync::Mutex::new(reader)));
        Ok(())
    }

    /// Returns the session, which it creates if it is new.
    fn open<'a>(&self, sessions: &'a mut ById, id: u64, owner: Option<&str>) -> Result<&'a mut Session, String> {
        let others = sessions.iter().filter(|(other, open)| **other != id && open.owner.is_some()).count();
        if owner.is_some() && others >= SESSIONS_MAX {
            return Err(format!("it already serves {SESSIONS_MAX} other backups"));
        }
        let session = sessions.entry(id).or_insert_with(|| {
            tokio::spawn(expire(Arc::downgrade(&self.0), id));
            let now = Instant::now();
            let budget = Arc::new(AtomicUsize::new(RELEASED_BYTES_MAX));
            let owner = owner.map(str::to_owned);
            Session { owner, opened_at: now, used_at: now, budget, readers: BTreeMap::new(), paging: None }
        });
        if session.owner.as_deref() == owner { Ok(session) } else { Err(ENDED.into()) }
    }

    fn with<T>(&self, caller: &str, id: u64, f: impl FnOnce(&mut Session) -> T) -> Result<T, String> {
        let mut sessions = self.0.lock();
        let session = sessions.get_mut(&id).filter(|open| open.owner.is_none() || open.is_owned_by(caller));
        let session = session.ok_or(ENDED)?;
        session.used_at = Instant::now();
        Ok(f(session))
    }
}

/// Ends a session whose caller has died, or has taken too long.
async fn expire(sessions: Weak<Mutex<ById>>, id: u64) {
    let next_check = || {
        let sessions = sessions.upgrade()?;
        let mut sessions = sessions.lock();
        let expires_at = sessions.get(&id)?.expires_at();
        if expires_at > Instant::now() {
            return Some(expires_at);
        }
        let peer = sessions.remove(&id)?.owner;
        tracing::warn!(peer = peer.as_deref(), "dropped the snapshots of a backup that its caller did not finish");
        None
    };
    while let Some(at) = next_check() {
        sleep_until(at).await;
    }
}
