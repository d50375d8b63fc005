//! Token checks over HTTP.

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use kindred_client::dpop::Request;
use kindred_core::env::Env;
use kindred_node::listeners::{plaintext, trace};
use kindred_wire::net::Listener;

use super::dpop::{Checker, original_method, original_url};
use super::response::authorize;

/// Treats every request as a token check. Proxies forward their client's method and path, so this listener must serve
/// nothing else.
pub(super) async fn serve_checks(
    listener: Box<dyn Listener>,
    checker: Checker,
    connections_max: usize,
    env: Env,
    stop: impl Future<Output = ()>,
) {
    let router = trace::http(Router::new().fallback(check).with_state(checker), "check token");
    plaintext::serve_until(listener, router, connections_max, &env, stop).await;
}

async fn check(State(checker): State<Checker>, parts: Parts) -> Response {
    checker.catch_up().await;
    let url = original_url(&parts);
    let request = Request::from_headers(original_method(&parts), &url, &parts.headers);
    let response = authorize(&checker, request.as_ref());
    let parse = |(name, value)| Some((HeaderName::from_static(name), HeaderValue::try_from(value).ok()?));
    let headers: HeaderMap = response.headers.into_iter().filter_map(parse).collect();
    (response.code, headers, response.body).into_response()
}
