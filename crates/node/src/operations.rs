//! The operations port: health probes and metrics over plain HTTP/1.1. It is read-only and exposes no account data.
//!
//! ```text
//!   /livez     200 while the runtime and the disk respond; ignores quorum, which a restart would not restore
//!   /readyz    200 while this node is serving
//!   /startupz  200 once the node belongs to a cluster and runs its replicas
//!   /metrics   Prometheus text
//! ```
//!
//! A failing probe lists its reasons as JSON.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::routing::get;
use http::{StatusCode, header};
use kindred_core::env::Env;
use kindred_replica::metrics::{SHARDS_HOSTED, SHARDS_LED, SHARDS_UNREADY};
use kindred_store::log_writer::LogWriter;
use kindred_wire::net::{Listener, Net};
use tokio::time::sleep;

use crate::metrics;
use crate::readiness::Readiness;

pub const CONNECTIONS_MAX: usize = 64;
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Liveness fails if the runtime stalls for this long.
const RUNTIME_STALL_MAX_MS: u64 = 10_000;
/// Liveness fails if no log write completes for this long, as when fdatasync hangs.
const DISK_STALL_MAX_MS: u64 = 20_000;

/// Renders the metrics as Prometheus text.
pub type Render = Arc<dyn Fn() -> String + Send + Sync>;

pub struct Options {
    /// The network to listen on. It must not use TLS.
    pub net: Arc<dyn Net>,
    /// Listen address, `host:port`.
    pub listen: String,
    pub render: Render,
}

/// When the runtime and the disk last made progress, on the monotonic clock.
struct Liveness {
    runtime_ms: AtomicU64,
    disk_ms: AtomicU64,
}

impl Liveness {
    fn new(now_ms: u64) -> Self {
        Self { runtime_ms: AtomicU64::new(now_ms), disk_ms: AtomicU64::new(now_ms) }
    }

    /// One message per stalled component.
    fn stalled(&self, now_ms: u64) -> Vec<String> {
        let parts = [
            (&self.runtime_ms, RUNTIME_STALL_MAX_MS, "the async runtime has been stalled"),
            (&self.disk_ms, DISK_STALL_MAX_MS, "the log writer has been stalled"),
        ];
        let stalled = parts.into_iter().map(|(at, max_ms, what)| {
            let stalled_ms = now_ms.saturating_sub(at.load(Ordering::Relaxed));
            (stalled_ms > max_ms).then(|| format!("{what} for {stalled_ms} ms"))
        });
        stalled.flatten().collect()
    }
}

#[derive(Clone)]
pub(crate) struct NodeHandles {
    pub(crate) readiness: Readiness,
    pub(crate) log_writer: LogWriter,
    pub(crate) env: Env,
}

#[derive(Clone)]
struct AppState {
    node: NodeHandles,
    liveness: Arc<Liveness>,
    render: Render,
}

/// Serves the health probes and metrics until aborted.
pub(crate) async fn run(node: NodeHandles, listener: Box<dyn Listener>, render: Render) {
    let now_ms = node.env.clock.monotonic_ms();
    let liveness = Arc::new(Liveness::new(now_ms));
    let (runtime, disk) = (probe_runtime(node.clone(), liveness.clone()), probe_disk(node.clone(), liveness.clone()));
    let env = node.env.clone();
    let router = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/startupz", get(startupz))
        .route("/metrics", get(render_metrics))
        .with_state(AppState { node, liveness, render });
    tokio::join!(runtime, disk, crate::listeners::plaintext::serve(listener, router, CONNECTIONS_MAX, &env));
}

async fn probe_runtime(node: NodeHandles, liveness: Arc<Liveness>) {
    loop {
        liveness.runtime_ms.store(node.env.clock.monotonic_ms(), Ordering::Relaxed);
        sleep(PROBE_INTERVAL).await;
    }
}

/// Updates the metrics that are sampled at scrape time.
fn sample(node: &NodeHandles) {
    let gauge = |name: &'static str, count: usize| {
        ::metrics::gauge!(name).set(f64::from(u32::try_from(count).unwrap_or(u32::MAX)));
    };
    let counts = node.readiness.replicas.shard_counts();
    gauge(SHARDS_HOSTED, counts.hosted);
    gauge(SHARDS_LED, counts.led);
    gauge(SHARDS_UNREADY, counts.unready);
    gauge(metrics::READY, usize::from(node.readiness.unready_reasons().is_empty()));
    let stats = node.log_writer.stats();
    ::metrics::counter!(metrics::LOG_SYNCS).absolute(stats.syncs);
    ::metrics::counter!(metrics::LOG_BATCHES).absolute(stats.batches);
    ::metrics::counter!(metrics::LOG_BYTES).absolute(stats.bytes);
}

/// Records whether the log writer makes progress. A failed log writer terminates the process itself.
async fn probe_disk(node: NodeHandles, liveness: Arc<Liveness>) {
    loop {
        if node.log_writer.write(Vec::new()).await.is_ok() {
            liveness.disk_ms.store(node.env.clock.monotonic_ms(), Ordering::Relaxed);
        }
        sleep(PROBE_INTERVAL).await;
    }
}

async fn livez(State(state): State<AppState>) -> impl IntoResponse {
    probe_response("live", &state.liveness.stalled(state.node.env.clock.monotonic_ms()))
}

async fn readyz(State(state): State<AppState>) -> impl IntoResponse {
    probe_response("ready", &state.node.readiness.unready_reasons())
}

async fn startupz(State(state): State<AppState>) -> impl IntoResponse {
    probe_response("started", &state.node.readiness.replicas.unstarted_reasons())
}

async fn render_metrics(State(state): State<AppState>) -> impl IntoResponse {
    sample(&state.node);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], (state.render)())
}

/// Builds a probe response: 200 if there are no reasons, otherwise 503 with a body such as
/// `{"ready":false,"why":["shard 100: no leader is known"]}`.
pub fn probe_response<T: AsRef<str>>(
    what: &str,
    reasons: &[T],
) -> (StatusCode, [(header::HeaderName, &'static str); 1], String) {
    let code = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let lines: Vec<_> = reasons.iter().map(AsRef::as_ref).collect();
    let body = serde_json::json!({ what: reasons.is_empty(), "why": lines });
    (code, [(header::CONTENT_TYPE, "application/json")], format!("{body}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_and_runtime_stalls_are_reported_separately() {
        let liveness = Liveness::new(1_000);
        assert!(liveness.stalled(1_000 + RUNTIME_STALL_MAX_MS).is_empty());
        liveness.runtime_ms.store(40_000, Ordering::Relaxed);
        assert_eq!(liveness.stalled(40_000), ["the log writer has been stalled for 39000 ms"]);
        liveness.disk_ms.store(60_000, Ordering::Relaxed);
        assert_eq!(liveness.stalled(60_000), ["the async runtime has been stalled for 20000 ms"]);
    }
}
