//! A webhook endpoint that is down for periods, loses replies and refuses some events, and its operator.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use kindred_node::{DeliveryFailure, FailureKind, WebhookEndpoint};
use kindred_wire::pb::events::v1::{Event, ResolveRefusedEventsRequest};
use kindred_wire::shards::BoxFuture;
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::faults::fault_of;
use crate::workload::clients::Clients;
use crate::workload::run_state::{Phase, RunState};
use crate::workload::spec::WorkloadSpec;

const NAME: &str = "backend";
const RNG_STREAM: u64 = 761;
/// The share of deliveries that the endpoint processes, but whose connection then breaks.
const BROKEN_RATIO: f64 = 0.02;
/// The share that it processes and never answers.
const SILENT_RATIO: f64 = 0.002;
/// The share of events that it refuses at every attempt, until all other events have arrived.
const REFUSED_RATIO: f64 = 0.02;
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// It runs in the process of the sending node, so network faults do not affect it. Its own end with the fault phase.
pub struct SimEndpoint {
    run_state: Arc<RunState>,
    /// In simulated ms.
    outages: Vec<Range<u64>>,
    rng: Mutex<StdRng>,
}

impl SimEndpoint {
    pub fn new(run_state: Arc<RunState>, spec: &WorkloadSpec) -> Self {
        let mut rng = spec.rng(RNG_STREAM);
        let mut outages = Vec::new();
        let mut end_ms = 0;
        while end_ms < spec.fault_phase_ms {
            let start_ms = end_ms + rng.random_range(5_000..30_000);
            end_ms = start_ms + rng.random_range(500..12_000);
            outages.push(start_ms..end_ms);
        }
        Self { run_state, outages, rng: Mutex::new(rng) }
    }

    /// `None` stands for no answer.
    fn answer(&self, event: Event, draw: f64) -> Option<Result<(), DeliveryFailure>> {
        let now_us = self.run_state.now_us();
        let phase = self.run_state.phase();
        let has_faults = phase == Phase::Faults;
        let fail = |kind, error| Some(Err(DeliveryFailure::new(kind, error)));
        let key = (event.account.to_vec(), event.sequence, event.wall_ms);
        let mut inbox = self.run_state.events.webhook.lock();
        let is_new =
            !(event.account.is_empty() || inbox.failures.contains_key(&key) || inbox.events.contains_key(&key));
        let may_refuse = has_faults || phase == Phase::Disaster;
        if is_new && may_refuse && draw > 1.0 - REFUSED_RATIO {
            inbox.refused.insert(key.clone());
        }
        let answer = if has_faults && self.outages.iter().any(|outage| outage.contains(&(now_us / 1_000))) {
            fail(FailureKind::Unavailable, "connection refused")
        } else if inbox.refused.contains(&key) {
            fail(FailureKind::Refused, "HTTP 422")
        } else {
            match fault_of(&event) {
                Some(fault) => self.run_state.events.faults.lock().receive(&fault.id, &event),
                None => inbox.receive(event, now_us),
            }
            match draw {
                ..SILENT_RATIO if has_faults => None,
                ..BROKEN_RATIO if has_faults => fail(FailureKind::Unavailable, "the connection broke"),
                _ => return Some(Ok(())),
            }
        };
        *inbox.failures.entry(key).or_default() += 1;
        answer
    }
}

impl WebhookEndpoint for SimEndpoint {
    fn name(&self) -> &str {
        NAME
    }

    fn wants(&self, _: &str) -> bool {
        true
    }

    fn deliver(&self, event: Event) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { self.attempt(event).await.map_err(|failure| failure.error) })
    }

    fn attempt(&self, event: Event) -> BoxFuture<'_, Result<(), DeliveryFailure>> {
        Box::pin(async move {
            let latency_ms = self.rng.lock().random_range(1..40);
            let draw = self.rng.lock().random();
            sleep(Duration::from_millis(latency_ms)).await;
            match self.answer(event, draw) {
                Some(result) => result,
                None => std::future::pending().await,
            }
        })
    }
}

/// Makes the endpoint accept what it has refused, and retries the events that are set aside. Never returns.
pub(super) async fn repair(clients: &Clients) {
    for node in 0_usize.. {
        clients.run_state.events.webhook.lock().refused.clear();
        let client = clients.client(node);
        let refused = client.refused_events(NAME).await.unwrap_or_default();
        // An empty id selects all, except the deletions of ids that are in use again.
        for id in
            BTreeSet::from_iter(refused.into_iter().map(|it| if it.needs_operator { it.id } else { String::new() }))
        {
            let request = ResolveRefusedEventsRequest { name: NAME.into(), id, ..Default::default() };
            _ = client.resolve_refused_events(request).await;
        }
        sleep(REPAIR_INTERVAL).await;
    }
}

/// A new endpoint starts at a time on some node's clock. A replay from the beginning makes it due every event. It is
/// repeated only if a disaster recovery has undone it, because it would hide a lost event. Never returns.
pub(super) async fn operate(clients: &Clients) {
    let run_state = &clients.run_state;
    let mut replayed_version = u64::MAX;
    let stored_version = || run_state.events.ledger.lock().webhook_version;
    for node in 0_usize.. {
        if stored_version() < replayed_version {
            (replayed_version, run_state.events.webhook.lock().ordered_since_us) = (u64::MAX, u64::MAX);
            let client = clients.client(node);
            let is_listed = client.list_webhooks().await.is_ok_and(|all| all.iter().any(|it| it.name == NAME));
            if is_listed && client.replay_webhook(NAME, 0).await.is_ok() {
                run_state.events.webhook.lock().ordered_since_us = run_state.now_us();
                // The ledger gets an entry at the end of the step that has committed it.
                sleep(POLL_INTERVAL).await;
                replayed_version = stored_version();
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
