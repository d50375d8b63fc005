//! Token checks over HTTP.

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue};
use kindred_client::gateway::Gateway;
use kindred_core::env::Env;
use kindred_node::listeners::plaintext;
use kindred_wire::net::Listener;

use super::response::authorize;

/// Treats every request as a token check. Proxies forward their client's method and path, so this listener must serve
/// nothing else.
pub(super) async fn serve_checks(listener: Box<dyn Listener>, gateway: Gateway, connections_max: usize, env: Env) {
    plaintext::serve(listener, Router::new().fallback(check).with_state(gateway), connections_max, &env).await;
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
