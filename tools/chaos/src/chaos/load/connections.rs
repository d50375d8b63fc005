//! Opens new connections at a steady rate. The workload's own connections are long-lived and retry, so they would not
//! notice a load balancer that sends clients to a node that cannot serve them.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_client::{Client, RetryPolicy};
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use serde::Serialize;
use tokio::time::{Instant, MissedTickBehavior};

use super::round::{Target, verdict};
use crate::chaos::world::World;
use crate::harness::millis;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const FAILURES_LISTED: usize = 50;

#[derive(Debug, Default, Serialize)]
pub(super) struct ConnectionCounts {
    pub(super) opened: u64,
    /// Connections that got no answer to `GetCluster`, which needs no shard.
    pub(super) failed: u64,
    /// Working connections whose linearizable validation of a live session was not answered with VALID.
    pub(super) failed_calls: u64,
    /// The first failures, each with the time in the round at which its connection was opened.
    failures: Vec<String>,
}

enum Failure {
    Connection(String),
    Call(String),
}

impl ConnectionCounts {
    fn count(&mut self, (at_ms, result): (u64, Result<(), Failure>)) {
        self.opened += 1;
        let (counter, text) = match result {
            Ok(()) => return,
            Err(Failure::Connection(text)) => (&mut self.failed, format!("{at_ms} ms: connection: {text}")),
            Err(Failure::Call(text)) => (&mut self.failed_calls, format!("{at_ms} ms: validation: {text}")),
        };
        *counter += 1;
        if self.failures.len() < FAILURES_LISTED {
            self.failures.push(text);
        }
    }
}

/// Opens connections until the round is over. A slow connection does not delay the next.
pub(super) async fn run(target: &Target<'_>, world: &World) -> ConnectionCounts {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / u32::from(target.args.connection_rate));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let started = Instant::now();
    let mut counts = ConnectionCounts::default();
    let mut in_flight = FuturesUnordered::new();
    let mut addresses = target.args.cluster.addresses().chunks(1).cycle();
    while !world.is_over() {
        tokio::select! {
            biased;
            Some(result) = in_flight.next() => counts.count(result),
            _ = ticks.tick() => {
                let at_ms = millis(started.elapsed());
                let address = addresses.next().unwrap_or_default();
                in_flight.push(async move { (at_ms, probe(target, world, address).await) });
            }
        }
    }
    while let Some(result) = in_flight.next().await {
        counts.count(result);
    }
    counts
}

async fn probe(target: &Target<'_>, world: &World, address: &[String]) -> Result<(), Failure> {
    let failed = |error: kindred_client::Error| Failure::Connection(error.to_string());
    let once = RetryPolicy { attempts: 1, attempt: CALL_TIMEOUT, ..RetryPolicy::default() };
    let client = Client::connect(target.net.clone(), address).map_err(failed)?.with_retry_policy(once);
    client.cluster().await.map_err(failed)?;
    // The oldest session is a primary's, and the workload never ends those.
    let Some(primary) = world.recent_session(world.session_count()) else { return Ok(()) };
    match verdict(&client, &primary).await {
        Ok(Some(Verdict::Valid(_))) => Ok(()),
        Ok(other) => Err(Failure::Call(format!("{other:?}"))),
        Err(error) => Err(Failure::Call(error.to_string())),
    }
}
