//! The network interface. All socket access goes through [`Net`], so that simulations can replace it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use http::{Request, Response};
use kindred_core::cluster::trust::CertificateId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, timeout};
use tonic::body::Body;
use tonic::transport::Channel;
use tower::util::BoxCloneSyncService;

use crate::accept::ACCEPT_BACKOFF;
use crate::caller::Caller;
use crate::coalesce::Coalesced;
use crate::cutoff::Cutoff;
use crate::shards::BoxFuture;
use crate::tls::ConnectionCertificates;

/// Idle time before an HTTP/2 keepalive ping. Without pings, a watch on a machine that lost power would hang.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Time allowed for the idle time and the ping reply. After that, calls in flight fail and the next call reconnects.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Connect timeout for each resolved address. The kernel would wait two minutes on a dead address and delay the others.
/// Two seconds allow for one SYN retransmission.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for establishing a connection, including the handshake. The next attempt resolves the name again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum time between two log lines about a listener's accept errors.
const ACCEPT_WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A transport error. If it is a [`tonic::Status`], the caller receives that status.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A client that calls one address directly, without a connection. Only simulated networks provide one.
pub type CallService = BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>;

/// A server that a simulated network calls directly, without a connection. Every request gets a response.
pub type DirectServer = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// A connected byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// A boxed [`Io`] for tonic, with the peer's identity if it is known.
pub struct Stream {
    io: Box<dyn Io>,
    caller: Option<Caller>,
    certificates: Option<Arc<ConnectionCertificates>>,
}

impl Stream {
    /// Wraps a connected stream whose peer is not authenticated.
    pub fn new(io: impl Io) -> Self {
        Self { io: Box::new(io), caller: None, certificates: None }
    }

    /// Attaches the identity from the peer's certificate.
    #[must_use]
    pub fn with_caller(self, caller: Caller) -> Self {
        Self { caller: Some(caller), ..self }
    }

    /// The peer, if it is authenticated.
    pub fn caller(&self) -> Option<&Caller> {
        self.caller.as_ref()
    }

    pub(crate) fn with_certificates(self, certificates: Arc<ConnectionCertificates>) -> Self {
        Self { certificates: Some(certificates), ..self }
    }

    /// The certificates of both ends, if the stream uses mutual TLS.
    pub fn certificates(&self) -> Option<&Arc<ConnectionCertificates>> {
        self.certificates.as_ref()
    }

    /// Closes the stream once `cause` completes. Reads and writes then fail with its text.
    #[must_use]
    pub fn close_when(self, cause: BoxFuture<'static, String>) -> Self {
        Self { io: Box::new(Cutoff::Open { io: self.io, cause }), ..self }
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

impl tonic::transport::server::Connected for Stream {
    type ConnectInfo = ();
    fn connect_info(&self) {}
}

/// Accepts connections.
pub trait Listener: Send + 'static {
    /// Waits for the next connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>>;
    /// The bound address, as `host:port`.
    fn local_addr(&self) -> io::Result<String>;
    /// Performs the TLS handshake, if any, on an accepted connection. Handshakes may run concurrently. The caller must
    /// apply a timeout.
    fn secure(&self, stream: Stream) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(std::future::ready(Ok(stream)))
    }
    /// Offers `service` for direct calls. On a direct [`Net`] this returns true, no connection is ever accepted, and
    /// `service` is called until the listener is dropped. The default, for byte streams, does nothing and returns
    /// false.
    fn serve_calls(&mut self, service: DirectServer) -> bool {
        let _ = service;
        false
    }
}

/// Opens and accepts connections. `address` is `host:port`.
pub trait Net: Send + Sync + 'static {
    /// Connects to `address`. An implementation must wait on a timer before it fails immediately, or retry loops will
    /// spin.
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>>;
    /// Connects to the node `name`. On a network that authenticates peers, reaching any other node is an error.
    fn dial_node(&self, address: String, name: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let _ = name;
        self.dial(address)
    }
    /// Returns a direct-call service for `address`, or `None` on a byte-stream network. Only simulations have direct
    /// calls.
    fn calls(&self, address: &str) -> Option<CallService> {
        let _ = address;
        None
    }
    /// Why peers would reject every new connection, such as an expired certificate; `None` if they would not.
    fn unready_reason(&self) -> Option<String> {
        None
    }
    /// When this process's certificate expires; `None` if it has none.
    fn certificate_expiry(&self) -> Option<crate::tls::Expiry> {
        None
    }
    /// Replaces the certificates that this process refuses, and closes the connections that depend on one. It does
    /// nothing on a network without certificates.
    fn set_refused(&self, ids: BTreeSet<CertificateId>) {
        let _ = ids;
    }
    /// Idle time before a [`channel`] sends an HTTP/2 ping, up to the default of 10 s. Whatever it is, the channel
    /// closes its connection after 15 s of silence.
    fn ping_interval(&self) -> Duration {
        KEEPALIVE_INTERVAL
    }
    /// Binds to `address`.
    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>>;
}

/// TCP with Nagle's algorithm disabled.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tcp;

