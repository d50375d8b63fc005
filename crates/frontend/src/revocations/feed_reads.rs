//! Reads a shard's revocations for the feed's streams. If the shard is on another node, the streams that are up to date
//! share one read, so the traffic between nodes does not grow with the number of gateways.
//!
//! **Invariant:** a stream that shares a read also shares the subscription that preceded it, so it misses no change.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::outcome::Aggregate;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::shards::{Consistency, ReadResult, ShardError};
use parking_lot::Mutex;

use super::feed::HEARTBEAT_MS;
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

pub(super) struct FeedRead {
    /// Completes when the shard should be read again.
    pub(super) changed: BoxFuture<'static, ()>,
    pub(super) read: Result<ReadResult, ShardError>,
    /// Monotonic time at the start of the read.
    pub(super) polled_ms: u64,
}

struct SharedRead {
    after: u64,
    polled_ms: u64,
    changed: Shared<BoxFuture<'static, ()>>,
    read: Shared<BoxFuture<'static, Arc<Result<ReadResult, ShardError>>>>,
}

#[derive(Default)]
struct LatestRead {
    /// Weak, so that the read and its subscription end with the last stream that waits for them.
    shared: Weak<SharedRead>,
    /// The log index of the latest revocation read. Every stream that is up to date has a cursor at or after it.
    last: Option<u64>,
}

pub(super) struct FeedReads {
    env: Env,
    router: Arc<ShardRouter>,
    /// The latest shared read of each shard.
    latest: Mutex<BTreeMap<ShardId, LatestRead>>,
}

impl FeedReads {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { env: shared.env.clone(), router: shared.router.clone(), latest: Mutex::default() }
    }

    /// Subscribes to the shard's revocations, and then reads those after a log index.
    pub(super) async fn read(&self, shard: ShardId, after: u64, consistency: Consistency) -> FeedRead {
        if consistency == Consistency::Local
            && !self.router.shards().has_replica(shard)
            && let Some(shared) = self.read_shared(shard, after).await
        {
            return shared;
        }
        let changed = self.router.shards().changed(shard, Aggregate::Revoked, HEARTBEAT_MS);
        let polled_ms = self.env.clock.monotonic_ms();
        FeedRead { changed, read: self.router.query(shard, Query::Revoked(after), consistency).await, polled_ms }
    }

    /// `None` if the shared read does not reach from `after` to the shard's latest revocation.
    async fn read_shared(&self, shard: ShardId, after: u64) -> Option<FeedRead> {
        let shared = Some(self.current_read(shard, after)).filter(|shared| shared.after <= after)?;
        let mut read = shared.read.clone().await.as_ref().clone();
        if let Ok(ReadResult { answer: Answer::Revoked { last, entries, .. }, .. }) = &mut read {
            self.latest.lock().entry(shard).or_default().last = Some(*last);
            if entries.last().is_some_and(|(log_index, _)| log_index < last) {
                return None;
            }
            entries.retain(|(log_index, _)| *log_index > after);
        }
        // The stream keeps the read alive for the others while it waits.
        let polled_ms = shared.polled_ms;
        Some(FeedRead { changed: async move { shared.changed.clone().await }.boxed(), read, polled_ms })
    }

    /// Returns the shard's shared read. Starts a new one if a change or a heartbeat has outdated it.
    fn current_read(&self, shard: ShardId, after: u64) -> Arc<SharedRead> {
        let polled_ms = self.env.clock.monotonic_ms();
        let mut reads = self.latest.lock();
        let latest = reads.entry(shard).or_default();
        if let Some(shared) = latest.shared.upgrade()
            && polled_ms < shared.polled_ms + HEARTBEAT_MS
            && shared.changed.clone().now_or_never().is_none()
        {
            return shared;
        }
        let router = self.router.clone();
        let after = latest.last.map_or(after, |last| last.min(after));
        let changed = self.router.shards().changed(shard, Aggregate::Revoked, HEARTBEAT_MS).shared();
        let read = async move { Arc::new(router.query(shard, Query::Revoked(after), Consistency::Local).await) };
        let shared = Arc::new(SharedRead { after, polled_ms, changed, read: read.boxed().shared() });
        latest.shared = Arc::downgrade(&shared);
        shared
    }
}
