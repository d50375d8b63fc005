//! One client connection: the TLS handshake, HTTP/1.1 or HTTP/2, and the timeouts that end it.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use axum::body::Body;
use axum::response::Response;
use http::header::DATE;
use http::{HeaderMap, Request, Version};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use kindred_core::env::Env;
use kindred_health::steps::{GatewayRefusal, Step};
use kindred_http::budget::{CONNECTION_BYTES, Charge, Claim};
use kindred_http::{Connection, Ending, Handler};
use kindred_wire::net::{Io, Stream};
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::sync::CancellationToken;

use super::activity::{Activity, RequestInProgress, Timeouts, TrackedStream};
use super::handshakes::Handshakes;
use crate::State;
use crate::health::Refused;
use crate::quota::{Lane, Permit, WATCH_CREDIT_BYTES};
use crate::request::client::Peer;
use crate::request::{self, HEADER_BYTES_MAX, keep_until_sent};
use crate::rpc::methods;

const STREAMS_PER_CONNECTION_MAX: u32 = 128;
/// What a device's HTTP/2 connection may send ahead of the handlers. It fits the largest message.
const DEVICE_WINDOW_BYTES: u32 = 128 * 1024;
/// What TLS holds for a client that does not read: the content of one record.
const UNSENT_TLS_BYTES_MAX: usize = 16 * 1024;
/// A stream's claim, and its share of the buffers of a proxy's HTTP/2 connection.
const PROXIED_STREAM_BYTES: usize = 8 * 1024;
/// A ping and its reply cost more than a watch's heartbeat, whose missing TCP acknowledgement also shows that a client
/// has vanished. Pings remain for a client behind a TCP proxy, and keep a load balancer from dropping the connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(180);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds what the other timeouts cannot see, such as an HTTP/2 client that answers pings but never reads a response.
/// A connection gets another lease only if an account watch on it has sent an event within [`EVENT_AGE_MAX`].
const LEASE: Duration = Duration::from_secs(60 * 60);
/// Several heartbeats. hyper takes no event while the client's flow-control window is closed.
const EVENT_AGE_MAX: Duration = Duration::from_secs(120);
/// A draining gateway spreads its closings over this much time per device, so that the other replicas keep up.
/// A device's handshake and new watch take about 2 ms of CPU, and they must fit beside the ordinary load.
const DRAIN_PER_DEVICE: Duration = Duration::from_millis(5);
/// Time for the last responses to leave before the process exits.
const FLUSH_TIME: Duration = Duration::from_secs(1);
/// Time that requests in progress get once the connection is closing.
const GRACE: Duration = Duration::from_secs(10);

