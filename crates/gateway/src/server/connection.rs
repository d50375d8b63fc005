//! One client connection: the TLS handshake, HTTP/1.1 or HTTP/2, and the timeouts that end it.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use http::{HeaderMap, Version};
use kindred_core::env::Env;
use kindred_health::steps::{GatewayRefusal, Step};
use kindred_http::{Connection, Ending, Handler};
use kindred_wire::net::Stream;
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::sync::CancellationToken;

use super::activity::{Activity, Timeouts, TrackedStream};
use super::handshakes::Handshakes;
use crate::State;
use crate::health::Refused;
use crate::quota::Permit;
use crate::request::client::Peer;
use crate::request::{self, HEADER_BYTES_MAX, keep_until_sent};

const STREAMS_PER_CONNECTION_MAX: u32 = 128;
/// A ping and its reply cost more than a watch's heartbeat, whose missing TCP acknowledgement also shows that a client
/// has vanished. Pings remain for a client behind a TCP proxy, and keep a load balancer from dropping the connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(180);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds what the other timeouts cannot see, such as an HTTP/2 client that answers pings but never reads a response.
const AGE_MAX: Duration = Duration::from_secs(60 * 60);
/// A connection closes up to this much earlier, so that devices that connected together do not return together.
const AGE_JITTER: Duration = Duration::from_secs(20 * 60);
/// A draining gateway spreads its closings over this much time per device, so that the other replicas keep up.
const DRAIN_PER_DEVICE: Duration = Duration::from_micros(200);
const DRAIN_MAX: Duration = Duration::from_secs(10);
/// Time that requests in progress get once the connection is closing.
const GRACE: Duration = Duration::from_secs(10);

/// What all connections of a listener share.
pub(super) struct Server {
    state: Arc<State>,
    routes: axum::Router,
    handshakes: Arc<Handshakes>,
    draining: CancellationToken,
    drain_time: OnceLock<Duration>,
}

/// What decides the end of one connection.
struct Supervision {
    draining: CancellationToken,
    /// Tells the connection's streams that it is closing.
    closing: CancellationToken,
    activity: Arc<Activity>,
    peer: Peer,
}

impl Server {
    pub(super) fn new(state: Arc<State>, routes: axum::Router) -> Arc<Self> {
        Arc::new(Self {
            state,
            routes,
            handshakes: Handshakes::new(Handle::current().metrics().num_workers()),
            draining: CancellationToken::new(),
            drain_time: OnceLock::new(),
        })
    }

    /// Asks every connection to end.
    pub(super) fn drain(&self) {
        let quotas = &self.state.quotas;
        let devices = u32::try_from(quotas.connections.total().max(quotas.streams.total())).unwrap_or(u32::MAX);
        self.drain_time.get_or_init(|| (DRAIN_PER_DEVICE * devices).min(DRAIN_MAX));
        self.draining.cancel();
    }

    /// Serves the connection until it ends. This future lives as long, so whatever is large and brief is boxed.
    pub(super) async fn serve(self: Arc<Self>, tcp: TcpStream, peer: Peer, _permit: Permit) {
        // Each poll of a token takes its lock, so the connections do not share one.
        let draining = self.draining.child_token();
        let read = self.state.config.limits.read_timeout;
        let secured = Box::pin(draining.run_until_cancelled(timeout(read, self.secure(tcp, peer)))).await;
        let Some(Ok(Some((stream, is_http2)))) = secured else { return };
        // A proxy opens connections in advance, and fails a request that crosses the closing of an idle connection.
        let (first_request, idle) = if peer.is_trusted { (AGE_MAX, AGE_MAX) } else { (read, IDLE_TIMEOUT) };
        let activity = Activity::new(Timeouts { first_request, idle, headers: read, write: WRITE_TIMEOUT });
        let io = Box::new(TrackedStream::new(stream, activity.clone()));
        let closing = CancellationToken::new();
        let server = self.clone();
        let tracked = activity.clone();
        let requests_closing = closing.clone();
        let handler = Handler::new(move |incoming| {
            let in_progress = tracked.begin_request(incoming.version() == Version::HTTP_2);
            let state = server.state.clone();
            let routes = server.routes.clone();
            let closing = requests_closing.clone();
            async move {
                let mut response = request::respond(state, routes, incoming.map(Body::new), peer, closing).await;
                if !peer.is_trusted {
                    never_index(response.headers_mut());
                }
                Ok(keep_until_sent(response, in_progress))
            }
        });
        let supervision = Supervision { draining, closing, activity, peer };
        let ending = pin!(self.ending(&supervision));
        let _ = connection(io, handler, is_http2).serve(ending, GRACE).await;
    }

    /// Completes when the connection must end.
    async fn ending(&self, Supervision { draining, closing, activity, peer }: &Supervision) -> Ending {
        let expires_at = Instant::now() + (AGE_MAX - jitter(&self.state.env, AGE_JITTER));
        let ending = tokio::select! {
            biased;
            () = self.wait_for_drain(draining) => Ending::Expired,
            ending = activity.ending(expires_at) => ending,
        };
        match ending {
            Ending::Closed => {}
            Ending::Stalled => tracing::debug!(peer = %peer.address, "closed the connection of a slow client"),
            Ending::Expired => closing.cancel(),
        }
        ending
    }

    async fn wait_for_drain(&self, draining: &CancellationToken) {
        draining.cancelled().await;
        sleep(jitter(&self.state.env, self.drain_time.get().copied().unwrap_or_default())).await;
    }

