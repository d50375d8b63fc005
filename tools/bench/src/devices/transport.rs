//! HTTP/2 connections that carry gRPC-Web. They use `h2` directly, because a gRPC channel's queue and tasks
//! would make the load generator heavier than the servers.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures::FutureExt as _;
use h2::client::SendRequest;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use kindred_wire::net::Io;
use prost::Message;
use tokio::net::TcpSocket;
use tokio::sync::Mutex;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};
use tonic::{Code, Status};

/// A flag byte and the length.
const FRAME_HEADER_BYTES: usize = 5;
/// The flag of gRPC-Web's last frame.
const TRAILERS: u8 = 0x80;
/// Browsers have flow-control windows of several megabytes, so they rarely send an update.
const WINDOW_BYTES: u32 = 4 << 20;
/// The calls that a load balancer puts on one connection. The gateway allows 128.
const POOLED_CALLS_MAX: usize = 100;

#[derive(Clone)]
pub(crate) struct Endpoint {
    /// Where new connections go. A change leaves the origin as it is, as behind a TCP load balancer.
    pub(crate) address: Cell<SocketAddr>,
    tls: Option<TlsConnector>,
    /// The scheme, host and port.
    pub(super) origin: String,
}

impl Endpoint {
    pub(crate) fn plaintext(address: SocketAddr) -> Self {
        Self { address: address.into(), tls: None, origin: format!("http://{address}") }
    }

    pub(super) fn url(&self, method: &str) -> String {
        format!("{}/{method}", self.origin)
    }

    /// A server with the given self-signed certificate.
    pub(crate) fn tls(address: SocketAddr, certificate: &Path, key: &Path) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(kindred_wire::tls::read_key_pair(certificate, key)?.0);
        let mut config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        // Otherwise devices would resume each other's TLS sessions.
        config.resumption = Resumption::disabled();
        Ok(Self { address: address.into(), tls: Some(Arc::new(config).into()), origin: format!("https://{address}") })
    }
}

/// How a device's calls reach the gateway.
#[derive(Clone)]
pub(super) enum Route {
    Fixed(Rc<Connection>),
    /// Each call takes the first connection with room, as at a load balancer. There is at least one.
    Pooled(Rc<RefCell<Vec<Rc<Connection>>>>),
}

impl Route {
    pub(super) fn connection(&self) -> Rc<Connection> {
        let mut pool = match self {
            Self::Fixed(connection) => return connection.clone(),
            Self::Pooled(pool) => pool.borrow_mut(),
        };
        if let Some(free) = pool.iter().find(|open| Rc::strong_count(&open.calls) <= POOLED_CALLS_MAX) {
            return free.clone();
        }
        let added = Rc::new(Connection::new(pool[0].endpoint.clone(), pool[0].source));
        pool.push(added.clone());
        added
    }
}

/// Connects on first use, and again after a failure. It closes when it is dropped and its streams have ended.
pub(super) struct Connection {
    endpoint: Rc<Endpoint>,
    source: Ipv4Addr,
    sender: Mutex<Option<SendRequest<Bytes>>>,
    /// Each call in progress holds a reference.
    calls: Rc<()>,
}

impl Connection {
    pub(super) fn new(endpoint: Rc<Endpoint>, source: Ipv4Addr) -> Self {
        Self { endpoint, source, sender: Mutex::new(None), calls: Rc::default() }
    }

    /// Makes the next call connect again.
    pub(super) async fn close(&self) {
        *self.sender.lock().await = None;
    }

    pub(super) fn is_open(&self) -> bool {
        self.sender.try_lock().is_ok_and(|sender| usable(sender.as_ref()).is_some())
    }

    pub(super) async fn open(&self) -> Result<SendRequest<Bytes>, Status> {
        let mut sender = self.sender.lock().await;
        if let Some(open) = usable(sender.as_ref()) {
            return Ok(open);
        }
        *sender = None;
        // Boxed, because the handshake's state would otherwise enlarge every device's task.
        let connected = Box::pin(self.connect()).await.map_err(unavailable)?;
        Ok(sender.insert(connected).clone())
    }

    async fn connect(&self) -> Result<SendRequest<Bytes>, Box<dyn Error>> {
        let socket = TcpSocket::new_v4()?;
        let address = self.endpoint.address.get();
        socket.bind((self.source, 0).into())?;
        let tcp = socket.connect(address).await?;
        tcp.set_nodelay(true)?;
        Ok(match &self.endpoint.tls {
            Some(tls) => handshake(tls.connect(address.ip().into(), tcp).await?).await?,
            None => handshake(tcp).await?,
        })
    }

