//! Implements `LocalReplicas::changed`. For a shard that this node does not serve, all watchers share one long poll to
//! the replica that also answers this node's local reads ([`crate::state::change_log`]).
//!
//! A poll names the aggregates that are watched, and only those end it early. Otherwise every entry would cost a
//! message to every node.
//!
//! **Invariant:** a watcher wakes for every change that the source applies after the watcher has subscribed. A new
//! source may lag the previous one, so a change of source wakes all watchers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_core::id::{ShardId, TicketId};
use kindred_core::outcome::Aggregate;
use kindred_wire::shards::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, MissedTickBehavior, sleep, sleep_until, timeout};

use crate::base::codec::Compact as _;
use crate::host::placement::Placement;
use crate::host::running::RunningReplicas;
use crate::routing::routes::Routes;
use crate::state::change_log::{ChangeKey, ChangesReply, ChangesRequest, LONG_POLL_WAIT};
use crate::state::watchers::{Watcher, Watchers};
use crate::transport::client::PeerConnection;
use crate::transport::frames::{Frame, Kind};

/// Minimum time between the starts of two polls, so that a busy shard's changes are batched.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_TIMEOUT: Duration = LONG_POLL_WAIT.saturating_add(Duration::from_secs(1));
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Polling stops after this long without a watcher.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// A poll names the watched aggregates up to this many. With more, any change ends it.
const WANTED_MAX: usize = 256;
/// How often local replicas are checked for having stopped serving.
const SERVING_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The watchers of the shards that this node does not serve.
#[derive(Default)]
pub(crate) struct RemoteWatchers {
    shards: Mutex<BTreeMap<ShardId, RemoteShard>>,
    /// Signals a new entry in `shards`.
    added: Notify,
}

#[derive(Default)]
struct RemoteShard {
    watchers: Watchers<ChangeKey>,
    is_followed: bool,
    /// The source's applied index in its latest reply.
    notified_index: Option<u64>,
    /// What the poll in flight wants. Dropping the sender replaces that poll.
    wanted: Option<(BTreeSet<ChangeKey>, oneshot::Sender<()>)>,
}

impl RemoteWatchers {
    fn watch(&self, shard: ShardId, key: ChangeKey) -> Watcher<ChangeKey> {
        let mut shards = self.shards.lock();
        let remote = shards.entry(shard).or_default();
        remote.wanted.take_if(|(wanted, _)| !wanted.contains(&key));
        if !remote.is_followed {
            self.added.notify_one();
        }
        remote.watchers.watch(key)
    }

    /// Returns the shards that need a task to follow them.
    fn take_new(&self) -> Vec<ShardId> {
        let mut shards = self.shards.lock();
        let is_new = |remote: &mut RemoteShard| !std::mem::replace(&mut remote.is_followed, true);
        shards.iter_mut().filter_map(|(shard, remote)| is_new(remote).then_some(*shard)).collect()
    }

    /// Returns the watched keys, and a future that completes once another is watched. `None` if there are too many.
    fn wanted(&self, shard: ShardId) -> Option<(BTreeSet<ChangeKey>, oneshot::Receiver<()>)> {
        let mut shards = self.shards.lock();
        let remote = shards.get_mut(&shard)?;
        let keys = remote.watchers.keys(WANTED_MAX)?;
        let (sender, is_outdated) = oneshot::channel();
        remote.wanted = Some((keys.clone(), sender));
        Some((keys, is_outdated))
    }

    fn notify(&self, shard: ShardId, reply: &ChangesReply) {
        let mut shards = self.shards.lock();
        let Some(remote) = shards.get_mut(&shard) else { return };
        remote.notified_index = Some(reply.applied_index);
        match &reply.changed {
            Some(keys) => remote.watchers.notify(keys),
            None => remote.watchers.notify_all(),
        }
    }

    fn is_watched(&self, shard: ShardId) -> bool {
        self.shards.lock().get(&shard).is_some_and(|remote| !remote.watchers.is_empty())
    }

    /// Wakes any watchers, so that they subscribe anew.
    fn remove(&self, shard: ShardId) {
        let removed = self.shards.lock().remove(&shard);
        removed.iter().for_each(|remote| remote.watchers.notify_all());
    }
}

/// Wakes the watchers of local and remote shards.
pub(crate) struct ChangeWatches {
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) remote: RemoteWatchers,
    /// The watchers of shards whose local replica is down.
    pub(crate) waiting_for_replica: Watchers<ShardId>,
}

