//! The listener, and the checks and headers that apply to every request.

pub(crate) mod access;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use http::HeaderValue;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use kindred_wire::accept::accept_until;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use self::access::Access;
use crate::limits::{CONNECTION_TIMEOUT, CONNECTIONS_MAX, HEADER_BYTES_MAX, HEADER_TIMEOUT};

const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; img-src 'self'; form-action 'self'; base-uri 'none'; \
         frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

pub(crate) fn router(access: Access, pages: Router) -> Router {
    pages.layer(from_fn_with_state(Arc::new(access), guard))
}

async fn guard(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    let intercepted = access.intercept(request.method(), request.uri(), request.headers());
    let mut response = match intercepted {
        Some(response) => response,
        None => next.run(request).await,
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

pub(crate) async fn run(listener: TcpListener, router: Router) {
    accept_until(listener, Some(CONNECTIONS_MAX), std::future::pending(), |_, (stream, _), connections| {
        connections.spawn(serve(stream, router.clone()));
    })
    .await;
}

async fn serve(stream: TcpStream, router: Router) {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(HEADER_BYTES_MAX);
    let connection = builder.keep_alive(false).serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    // A failure concerns only this browser, which reports it.
    let _ = timeout(CONNECTION_TIMEOUT, connection).await;
}
