//! Carries gRPC calls over the [`Fabric`]: splits a request into packets and reassembles it at the server.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{future, io};

use bytes::Bytes;
use futures::FutureExt as _;
use http::{HeaderMap, Request, Response};
use hyper::body::{Body as HttpBody, Frame};
use kindred_wire::calls::{BoxError, CallService, DirectServer};
use kindred_wire::net::{Listener, Net, Stream};
use kindred_wire::shards::BoxFuture;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::AbortHandle;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

use crate::net::fabric::{End, Fabric, Item, Kind, Packet};
use crate::net::request_faults::{RequestFault, is_idempotent_write, serve_later};
use crate::net::rules::Host;

/// Delay before a call to an unknown host fails. Without it, a retry loop would spin.
const CONNECT_FAILURE_DELAY: Duration = Duration::from_millis(50);
/// Length of the prefix of each gRPC message: compression flag (1 byte) and length (4 bytes).
const GRPC_PREFIX_BYTES: usize = 5;

/// One host's view of the message-level network.
pub struct MessageNet {
    fabric: Arc<Fabric>,
    host: Host,
}

impl MessageNet {
    pub fn new(fabric: Arc<Fabric>, host: Host) -> Self {
        Self { fabric, host }
    }
}

impl Net for MessageNet {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async move {
            tokio::time::sleep(CONNECT_FAILURE_DELAY).await;
            Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!("cannot dial {address}: the message-level network has no byte streams"),
            ))
        })
    }

    fn calls(&self, address: &str) -> Option<CallService> {
        let fabric = self.fabric.clone();
        let from = self.host;
        let to = parse(address).and_then(|(name, port)| Some((fabric.host(name)?, port)));
        Some(CallService::new(tower::service_fn(move |request: Request<Body>| {
            let fabric = fabric.clone();
            async move {
                match to {
                    Some(to) => call(fabric, from, to, request).await,
                    None => {
                        tokio::time::sleep(CONNECT_FAILURE_DELAY).await;
                        Err(unavailable("no such host"))
                    }
                }
            }
        })))
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let fabric = self.fabric.clone();
        let host = self.host;
        Box::pin(async move {
            let (_, port) = parse(&address).ok_or(io::ErrorKind::AddrNotAvailable)?;
            Ok(Box::new(MessageListener { fabric, host, port }) as Box<dyn Listener>)
        })
    }
}

fn parse(address: &str) -> Option<(&str, u16)> {
    let (name, port) = address.rsplit_once(':')?;
    Some((name, port.parse().ok()?))
}

struct MessageListener {
    fabric: Arc<Fabric>,
    host: Host,
    port: u16,
}

impl Listener for MessageListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(future::pending())
    }

    fn local_addr(&self) -> io::Result<String> {
        Ok(format!("{}:{}", self.fabric.name(self.host), self.port))
    }

    fn serve_calls(&mut self, service: DirectServer) -> bool {
        self.fabric.listen(self.host, self.port, service);
        true
    }
}

impl Drop for MessageListener {
    fn drop(&mut self) {
        self.fabric.unlisten(self.host, self.port);
    }
}

fn unavailable(message: &'static str) -> BoxError {
    Box::new(Status::unavailable(message))
}

async fn call(
    fabric: Arc<Fabric>,
    from: Host,
    (to, port): (Host, u16),
    request: Request<Body>,
) -> Result<Response<Body>, BoxError> {
    let (head, mut body) = request.into_parts();
    let (ready, end) = take_ready(&mut body);
    let (sender, mut receiver) = unbounded_channel();
    let stream = fabric.open(from, to, head.uri.path(), sender);
    let mut guard = CallGuard { fabric: fabric.clone(), host: from, stream, pump: None };
    fabric.send(stream, true, Kind::Open { port, head: Box::new(head), body: ready, ended: end.is_some() });
    if end.is_none() {
        guard.pump = Some(tokio::spawn(pump(fabric, stream, true, body)).abort_handle());
    }
    match receiver.recv().await {
        Some(Item::Head(head)) => Ok(Response::from_parts(*head, Body::new(Incoming { receiver, guard: Some(guard) }))),
        _ => Err(unavailable("the connection broke")),
    }
}

/// The client end of a call. Dropping it resets the stream.
struct CallGuard {
    fabric: Arc<Fabric>,
    host: Host,
    stream: u64,
    pump: Option<AbortHandle>,
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        if let Some(pump) = &self.pump {
            pump.abort();
        }
        self.fabric.reset_if_open(self.host, self.stream);
    }
}

impl Fabric {
    /// Sends a reset to the server if the client end is still open.
    fn reset_if_open(&self, host: Host, stream: u64) {
        if self.is_open(host, stream) {
            self.send(stream, true, Kind::Reset);
            self.close(host, stream, false);
        }
    }

    /// Delivers a packet to its endpoint. Must run in the runtime of the destination host's group.
    pub(super) fn deliver(self: &Arc<Self>, packet: Packet) {
        if let Kind::Open { port, .. } = &packet.kind {
            match self.service(packet.to, *port) {
                Some(service) => self.serve_call(service, packet),
                None => self.send(packet.stream, false, Kind::Reset),
            }
            return;
        }
        let endpoint = self.with_endpoint(&packet, |end| (end.sender.clone(), end.task.clone()));
        let kind = packet.kind;
        let Some((sender, task)) = endpoint else { return };
        let forward = |item| drop(sender.send(item));
        match kind {
            Kind::Head { head, body, end } => {
                forward(Item::Head(head));
                body.into_iter().for_each(|data| forward(Item::Data(data)));
                if let Some(trailers) = end {
                    forward(Item::End(trailers));
                }
            }
            Kind::Data(data) => forward(Item::Data(data)),
            Kind::End(trailers) => forward(Item::End(trailers)),
            Kind::Reset => {
                forward(Item::Broken);
                if let Some(task) = task {
                    task.abort();
                }
            }
            Kind::Open { .. } => {}
        }
    }

