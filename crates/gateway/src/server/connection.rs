//! One client connection: the TLS handshake, HTTP/1.1 or HTTP/2, and the timeouts that end it.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::{Request, Version};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use kindred_wire::net::Stream;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::activity::{Activity, Timeouts, TrackedStream};
use crate::State;
use crate::request::client::Peer;
use crate::request::{self, keep_until_sent};

const HEADER_BYTES_MAX: u32 = 16 * 1024;
const STREAMS_PER_CONNECTION_MAX: u32 = 128;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds what the other timeouts cannot see, such as an HTTP/2 client that answers pings but never reads a response.
const AGE_MAX: Duration = Duration::from_secs(60 * 60);
/// Time that requests in progress get once the connection is closing.
const GRACE: Duration = Duration::from_secs(10);
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Serves the connection until it ends. `closing` asks it to end, and tells its streams so.
pub(super) async fn serve(
    state: Arc<State>,
    routes: axum::Router,
    tcp: TcpStream,
    peer: Peer,
    closing: CancellationToken,
) {
    let read = state.config.limits.read_timeout;
    let Some(Ok(Some(stream))) = closing.run_until_cancelled(timeout(read, secure(&state, tcp))).await else { return };
    // A proxy opens connections in advance, and fails a request that crosses the closing of an idle connection.
    let (first_request, idle) = if peer.is_trusted { (AGE_MAX, AGE_MAX) } else { (read, IDLE_TIMEOUT) };
    let activity = Activity::new(Timeouts { first_request, idle, headers: read, write: WRITE_TIMEOUT });
    let io = TokioIo::new(TrackedStream::new(stream, activity.clone()));
    let (tracked, requests_closing) = (activity.clone(), closing.clone());
    let service = hyper::service::service_fn(move |incoming: Request<Incoming>| {
        let in_progress = tracked.begin_request(incoming.version() == Version::HTTP_2);
        let response =
            request::respond(state.clone(), routes.clone(), incoming.map(Body::new), peer, requests_closing.clone());
        async move { Ok::<_, Infallible>(keep_until_sent(response.await, in_progress)) }
    });
    let mut connection = pin!(builder().serve_connection(io, service).into_owned());
    let opened = Instant::now();
    while !activity.is_idle() && opened.elapsed() < AGE_MAX {
        tokio::select! {
            _ = connection.as_mut() => return,
            () = closing.cancelled() => break,
            () = sleep(TIMEOUT_CHECK_INTERVAL) => {}
        }
        if activity.is_stalled() {
            return tracing::debug!(peer = %peer.address, "closed the connection of a slow client");
        }
    }
    closing.cancel();
    connection.as_mut().graceful_shutdown();
    let _ = timeout(GRACE, connection).await;
}

async fn secure(state: &State, tcp: TcpStream) -> Option<Stream> {
    tcp.set_nodelay(true).ok()?;
    match &state.tls {
        Some(tls) => tls.acceptor().accept(tcp).await.ok().map(Stream::new),
        None => Some(Stream::new(tcp)),
    }
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    // hyper's header timeout would also run while the connection is idle.
    builder.http1().header_read_timeout(None).max_buf_size(HEADER_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    builder
}
