//! Observes this node's shards: it counts the events that they apply, and answers other nodes' health requests.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::state_machine::events::Event;
use kindred_health::facts::Table;
use kindred_health::faults::Fault;
use kindred_health::snapshot::{OperatorAction, Snapshot};
use kindred_health::sources::hash;
use kindred_health::steps::{Labels, labels};
use kindred_wire::routing::health::{HealthObserver, HealthReply, HealthRequest};
use kindred_wire::shards::Shards;
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;

use super::counting::callers::{self, Caller, Callers, request_labels};
use super::counting::counts::Counts;
use super::counting::endings::{self, Endings};
use super::counting::events::count_events;
use super::counting::handoffs::{self, Handoffs};
use super::gateways::Gateways;
use super::history::HealthHistory;
use crate::ticket_notes::TicketNotes;

pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");
const FLUSH_INTERVAL_MS: u64 = 100;

/// The replies by node, including this one's, and the names of the nodes that gave none.
pub(super) type Replies = (BTreeMap<String, HealthReply>, Vec<String>);

pub(crate) struct Monitor {
    pub(crate) node: String,
    pub(crate) facts: Arc<Mutex<Table>>,
    /// This node's copy of the inferred records.
    pub(super) faults: Mutex<Vec<Fault>>,
    /// Weak, because the shards hold this monitor as their observer.
    pub(super) shards: Weak<dyn Shards>,
    pub(crate) counts: Arc<Counts>,
    pub(super) endings: Mutex<Endings>,
    pub(super) callers: Callers,
    pub(super) handoffs: Mutex<Handoffs>,
    pub(super) tickets: Arc<TicketNotes>,
    pub(crate) gateways: Gateways,
    pub(crate) history: Arc<HealthHistory>,
}

impl Monitor {
    /// Creates the monitor, makes it the observer of `shards`, and starts its tasks.
    pub(crate) fn start(shards: &Arc<dyn Shards>, env: &Env) -> Arc<Self> {
        let node = shards.node_name();
        let counts = Arc::new(Counts::new(shards, env));
        let tickets = Arc::new(TicketNotes::new(env));
        let facts = Arc::new(Mutex::new(Table::new(&node, hash(&[node.as_bytes(), &counts.now_ms().to_be_bytes()]))));
        let monitor = Arc::new(Self {
            history: Arc::new(HealthHistory::new(shards, counts.clone(), facts.clone(), tickets.clone())),
            gateways: Gateways::new(shards, env, counts.clone()),
            shards: Arc::downgrade(shards),
            faults: Mutex::default(),
            endings: Mutex::default(),
            callers: Callers::default(),
            handoffs: Mutex::default(),
            node,
            facts,
            counts,
            tickets,
        });
        shards.set_observer(monitor.clone());
        monitor.repeat(FLUSH_INTERVAL_MS, callers::flush);
        monitor.repeat(FLUSH_INTERVAL_MS, endings::flush);
        monitor.repeat(handoffs::CHECK_INTERVAL_MS, handoffs::check);
        monitor
    }

    /// Runs `job` in a task of its own, for as long as the shards exist.
    fn repeat<F: Future + Send + 'static>(
        self: &Arc<Self>,
        interval_ms: u64,
        job: fn(Arc<Self>, Arc<dyn Shards>) -> F,
    ) {
        let monitor = self.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(interval_ms)).await;
                let Some(shards) = monitor.shards.upgrade() else { return };
                job(monitor.clone(), shards).await;
            }
        });
    }

    /// A node that does not answer in time is named as missing, and never fails a call.
    pub(crate) async fn ask_all(&self, request: HealthRequest) -> Replies {
        let Some(shards) = self.shards.upgrade() else { return Replies::default() };
        let peers: Vec<String> = shards.health_peers().into_keys().collect();
        let asks: Vec<_> = peers.iter().map(|peer| shards.peer_health(peer.clone(), request.clone())).collect();
        let answers = join_all(asks).await;
        let mut replies = BTreeMap::from([(self.node.clone(), self.answer(request))]);
        let mut missing = Vec::new();
        for (peer, answer) in peers.into_iter().zip(answers) {
            match answer {
                Some(reply) => drop(replies.insert(peer, reply)),
                None => missing.push(peer),
            }
        }
        (replies, missing)
    }

    /// The labels of a request's device, its gateway and this node.
    pub(super) fn labels(&self, metadata: &MetadataMap, prefix: &str) -> Labels {
        let mut labels = request_labels(metadata, prefix);
        labels.push_as(prefix, labels::NODE, &self.node);
        labels.push_as(prefix, labels::NODE_RELEASE, RELEASE);
        labels
    }

    /// The caller of a scan or an approval.
    pub(crate) fn approver(&self, metadata: &MetadataMap) -> Caller {
        Caller::new(metadata, &self.labels(metadata, labels::APPROVER_PREFIX))
    }

    /// Keeps an operator's call in the health history, at the present time.
    pub(crate) fn record_action(&self, action: OperatorAction) {
        let operator_actions = vec![OperatorAction { wall_ms: self.counts.now_ms(), ..action }];
        self.counts.record_events(Snapshot { operator_actions, ..Snapshot::default() });
    }
}

impl HealthObserver for Monitor {
    fn applied(&self, shard: ShardId, events: &[Event], is_proposer: bool) {
        count_events(self, shard, events, is_proposer);
    }

    fn answer(&self, request: HealthRequest) -> HealthReply {
        let tickets = self.tickets.find(&request, |id| self.callers.get(&id.0)?.app.clone());
        let now_ms = self.counts.now_ms();
        let overcome = self.endings.lock().overcome(now_ms, &request.held);
        let faults = if request.wants_faults { self.faults.lock().clone() } else { Vec::new() };
        self.counts.openers.receive(self, request.openers);
        request.endings.iter().for_each(|ending| self.counts.count_ending(ending));
        self.counts.note_refused_approvals(&request.refused_approvals);
        self.callers.receive(self, request.callers);
        self.history.keep_copies(&request.records);
        if let Some(theirs) = request.facts {
            self.facts.lock().merge(theirs.logs, now_ms.wrapping_sub(theirs.now_ms).cast_signed(), now_ms);
        }
        HealthReply {
            faults: faults.into_iter().map(Into::into).collect(),
            snapshot: (request.window_seconds > 0).then(|| self.counts.snapshot(request.window_seconds).into()),
            overcome,
            arms: request.arms.iter().map(|arm| self.counts.arm_totals(arm)).collect(),
            baseline: request.wants_baseline.then(|| self.history.baseline().into()),
            facts: request.wants_faults.then(|| self.facts.lock().newer_than(&request.known_facts, now_ms)),
            history: request.period.into_iter().flat_map(|it| self.history.by_node(it)).map(Into::into).collect(),
            gateways: request.gateways.map(|theirs| self.gateways.exchange(theirs)),
            tickets,
        }
    }
}