/// What all connections of a listener share.
pub(super) struct Server {
    state: Arc<State>,
    routes: axum::Router,
    handshakes: Arc<Handshakes>,
    draining: CancellationToken,
    drain_time: OnceLock<Duration>,
    /// Each request holds a receiver until its response starts.
    unanswered: watch::Sender<()>,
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
            unanswered: watch::Sender::new(()),
        })
    }

    /// Asks every connection to end, and completes when the remaining ones may be cut. It does not wait for clients to
    /// confirm, because one sleeping laptop would then delay the start of the next process.
    pub(super) async fn drain(&self) {
        let quotas = &self.state.quotas;
        let watches = quotas.streams.total() + quotas.queued_watches.total();
        let devices = u32::try_from(quotas.connections.total().max(watches)).unwrap_or(u32::MAX);
        let drain_time = (DRAIN_PER_DEVICE * devices).min(self.state.config.limits.drain_time_max);
        self.drain_time.get_or_init(|| drain_time);
        self.draining.cancel();
        sleep(drain_time).await;
        let answered = async {
            // The second round is for the requests that have crossed the GOAWAY frame.
            for _ in 0..2 {
                self.unanswered.closed().await;
                sleep(FLUSH_TIME).await;
            }
        };
        let _ = timeout(GRACE, answered).await;
    }

    /// Serves the connection until it ends or is evicted.
    pub(super) fn serve(
        self: Arc<Self>,
        tcp: TcpStream,
        peer: Peer,
        permit: Permit,
        claim: Claim,
    ) -> impl Future<Output = ()> {
        // A proxy's connection carries many clients, so each of its requests has a claim of its own.
        let protection = peer.is_trusted.then(|| claim.protect());
        async move {
            let _held = (permit, protection);
            tokio::select! {
                biased;
                () = claim.evicted() => {}
                () = self.serve_requests(tcp, peer, &claim) => {}
            }
        }
    }

    /// This future lives as long as the connection, so whatever is large and brief is boxed.
    async fn serve_requests(self: Arc<Self>, tcp: TcpStream, peer: Peer, claim: &Claim) {
        // Each poll of a token takes its lock, so the connections do not share one.
        let draining = self.draining.child_token();
        let read = self.state.config.limits.read_timeout;
        let secured = Box::pin(draining.run_until_cancelled(timeout(read, self.secure(tcp, peer, claim)))).await;
        let Some(Ok(Some((stream, is_http2)))) = secured else { return };
        // A proxy opens connections in advance, and fails a request that crosses the closing of an idle connection.
        let (first_request, idle) = if peer.is_trusted { (LEASE, LEASE) } else { (read, IDLE_TIMEOUT) };
        let activity = Activity::new(Timeouts { first_request, idle, headers: read, write: WRITE_TIMEOUT });
        let io = Box::new(claim.meter_http2(TrackedStream::new(stream, activity.clone())));
        let closing = CancellationToken::new();
        let server = self.clone();
        let tracked = activity.clone();
        let requests_closing = closing.clone();
        let claim = claim.clone();
        let handler = Handler::new(move |incoming| {
            let in_progress = tracked.begin_request(incoming.version() == Version::HTTP_2);
            let server = server.clone();
            let closing = requests_closing.clone();
            let (request, charge) = server.claim_of(&incoming, peer, &claim).charge(incoming);
            async move { Ok(server.respond(request, charge, peer, closing, in_progress).await) }
        });
        let supervision = Supervision { draining, closing, activity, peer };
        let ending = pin!(self.ending(&supervision));
        let grace = if peer.is_trusted { GRACE + self.state.config.limits.drain_time_max } else { GRACE };
        let _ = connection(io, handler, peer, is_http2).serve(ending, grace).await;
    }

    fn claim_of<B>(&self, request: &Request<B>, peer: Peer, connection: &Claim) -> Claim {
        if !peer.is_trusted {
            return connection.clone();
        }
        let client = peer.client_address(request.headers(), &self.state.config.trusted_proxies);
        let bytes = if request.version() == Version::HTTP_2 { PROXIED_STREAM_BYTES } else { CONNECTION_BYTES };
        self.state.quotas.budget.admit_proxied(client, bytes)
    }

    async fn respond(
        &self,
        request: Request<Body>,
        charge: Charge,
        peer: Peer,
        closing: CancellationToken,
        in_progress: RequestInProgress,
    ) -> Response {
        let state = &self.state;
        let _unanswered = self.unanswered.subscribe();
        let lane = methods::find(request.uri().path(), &[]).map(methods::Method::lane);
        let is_user_waiting = lane.is_some_and(|lane| !lane.is_paced() && !matches!(lane, Lane::Renewal));
        let _user = is_user_waiting.then(|| state.quotas.reconnects.give_way());
        let decompressed_bytes = request::decompressed_bytes_max(request.headers());
        charge.add(decompressed_bytes);
        let claim = charge.claim();
        let mut response =
            request::respond(state.clone(), self.routes.clone(), request, peer, closing, claim.clone()).await;
        if !peer.is_trusted {
            never_index(response.headers_mut(), &state.env);
        }
        let is_accepted =
            response.status().is_success() && !response.headers().contains_key(tonic::Status::GRPC_STATUS);
        if !is_accepted || !matches!(lane, Some(Lane::AccountWatch)) || response.body().is_end_stream() {
            return charge.until_sent(keep_until_sent(response, in_progress));
        }
        let claim = claim.clone();
        let new_credit = move || claim.credit(WATCH_CREDIT_BYTES + decompressed_bytes);
        // A queued watch has a credit from the queue until its turn.
        let mut credit = (!request::is_queued(response.headers())).then(&new_credit);
        let on_event = move || {
            credit.get_or_insert_with(&new_credit);
            in_progress.record_event();
        };
        charge.until_sent(response.map(|events| record_events(events, on_event)))
    }

    /// Completes when the connection must take no more requests.
    async fn ending(&self, Supervision { draining, closing, activity, peer }: &Supervision) -> Ending {
        let ending = tokio::select! {
            biased;
            () = draining.cancelled() => None,
            ending = self.expiry(activity) => Some(ending),
        };
        let Some(ending) = ending else {
            let delay = jitter(&self.state.env, self.drain_time.get().copied().unwrap_or_default());
            let closing = closing.clone();
            let end_streams = async move {
                sleep(delay).await;
                closing.cancel();
            };
            match peer.is_trusted {
                // A proxy gets GOAWAY at once. It would otherwise bring the devices back on its other connections.
                true => drop(tokio::spawn(end_streams)),
                false => end_streams.await,
            }
            return Ending::Expired;
        };
        match ending {
            Ending::Closed => {}
            Ending::Stalled => tracing::debug!(peer = %peer.address, "closed the connection of a slow client"),
            Ending::Expired => closing.cancel(),
        }
        ending
    }

    /// Completes when a timeout passes, or the last lease ends.
    async fn expiry(&self, activity: &Activity) -> Ending {
        // Devices that connected together must not return together.
        let shortened = |time: Duration| time - jitter(&self.state.env, time / 3);
        let too_old_at = Instant::now() + shortened(self.state.config.limits.connection_age_max);
        loop {
            let lease_ends = too_old_at.min(Instant::now() + shortened(LEASE));
            let ending = activity.ending(lease_ends).await;
            if !(lease_ends..too_old_at).contains(&Instant::now()) || !activity.has_event_within(EVENT_AGE_MAX) {
                return ending;
            }
        }
    }

    /// Also returns whether the handshake has chosen HTTP/2.
    async fn secure(&self, tcp: TcpStream, peer: Peer, claim: &Claim) -> Option<(Stream, bool)> {
        tcp.set_nodelay(true).ok()?;
        // Without this option, which some sandboxes lack, the kernel retransmits for a quarter of an hour.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&tcp).set_tcp_user_timeout(Some(WRITE_TIMEOUT));
        let tcp = claim.meter(tcp);
        let Some(tls) = &self.state.tls else { return Some((Stream::new(tcp), false)) };
        let hello = LazyConfigAcceptor::new(Acceptor::default(), tcp).await;
        let hello = hello.inspect_err(|error| self.count_failed_handshake(peer, error, false)).ok()?;
        // This step signs and agrees on the key. It waits for no input, so no client can hold a turn.
        let handshake = self.handshakes.run(|| hello.into_stream(tls.config())).await;
        let mut stream = handshake.await.inspect_err(|error| self.count_failed_handshake(peer, error, true)).ok()?;
        let session = stream.get_mut().1;
        session.set_buffer_limit(Some(UNSENT_TLS_BYTES_MAX));
        let is_http2 = session.alpn_protocol() == Some(b"h2");
        Some((Stream::new(stream), is_http2))
    }

    /// A client that refuses the certificate sends an alert. Other failures are mostly those of scanners and of lost
    /// connections, so they are only in the totals. A peer that sends no hello, such as a TCP probe, is not counted.
    fn count_failed_handshake(&self, peer: Peer, error: &std::io::Error, has_hello: bool) {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        let is_incompatible =
            matches!(cause, Some(rustls::Error::PeerIncompatible(_) | rustls::Error::NoApplicationProtocol));
        if !has_hello && !is_incompatible {
            return;
        }
        let step = matches!(cause, Some(rustls::Error::AlertReceived(_))).then_some(Step::Open);
        let refused = Refused::of_value(GatewayRefusal::Tls, &error.to_string());
        self.state.counts.connection_refusal(peer.address, step, &refused);
    }
}

