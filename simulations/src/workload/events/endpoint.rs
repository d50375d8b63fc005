//! A webhook endpoint that is down for periods and loses replies, and the operator who sets it up.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use kindred_node::WebhookEndpoint;
use kindred_wire::pb::events::v1::Event;
use kindred_wire::shards::BoxFuture;
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::sleep;

use crate::workload::clients::Clients;
use crate::workload::run_state::{Phase, RunState};
use crate::workload::spec::WorkloadSpec;

const NAME: &str = "backend";
const RNG_STREAM: u64 = 761;
/// The share of deliveries that the endpoint processes, but whose connection then breaks.
const BROKEN_RATIO: f64 = 0.02;
/// The share that it processes and never answers.
const SILENT_RATIO: f64 = 0.002;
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
}

impl WebhookEndpoint for SimEndpoint {
    fn name(&self) -> &str {
        NAME
    }

    fn deliver(&self, event: Event) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let (latency_ms, draw) = {
                let mut rng = self.rng.lock();
                (rng.random_range(1..40), rng.random::<f64>())
            };
            sleep(Duration::from_millis(latency_ms)).await;
            let now_us = self.run_state.now_us();
            let has_faults = self.run_state.phase() == Phase::Faults;
            if has_faults && self.outages.iter().any(|outage| outage.contains(&(now_us / 1_000))) {
                return Err("connection refused".into());
            }
            self.run_state.events.webhook.lock().receive(event, now_us);
            match draw {
                ..SILENT_RATIO if has_faults => std::future::pending().await,
                ..BROKEN_RATIO if has_faults => Err("the connection broke".into()),
                _ => Ok(()),
            }
        })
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
