//! The sidecar's readiness, and its health and metrics port.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::routing::get;
use http::header::CONTENT_TYPE;
use kindred_client::gateway::{Gateway, Status};
use kindred_core::env::Env;
use kindred_node::listeners::plaintext;
use kindred_node::operations::{CONNECTIONS_MAX, Render, probe_response};
use kindred_node::readiness::ReadinessLog;
use kindred_wire::net::{Listener, Net};

use super::metrics;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The sidecar is ready when it can distinguish live sessions from ended ones, and can connect to nodes.
#[derive(Clone)]
pub(super) struct Readiness {
    pub(super) gateway: Gateway,
    pub(super) net: Arc<dyn Net>,
}

impl Readiness {
    pub(super) fn unready_reasons(&self) -> Vec<String> {
        let stale =
            "keys and revocations are not loaded yet, or no node has been reachable for longer than --failstatic";
        let stale = (!self.gateway.status().is_ready).then(|| stale.to_owned());
        self.net.unready_reason().into_iter().chain(stale).collect()
    }

    pub(super) async fn log_changes(self) {
        let mut log = ReadinessLog::default();
        loop {
            log.record(&self.unready_reasons());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

pub(super) async fn serve(listener: Box<dyn Listener>, readiness: Readiness, render: Render, env: Env) {
    let router = Router::new()
        .route("/livez", get(async || probe_response::<&str>("live", &[])))
        .route("/readyz", get(readyz))
        .route("/metrics", get(render_metrics))
        .with_state((readiness, render));
    plaintext::serve(listener, router, CONNECTIONS_MAX, &env).await;
}

async fn readyz(State((readiness, _)): State<(Readiness, Render)>) -> impl IntoResponse {
    probe_response("ready", &readiness.unready_reasons())
}

async fn render_metrics(State((readiness, render)): State<(Readiness, Render)>) -> impl IntoResponse {
    metrics::sample(&Status { is_ready: readiness.unready_reasons().is_empty(), ..readiness.gateway.status() });
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], render())
}
