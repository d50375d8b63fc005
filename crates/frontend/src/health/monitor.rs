//! Observes this node's shards: it counts the events that they apply, and answers other nodes' health requests.

use std::sync::{Arc, Weak};

use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::state_machine::events::Event;
use kindred_health::snapshot::OperatorAction;
use kindred_wire::routing::health::{HealthObserver, HealthReply, HealthRequest};
use kindred_wire::shards::Shards;

use super::counting::callers::Callers;
use super::counting::counts::Counts;
use super::counting::endings::Endings;
use super::counting::events::count_event;
use super::counting::handoffs::Handoffs;
use super::history::HealthHistory;
use super::ticket_log::TicketLog;

pub(crate) struct Monitor {
    /// Weak, because the shards hold this monitor as their observer.
    pub(super) shards: Weak<dyn Shards>,
    pub(crate) counts: Arc<Counts>,
    pub(super) endings: Arc<Endings>,
    pub(super) callers: Arc<Callers>,
    pub(super) handoffs: Arc<Handoffs>,
    tickets: Arc<TicketLog>,
    pub(crate) history: Arc<HealthHistory>,
}

impl Monitor {
    /// Creates the monitor and makes it the observer of `shards`.
    pub(crate) fn start(shards: &Arc<dyn Shards>, env: &Env) -> Arc<Self> {
        let counts = Arc::new(Counts::new(shards, env));
        let callers = Arc::new(Callers::new(shards));
        let tickets = Arc::new(TicketLog::new(env, callers.clone()));
        let endings = Arc::new(Endings::new(shards, counts.clone(), callers.clone(), tickets.clone()));
        let handoffs =
            Arc::new(Handoffs::new(shards, counts.clone(), endings.clone(), callers.clone(), tickets.clone()));
        let history = Arc::new(HealthHistory::new(shards, counts.clone()));
        let monitor = Self { shards: Arc::downgrade(shards), counts, endings, callers, handoffs, tickets, history };
        let monitor = Arc::new(monitor);
        shards.set_observer(monitor.clone());
        monitor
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
        for event in events {
            self.tickets.note_event(event);
            count_event(self, shard, event, is_proposer);
        }
    }

    fn answer(&self, request: HealthRequest) -> HealthReply {
        request.endings.iter().for_each(|ending| self.counts.count_ending(ending));
        self.callers.receive(request.callers);
        self.history.keep_copies(&request.records);
        HealthReply {
            snapshot: (request.window_seconds > 0).then(|| self.counts.snapshot(request.window_seconds).into()),
            overcome: self.endings.overcome(&request.held).collect(),
            arms: request.arms.iter().map(|arm| self.counts.arm_totals(arm)).collect(),
            baseline: request.wants_baseline.then(|| self.history.baseline().into()),
            history: request.period.into_iter().flat_map(|it| self.history.by_node(it)).map(Into::into).collect(),
            tickets: self.tickets.find(&request.ticket, &request.account),
        }
    }
}
