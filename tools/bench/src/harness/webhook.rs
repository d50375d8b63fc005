//! A webhook endpoint in the benchmark's process. It accepts and counts every delivery.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use axum::Router;
use axum::routing::post;
use bytes::Bytes;
use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::env::Env;
use kindred_core::id::hex;
use kindred_launcher::cluster::{BackendOptions, WebhookOptions};
use kindred_launcher::free_ports;
use kindred_node::listeners::plaintext;
use kindred_wire::net::{Net as _, Tcp};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{Measurement, POLL_INTERVAL, measure};
use crate::loadgen::cpu::CpuTimer;
use crate::loadgen::stats::CallStats;

const CONNECTIONS_MAX: usize = 256;
/// Longer than the interval at which the sending node stores the endpoint's lag.
const QUIET_PERIOD: Duration = Duration::from_millis(1_500);
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct WebhookEndpoint {
    received: Arc<AtomicU64>,
    // Dropping it stops the server.
    _server: JoinSet<()>,
}

impl WebhookEndpoint {
    /// Also returns the options that make a cluster send to it.
    pub(super) async fn start(env: &Env) -> anyhow::Result<(Self, BackendOptions)> {
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let listener = Tcp.listen(address.clone()).await.with_context(|| format!("listen on {address}"))?;
        // Hexadecimal digits are valid base64 too.
        let key = hex(&env.random::<24>());
        let webhook = WebhookOptions { url: format!("http://{address}/"), secret: format!("whsec_{key}") };

        let received = Arc::new(AtomicU64::new(0));
        let mut server = JoinSet::new();
        let env = env.clone();
        let count = received.clone();
        // Reading the body keeps the connection open.
        let receive = move |_: Bytes| {
            count.fetch_add(1, Ordering::Relaxed);
            std::future::ready(())
        };
        let router = Router::new().route("/", post(receive));
        server.spawn(async move { plaintext::serve(listener, router, CONNECTIONS_MAX, &env).await });
        let options = BackendOptions { key, changes_per_minute: None, webhook: Some(webhook) };
        Ok((Self { received, _server: server }, options))
    }

    /// Events so far. A change of leader can make the cluster repeat some.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Measures `run` together with the delivery of its events, and without that of earlier ones.
    pub(super) async fn measure(
        &self,
        operator: &Client,
        pids: Vec<u32>,
        run: impl Future<Output = anyhow::Result<CallStats>>,
    ) -> anyhow::Result<Measurement> {
        self.drain(operator, &pids).await?;
        let mut measurement = measure(pids.clone(), run).await?;
        measurement.cpu.deferred_s = self.drain(operator, &pids).await?;
        Ok(measurement)
    }

    /// Waits until every event has arrived. Returns the CPU seconds that the nodes used until the last one did.
    async fn drain(&self, operator: &Client, pids: &[u32]) -> anyhow::Result<f64> {
        let mut received = self.received();
        let mut last_arrival = Instant::now();
        let timer = CpuTimer::start(pids.to_vec());
        let mut busy_s = 0.0;
        loop {
            sleep(POLL_INTERVAL).await;
            if self.received() > received {
                (received, last_arrival, busy_s) = (self.received(), Instant::now(), timer.servers_s());
            } else if last_arrival.elapsed() >= QUIET_PERIOD {
                let listed = operator.list_webhooks().await.rpc_context("list the webhooks")?;
                let Some(lagging) = listed.iter().find(|endpoint| endpoint.lag_ms > 0) else { return Ok(busy_s) };
                ensure!(
                    last_arrival.elapsed() < STALL_TIMEOUT,
                    "webhook deliveries have stopped ({}); run again with --data, and read the nodes' logs",
                    lagging.error
                );
            }
        }
    }
}
