//! Follows the event logs of all shards. Each shard has a read of its own, so one that is down delays no other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use kindred_core::account::event_log::EventPage;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_core::outcome::Aggregate;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::pb::events::v1::Event;
use kindred_wire::shards::{Consistency, ReadResult};
use tokio::time::{Instant, sleep, timeout_at};

use super::cursor::Cursor;
use crate::routing::ShardRouter;

/// The longest wait for events, and the time between attempts at a shard that does not answer.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A shard that has been read to its end is left alone for this long, so that one read covers many entries.
const READ_PAUSE: Duration = Duration::from_millis(50);
/// A replica that has had no leader for this long may be cut off, so the leader is asked. An idle shard is read as
/// often.
const STALE_MS: u64 = 5_000;

struct ShardRead {
    shard: ShardId,
    /// The page, and the log index at which it was current. `None` if the shard did not answer.
    page: Option<(EventPage, u64)>,
    /// Completes when the shard may have more events.
    changed: BoxFuture<'static, ()>,
}

pub(super) struct EventReader {
    env: Env,
    router: Arc<ShardRouter>,
    cursor: Cursor,
    origins: Vec<(ShardId, u64)>,
    reads: FuturesUnordered<BoxFuture<'static, ShardRead>>,
    /// The shards in `reads`.
    shards: BTreeSet<ShardId>,
    map_epoch: u64,
    heartbeat_at: Instant,
}

impl EventReader {
    pub(super) fn new(env: &Env, router: &Arc<ShardRouter>, cursor: Cursor) -> Self {
        Self {
            env: env.clone(),
            router: router.clone(),
            cursor,
            origins: Vec::new(),
            reads: FuturesUnordered::new(),
            shards: BTreeSet::new(),
            map_epoch: 0,
            heartbeat_at: Instant::now(),
        }
    }

    /// The place after the events that [`Self::next`] has returned.
    pub(super) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// The shard and batch of each event that [`Self::next`] has last returned, except for gaps.
    pub(super) fn origins(&self) -> &[(ShardId, u64)] {
        &self.origins
    }

    /// Returns the next events, or none after a [`HEARTBEAT`]. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Vec<Event> {
        loop {
            let mut events = self.follow_map();
            if events.is_empty()
                && let Ok(read) = timeout_at(self.heartbeat_at, self.reads.select_next_some()).await
            {
                events = self.take(read);
            }
            if !events.is_empty() || Instant::now() >= self.heartbeat_at {
                self.heartbeat_at = Instant::now() + HEARTBEAT;
                return events;
            }
        }
    }

    /// Starts reading the shards that the map has gained. Returns the gaps that the new map shows.
    fn follow_map(&mut self) -> Vec<Event> {
        let map = self.router.shards().map();
        if std::mem::replace(&mut self.map_epoch, map.epoch) == map.epoch {
            return Vec::new();
        }
        self.shards.retain(|shard| map.home(*shard).is_some());
        for (shard, _) in map.shards().into_iter().filter(|(_, home)| home.is_some()) {
            if self.shards.insert(shard) {
                self.read_after(shard, async {});
            }
        }
        self.enter(map.epoch).into_iter().chain(self.cursor.pass_removed(&map)).collect()
    }

    fn take(&mut self, ShardRead { shard, page, changed }: ShardRead) -> Vec<Event> {
        if !self.shards.contains(&shard) {
            return Vec::new();
        }
        let Some((page, applied_index)) = page else {
            self.read_after(shard, sleep(HEARTBEAT));
            return Vec::new();
        };
        let mut events = Vec::from_iter(self.enter(applied_index));
        self.cursor.rewind(shard, page.last, applied_index);
        events.extend(self.cursor.advance(shard, &page));
        let origins =
            page.batches.iter().flat_map(|it| std::iter::repeat_n((shard, it.position.number), it.events.len()));
        self.origins = origins.collect();
        if page.batches.last().is_some_and(|batch| batch.position != page.last) {
            self.read_after(shard, async {});
        } else {
            self.read_after(shard, sleep(READ_PAUSE).then(|()| changed));
        }
        events
    }

    /// Returns a gap if this map epoch or log index is the consumer's first of an incarnation.
    fn enter(&mut self, number: u64) -> Option<Event> {
        let gap = self.cursor.enter(incarnation::of(number), self.env.clock.wall_ms());
        mutant!(let gap = gap.filter(|_| !crate::mutants::webhook_hides_restore()));
        gap
    }

    fn read_after(&self, shard: ShardId, wait: impl Future<Output = ()> + Send + 'static) {
        let router = self.router.clone();
        let query = Query::Events(self.cursor.next_read(shard));
        self.reads.push(Box::pin(async move {
            wait.await;
            let changed = router.shards().changed(shard, Aggregate::Events, STALE_MS);
            let mut read = router.query(shard, query.clone(), Consistency::Local).await;
            if read.as_ref().is_ok_and(|read| read.age_ms > STALE_MS) {
                read = router.query(shard, query, Consistency::Linearizable).await.or(read);
            }
            let page = match read {
                Ok(ReadResult { answer: Answer::Events(page), applied_index, .. }) => Some((page, applied_index)),
                _ => None,
            };
            ShardRead { shard, page, changed }
        }));
    }
}
