//! Token checks over HTTP, and the health and metrics port.

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use kindred_client::gateway::Gateway;
use kindred_core::env::Env;
use kindred_node::operations::{Render, verdict};
use kindred_node::plain;
use kindred_wire::net::Listener;

use super::answer::answer;
use super::metrics;

/// Concurrent connections from gateways.
const CONNECTIONS_MAX: usize = 4_096;
/// Concurrent connections to the operations port.
const OPERATIONS_MAX: usize = 64;

/// Treats every request as a token check. Proxies forward their client's method and path, so this listener must serve
/// nothing else.
pub(super) async fn checks(listener: Box<dyn Listener>, gateway: Gateway, env: Env) {
    plain::serve(listener, Router::new().fallback(check).with_state(gateway), CONNECTIONS_MAX, &env).await;
}

async fn check(State(gateway): State<Gateway>, headers: HeaderMap) -> Response {
    let mut shown = headers.get_all(AUTHORIZATION).iter();
    // Reject duplicates: upstream services might use a different one.
    let only = shown.next().filter(|_| shown.next().is_none());
    let answer = answer(&gateway, only.and_then(|value| value.to_str().ok()));
    let headers = answer
        .headers
        .into_iter()
        .filter_map(|(name, value)| Some((HeaderName::from_static(name), HeaderValue::try_from(value).ok()?)));
    (answer.code, headers.collect::<HeaderMap>(), answer.body).into_response()
}

#[derive(Clone)]
struct Told {
    gateway: Gateway,
    render: Render,
}

pub(super) async fn operations(listener: Box<dyn Listener>, (gateway, render): (Gateway, Render), env: Env) {
    let router = Router::new()
        .route("/livez", get(async || verdict::<&str>("live", &[])))
        .route("/readyz", get(readyz))
        .route("/metrics", get(rendered))
        .with_state(Told { gateway, render });
    plain::serve(listener, router, OPERATIONS_MAX, &env).await;
}

/// The sidecar is ready when it can distinguish live sessions from ended ones.
async fn readyz(State(told): State<Told>) -> impl IntoResponse {
    let is_ready = told.gateway.status().is_ready;
    let why = "keys and revocations are not loaded yet, or no node has been reachable for longer than --failstatic";
    verdict("ready", if is_ready { &[] } else { std::slice::from_ref(&why) })
}

async fn rendered(State(told): State<Told>) -> impl IntoResponse {
    metrics::sample(&told.gateway.status());
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], (told.render)())
}