    fn serve_call(self: &Arc<Self>, service: DirectServer, packet: Packet) {
        let Packet { to, stream, kind: Kind::Open { head, body, ended, .. }, .. } = packet else { return };
        let fault = (ended && is_idempotent_write(head.uri.path())).then(|| self.draw_request_fault()).flatten();
        let replay = match fault {
            Some(RequestFault::Late(delay)) => {
                serve_later(self.clone(), service, (*head, body), delay);
                return self.send(stream, false, Kind::Reset);
            }
            Some(RequestFault::Replayed(delay)) => Some((service.clone(), (*head.clone(), body.clone()), delay)),
            None => None,
        };
        let (sender, receiver) = unbounded_channel();
        body.into_iter().for_each(|data| drop(sender.send(Item::Data(data))));
        if ended {
            let _ = sender.send(Item::End(None));
        }
        let request = Request::from_parts(*head, Body::new(Incoming { receiver, guard: None }));
        let fabric = self.clone();
        let task = tokio::spawn(async move {
            // `DirectServer` is infallible.
            let Ok(response) = service.oneshot(request).await;
            let (head, mut body) = response.into_parts();
            let (ready, end) = take_ready(&mut body);
            let is_streaming = end.is_none();
            if let Some((service, request, delay)) = replay.filter(|_| !ready.is_empty()) {
                serve_later(fabric.clone(), service, request, delay);
            }
            fabric.send(stream, false, Kind::Head { head: Box::new(head), body: ready, end });
            if is_streaming {
                pump(fabric.clone(), stream, false, body).await;
            }
            fabric.close(to, stream, true);
        });
        self.serve(to, stream, End { sender, task: Some(task.abort_handle()) });
    }
}

pub(super) fn complete_body(messages: Vec<Bytes>) -> Body {
    let (sender, receiver) = unbounded_channel();
    messages.into_iter().map(Item::Data).chain([Item::End(None)]).for_each(|item| drop(sender.send(item)));
    Body::new(Incoming { receiver, guard: None })
}

/// Takes the messages of a body that are ready now, and its trailers if it has ended.
fn take_ready(body: &mut Body) -> (Vec<Bytes>, Option<Option<HeaderMap>>) {
    let mut ready = Vec::new();
    while let Some(next) = next_frame(body).now_or_never() {
        match next {
            BodyEvent::Data(data) => ready.extend(split_messages(data)),
            BodyEvent::End(trailers) => return (ready, Some(trailers)),
            BodyEvent::Failed => return (ready, Some(None)),
        }
    }
    (ready, None)
}

/// Forwards the rest of a body as it becomes ready.
async fn pump(fabric: Arc<Fabric>, stream: u64, to_server: bool, mut body: Body) {
    loop {
        match next_frame(&mut body).await {
            BodyEvent::Data(data) => {
                for message in split_messages(data) {
                    fabric.send(stream, to_server, Kind::Data(message));
                }
            }
            BodyEvent::End(trailers) => return fabric.send(stream, to_server, Kind::End(trailers)),
            BodyEvent::Failed => return fabric.send(stream, to_server, Kind::Reset),
        }
    }
}

enum BodyEvent {
    Data(Bytes),
    End(Option<HeaderMap>),
    Failed,
}

async fn next_frame(body: &mut Body) -> BodyEvent {
    match future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await {
        Some(Ok(frame)) => match frame.into_data() {
            Ok(data) => BodyEvent::Data(data),
            Err(frame) => BodyEvent::End(frame.into_trailers().ok()),
        },
        Some(Err(_)) => BodyEvent::Failed,
        None => BodyEvent::End(None),
    }
}

/// Splits a data frame into gRPC messages. tonic coalesces them, but this network carries each separately.
fn split_messages(mut data: Bytes) -> Vec<Bytes> {
    let mut found = Vec::with_capacity(1);
    while let Some(length) = data.get(1..GRPC_PREFIX_BYTES) {
        let length = length.iter().fold(0usize, |sum, byte| (sum << 8) | usize::from(*byte));
        found.push(data.split_to(data.len().min(GRPC_PREFIX_BYTES + length)));
    }
    if !data.is_empty() {
        found.push(data);
    }
    found
}

struct Incoming {
    receiver: UnboundedReceiver<Item>,
    /// On the client, keeps the call open until the response is fully read or dropped.
    guard: Option<CallGuard>,
}

impl HttpBody for Incoming {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.receiver.poll_recv(cx).map(|item| match item {
            Some(Item::Data(data)) => Some(Ok(Frame::data(data))),
            Some(Item::End(trailers)) => {
                self.guard = None;
                trailers.map(|trailers| Ok(Frame::trailers(trailers)))
            }
            Some(Item::Broken) => Some(Err(unavailable("the connection broke"))),
            Some(Item::Head(_)) | None => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_is_split_into_grpc_messages() {
        let frame = Bytes::from_static(&[0, 0, 0, 0, 1, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 8, 9]);
        let parts: Vec<_> = split_messages(frame).iter().map(|m| m.len()).collect();
        assert_eq!(parts, [6, 5, 7]);
    }
}
