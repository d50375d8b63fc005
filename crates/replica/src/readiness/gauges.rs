//! The gauges that describe replication and open tickets. Each covers all shards of the node, so that no series
//! outlives a shard or a leadership.

use std::sync::Arc;

use kindred_core::disaster_recovery::incarnation;
use kindred_core::limits::CODE_TICKET_TTL_MS;
use kindred_core::state::{Shard, Timer};
use kindred_store::engine::Engine;
use kindred_store::state::StateView;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;

use crate::base::timings::ALIVE_WITHIN;
use crate::host::placement::Placement;
use crate::host::running::RunningReplicas;
use crate::identity::Identity;
use crate::metrics as names;
use crate::replica::Replica;
use crate::replica::holding::Holder;
use crate::routing::routes::Routes;
use crate::state::shard_map::SharedShardMap;

/// Timers read per shard and sample. With more that are due within a ticket's lifetime, the count is a lower bound.
const TIMERS_SCANNED_MAX: usize = 100_000;

/// Samples the gauges on request.
pub(crate) struct Gauges {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) routes: Arc<Routes>,
}

impl Gauges {
    /// Sets the gauges. This reads from disk, so call it on a thread that may block.
    pub(crate) fn sample(&self) {
        let set = |name: &'static str, value: u64| metrics::gauge!(name).set(value as f64);
        let replicas = self.running.all();
        let shards = self.shard_map.latest().shards();
        set(
            names::SHARDS_WITHOUT_QUORUM,
            shards.iter().filter(|(shard, _)| !self.routes.has_leader(*shard)).count() as u64,
        );
        set(names::CLUSTER_VERSION, self.identity.cluster_version().0.into());
        let staleness_ms =
            shards.iter().filter_map(|(shard, _)| self.placement.assigned_replica(*shard)?.age_ms()).max().unwrap_or(0);
        metrics::gauge!(names::LAG_SECONDS).set(staleness_ms as f64 / 1_000.0);

        // A deposed leader may not know it yet, and would count its shard a second time.
        let led: Vec<_> =
            replicas.iter().filter(|replica| replica.is_leader() && replica.has_recent_leader_contact()).collect();
        let voters: Vec<_> = led.iter().map(|replica| other_voters(replica)).collect();
        set(names::LAG_ENTRIES, voters.iter().flatten().map(|voter| voter.lag).max().unwrap_or(0));
        let degraded = voters.iter().filter(|voters| voters.iter().any(|voter| !voter.is_reachable));
        set(names::SHARDS_DEGRADED, degraded.count() as u64);
        set(names::OPEN_TICKETS, led.iter().map(|replica| self.open_tickets(replica)).sum());
    }

    /// Counts the tickets without an outcome. The shard counts the compact ones that are waiting. Each of the others
    /// has one timer, which is due within the longest ticket lifetime.
    fn open_tickets(&self, replica: &Replica) -> u64 {
        // The scan runs outside the state's lock, so that it does not delay commits.
        let (generation, from_ms, now_ms) =
            replica.state.read(|_, live| (live.generation, live.timer_floor.get(), live.time_ms));
        let view = StateView::new(self.engine.as_ref(), replica.shard(), generation);
        let timers = view.timers_between(from_ms, now_ms + CODE_TICKET_TTL_MS, TIMERS_SCANNED_MAX).unwrap_or_default();
        let others = timers.iter().filter(|(_, timer)| matches!(timer, Timer::TicketDeadline(_) | Timer::Saga(_)));
        let held = Holder(replica).tickets().waiting();
        Shard::of(&view).map_or(0, |shard| shard.waiting_tickets) + (others.count() + held) as u64
    }
}

struct Voter {
    /// Entries of the leader's log that the voter has not acknowledged.
    lag: u64,
    is_reachable: bool,
}

fn other_voters(leader: &Replica) -> Vec<Voter> {
    let metrics = leader.raft.metrics();
    let metrics = metrics.borrow_watched();
    let last = metrics.last_log_index.unwrap_or(0);
    // A recovery skips log indexes, which are no lag.
    let first = incarnation::with_incarnation(0, incarnation::of(last));
    let voter = |id: u64| {
        let acked = metrics.heartbeat.as_ref().and_then(|acked| acked.get(&id).copied().flatten());
        let matched = metrics.replication.as_ref().and_then(|progress| progress.get(&id).copied().flatten());
        Voter {
            lag: last.saturating_sub(matched.map_or(first, |id| id.index.max(first))),
            is_reachable: acked.is_some_and(|at| (*at).elapsed() < ALIVE_WITHIN),
        }
    };
    metrics.membership_config.membership().voter_ids().filter(|id| *id != leader.id).map(voter).collect()
}
