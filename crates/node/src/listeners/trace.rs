//! Starts a span for each request. No layer is added while tracing is off.

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use kindred_wire::trace::{self, Carrier, Span};
use tonic::Status;
use tonic::service::Routes;

/// Maps the `package.Service/Method` of a request to the same name from a fixed list, or to `None` to skip it.
pub type TracedMethod = fn(&str) -> Option<&'static str>;

/// Traces gRPC calls as children of their callers' spans. The span of a stream ends when the stream starts.
pub fn grpc(routes: Routes, traced: TracedMethod) -> Routes {
    if !trace::is_enabled() {
        return routes;
    }
    let layer = from_fn(move |request: Request, next: Next| async move {
        let Some(method) = request.uri().path().strip_prefix('/').and_then(traced) else {
            return next.run(request).await;
        };
        let span = Span::server(method, &Carrier::from_headers(request.headers()));
        let response = span.scope(next.run(request)).await;
        span.set_rpc(method, Status::from_header_map(response.headers()).as_ref());
        response
    });
    Routes::from(routes.into_axum_router().layer(layer))
}

/// Traces HTTP requests under one `name`, since a path may hold secrets. Proxies pass on their clients' headers, so
/// the caller's sampling decision is not trusted.
pub fn http(router: Router, name: &'static str) -> Router {
    if !trace::is_enabled() {
        return router;
    }
    router.layer(from_fn(move |request: Request, next: Next| async move {
        let span = Span::public_server(name, request.headers());
        let response = span.scope(next.run(request)).await;
        span.set_number("http.response.status_code", response.status().as_u16().into());
        if response.status().is_server_error() {
            span.fail(&response.status());
        }
        response
    }))
}