/// A random duration below `max`.
pub(crate) fn jitter(env: &Env, max: Duration) -> Duration {
    max * u32::from(u16::from_be_bytes(env.random())) / (1 << u16::BITS)
}

/// Records a watch's events, which extend its connection's lease. Trailers do not count, because they are the
/// refusal of a queued watch.
fn record_events(watch: Body, mut on_event: impl FnMut() + Send + 'static) -> Body {
    Body::new(watch.map_frame(move |frame| {
        if !frame.data_ref().is_some_and(request::is_trailers) {
            on_event();
        }
        frame
    }))
}

/// `is_http2` says whether the TLS handshake has chosen HTTP/2.
fn connection(io: Box<dyn Io>, handler: Handler, peer: Peer, is_http2: bool) -> Connection {
    let mut http2 = kindred_http::http2(2 * HEADER_BYTES_MAX, STREAMS_PER_CONNECTION_MAX);
    http2.keep_alive_interval(KEEPALIVE_INTERVAL).keep_alive_timeout(KEEPALIVE_TIMEOUT);
    if !peer.is_trusted {
        http2.initial_connection_window_size(DEVICE_WINDOW_BYTES);
    }
    if is_http2 {
        // HPACK's dynamic table would hold tokens and DPoP proofs, and through them their buffers, for as long as the
        // connection is idle.
        Connection::http2(http2.header_table_size(0), io, handler)
    } else {
        Connection::either(kindred_http::http1(2 * HEADER_BYTES_MAX as usize), http2, io, handler)
    }
}

