//! Observes this node's shards: it counts the events that they apply, and answers other nodes' health requests.

use std::sync::{Arc, Weak};

use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::state_machine::events::Event;
use kindred_wire::routing::health::{HealthObserver, HealthReply, HealthRequest};
use kindred_wire::shards::Shards;

use super::counts::Counts;
use super::endings::Endings;
use super::events::count_event;

pub(crate) struct Monitor {
    /// Weak, because the shards hold this monitor as their observer.
    pub(super) shards: Weak<dyn Shards>,
    pub(super) counts: Arc<Counts>,
    pub(super) endings: Arc<Endings>,
}

impl Monitor {
    /// Creates the monitor and makes it the observer of `shards`.
    pub(crate) fn start(shards: &Arc<dyn Shards>, env: &Env) -> Arc<Self> {
        let counts = Arc::new(Counts::new(shards, env));
        let endings = Arc::new(Endings::new(shards, counts.clone()));
        let monitor = Arc::new(Self { shards: Arc::downgrade(shards), counts, endings });
        shards.set_observer(monitor.clone());
        monitor
    }
}

impl HealthObserver for Monitor {
    fn applied(&self, shard: ShardId, events: &[Event], is_proposer: bool) {
        self.endings.forget_overcome(events);
        if is_proposer {
            self.endings.remember_progress(events);
            events.iter().for_each(|event| count_event(self, shard, event));
        }
    }

    fn answer(&self, request: HealthRequest) -> HealthReply {
        request.endings.iter().for_each(|ending| self.counts.count_ending(ending));
        HealthReply {
            snapshot: (request.window_seconds > 0).then(|| self.counts.snapshot(request.window_seconds).into()),
            overcome: self.endings.overcome(&request.held).collect(),
            arms: request.arms.iter().map(|arm| self.counts.arm_totals(arm)).collect(),
        }
    }
}
