//! The operations port: health probes and metrics over plain HTTP/1.1. It is read-only and exposes no account data.
//!
//! ```text
//!   /livez     200 while the runtime and the disk respond; ignores quorum, which a restart would not restore
//!   /readyz    200 while this node serves every shard; with ?allow=degraded, while it can usefully answer
//!   /startupz  200 once the node belongs to a cluster and runs its replicas
//!   /metrics   Prometheus text
//! ```
//!
//! A failing probe lists its reasons as JSON. The port answers before the node exists, because a store can take long to
//! open, and while its store is damaged.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::routing::get;
use http::{StatusCode, Uri, header};
use kindred_core::env::Env;
use kindred_replica::metrics::{SHARDS_HOSTED, SHARDS_LED, SHARDS_UNREADY};
use kindred_store::log_writer::LogWriter;
use kindred_wire::net::Listener;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::metrics;
use crate::readiness::{Answer, Readiness};

pub const CONNECTIONS_MAX: usize = 64;
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Liveness fails if the runtime stalls for this long.
const RUNTIME_STALL_MAX_MS: u64 = 10_000;
/// Liveness fails if no log write completes for this long, as when fdatasync hangs.
const DISK_STALL_MAX_MS: u64 = 20_000;

/// Renders the metrics as Prometheus text.
pub type Render = Arc<dyn Fn() -> String + Send + Sync>;

const OPENING: &str = "this node is opening its store";

type ProbeResponse = (StatusCode, [(header::HeaderName, &'static str); 1], String);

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
enum NodeState {
    /// Holds the reasons, of which there is at least one.
    Stopped(Vec<String>),
    Running(NodeHandles, Arc<Liveness>),
}

/// The state behind the operations port. Pass it to the node as [`crate::Options::operations`].
pub struct Operations {
    node: Mutex<NodeState>,
    render: Render,
}

impl Operations {
    pub fn new(render: Render) -> Arc<Self> {
        Arc::new(Self { node: Mutex::new(NodeState::Stopped(vec![OPENING.to_owned()])), render })
    }

    /// Lets go of the node and its store, and answers as before the first start.
    pub fn reset(&self) {
        self.set_stopped(vec![OPENING.to_owned()]);
    }

    /// Answers with these reasons until a node starts. There must be at least one.
    pub fn set_stopped(&self, reasons: Vec<String>) {
        *self.node.lock() = NodeState::Stopped(reasons);
    }

    /// Serves the health probes and metrics until dropped. `listener` must not use TLS.
    pub async fn serve(self: Arc<Self>, listener: Box<dyn Listener>, env: Env) {
        let router = Router::new()
            .route("/livez", get(livez))
            .route("/readyz", get(readyz))
            .route("/startupz", get(startupz))
            .route("/metrics", get(render_metrics))
            .with_state(self);
        crate::listeners::plaintext::serve(listener, router, CONNECTIONS_MAX, &env).await;
    }

    /// Answers for `node` from now on, and tracks its liveness until aborted.
    pub(crate) async fn monitor(self: Arc<Self>, node: NodeHandles) {
        let liveness = Arc::new(Liveness::new(node.env.clock.monotonic_ms()));
        *self.node.lock() = NodeState::Running(node.clone(), liveness.clone());
        tokio::join!(probe_runtime(node.clone(), liveness.clone()), probe_disk(node, liveness));
    }

    fn node(&self) -> NodeState {
        self.node.lock().clone()
    }

    fn reasons(&self, of: impl FnOnce(&Readiness) -> Vec<String>) -> Vec<String> {
        match self.node() {
            NodeState::Stopped(reasons) => reasons,
            NodeState::Running(node, _) => of(&node.readiness),
        }
    }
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
    gauge(metrics::AVAILABLE, usize::from(node.readiness.answer().why.is_empty()));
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

async fn livez(State(state): State<Arc<Operations>>) -> impl IntoResponse {
    let stalled = match state.node() {
        NodeState::Stopped(_) => Vec::new(),
        NodeState::Running(node, liveness) => liveness.stalled(node.env.clock.monotonic_ms()),
    };
    probe_response("live", &stalled)
}

async fn readyz(State(state): State<Arc<Operations>>, uri: Uri) -> impl IntoResponse {
    let answer = || match state.node() {
        NodeState::Stopped(why) => Answer { why, degraded: Vec::new() },
        NodeState::Running(node, _) => node.readiness.answer(),
    };
    ready_response(&uri, || state.reasons(Readiness::unready_reasons), answer)
}

async fn startupz(State(state): State<Arc<Operations>>) -> impl IntoResponse {
    probe_response("started", &state.reasons(|readiness| readiness.replicas.unstarted_reasons()))
}

async fn render_metrics(State(state): State<Arc<Operations>>) -> impl IntoResponse {
    match state.node() {
        NodeState::Running(node, _) => sample(&node),
        NodeState::Stopped(_) => {
            [metrics::READY, metrics::AVAILABLE].into_iter().for_each(|name| ::metrics::gauge!(name).set(0.0));
        }
    }
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], (state.render)())
}

/// Builds a probe response: 200 if there are no reasons, otherwise 503 with a body such as
/// `{"ready":false,"why":["shard 100: no leader is known"]}`.
pub fn probe_response<T: AsRef<str>>(what: &str, reasons: &[T]) -> ProbeResponse {
    let lines: Vec<_> = reasons.iter().map(AsRef::as_ref).collect();
    json_response(status(lines.is_empty()), &serde_json::json!({ what: lines.is_empty(), "why": lines }))
}

/// The body of `/readyz`.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct ReadyBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    degraded: Option<Vec<String>>,
    ready: bool,
    pub why: Vec<String>,
}

impl ReadyBody {
    fn respond(why: Vec<String>, degraded: Option<Vec<String>>) -> ProbeResponse {
        let ready = why.is_empty();
        json_response(status(ready), &serde_json::json!(Self { degraded, ready, why }))
    }
}

/// Builds the response of `/readyz`: from the `strict` reasons, or with `?allow=degraded` from `answer`.
pub fn ready_response(
    uri: &Uri,
    strict: impl FnOnce() -> Vec<String>,
    answer: impl FnOnce() -> Answer,
) -> ProbeResponse {
    match uri.query().unwrap_or_default().split('&').find_map(|parameter| parameter.strip_prefix("allow=")) {
        None => ReadyBody::respond(strict(), None),
        Some("degraded") => {
            let Answer { why, degraded } = answer();
            ReadyBody::respond(why, Some(degraded))
        }
        Some(_) => {
            let why = ["the only value of the parameter `allow` is `degraded`"];
            json_response(StatusCode::BAD_REQUEST, &serde_json::json!({ "ready": false, "why": why }))
        }
    }
}

fn status(is_ok: bool) -> StatusCode {
    if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

fn json_response(code: StatusCode, body: &serde_json::Value) -> ProbeResponse {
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
