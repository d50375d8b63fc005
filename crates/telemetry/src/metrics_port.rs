//! The health and metrics port of the sidecar and the gateway.

use std::time::Duration;

use axum::Router;
use axum::routing::get;
use http::Uri;
use http::header::CONTENT_TYPE;
use kindred_core::env::Env;
use kindred_node::listeners::plaintext;
use kindred_node::operations::{CONNECTIONS_MAX, Render, probe_response, ready_response};
use kindred_node::readiness::{Answer, ReadinessLog};
use kindred_wire::net::Listener;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Serves `/livez`, `/readyz` and `/metrics` until dropped.
pub async fn serve(
    listener: Box<dyn Listener>,
    answer: impl Fn() -> Answer + Clone + Send + Sync + 'static,
    render: Render,
    env: Env,
) {
    let readyz = move |uri: Uri| std::future::ready(ready_response(&uri, || answer().into_strict(), &answer));
    let metrics = move || std::future::ready(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], render()));
    let router = Router::new()
        .route("/livez", get(async || probe_response::<&str>("live", &[])))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics));
    plaintext::serve(listener, router, CONNECTIONS_MAX, &env).await;
}

/// Logs every change of readiness until dropped.
pub async fn log_changes(answer: impl Fn() -> Answer) {
    let mut log = ReadinessLog::default();
    loop {
        log.record(&answer().into_strict());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
