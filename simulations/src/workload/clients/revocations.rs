//! Revocation feed subscribers, one per initial node. Their events are recorded in the history and checked there.
//!
//! The first keeps its stream for as long as it can, like a real gateway, so that no reconnection hides a stream that
//! misses revocations. The others disconnect, switch nodes and resume throughout the run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use kindred_client::revocations::FeedEvent;
use kindred_core::id::SessionId;
use kindred_recorder::FeedFollower;
use kindred_recorder::driver::KnownSession;
use kindred_wire::pb::session::v1::ShardPosition;
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout_at};

use super::Clients;
use crate::summary::Violation;
use crate::trace;
use crate::workload::spec::WorkloadSpec;

const RNG_STREAM: u64 = 700;
/// How long to wait for a revocation to reach every subscriber. Slightly above the allowed bound.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(12);
pub const AWAIT_RULE: &str = "await_returned_early";
const AWAIT_MS: u64 = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The revoked sessions that each subscriber has received.
#[derive(Default)]
pub struct ReceivedRevocations(Mutex<BTreeMap<usize, Subscriber>>);

#[derive(Default)]
struct Subscriber {
    sessions: BTreeSet<SessionId>,
    /// When it has resumed. The nodes take it for a new gateway each time.
    resumed_at: Vec<Instant>,
}

impl ReceivedRevocations {
    /// Number of subscribers that have received the session's revocation.
    fn count(&self, session: &SessionId) -> usize {
        let all = self.0.lock();
        all.values().filter(|received| received.sessions.contains(session)).count()
    }

    fn record(&self, gateway: usize, event: &FeedEvent) {
        if let FeedEvent::Ended { sessions, .. } | FeedEvent::Snapshot { sessions, .. } = event {
            self.0.lock().entry(gateway).or_default().sessions.extend(sessions.iter().map(|ended| ended.session));
        }
    }

    fn on_resume(&self, gateway: usize) {
        self.0.lock().entry(gateway).or_default().resumed_at.push(Instant::now());
    }
}

/// Waits with `Await` for the subscribers and the gateway that verifies tokens. It may count only those that have the
/// revocation, which an unlink has caused that began at `since`.
pub async fn check_await(clients: &Clients, node: usize, session: SessionId, position: ShardPosition, since: Instant) {
    let wanted = u32::try_from(clients.gateway_count + 1).unwrap_or(u32::MAX);
    let Ok(reply) = clients.client(node).await_applied(position, wanted, AWAIT_MS).await else { return };
    let all = clients.revocations.0.lock();
    let informed = all.values().filter(|subscriber| subscriber.sessions.contains(&session));
    let ids: usize = informed.map(|it| 1 + it.resumed_at.iter().filter(|at| **at >= since).count()).sum();
    let is_right = reply.applied as usize <= ids + 1 && reply.reached == (reply.applied >= wanted);
    if clients.run_state.judges(AWAIT_RULE, false) && !is_right {
        let text =
            format!("Await for {wanted} returned {reply:?}, but {ids} subscribers know that {session} has ended");
        clients.run_state.report_violation(Violation::new(AWAIT_RULE, text));
    }
}

/// Waits with `Await` for all gateways, which a node that cannot be asked must prevent.
pub async fn check_await_all(clients: &Clients, node: usize, position: ShardPosition) {
    let run_state = &clients.run_state;
    let called_us = clients.run_state.now_us();
    let Ok(reply) = clients.client(node).await_applied(position, 0, AWAIT_MS).await else { return };
    // In other clusters, a node that is down may not be a member yet, or no longer.
    let has_only_founders = run_state.members() == [0, 1, 2] && run_state.disturbances.recoveries() == 0;
    let is_blind =
        has_only_founders && run_state.disturbances.is_any_node_down_since(called_us) && reply.silent_nodes == 0;
    let is_complete = reply.applied == reply.watching && reply.silent_nodes == 0;
    if run_state.judges(AWAIT_RULE, false) && (is_blind || reply.reached != is_complete) {
        let circumstance = if is_blind { " while a node was down" } else { "" };
        let text = format!("Await for all gateways returned {reply:?}{circumstance}");
        run_state.report_violation(Violation::new(AWAIT_RULE, text));
    }
}

/// Runs all subscribers. Never returns.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let gateway = |gateway| run_subscriber(clients, gateway, spec.rng(RNG_STREAM + gateway as u64));
    join_all((0..clients.gateway_count).map(gateway)).await;
}

async fn run_subscriber(clients: &Clients, gateway: usize, mut rng: StdRng) {
    let actor = format!("follower {gateway}");
    let mut follower = FeedFollower::new(&clients.run_state.recorder, &actor, clients.client(gateway));
    let mut members = clients.run_state.watch_members();
    loop {
        let for_ms = if gateway == 0 { u32::MAX.into() } else { rng.random_range(500..20_000) };
        let until = Instant::now() + Duration::from_millis(for_ms);
        loop {
            let event = tokio::select! {
                biased;
                event = timeout_at(until, follower.next()) => event,
                // The subscriber may know only the node that has just left.
                _ = members.changed() => break,
            };
            let Ok(event) = event else { break };
            trace::line(format_args!("{actor}: {event:?}"));
            clients.revocations.record(gateway, &event);
        }
        clients.revocations.on_resume(gateway);
        follower.resume(if rng.random_bool(0.5) { &clients.any_node } else { clients.client(gateway) });
    }
}

/// Waits until every subscriber has received the session's revocation, or until the timeout counted from `since`.
pub async fn await_delivery(clients: &Clients, known: &KnownSession, since: Instant) {
    let deadline = since + DELIVERY_TIMEOUT;
    while clients.revocations.count(&known.session) < clients.gateway_count && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}
