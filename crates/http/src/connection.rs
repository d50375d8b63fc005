//! One connection, from its first byte to its graceful shutdown.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kindred_wire::net::{BoxError, Io};
use kindred_wire::shards::BoxFuture;
use tokio::task::coop::unconstrained;
use tokio::time::timeout;

use crate::{Handler, Http1, Http2, preface};

/// Why a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The connection has ended.
    Closed,
    /// The client is too slow in sending headers or in reading.
    Stalled,
    /// The connection is idle or too old, and should be shut down gracefully.
    Expired,
}

/// An accepted connection, after any TLS handshake.
pub struct Connection(State);

enum State {
    ReadingPreface(BoxFuture<'static, io::Result<Connection>>),
    Serving(Pin<Box<dyn Protocol>>),
}

/// hyper's connection of either version.
trait Protocol: Future<Output = hyper::Result<()>> + Send {
    fn shut_down(self: Pin<&mut Self>);
}

impl Protocol for http1::Connection<TokioIo<Box<dyn Io>>, Handler> {
    fn shut_down(self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }
}

impl Protocol for http2::Connection<TokioIo<Box<dyn Io>>, Handler, TokioExecutor> {
    fn shut_down(self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }
}

impl Connection {
    pub fn http1(settings: &Http1, io: Box<dyn Io>, handler: Handler) -> Self {
        Self(State::Serving(Box::pin(settings.serve_connection(TokioIo::new(io), handler))))
    }

    pub fn http2(settings: &Http2, io: Box<dyn Io>, handler: Handler) -> Self {
        Self(State::Serving(Box::pin(settings.serve_connection(TokioIo::new(io), handler))))
    }

    /// Speaks HTTP/2 if the client starts with its preface, and otherwise HTTP/1.1.
    pub fn either(http1: Http1, http2: Http2, io: Box<dyn Io>, handler: Handler) -> Self {
        Self(State::ReadingPreface(Box::pin(async move {
            let (io, is_http2) = preface::peek(io).await?;
            Ok(if is_http2 { Self::http2(&http2, io, handler) } else { Self::http1(&http1, io, handler) })
        })))
    }

    /// Serves requests until the connection closes or `ending` completes. [`Ending::Expired`] refuses new requests and
    /// gives the others `grace` to finish. Any other ending cuts the connection.
    ///
    /// `ending` is polled after each poll of the connection, so it sees the deadlines that reads and writes have set.
    pub async fn serve(
        mut self,
        ending: Pin<&mut (dyn Future<Output = Ending> + Send + '_)>,
        grace: Duration,
    ) -> Result<Ending, BoxError> {
        let ending = tokio::select! {
            biased;
            served = poll_fn(|cx| self.poll(cx)) => return served.map(|()| Ending::Closed),
            // A busy connection uses up the task's budget, which would keep timers from firing.
            ending = unconstrained(ending) => ending,
        };
        if let (Ending::Expired, State::Serving(protocol)) = (ending, &mut self.0) {
            protocol.as_mut().shut_down();
            // Boxed, so that an open connection does not hold the timer's space.
            Box::pin(timeout(grace, protocol)).await.unwrap_or(Ok(()))?;
        }
        Ok(ending)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        loop {
            match &mut self.0 {
                State::ReadingPreface(reading) => *self = ready!(reading.as_mut().poll(cx))?,
                State::Serving(protocol) => return protocol.as_mut().poll(cx).map_err(Into::into),
            }
        }
    }
}
