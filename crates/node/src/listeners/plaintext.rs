//! Plaintext HTTP/1.1 and gRPC listeners with bounded resources.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use kindred_core::env::Env;
use kindred_frontend::log_limiter::LogLimiter;
use kindred_wire::caller::Role;
use kindred_wire::net::{Listener, Stream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tower::Layer as _;

use crate::limits::Limits;
use crate::listeners::date_header::DateLayer;
use crate::listeners::grpc::{GrpcServer, jittered};

/// Timeout for the request headers; also the idle timeout.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Age (±10%) after which a connection accepts no more requests.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);
/// Time that an expired connection has to finish its current request.
const CONNECTION_GRACE: Duration = Duration::from_secs(5);

/// Serves gRPC without authentication or authorization until dropped. Apart from `connections_max`, the default
/// [`Limits`] apply.
pub async fn serve_grpc(listener: Box<dyn Listener>, routes: Routes, connections_max: usize, env: &Env) {
    let limits = Limits::default();
    let server = GrpcServer {
        name: "gateway",
        routes: DateLayer::new(env.clone()).layer(routes.prepare()),
        limits,
        connections_max,
        connection_age: limits.connection_age,
        plaintext_role: Some(Role::Gateway),
        env: env.clone(),
        log_limiter: LogLimiter::new(env.clone()),
    };
    Arc::new(server).run(listener, CancellationToken::new()).await;
}

/// Serves HTTP/1.1 until dropped. Connections beyond `connections_max` are closed.
pub async fn serve(mut listener: Box<dyn Listener>, router: Router, connections_max: usize, env: &Env) {
    let permits = Arc::new(Semaphore::new(connections_max));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let Ok(stream) = accepted else {
            sleep(Duration::from_millis(50)).await;
            continue;
        };
        if let Ok(permit) = permits.clone().try_acquire_owned() {
            let serving = connection(stream, router.clone(), jittered(CONNECTION_AGE_MAX, env));
            connections.spawn(async move {
                serving.await;
                drop(permit);
            });
        }
    }
}

async fn connection(stream: Stream, router: Router, age: Duration) {
    let service = TowerToHyperService::new(router);
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(16 * 1024);
    let mut serving = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    let served = tokio::select! {
        biased;
        served = &mut serving => Ok(served),
        () = sleep(age) => {
            serving.as_mut().graceful_shutdown();
            timeout(CONNECTION_GRACE, serving).await
        }
    };
    if let Ok(Err(error)) = served {
        tracing::debug!(%error, "plaintext HTTP connection failed");
    }
}