impl ChangeWatches {
    pub(crate) fn watch(&self, shard: ShardId, aggregate: Aggregate, limit: Duration) -> BoxFuture<'static, ()> {
        fn wait<K: Ord + Send + 'static>(mut watcher: Watcher<K>, limit: Duration) -> BoxFuture<'static, ()> {
            if limit == Duration::from_millis(u64::MAX) {
                return Box::pin(async move { watcher.changed().await });
            }
            Box::pin(async move { _ = timeout(limit, watcher.changed()).await })
        }
        if self.placement.is_remote(shard) {
            return wait(self.remote.watch(shard, ChangeKey::of(&aggregate)), limit);
        }
        // A replica wakes its watchers when it closes, so its health is checked after subscribing.
        let local = self.running.get(shard).map(|replica| (replica.state.watch(aggregate), replica));
        match local.filter(|(_, replica)| replica.state.health().check().is_ok()) {
            Some((watcher, _)) => wait(watcher, limit),
            None => wait(self.waiting_for_replica.watch(shard), limit),
        }
    }

    /// Wakes the watchers of tickets that have changed in the leader's memory.
    pub(crate) fn notify_tickets(&self, shard: ShardId, tickets: Vec<TicketId>) {
        let changed: Vec<_> = tickets.into_iter().map(Aggregate::Ticket).collect();
        if let Some(replica) = self.running.get(shard) {
            replica.state.notify(&changed);
        }
        if let Some(remote) = self.remote.shards.lock().get(&shard) {
            remote.watchers.notify(&Vec::from_iter(changed.iter().map(ChangeKey::of)));
        }
    }

    pub(crate) fn notified_index(&self, shard: ShardId) -> Option<u64> {
        if self.placement.is_remote(shard) {
            return self.remote.shards.lock().get(&shard)?.notified_index;
        }
        let replica = self.running.get(shard).filter(|replica| replica.state.health().check().is_ok())?;
        Some(replica.state.applied_index())
    }

    /// Follows each remote shard while it has watchers.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut followers = FuturesUnordered::new();
        let mut checks = tokio::time::interval(SERVING_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.remote.added.notified() => {
                    followers.extend(self.remote.take_new().into_iter().map(|shard| self.follow(shard)));
                }
                _ = checks.tick() => self.wake_stranded_watchers(),
                Some(()) = followers.next() => {}
            }
        }
    }

    /// A replica that no longer serves may receive no more entries, so its watchers must subscribe elsewhere. So must
    /// those that had no replica, once there is one.
    fn wake_stranded_watchers(&self) {
        let stranded = self.running.all().into_iter().filter(|replica| self.placement.is_remote(replica.shard()));
        stranded.for_each(|replica| replica.state.wake_watchers());
        let mut waiting = self.waiting_for_replica.keys(usize::MAX).unwrap_or_default();
        waiting.retain(|shard| self.placement.is_remote(*shard) || self.notified_index(*shard).is_some());
        self.waiting_for_replica.notify(&waiting);
    }

    async fn follow(&self, shard: ShardId) {
        let watchers = &self.remote;
        let mut watched_at = Instant::now();
        // The source's name and its applied index.
        let mut cursor: Option<(String, u64)> = None;
        let mut was_replaced = false;
        while self.placement.is_remote(shard) && watched_at.elapsed() < IDLE_AFTER {
            let started = Instant::now();
            match self.routes.route(shard).readers.first().cloned() {
                Some(source) => {
                    let after = cursor.as_ref().filter(|(name, _)| name == source.name()).map(|(_, index)| *index);
                    // A replacement wants everything, or a stream of new watchers could replace every poll in flight.
                    let is_narrow = after.is_some() && !std::mem::take(&mut was_replaced);
                    let (wanted, is_outdated) = is_narrow.then(|| watchers.wanted(shard)).flatten().unzip();
                    let is_outdated = async {
                        match is_outdated {
                            Some(is_outdated) => _ = is_outdated.await,
                            None => std::future::pending().await,
                        }
                    };
                    tokio::select! {
                        biased;
                        reply = poll(&source, shard, ChangesRequest { after, wanted }) => match reply {
                            Some(reply) => {
                                cursor = Some((source.name().to_owned(), reply.applied_index));
                                watchers.notify(shard, &reply);
                            }
                            None => sleep(RETRY_DELAY).await,
                        },
                        () = is_outdated => was_replaced = true,
                    }
                }
                None => sleep(RETRY_DELAY).await,
            }
            sleep_until(started + POLL_INTERVAL_MIN).await;
            if watchers.is_watched(shard) {
                watched_at = Instant::now();
            }
        }
        watchers.remove(shard);
    }
}

async fn poll(source: &Arc<PeerConnection>, shard: ShardId, request: ChangesRequest) -> Option<ChangesReply> {
    let frame = Frame::request(shard.0, 0, Kind::Changes, request.encode());
    ChangesReply::decode(source.call(frame, POLL_TIMEOUT).await.ok()?).ok()
}
