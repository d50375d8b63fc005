//! Chooses the replica from which a backup reads a shard, and runs the steps there: locally, or in a session on a peer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use futures::future::try_join_all;
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::backup::cut::CutError;
use crate::backup::messages::{CatchUp, Page, Reply, Request, Step, Summary};
use crate::backup::reader::ShardReader;
use crate::backup::{RELEASED_BYTES_MAX, SESSION_IDLE_TIMEOUT};
use crate::base::codec::Compact as _;
use crate::host::placement::Placement;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::identity::random_id;
use crate::routing::routes::Routes;
use crate::transport::client::{CallError, PeerConnection};
use crate::transport::frames::{Frame, Kind};

/// The wait for a lagging replica while another could be read. It may be leaving the shard, and never catch up.
const CATCH_UP_WITH_ALTERNATIVE: Duration = Duration::from_secs(2);
/// Time for a peer's response, besides the wait that the step allows.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const _: () = assert!(3 * KEEP_ALIVE_INTERVAL.as_secs() < SESSION_IDLE_TIMEOUT.as_secs());

/// The nodes at which an earlier attempt failed; `None` is this node. They are read only if no other has the shard.
pub(super) type FailedNodes = BTreeSet<Option<String>>;

/// Which of a shard's replicas a backup reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Preference {
    /// The local one, or else the nearest, because all records pass through this node.
    Nearest,
    /// The one on the node that supplies the fewest other shards.
    LeastBusy,
}

/// The replica from which one shard is read.
pub(super) struct Source {
    pub(super) shard: ShardId,
    pub(super) location: Location,
    has_alternative: bool,
}

pub(super) enum Location {
    Local(Box<ShardReader>),
    Remote(Arc<RemoteSession>),
}

/// Finds the replicas of a shard, here and on other nodes.
pub(crate) struct SourceFinder {
    pub(crate) env: Env,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) routes: Arc<Routes>,
}

impl SourceFinder {
    /// Starts to collect released accounts at one replica of each shard.
    pub(super) async fn watch_all(
        &self,
        shards: impl Iterator<Item = ShardId>,
        preference: Preference,
        failed: &FailedNodes,
    ) -> Result<Vec<Source>, CutError> {
        let budget = Arc::new(AtomicUsize::new(RELEASED_BYTES_MAX));
        let mut sources = Vec::new();
        let mut sessions = BTreeMap::new();
        let name = |node: &Option<Arc<PeerConnection>>| node.as_ref().map(|it| it.name().to_owned());
        let has_failed = |node: &Option<Arc<PeerConnection>>| failed.contains(&name(node));
        let mut supplied = BTreeMap::<Option<String>, usize>::new();
        for shard in shards {
            let mut nodes = self.candidates(shard, preference);
            nodes.sort_by_key(|node| (has_failed(node), supplied.get(&name(node)).copied()));
            let best = nodes.first().ok_or(CutError::Unreachable(shard))?;
            if preference == Preference::LeastBusy {
                *supplied.entry(name(best)).or_default() += 1;
            }
            let location = match best {
                None => {
                    let state = self.running.get(shard).ok_or(CutError::Lagging(shard))?.state.clone();
                    Location::Local(Box::new(ShardReader::watch(state, budget.clone())))
                }
                Some(peer) => {
                    let open = || RemoteSession::open(peer.clone(), random_id(&self.env));
                    Location::Remote(sessions.entry(peer.name().to_owned()).or_insert_with(open).clone())
                }
            };
            sources.push(Source {
                shard,
                location,
                has_alternative: nodes.get(1).is_some_and(|node| !has_failed(node)),
            });
        }
        let watches = sources.iter().filter_map(|source| match &source.location {
            Location::Local(_) => None,
            Location::Remote(session) => Some(session.run(source.shard, Step::Watch)),
        });
        try_join_all(watches.collect::<Vec<_>>()).await?;
        Ok(sources)
    }

    /// The nodes that have the shard, best first; `None` is this node.
    fn candidates(&self, shard: ShardId, preference: Preference) -> Vec<Option<Arc<PeerConnection>>> {
        // Every node then has every shard, and a peer may be too old for the frames.
        if preference == Preference::Nearest && !self.registry.latest().is_partial() {
            return vec![None];
        }
        let mut nodes: Vec<_> = self.routes.route(shard).readers.iter().cloned().map(Some).collect();
        if self.placement.serving_replica(shard).is_some() {
            nodes.insert(0, None);
        } else if self.running.get(shard).is_some() && (preference == Preference::Nearest || nodes.is_empty()) {
            nodes.push(None);
        }
        nodes
    }
}

