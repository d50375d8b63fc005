//! Keeps this node's health history, and sends copies of it to other nodes. Nothing here needs a quorum.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kindred_core::cluster::renewal::RenewalInterval;
use kindred_health::facts::Table;
use kindred_health::history::History;
use kindred_health::limits::{HISTORY_COPIES, WINDOW_SECONDS_MAX};
use kindred_health::snapshot::{Baseline, Snapshot};
use kindred_wire::pb::status::v1::FactLogs;
use kindred_wire::routing::health::{HealthRequest, Period};
use kindred_wire::shards::Shards;
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::counting::counts::Counts;
use crate::ticket_notes::TicketNotes;

const COPY_INTERVAL: Duration = Duration::from_secs(5);
/// Old records are downsampled at every this many intervals.
const COMPACT_EVERY: u64 = 12;
/// Time for which a node that stops waits until its peers know why.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(200);
/// Records in one request, which is at most half a MiB.
const RECORDS_PER_REQUEST: usize = 16;
/// A baseline is computed again after this share of the time that it covers.
const BASELINE_AGE_DIVISOR: u64 = 100;
const BASELINE_AGE_MS_MAX: u64 = 900_000;

/// A node's health history. The program that runs the node stores its records.
pub struct HealthHistory {
    node: String,
    /// Weak, because the shards hold the monitor as their observer.
    shards: Weak<dyn Shards>,
    counts: Arc<Counts>,
    facts: Arc<Mutex<Table>>,
    tickets: Arc<TicketNotes>,
    history: Mutex<History>,
    /// After the time at which it expires.
    baseline: Mutex<(u64, Baseline)>,
}

impl HealthHistory {
    pub(super) fn new(
        shards: &Arc<dyn Shards>,
        counts: Arc<Counts>,
        facts: Arc<Mutex<Table>>,
        tickets: Arc<TicketNotes>,
    ) -> Self {
        let (history, baseline) = Default::default();
        Self { node: shards.node_name(), shards: Arc::downgrade(shards), counts, facts, tickets, history, baseline }
    }

    /// Takes back what an earlier run stored. Call it once, as soon as the node has started.
    pub fn restore(&self, stored: &History, facts: FactLogs, refusals: &[u8]) {
        self.tickets.refusals.lock().restore(refusals);
        self.facts.lock().restore(facts, self.counts.now_ms());
        let mut history = self.history.lock();
        stored.records().values().for_each(|record| _ = history.insert(&record.bytes));
        let since_ms = self.counts.now_ms().saturating_sub(1_000 * u64::from(WINDOW_SECONDS_MAX));
        stored.snapshots(&self.node, since_ms..u64::MAX).for_each(|minute| self.counts.restore(minute));
        drop(history);
        *self.baseline.lock() = Default::default();
    }

    /// The logs of facts, which change every second.
    pub fn facts(&self) -> FactLogs {
        self.facts.lock().newer_than(&BTreeMap::new(), self.counts.now_ms())
    }

    /// The revision and the bytes of the refused scans and approvals, unless they still have this revision. They name
    /// accounts.
    pub fn refusals_changed_since(&self, revision: u64) -> Option<(u64, Vec<u8>)> {
        let mut refusals = self.tickets.refusals.lock();
        refusals.expire(self.counts.now_ms());
        (refusals.revision != revision).then(|| (refusals.revision, refusals.encode()))
    }

    /// Notes why the node is about to stop, as a clause, and tells the peers that answer at once.
    pub async fn announce_stop(&self, cause: &str) {
        self.facts.lock().own.set_stop_cause(self.counts.now_ms(), cause);
        let Some(shards) = self.shards.upgrade() else { return };
        let mut facts = self.facts();
        facts.logs.truncate(1);
        let request = HealthRequest { facts: Some(facts), ..HealthRequest::default() };
        let sends: Vec<_> =
            shards.health_peers().into_keys().map(|it| shards.peer_health(it, request.clone())).collect();
        _ = tokio::time::timeout(ANNOUNCE_TIMEOUT, futures::future::join_all(sends)).await;
    }

    /// The history up to now, unless it still has this revision.
    pub fn changed_since(&self, revision: Option<u64>) -> Option<History> {
        let mut history = self.history.lock();
        self.counts.take_changed_minutes().iter().for_each(|minute| history.save(&self.node, minute));
        (Some(history.revision()) != revision).then(|| history.clone())
    }

    fn current(&self) -> History {
        self.changed_since(None).unwrap_or_default()
    }

    pub(super) fn keep_copies(&self, records: &[Vec<u8>]) {
        records.iter().for_each(|record| _ = self.history.lock().insert(record));
    }

    pub(super) fn by_node(&self, period: Period) -> Vec<Snapshot> {
        off_worker(|| self.current().by_node(period.from_ms..period.to_ms.max(period.from_ms)))
    }

    pub(super) fn baseline(&self) -> Baseline {
        off_worker(|| self.cached_baseline())
    }

    fn cached_baseline(&self) -> Baseline {
        let renewals_changed_ms =
            self.shards.upgrade().and_then(|it| RenewalInterval::changed_ms(&it.registry().settings));
        let now_ms = self.counts.now_ms();
        let history = self.current();
        let mut cached = self.baseline.lock();
        if now_ms >= cached.0 {
            let baseline = history.baseline(&self.node, now_ms, renewals_changed_ms);
            *cached = (now_ms + (1_000 * baseline.seconds / BASELINE_AGE_DIVISOR).min(BASELINE_AGE_MS_MAX), baseline);
        }
        cached.1.clone()
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        // The revision up to which each node that keeps copies has them. A node that was away gets all again.
        let mut copied = BTreeMap::<String, u64>::new();
        for round in 0_u64.. {
            tokio::time::sleep(COPY_INTERVAL).await;
            let Some(shards) = self.shards.upgrade() else { return };
            if round.is_multiple_of(COMPACT_EVERY) {
                self.history.lock().compact(&self.node, self.counts.now_ms());
            }
            let history = self.current();
            let keepers = self.keepers(shards.as_ref());
            copied.retain(|node, _| keepers.contains(node));
            for node in keepers {
                let revision = copied.entry(node.clone()).or_default();
                *revision = self.copy(shards.as_ref(), &history, node, *revision).await;
            }
        }
    }

    /// The next connected nodes in the order of their names.
    fn keepers(&self, shards: &dyn Shards) -> Vec<String> {
        let connected = shards.health_peers().into_iter().filter_map(|(name, can_answer)| can_answer.then_some(name));
        let (before, after): (Vec<_>, Vec<_>) = connected.partition(|name| *name < self.node);
        after.into_iter().chain(before).take(HISTORY_COPIES).collect()
    }

    /// Sends the oldest changes after `revision`, and returns the revision that `node` then has.
    async fn copy(&self, shards: &dyn Shards, history: &History, node: String, revision: u64) -> u64 {
        let own = history.records().iter().filter(|(id, record)| id.node == self.node && record.revision > revision);
        let mut changed: Vec<_> = own.map(|(_, record)| record).collect();
        changed.sort_by_key(|record| record.revision);
        changed.truncate(RECORDS_PER_REQUEST);
        let Some(last) = changed.last() else { return revision };
        let records = changed.iter().map(|record| record.bytes.to_vec()).collect();
        let reply = shards.peer_health(node, HealthRequest { records, ..HealthRequest::default() }).await;
        reply.map_or(revision, |_| last.revision)
    }
}

/// Decoding a week of records must not hold up the heartbeats on the same worker. A simulation has only one thread.
pub(super) fn off_worker<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
