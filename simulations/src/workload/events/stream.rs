//! A consumer of WatchEvents, which keeps changing nodes and is sometimes away.

use std::time::Duration;

use kindred_wire::pb::events::v1::WatchEventsRequest;
use rand::RngExt as _;
use tokio::time::{Instant, sleep, timeout_at};

use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;

const RNG_STREAM: u64 = 760;
/// The share of reconnections that come after a pause, which may be longer than a short retention.
const AWAY_RATIO: f64 = 0.2;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Never returns.
pub(super) async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let run_state = &clients.run_state;
    let mut rng = spec.rng(RNG_STREAM);
    let mut request = WatchEventsRequest { since_wall_ms: Some(0), ..WatchEventsRequest::default() };
    loop {
        let mut watch = clients.client(rng.random_range(0..spec.nodes.len())).watch_events(request.clone());
        let until = Instant::now() + Duration::from_millis(rng.random_range(200..12_000));
        while let Ok(Ok(reply)) = timeout_at(until, watch.next()).await {
            request.cursor = reply.cursor;
            let mut inbox = run_state.events.stream.lock();
            inbox.began_us.get_or_insert(run_state.now_us());
            reply.events.into_iter().for_each(|event| inbox.receive(event, run_state.now_us()));
        }
        drop(watch);
        let is_away = run_state.phase() == Phase::Faults && rng.random_bool(AWAY_RATIO);
        sleep(if is_away { Duration::from_millis(rng.random_range(1_000..15_000)) } else { RETRY_DELAY }).await;
    }
}
