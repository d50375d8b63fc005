//! Token checks over HTTP, and the health and metrics port.

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use kindred_client::gateway::Gateway;
use kindred_core::env::Env;
use kindred_node::listeners::plaintext;
use kindred_node::operations::{Render, probe_response};
use kindred_wire::net::Listener;

use super::metrics;
use super::response::authorize;

const CONNECTIONS_MAX: usize = 4_096;
const OPERATIONS_CONNECTIONS_MAX: usize = 64;

/// Treats every request as a token check. Proxies forward their client's method and path, so this listener must serve
/// nothing else.
pub(super) async fn serve_checks(listener: Box<dyn Listener>, gateway: Gateway, env: Env) {
    plaintext::serve(listener, Router::new().fallback(check).with_state(gateway), CONNECTIONS_MAX, &env).await;
}

async fn check(State(gateway): State<Gateway>, headers: HeaderMap) -> Response {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    // Reject duplicates: upstream services might use a different one.
    let only = values.next().filter(|_| values.next().is_none());
    let response = authorize(&gateway, only.and_then(|value| value.to_str().ok()));
    let parse = |(name, value)| Some((HeaderName::from_static(name), HeaderValue::try_from(value).ok()?));
    let headers: HeaderMap = response.headers.into_iter().filter_map(parse).collect();
    (response.code, headers, response.body).into_response()
}

#[derive(Clone)]
struct OperationsState {
    gateway: Gateway,
    render: Render,
}

pub(super) async fn serve_operations(listener: Box<dyn Listener>, (gateway, render): (Gateway, Render), env: Env) {
    let router = Router::new()
        .route("/livez", get(async || probe_response::<&str>("live", &[])))
        .route("/readyz", get(readyz))
        .route("/metrics", get(render_metrics))
        .with_state(OperationsState { gateway, render });
    plaintext::serve(listener, router, OPERATIONS_CONNECTIONS_MAX, &env).await;
}

/// Serves `/readyz`. The sidecar is ready when it can distinguish live sessions from ended ones.
async fn readyz(State(state): State<OperationsState>) -> impl IntoResponse {
    let is_ready = state.gateway.status().is_ready;
    let problem = "keys and revocations are not loaded yet, or no node has been reachable for longer than --failstatic";
    probe_response("ready", if is_ready { &[] } else { std::slice::from_ref(&problem) })
}

async fn render_metrics(State(state): State<OperationsState>) -> impl IntoResponse {
    metrics::sample(&state.gateway.status());
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], (state.render)())
}
