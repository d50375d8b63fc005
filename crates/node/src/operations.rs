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
use kindred_replica::Replicas;
use kindred_store::log_writer::LogWriter;
use kindred_wire::net::{Listener, Net};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::metrics;

const CONNECTIONS_MAX: usize = 64;
const BEAT: Duration = Duration::from_millis(500);
/// Liveness fails if the runtime stalls for this long.
const LOOP_SILENCE_MAX_MS: u64 = 10_000;
/// Liveness fails if no log write completes for this long, as when fdatasync hangs.
const DISK_SILENCE_MAX_MS: u64 = 20_000;

/// Renders the metrics as Prometheus text.
pub type Render = Arc<dyn Fn() -> String + Send + Sync>;

pub struct Options {
    /// Must not use TLS.
    pub net: Arc<dyn Net>,
    /// `host:port`.
    pub listen: String,
    pub render: Render,
}

/// When the runtime and the disk last made progress, on the monotonic clock.
struct Pulse {
    loop_ms: AtomicU64,
    disk_ms: AtomicU64,
}

impl Pulse {
    fn begin(now_ms: u64) -> Self {
        Self { loop_ms: AtomicU64::new(now_ms), disk_ms: AtomicU64::new(now_ms) }
    }

    /// One message per stalled component.
    fn silent(&self, now_ms: u64) -> Vec<String> {
        let parts = [
            (&self.loop_ms, LOOP_SILENCE_MAX_MS, "the async runtime has been stalled"),
            (&self.disk_ms, DISK_SILENCE_MAX_MS, "the log writer has been stalled"),
        ];
        let silent = parts.into_iter().map(|(at, max_ms, what)| {
            let silent_ms = now_ms.saturating_sub(at.load(Ordering::Relaxed));
            (silent_ms > max_ms).then(|| format!("{what} for {silent_ms} ms"))
        });
        silent.flatten().collect()
    }
}

/// The parts of the node that this port reports on.
#[derive(Clone)]
pub(crate) struct Watched {
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) log_writer: LogWriter,
    pub(crate) env: Env,
    /// Cancelled when shutdown begins.
    pub(crate) leaving: CancellationToken,
}

#[derive(Clone)]
struct Told {
    watched: Watched,
    pulse: Arc<Pulse>,
    render: Render,
}

/// Serves until aborted.
pub(crate) async fn run(watched: Watched, listener: Box<dyn Listener>, render: Render) {
    let now_ms = watched.env.clock.monotonic_ms();
    let pulse = Arc::new(Pulse::begin(now_ms));
    let mut tasks = JoinSet::new();
    tasks.spawn(beat(watched.clone(), pulse.clone()));
    tasks.spawn(probe(watched.clone(), pulse.clone()));
    let env = watched.env.clone();
    let router = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/startupz", get(startupz))
        .route("/metrics", get(rendered))
        .with_state(Told { watched, pulse, render });
    crate::plain::serve(listener, router, CONNECTIONS_MAX, &env).await;
}

async fn beat(watched: Watched, pulse: Arc<Pulse>) {
    loop {
        pulse.loop_ms.store(watched.env.clock.monotonic_ms(), Ordering::Relaxed);
        sleep(BEAT).await;
    }
}

/// Updates the metrics that are sampled at scrape time.
fn sample(watched: &Watched) {
    let gauge = |name: &'static str, count: usize| {
        ::metrics::gauge!(name).set(f64::from(u32::try_from(count).unwrap_or(u32::MAX)));
    };
    let census = watched.replicas.census();
    gauge(kindred_replica::metrics::SHARDS_HOSTED, census.hosted);
    gauge(kindred_replica::metrics::SHARDS_LED, census.led);
    gauge(kindred_replica::metrics::SHARDS_UNREADY, census.unready);
    gauge(metrics::READY, usize::from(unready(watched).is_empty()));
    let stats = watched.log_writer.stats();
    ::metrics::counter!(metrics::LOG_SYNCS).absolute(stats.syncs);
    ::metrics::counter!(metrics::LOG_BATCHES).absolute(stats.batches);
    ::metrics::counter!(metrics::LOG_BYTES).absolute(stats.bytes);
}

/// Records whether the log writer makes progress. A failed log writer terminates the process itself.
async fn probe(watched: Watched, pulse: Arc<Pulse>) {
    loop {
        if watched.log_writer.write(Vec::new()).await.is_ok() {
            pulse.disk_ms.store(watched.env.clock.monotonic_ms(), Ordering::Relaxed);
        }
        sleep(BEAT).await;
    }
}

pub(crate) fn unready(watched: &Watched) -> Vec<String> {
    if watched.leaving.is_cancelled() {
        return vec!["this node is stopping".to_owned()];
    }
    watched.replicas.unready()
}

async fn livez(State(told): State<Told>) -> impl IntoResponse {
    verdict("live", &told.pulse.silent(told.watched.env.clock.monotonic_ms()))
}

async fn readyz(State(told): State<Told>) -> impl IntoResponse {
    verdict("ready", &unready(&told.watched))
}

async fn startupz(State(told): State<Told>) -> impl IntoResponse {
    verdict("started", &told.watched.replicas.unstarted())
}

async fn rendered(State(told): State<Told>) -> impl IntoResponse {
    sample(&told.watched);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], (told.render)())
}

/// Builds a probe response: 200 if there are no reasons, otherwise 503 with a body such as
/// `{"ready":false,"why":["shard 100: no leader is known"]}`.
pub fn verdict<T: AsRef<str>>(what: &str, why: &[T]) -> (StatusCode, [(header::HeaderName, &'static str); 1], String) {
    let code = if why.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let lines: Vec<_> = why.iter().map(AsRef::as_ref).collect();
    let body = serde_json::json!({ what: why.is_empty(), "why": lines });
    (code, [(header::CONTENT_TYPE, "application/json")], format!("{body}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_hangs_and_a_runtime_that_stands_still_are_told_apart() {
        let pulse = Pulse::begin(1_000);
        assert!(pulse.silent(1_000 + LOOP_SILENCE_MAX_MS).is_empty());
        pulse.loop_ms.store(40_000, Ordering::Relaxed);
        assert_eq!(pulse.silent(40_000), ["the log writer has been stalled for 39000 ms"]);
        pulse.disk_ms.store(60_000, Ordering::Relaxed);
        assert_eq!(pulse.silent(60_000), ["the async runtime has been stalled for 20000 ms"]);
    }
}
