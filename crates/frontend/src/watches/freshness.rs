//! Confirms once per shard, instead of once per watch, that this node hears of every change.
//!
//! While a shard has watches, a monitor reads it linearizably every second, and checks that change notifications reach
//! the log index of that read. As long as they do, no watch needs a linearizable read of its own.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::shards::Consistency;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::monitor_report::{LoggedStates, MonitorReport};
use crate::routing::ShardRouter;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for a check's read, and for notifications to catch up with it. The position of a shard on another node
/// advances only once a second while nothing that is watched changes.
const CONFIRM_WITHIN: Duration = Duration::from_millis(1_750);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(250);
/// A check that began longer ago confirms nothing, as after a pause of the process.
const CONFIRMATION_AGE_MAX: Duration = Duration::from_secs(5);

/// The result of a shard's latest check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    Confirmed,
    /// Notifications are late, so a watch must read linearizably.
    Lagging,
    /// The shard answers no linearizable read.
    Unavailable,
}

/// The monitors of the shards that have watches.
pub(crate) struct ShardMonitors {
    pub(super) router: Arc<ShardRouter>,
    running: Mutex<BTreeMap<ShardId, watch::Sender<Freshness>>>,
    /// From each shard's latest check.
    nonces: Mutex<BTreeMap<ShardId, Bytes>>,
    /// When each shard's latest successful check began.
    confirmed_at: Mutex<BTreeMap<ShardId, Instant>>,
    logged: LoggedStates,
}

impl ShardMonitors {
    pub(crate) fn new(router: &Arc<ShardRouter>) -> Self {
        Self {
            router: router.clone(),
            running: Mutex::default(),
            nonces: Mutex::default(),
            confirmed_at: Mutex::default(),
            logged: LoggedStates::new(),
        }
    }

    /// A recent nonce of a shard that has watches. Empty if there is none.
    pub(crate) fn nonce(&self, shard: ShardId) -> Bytes {
        self.nonces.lock().get(&shard).cloned().unwrap_or_default()
    }

    /// Whether every change of the shard, up to a few seconds ago, has caused its notification.
    pub(crate) fn is_fresh(&self, shard: ShardId) -> bool {
        let is_recent = self.confirmed_at.lock().get(&shard).is_some_and(|at| at.elapsed() <= CONFIRMATION_AGE_MAX);
        is_recent && self.running.lock().get(&shard).is_some_and(|results| *results.borrow() == Freshness::Confirmed)
    }

    /// The shard's monitor runs until its last receiver is dropped.
    pub(super) fn subscribe(self: &Arc<Self>, shard: ShardId) -> watch::Receiver<Freshness> {
        let mut running = self.running.lock();
        if let Some(results) = running.get(&shard) {
            return results.subscribe();
        }
        // The first watch starts with a read of its own.
        let (results, receiver) = watch::channel(Freshness::Confirmed);
        running.insert(shard, results.clone());
        tokio::spawn(self.clone().monitor(shard, results));
        receiver
    }

    async fn monitor(self: Arc<Self>, shard: ShardId, results: watch::Sender<Freshness>) {
        let mut checks = pin!(self.keep_checking(shard, &results));
        loop {
            tokio::select! {
                biased;
                () = results.closed() => {}
                () = &mut checks => {}
            }
            let mut running = self.running.lock();
            if results.is_closed() {
                running.remove(&shard);
                self.confirmed_at.lock().remove(&shard);
                self.nonces.lock().remove(&shard);
                return;
            }
        }
    }

    async fn keep_checking(&self, shard: ShardId, results: &watch::Sender<Freshness>) {
        let mut report = MonitorReport::new(shard, &self.logged);
        let mut publish = |result: Freshness| {
            mutant!(let result = crate::mutants::stay_confirmed(result));
            results.send_if_modified(|latest| std::mem::replace(latest, result) != result);
            report.record(result);
        };
        loop {
            sleep(CHECK_INTERVAL).await;
            let on_slow_read = || {
                if *results.borrow() == Freshness::Confirmed {
                    publish(Freshness::Lagging);
                }
            };
            let result = Box::pin(self.check(shard, on_slow_read)).await;
            publish(result);
        }
    }

    async fn check(&self, shard: ShardId, on_slow_read: impl FnOnce()) -> Freshness {
        let began = Instant::now();
        let deadline = began + CONFIRM_WITHIN;
        // Of the queries that every release answers for a whole shard, this one has the shortest answer.
        let mut read = pin!(self.router.query(shard, Query::Nonce(shard, Vec::new()), Consistency::Linearizable));
        let read = match timeout_at(deadline, &mut read).await {
            Ok(read) => read,
            Err(_) => {
                on_slow_read();
                read.await
            }
        };
        let Ok(read) = read else {
            self.nonces.lock().remove(&shard);
            return Freshness::Unavailable;
        };
        if let Answer::Nonce { next, .. } = read.answer {
            self.nonces.lock().insert(shard, next.into());
        }
        while self.router.shards().notified_index(shard).is_none_or(|index| index < read.applied_index) {
            if Instant::now() >= deadline {
                return Freshness::Lagging;
            }
            sleep(CATCH_UP_INTERVAL).await;
        }
        self.confirmed_at.lock().insert(shard, began);
        Freshness::Confirmed
    }
}