/// Keeps response headers out of HPACK's dynamic table, which grows to several KiB and saves a device few bytes.
fn never_index(headers: &mut HeaderMap, env: &Env) {
    // hyper would add a date that is indexed.
    if let Ok(date) = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(env.clock.wall_ms())).parse() {
        headers.insert(DATE, date);
    }
    headers.values_mut().for_each(|value| value.set_sensitive(true));
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use kindred_wire::net::Tcp;

    use super::*;
    use crate::{Config, Ownership, PublicGateway};

    const TIMEOUTS: Timeouts = Timeouts { first_request: LEASE, idle: LEASE, headers: LEASE, write: LEASE };

    /// A server that never calls its node.
    fn server() -> Arc<Server> {
        let config = Config::new(Ownership::OpenRegistration);
        let env = kindred_client::env::real();
        let gateway = PublicGateway::new(config, Arc::new(Tcp), &["127.0.0.1:1".to_owned()], &env).unwrap();
        Server::new(gateway.0, axum::Router::new())
    }

    /// Checks that the streams of 200 connections end all over `range`, on the paused clock. Each has a watch that
    /// sends an event in each of its first `minutes`.
    async fn check_closings(server: &Server, is_proxy: bool, minutes: u32, range: std::ops::RangeInclusive<Duration>) {
        let opened = Instant::now();
        let closing_age = async |_| {
            let supervision = Supervision {
                draining: server.draining.child_token(),
                closing: CancellationToken::new(),
                activity: Activity::new(TIMEOUTS),
                peer: Peer { is_trusted: is_proxy, ..Peer::new([192, 0, 2, 1].into(), &[]) },
            };
            let watch = supervision.activity.begin_request(true);
            let events = supervision.closing.run_until_cancelled(async {
                for _ in 0..minutes {
                    watch.record_event();
                    sleep(Duration::from_secs(60)).await;
                }
            });
            assert_eq!(tokio::join!(server.ending(&supervision), events).0, Ending::Expired);
            let goaway_age = opened.elapsed();
            supervision.closing.cancelled().await;
            assert_eq!(goaway_age, if is_proxy { Duration::ZERO } else { opened.elapsed() });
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
        check_closings(&server(), false, 0, LEASE * 2 / 3..=LEASE).await;
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_watch_that_keeps_sending_makes_a_connection_last_for_hours() {
        check_closings(&server(), false, u32::MAX, 8 * LEASE..=12 * LEASE).await;
        check_closings(&server(), false, 30, LEASE * 2 / 3..=LEASE).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_in_the_trailers_extends_no_lease() {
        for (flag, is_event) in [(0, true), (0x80, false)] {
            let activity = Activity::new(TIMEOUTS);
            let watch = activity.begin_request(true);
            record_events(vec![flag, 0, 0, 0, 0].into(), move || watch.record_event()).collect().await.unwrap();
            assert_eq!(activity.has_event_within(LEASE), is_event);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn draining_spreads_the_closings_by_the_number_of_devices() {
        for (devices, seconds) in [(0, 0), (1_000, 5), (60_000, 10)] {
            let server = server();
            let _streams: Vec<_> = (0..devices).map(|_| server.state.quotas.streams.acquire(None).unwrap()).collect();
            let closings =
                |is_proxy| check_closings(&server, is_proxy, 0, Duration::ZERO..=Duration::from_secs(seconds));
            tokio::join!(server.drain(), closings(false), closings(true));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn draining_waits_only_for_unanswered_requests_and_not_for_ever() {
        let server = server();
        assert!(timeout(GRACE / 2, server.drain()).await.is_ok());
        let _request = server.unanswered.subscribe();
        let began = Instant::now();
        server.drain().await;
        assert_eq!(began.elapsed(), GRACE);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_kernel_gives_up_on_a_client_that_acknowledges_nothing() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (tcp, _) = listener.accept().await.unwrap();
        let socket = socket2::SockRef::from(&tcp).try_clone().unwrap();
        let server = server();
        let claim = server.state.quotas.budget.admit(None).unwrap();
        assert!(server.secure(tcp, Peer::new([127, 0, 0, 1].into(), &[]), &claim).await.is_some());
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(WRITE_TIMEOUT));
    }
}