impl Source {
    /// Takes a snapshot once the replica has applied the entry at `log_index`.
    pub(super) async fn freeze(&mut self, log_index: u64, deadline: Instant) -> Result<Summary, CutError> {
        match self.run(Step::Freeze(self.catch_up(log_index, deadline))).await? {
            Reply::Frozen(summary) => Ok(summary),
            _ => Err(CutError::OutOfOrder(self.shard)),
        }
    }

    /// The slots of the accounts that left the shard after it was frozen, at least up to the entry at `log_index`.
    pub(super) async fn later_releases(&mut self, log_index: u64, deadline: Instant) -> Result<Vec<u16>, CutError> {
        match self.run(Step::LaterReleases(self.catch_up(log_index, deadline))).await? {
            Reply::Released(slots) => Ok(slots),
            _ => Err(CutError::OutOfOrder(self.shard)),
        }
    }

    pub(super) async fn page(&mut self, number: u64) -> Result<Page, CutError> {
        match self.run(Step::Page(number)).await? {
            Reply::Page(page) => Ok(page),
            _ => Err(CutError::OutOfOrder(self.shard)),
        }
    }

    fn catch_up(&self, log_index: u64, deadline: Instant) -> CatchUp {
        let left = deadline.saturating_duration_since(Instant::now());
        let wait = if self.has_alternative { left.min(CATCH_UP_WITH_ALTERNATIVE) } else { left };
        CatchUp { log_index, wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX) }
    }

    async fn run(&mut self, step: Step) -> Result<Reply, CutError> {
        match &mut self.location {
            Location::Local(reader) => reader.run(step).await,
            Location::Remote(session) => session.run(self.shard, step).await,
        }
    }
}

/// A session on a peer, which stays open until this is dropped.
pub(super) struct RemoteSession {
    pub(super) peer: Arc<PeerConnection>,
    pub(super) id: u64,
    _open: oneshot::Sender<()>,
}

impl RemoteSession {
    fn open(peer: Arc<PeerConnection>, id: u64) -> Arc<Self> {
        let (open, dropped) = oneshot::channel();
        tokio::spawn(keep_alive(peer.clone(), id, dropped));
        Arc::new(Self { peer, id, _open: open })
    }

    async fn run(&self, shard: ShardId, step: Step) -> Result<Reply, CutError> {
        let cannot_read = |cause| CutError::Peer { shard, node: self.peer.name().to_owned(), cause };
        call(&self.peer, shard, Request { session: self.id, step }, SESSION_IDLE_TIMEOUT).await.map_err(cannot_read)
    }
}

/// Runs a step on a peer, or says why it failed. A page is requested again for `retry_for` while the peer is silent.
pub(super) async fn call(
    peer: &Arc<PeerConnection>,
    shard: ShardId,
    Request { session, step }: Request,
    retry_for: Duration,
) -> Result<Reply, String> {
    let time_limit = match step {
        Step::Freeze(catch_up) | Step::LaterReleases(catch_up) => {
            Duration::from_millis(catch_up.wait_ms) + CALL_TIMEOUT
        }
        Step::Page(_) => PAGE_TIMEOUT,
        Step::Watch | Step::KeepAlive | Step::Close | Step::Share | Step::Release => CALL_TIMEOUT,
    };
    let retry_until = Instant::now() + retry_for;
    loop {
        return match peer.call(frame(shard, session, step), time_limit).await.map(Reply::decode) {
            Ok(reply) => reply.map_err(|malformed| malformed.to_string()),
            Err(CallError::Peer(error)) if error.detail.is_empty() => Err(error.to_string()),
            Err(CallError::Peer(error)) => Err(String::from_utf8_lossy(&error.detail).into_owned()),
            // The cut can be taken again elsewhere, but a stream cannot, so it outlasts a lost connection.
            Err(_) if matches!(step, Step::Page(_)) && Instant::now() < retry_until => continue,
            Err(error) => Err(error.to_string()),
        };
    }
}

/// Keeps a session open while other nodes' shards are streamed, and then closes it.
async fn keep_alive(peer: Arc<PeerConnection>, session: u64, mut dropped: oneshot::Receiver<()>) {
    while timeout(KEEP_ALIVE_INTERVAL, &mut dropped).await.is_err() {
        let _ = peer.call(frame(ShardId(0), session, Step::KeepAlive), CALL_TIMEOUT).await;
    }
    // If this is lost, the peer's idle timeout ends the session.
    let _ = peer.call(frame(ShardId(0), session, Step::Close), CALL_TIMEOUT).await;
}

fn frame(shard: ShardId, session: u64, step: Step) -> Frame {
    Frame::request(shard.0, 0, Kind::Backup, Request { session, step }.encode())
}
