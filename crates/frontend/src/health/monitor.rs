//! Observes this node's shards: it counts the events that they apply, and answers other nodes' health requests.

use std::sync::{Arc, Weak};

use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::state_machine::events::Event;
use kindred_health::facts::Table;
use kindred_health::faults::Fault;
use kindred_health::snapshot::{Marker, OperatorAction};
use kindred_health::steps::{Labels, labels};
use kindred_wire::routing::health::{HealthObserver, HealthReply, HealthRequest};
use kindred_wire::shards::Shards;
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;

use super::counting::callers::{Caller, Callers, request_labels};
use super::counting::counts::Counts;
use super::counting::endings::Endings;
use super::counting::events::count_events;
use super::counting::handoffs::Handoffs;
use super::gateways::Gateways;
use super::history::HealthHistory;
use super::ticket_log::TicketLog;

const RELEASE: &str = env!("CARGO_PKG_VERSION");

pub(crate) struct Monitor {
    node: String,
    pub(crate) facts: Arc<Mutex<Table>>,
    /// This node's copy of the inferred records.
    pub(super) faults: Mutex<Vec<Fault>>,
    /// Weak, because the shards hold this monitor as their observer.
    pub(super) shards: Weak<dyn Shards>,
    pub(crate) counts: Arc<Counts>,
    pub(super) endings: Arc<Endings>,
    pub(super) callers: Arc<Callers>,
    pub(super) handoffs: Arc<Handoffs>,
    pub(super) tickets: Arc<TicketLog>,
    pub(crate) gateways: Arc<Gateways>,
    pub(crate) history: Arc<HealthHistory>,
}

impl Monitor {
    /// Creates the monitor and makes it the observer of `shards`.
    pub(crate) fn start(shards: &Arc<dyn Shards>, env: &Env) -> Arc<Self> {
        let counts = Arc::new(Counts::new(shards, env));
        let callers = Arc::new(Callers::new(shards, |callers| HealthRequest { callers, ..Default::default() }));
        let tickets = Arc::new(TicketLog::new(env, callers.clone()));
        let endings = Arc::new(Endings::new(shards, counts.clone(), callers.clone(), tickets.clone()));
        let handoffs =
            Arc::new(Handoffs::new(shards, counts.clone(), endings.clone(), callers.clone(), tickets.clone()));
        let instance = super::counting::endings::hash(&[shards.node_name().as_bytes(), &counts.now_ms().to_be_bytes()]);
        let facts = Arc::new(Mutex::new(Table::new(&shards.node_name(), instance)));
        let history = Arc::new(HealthHistory::new(shards, counts.clone(), facts.clone(), tickets.clone()));
        let gateways = Arc::new(Gateways::new(shards, env, counts.clone()));
        let monitor = Self {
            gateways,
            facts,
            node: shards.node_name(),
            faults: Mutex::default(),
            shards: Arc::downgrade(shards),
            counts,
            endings,
            callers,
            handoffs,
            tickets,
            history,
        };
        let monitor = Arc::new(monitor);
        shards.set_observer(monitor.clone());
        monitor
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

    /// Puts this node's start on the timeline.
    pub(crate) fn record_start(&self) {
        let change = format!("started with release {RELEASE}");
        self.counts.record_marker(&Marker::new(self.counts.now_ms(), format!("node {}", self.node), change));
    }

    /// Keeps an operator's call in the health history, at the present time.
    pub(crate) fn record_action(&self, action: OperatorAction) {
        self.counts.record_action(action);
    }
}

impl HealthObserver for Monitor {
    fn applied(&self, shard: ShardId, events: &[Event], is_proposer: bool) {
        self.endings.forget_overcome(events);
        if is_proposer {
            self.endings.remember_progress(events);
        }
        events.iter().for_each(|event| self.tickets.note_event(event));
        count_events(self, shard, events, is_proposer);
    }

    fn answer(&self, request: HealthRequest) -> HealthReply {
        let tickets = self.tickets.find(&request);
        self.counts.openers.receive(request.openers);
        request.endings.iter().for_each(|ending| self.counts.count_ending(ending));
        self.callers.receive(request.callers);
        self.history.keep_copies(&request.records);
        HealthReply {
            faults: if request.wants_faults {
                self.faults.lock().iter().cloned().map(Into::into).collect()
            } else {
                Vec::new()
            },
            snapshot: (request.window_seconds > 0).then(|| self.counts.snapshot(request.window_seconds).into()),
            overcome: self.endings.overcome(&request.held).collect(),
            arms: request.arms.iter().map(|arm| self.counts.arm_totals(arm)).collect(),
            baseline: request.wants_baseline.then(|| self.history.baseline().into()),
            facts: request
                .wants_faults
                .then(|| self.facts.lock().newer_than(&request.known_facts, self.counts.now_ms())),
            history: request.period.into_iter().flat_map(|it| self.history.by_node(it)).map(Into::into).collect(),
            gateways: request.gateways.map(|theirs| self.gateways.exchange(theirs)),
            tickets,
        }
    }
}