    /// Also returns whether the handshake has chosen HTTP/2.
    async fn secure(&self, tcp: TcpStream, peer: Peer) -> Option<(Stream, bool)> {
        tcp.set_nodelay(true).ok()?;
        // Without this option, which some sandboxes lack, the kernel retransmits for a quarter of an hour.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&tcp).set_tcp_user_timeout(Some(WRITE_TIMEOUT));
        let Some(tls) = &self.state.tls else { return Some((Stream::new(tcp), false)) };
        let hello = LazyConfigAcceptor::new(Acceptor::default(), tcp).await.ok()?;
        // This step signs, and in TLS 1.3 agrees on the key. It waits for no input, so no client can hold a turn.
        let accepting = self.handshakes.run(|| hello.into_stream(tls.config())).await;
        let stream = accepting.await.inspect_err(|error| self.count_failed_handshake(peer, error)).ok()?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        Some((Stream::new(stream), is_http2))
    }

    /// A client that refuses the certificate sends an alert. Other failures are mostly those of scanners and of lost
    /// connections, so they are only in the totals.
    fn count_failed_handshake(&self, peer: Peer, error: &std::io::Error) {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        let step = matches!(cause, Some(rustls::Error::AlertReceived(_))).then_some(Step::Open);
        let refused = Refused::of_value(GatewayRefusal::Tls, &error.to_string());
        self.state.counts.connection_refusal(peer.address, step, &refused);
    }
}

/// A random duration below `max`.
fn jitter(env: &Env, max: Duration) -> Duration {
    max * u32::from(u16::from_be_bytes(env.random())) / (1 << u16::BITS)
}

/// `is_http2` says whether the TLS handshake has chosen HTTP/2.
fn connection(io: Box<TrackedStream>, handler: Handler, is_http2: bool) -> Connection {
    let mut http2 = kindred_http::http2(2 * HEADER_BYTES_MAX, STREAMS_PER_CONNECTION_MAX);
    http2.keep_alive_interval(KEEPALIVE_INTERVAL).keep_alive_timeout(KEEPALIVE_TIMEOUT);
    if is_http2 {
        // HPACK's dynamic table would hold tokens and DPoP proofs, and through them their buffers, for as long as the
        // connection is idle.
        Connection::http2(http2.header_table_size(0), io, handler)
    } else {
        Connection::either(kindred_http::http1(2 * HEADER_BYTES_MAX as usize), http2, io, handler)
    }
}

/// Keeps response headers out of HPACK's dynamic table, which grows to several KiB and saves a device few bytes.
fn never_index(headers: &mut HeaderMap) {
    headers.values_mut().for_each(|value| value.set_sensitive(true));
}

#[cfg(test)]
mod tests {

    use futures::future::join_all;
    use kindred_wire::net::Tcp;

    use super::*;
    use crate::{Config, Ownership, PublicGateway};

    /// A server that never calls its node.
    fn server() -> Arc<Server> {
        let config = Config::new(Ownership::OpenRegistration);
        let env = kindred_client::env::real();
        let gateway = PublicGateway::new(config, Arc::new(Tcp), &["127.0.0.1:1".to_owned()], &env).unwrap();
        Server::new(gateway.0, axum::Router::new())
    }

    /// Checks that 200 silent connections are shut down all over `range`, on the paused clock.
    async fn check_closings(server: &Server, range: std::ops::RangeInclusive<Duration>) {
        let opened = Instant::now();
        let never = 2 * AGE_MAX;
        let closing_age = async |_| {
            let supervision = Supervision {
                draining: server.draining.child_token(),
                closing: CancellationToken::new(),
                activity: Activity::new(Timeouts { first_request: never, idle: never, headers: never, write: never }),
                peer: Peer::new([192, 0, 2, 1].into(), &[]),
            };
            assert_eq!(server.ending(&supervision).await, Ending::Expired);
            assert!(supervision.closing.is_cancelled());
            opened.elapsed()
        };
        let ages = join_all((0..200).map(|number: u32| closing_age(number))).await;
        let quarter = (*range.end() - *range.start()) / 4;
        assert!(ages.iter().all(|age| range.contains(age)), "{ages:?}");
        assert!(ages.iter().any(|age| *age <= *range.start() + quarter), "{ages:?}");
        assert!(ages.iter().any(|age| *age >= *range.end() - quarter), "{ages:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn connections_that_open_together_expire_apart() {
        check_closings(&server(), AGE_MAX - AGE_JITTER..=AGE_MAX).await;
    }

    #[tokio::test(start_paused = true)]
    async fn draining_spreads_the_closings_by_the_number_of_devices() {
        for (devices, seconds) in [(0, 0), (10_000, 2), (60_000, 10)] {
            let server = server();
            let _streams: Vec<_> = (0..devices).map(|_| server.state.quotas.streams.acquire(None).unwrap()).collect();
            server.drain();
            check_closings(&server, Duration::ZERO..=Duration::from_secs(seconds)).await;
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_kernel_gives_up_on_a_client_that_acknowledges_nothing() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (tcp, _) = listener.accept().await.unwrap();
        let socket = socket2::SockRef::from(&tcp).try_clone().unwrap();
        assert!(server().secure(tcp, Peer::new([127, 0, 0, 1].into(), &[])).await.is_some());
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(WRITE_TIMEOUT));
    }
}
