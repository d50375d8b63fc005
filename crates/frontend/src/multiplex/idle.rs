//! Holds the idle account watches of one `Relay` stream, and says when they are fresh. Such a watch has no task and no
//! timer, and reads nothing until its account changes or its shard stops being fresh.
//!
//! **Invariant:** a freshness message excepts every watch that was notified before its shard was judged fresh, until
//! that watch has sent its events (I59). A notification reaches `notified` on the notifier's own thread, so this does
//! not depend on the order in which tasks run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;

use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_wire::heartbeats::{FRESHNESS_INTERVAL_MS, POLL_INTERVAL_MS};
use kindred_wire::pb::edge::v1 as pb;
use tokio::sync::mpsc;

use crate::session::watch_account::AccountWatch;
use crate::watches::freshness::ShardMonitors;
use crate::watches::subscription::Wake;

/// The longest time between a watch's polls. A tick is one freshness message.
const POLL_TICKS_MAX: u64 = POLL_INTERVAL_MS / FRESHNESS_INTERVAL_MS;
/// An election usually ends sooner, and then costs no read.
const POLL_TICKS_MIN: u64 = POLL_TICKS_MAX / 2;

/// A watch on its way to its reads, or back.
pub(super) struct Reading {
    pub(super) id: u64,
    pub(super) watch: Box<AccountWatch>,
    pub(super) wake: Wake,
}

pub(super) struct IdleWatches {
    monitors: Arc<ShardMonitors>,
    shards: BTreeMap<ShardId, ShardWatches>,
    /// The shard of each watch that has been idle, also while it reads.
    shard_of: BTreeMap<u64, ShardId>,
    reading: BTreeSet<u64>,
    /// The idle watches that must read even in a fresh shard.
    polling: BTreeSet<u64>,
    ticks: u64,
    /// A watch is notified once each time that it becomes idle, which bounds the queue.
    notifier: mpsc::UnboundedSender<u64>,
    notified: mpsc::UnboundedReceiver<u64>,
}

#[derive(Default)]
struct ShardWatches {
    idle: BTreeMap<u64, Box<AccountWatch>>,
    /// Ticks since the shard was last fresh.
    stale_ticks: u64,
}

struct Notifier(u64, mpsc::UnboundedSender<u64>);

impl std::task::Wake for Notifier {
    fn wake(self: Arc<Self>) {
        _ = self.1.send(self.0);
    }
}

impl IdleWatches {
    pub(super) fn new(monitors: Arc<ShardMonitors>) -> Self {
        let (notifier, notified) = mpsc::unbounded_channel();
        Self {
            monitors,
            shards: BTreeMap::new(),
            shard_of: BTreeMap::new(),
            reading: BTreeSet::new(),
            polling: BTreeSet::new(),
            ticks: 0,
            notifier,
            notified,
        }
    }

    pub(super) fn idle_count(&self) -> usize {
        self.shard_of.len() - self.reading.len()
    }

    pub(super) fn needs_ticks(&self) -> bool {
        !self.shard_of.is_empty()
    }

    /// Takes a watch whose events have all been sent.
    pub(super) fn park(&mut self, Reading { id, mut watch, wake }: Reading) -> pb::IdleWatch {
        let state = watch.park(id, &Waker::from(Arc::new(Notifier(id, self.notifier.clone()))));
        let shard = ShardId(state.shard);
        if watch.needs_polling() {
            self.polling.insert(id);
        }
        self.reading.remove(&id);
        self.shard_of.insert(id, shard);
        self.shards.entry(shard).or_default().idle.insert(id, watch);
        pb::IdleWatch { confirmed: (wake == Wake::Poll).then(|| fresh_shard(&self.monitors, shard)), ..state }
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.unpark(id);
        self.reading.remove(&id);
        self.shard_of.remove(&id);
    }

    /// Waits for a watch whose account may have changed. Cancel-safe.
    pub(super) async fn next_notified(&mut self) -> Option<Reading> {
        loop {
            let id = self.notified.recv().await?;
            if let Some(reading) = self.unpark(id) {
                return Some(reading);
            }
        }
    }

    /// Returns the next freshness message, and the watches that must read now.
    pub(super) fn tick(&mut self, trusted_token_keys: Vec<String>) -> (pb::WatchFreshness, Vec<Reading>) {
        self.ticks += 1;
        let mut due: Vec<_> = self.polling.iter().copied().filter(|id| polls_at(*id, self.ticks)).collect();
        let mut shards = Vec::new();
        for (shard, watches) in &mut self.shards {
            if self.monitors.is_fresh(*shard) {
                watches.stale_ticks = 0;
                shards.push(fresh_shard(&self.monitors, *shard));
            } else {
                mutant! { if crate::mutants::never_polls() { continue } }
                watches.stale_ticks += 1;
                due.extend(watches.idle.keys().filter(|id| polls_at(**id, watches.stale_ticks)));
            }
        }
        // This must follow the judgment of the shards.
        due.extend(std::iter::from_fn(|| self.notified.try_recv().ok()));
        let due = due.into_iter().filter_map(|id| self.unpark(id)).collect();
        if self.reading.is_empty() {
            self.shards.retain(|_, watches| !watches.idle.is_empty());
        }
        (pb::WatchFreshness { shards, reading: self.reading.iter().copied().collect(), trusted_token_keys }, due)
    }

    fn unpark(&mut self, id: u64) -> Option<Reading> {
        let watches = self.shards.get_mut(self.shard_of.get(&id)?)?;
        let watch = watches.idle.remove(&id)?;
        self.polling.remove(&id);
        self.reading.insert(id);
        let wake = if watches.stale_ticks >= POLL_TICKS_MIN { Wake::Poll } else { Wake::Changed };
        Some(Reading { id, watch, wake })
    }
}

/// Each watch has its own period, so that those of a shard do not all poll at once.
fn polls_at(id: u64, ticks: u64) -> bool {
    ticks.is_multiple_of(POLL_TICKS_MIN + id % (POLL_TICKS_MAX - POLL_TICKS_MIN + 1))
}

fn fresh_shard(monitors: &ShardMonitors, shard: ShardId) -> pb::FreshShard {
    pb::FreshShard { shard: shard.0, nonce: monitors.nonce(shard) }
}