impl Net for Tcp {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async move {
            let mut last_error = io::Error::new(io::ErrorKind::NotFound, "host name resolved to no addresses");
            for address in tokio::net::lookup_host(address).await? {
                match timeout(ADDRESS_TIMEOUT, tokio::net::TcpStream::connect(address)).await {
                    Ok(Ok(stream)) => {
                        stream.set_nodelay(true)?;
                        return Ok(Stream::new(stream));
                    }
                    Ok(Err(error)) => last_error = error,
                    Err(_) => last_error = timed_out(&format!("timed out connecting to {address}")),
                }
            }
            Err(last_error)
        })
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = tokio::net::TcpListener::bind(address).await?;
            Ok(Box::new(TcpAcceptor { listener, spare: spare_descriptor(), warned_at: None }) as Box<dyn Listener>)
        })
    }
}

struct TcpAcceptor {
    listener: tokio::net::TcpListener,
    /// Given up briefly when the process has no other file descriptor; see [`Self::shed`].
    spare: Option<File>,
    warned_at: Option<Instant>,
}

fn spare_descriptor() -> Option<File> {
    File::open("/dev/null").ok()
}

impl TcpAcceptor {
    /// Closes one pending connection, so that its client tries another node instead of waiting in the backlog. Returns
    /// whether there was one.
    fn shed(&mut self) -> bool {
        self.spare = None;
        let is_shed = self.listener.accept().now_or_never().is_some_and(|accepted| accepted.is_ok());
        self.spare = spare_descriptor();
        is_shed
    }

    fn report(&mut self, error: &io::Error) {
        metrics::counter!(crate::metrics::ACCEPT_ERRORS).increment(1);
        if self.warned_at.is_none_or(|at| at.elapsed() >= ACCEPT_WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            let listen = self.local_addr().unwrap_or_default();
            tracing::warn!(%listen, %error, "cannot accept connections; check the limit on open files");
        }
    }
}

impl Listener for TcpAcceptor {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            loop {
                match self.listener.accept().await {
                    Ok((stream, _)) if stream.set_nodelay(true).is_ok() => return Ok(Stream::new(stream)),
                    // The client has already gone. An error would make the caller pause, and delay other clients.
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                    Err(error) => {
                        self.report(&error);
                        if !self.shed() {
                            return Err(error);
                        }
                    }
                }
            }
        })
    }

    fn local_addr(&self) -> io::Result<String> {
        Ok(self.listener.local_addr()?.to_string())
    }
}

fn timed_out(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, message)
}

/// Creates a tonic channel to `address` over `net`. It connects lazily and resolves the name again on each reconnect.
pub fn channel(net: Arc<dyn Net>, address: &str) -> Result<Channel, tonic::transport::Error> {
    let to = address.to_owned();
    connect(address, net.ping_interval(), move || net.dial(to.clone()))
}

/// Like [`channel`], but the peer must be the node `name`. See [`Net::dial_node`].
pub fn channel_to_node(net: Arc<dyn Net>, address: &str, name: &str) -> Result<Channel, tonic::transport::Error> {
    let to = address.to_owned();
    let name = name.to_owned();
    connect(address, net.ping_interval(), move || net.dial_node(to.clone(), &name))
}

fn connect(
    address: &str,
    ping_interval: Duration,
    dial: impl Fn() -> BoxFuture<'static, io::Result<Stream>> + Send + Sync + 'static,
) -> Result<Channel, tonic::transport::Error> {
    let ping_interval = ping_interval.min(KEEPALIVE_INTERVAL);
    // `Net` handles TLS, so tonic sees plaintext.
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"))?
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20)
        .http2_keep_alive_interval(ping_interval)
        .keep_alive_timeout(SILENCE_MAX.saturating_sub(ping_interval))
        // Detects a dead connection before the first call after an idle period.
        .keep_alive_while_idle(true);
    let connector = tower::service_fn(move |_: http::Uri| {
        let dialled = dial();
        async move {
            let dialled = timeout(CONNECT_TIMEOUT, dialled).await;
            let stream = dialled.unwrap_or_else(|_| Err(timed_out("connection attempt timed out")));
            stream.map(|stream| hyper_util::rt::TokioIo::new(Coalesced::new(stream)))
        }
    });
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Adapts `listener` to the stream that tonic serves, without handshakes. For in-memory tests; a server uses
/// [`crate::accept`]. Accept errors are ignored after a short delay.
pub fn incoming(mut listener: Box<dyn Listener>) -> impl futures::Stream<Item = io::Result<Stream>> + Send {
    let (tx, rx) = tokio::sync::mpsc::channel(64);
    tokio::spawn(async move {
        loop {
            tokio::select! {
                biased;
                () = tx.closed() => return,
                accepted = listener.accept() => match accepted {
                    Ok(stream) => if tx.send(Ok(stream)).await.is_err() { return },
                    Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
                }
            }
        }
    });
    futures::stream::unfold(rx, |mut rx| async move { rx.recv().await.map(|item| (item, rx)) })
}
