//! Serves `KIND_BACKUP`: holds this node's replicas for the backups that its peers take.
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
use crate::backup::{CUT_TIMEOUT, DURATION_MAX, RELEASED_BYTES_MAX, SESSION_IDLE_TIMEOUT, SESSIONS_MAX};
use crate::base::codec::Compact as _;
use crate::host::running::RunningReplicas;
use crate::state::State;
use crate::transport::frames::{Failure, PeerError};

type ByCaller = Mutex<BTreeMap<String, Session>>;
type SharedReader = Arc<tokio::sync::Mutex<ShardReader>>;

/// The open sessions. A node takes one backup at a time, so its new session replaces its previous one.
#[derive(Default)]
pub(crate) struct Sessions(Arc<ByCaller>);

struct Session {
    id: u64,
    opened_at: Instant,
    used_at: Instant,
    /// Memory left for released accounts.
    budget: Arc<AtomicUsize>,
    readers: BTreeMap<ShardId, SharedReader>,
    /// The shard whose pages are being read.
    paging: Option<ShardId>,
}

impl Session {
    fn expires_at(&self) -> Instant {
        (self.used_at + SESSION_IDLE_TIMEOUT).min(self.opened_at + CUT_TIMEOUT + DURATION_MAX)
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
        let Request { session, step } = Request::decode(payload)?;
        match step {
            Step::Watch => {
                let replica = running.get(shard).ok_or_else(|| refusal("it has no replica of the shard"))?;
                self.watch(caller, session, replica.state.clone())?;
            }
            Step::KeepAlive => self.with(caller, session, |_| Some(()))?,
            Step::Close => self.0.lock().retain(|name, open| name != caller || open.id != session),
            Step::Freeze(_) | Step::LaterReleases(_) | Step::Page(_) => {
                let reader = self.reader(caller, session, shard, matches!(step, Step::Page(_)))?;
                let reply = reader.lock().await.run(step).await;
                return Ok(reply.map_err(|error| refusal(&error.cause()))?.encode());
            }
        }
        Ok(Reply::Done.encode())
    }

    fn watch(&self, caller: &str, id: u64, state: Arc<State>) -> Result<(), PeerError> {
        let mut sessions = self.0.lock();
        if sessions.get(caller).is_some_and(|session| session.id != id) {
            sessions.remove(caller);
        }
        if !sessions.contains_key(caller) && sessions.len() >= SESSIONS_MAX {
            return Err(refusal(&format!("it already serves {SESSIONS_MAX} other backups")));
        }
        let session = sessions.entry(caller.to_owned()).or_insert_with(|| {
            tokio::spawn(expire(Arc::downgrade(&self.0), caller.to_owned(), id));
            let (now, budget) = (Instant::now(), Arc::new(AtomicUsize::new(RELEASED_BYTES_MAX)));
            Session { id, opened_at: now, used_at: now, budget, readers: BTreeMap::new(), paging: None }
        });
        let (shard, reader) = (state.shard, ShardReader::watch(state, session.budget.clone()));
        session.readers.insert(shard, Arc::new(tokio::sync::Mutex::new(reader)));
        Ok(())
    }

    fn reader(&self, caller: &str, id: u64, shard: ShardId, is_paging: bool) -> Result<SharedReader, PeerError> {
        self.with(caller, id, |session| {
            let reader = session.readers.get(&shard)?.clone();
            // Shards are read one after another, so the previous one's last page has arrived.
            if is_paging && let Some(previous) = session.paging.replace(shard).filter(|previous| *previous != shard) {
                session.readers.remove(&previous);
            }
            Some(reader)
        })
    }

    fn with<T>(&self, caller: &str, id: u64, f: impl FnOnce(&mut Session) -> Option<T>) -> Result<T, PeerError> {
        let ended = || refusal("it has dropped its snapshots after a restart or a timeout");
        let mut sessions = self.0.lock();
        let session = sessions.get_mut(caller).filter(|session| session.id == id).ok_or_else(ended)?;
        session.used_at = Instant::now();
        f(session).ok_or_else(ended)
    }
}

/// Ends a session whose caller has died, or has taken too long.
async fn expire(sessions: Weak<ByCaller>, caller: String, id: u64) {
    let next_check = || {
        let sessions = sessions.upgrade()?;
        let mut sessions = sessions.lock();
        let expires_at = sessions.get(&caller).filter(|session| session.id == id)?.expires_at();
        if expires_at > Instant::now() {
            return Some(expires_at);
        }
        sessions.remove(&caller);
        tracing::warn!(peer = caller.as_str(), "dropped the snapshots of a backup that a peer did not finish");
        None
    };
    while let Some(at) = next_check() {
        sleep_until(at).await;
    }
}

fn refusal(cause: &str) -> PeerError {
    PeerError { failure: Failure::Unavailable, detail: Bytes::copy_from_slice(cause.as_bytes()) }
}