    /// Sends a request with one message, and returns when the response's headers have arrived.
    pub(super) async fn send(
        &self,
        method: &str,
        mut headers: HeaderMap,
        message: &[u8],
    ) -> Result<(HeaderMap, Replies), Status> {
        let call = self.calls.clone();
        let length = u32::try_from(message.len()).map_err(unavailable)?;
        let frame = [&[0][..], &length.to_be_bytes(), message].concat();
        headers.insert(CONTENT_LENGTH, frame.len().into());
        let mut request = http::Request::post(self.endpoint.url(method)).body(()).map_err(unavailable)?;
        *request.headers_mut() = headers;
        let (response, mut body) = self.open().await?.send_request(request, false).map_err(unavailable)?;
        body.send_data(frame.into(), true).map_err(unavailable)?;
        let (head, body) = response.await.map_err(unavailable)?.into_parts();
        let mut replies = Replies { body, unread: Bytes::new(), has_ended: false, _call: call };
        if let Some(status) = Status::from_header_map(&head.headers) {
            replies.end(status).await?;
        } else if head.status != StatusCode::OK {
            return Err(unavailable(head.status));
        }
        Ok((head.headers, replies))
    }
}

/// A new handle has no request waiting, so it is ready unless the connection has failed or got GOAWAY.
fn usable(sender: Option<&SendRequest<Bytes>>) -> Option<SendRequest<Bytes>> {
    sender?.clone().ready().now_or_never()?.ok()
}

async fn handshake(io: impl Io) -> Result<SendRequest<Bytes>, h2::Error> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES).enable_push(false);
    let (sender, connection) = builder.handshake(io).await?;
    tokio::task::spawn_local(connection);
    Ok(sender)
}

/// The messages of one response.
pub(super) struct Replies {
    body: h2::RecvStream,
    unread: Bytes,
    has_ended: bool,
    _call: Rc<()>,
}

impl Replies {
    /// Returns `None` once gRPC-Web's trailers have reported success.
    pub(super) async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        while !self.has_ended {
            match take_frame(&mut self.unread) {
                Some((TRAILERS, text)) => self.end(trailers_status(&text)).await?,
                Some((_, message)) => return M::decode(message).map(Some).map_err(unavailable),
                None => {
                    let data = self.body.data().await.ok_or_else(|| unavailable("the response has no trailers"))?;
                    let data = data.map_err(unavailable)?;
                    self.body.flow_control().release_capacity(data.len()).map_err(unavailable)?;
                    self.unread = [&self.unread[..], &data].concat().into();
                }
            }
        }
        Ok(None)
    }

    /// The reply of a unary call.
    pub(super) async fn only<M: Message + Default>(mut self) -> Result<M, Status> {
        match (self.next().await?, self.next::<M>().await?) {
            (Some(reply), None) => Ok(reply),
            _ => Err(unavailable("the response does not have exactly one message")),
        }
    }

    async fn end(&mut self, status: Status) -> Result<(), Status> {
        self.has_ended = true;
        // A stream that is dropped before its end is reset, which would be more work for the server.
        while let Some(Ok(_)) = self.body.data().await {}
        if status.code() == Code::Ok { Ok(()) } else { Err(status) }
    }
}

/// Removes the first frame, if it is complete, and returns its flag and payload.
fn take_frame(unread: &mut Bytes) -> Option<(u8, Bytes)> {
    let mut header = unread.get(..FRAME_HEADER_BYTES)?;
    let flag = header.get_u8();
    let length = FRAME_HEADER_BYTES + header.get_u32() as usize;
    (length <= unread.len()).then(|| (flag, unread.split_to(length).slice(FRAME_HEADER_BYTES..)))
}

fn trailers_status(text: &[u8]) -> Status {
    let field = |line: &str| -> Option<(HeaderName, HeaderValue)> {
        let (name, value) = line.split_once(':')?;
        Some((name.parse().ok()?, value.trim().parse().ok()?))
    };
    let fields: HeaderMap = String::from_utf8_lossy(text).lines().filter_map(field).collect();
    Status::from_header_map(&fields).unwrap_or_else(|| unavailable("the trailers have no status"))
}

fn unavailable(cause: impl ToString) -> Status {
    Status::unavailable(cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_the_same_wherever_the_body_is_cut() {
        let body = b"\0\0\0\0\x02hi\0\0\0\0\0\x80\0\0\0\x0fgrpc-status:5\r\n";
        for cut in 0..=body.len() {
            let mut unread = Bytes::new();
            let mut frames = Vec::new();
            for part in [&body[..cut], &body[cut..]] {
                unread = [&unread[..], part].concat().into();
                frames.extend(std::iter::from_fn(|| take_frame(&mut unread)));
            }
            assert_eq!(frames[..2], [(0, Bytes::from("hi")), (0, Bytes::new())], "cut at {cut}");
            assert_eq!(
                (frames.len(), frames[2].0, trailers_status(&frames[2].1).code()),
                (3, TRAILERS, Code::NotFound)
            );
        }
        assert_eq!(trailers_status(b"no status").code(), Code::Unavailable);
    }
}
