//! A byte stream that is closed from outside, even while it is idle.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::net::Io;
use crate::shards::BoxFuture;

/// The cause wakes the task that last used the stream, so one task must drive both directions.
pub(crate) enum Cutoff {
    Open { io: Box<dyn Io>, cause: BoxFuture<'static, String> },
    Closed(String),
}

impl Cutoff {
    fn io(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut Box<dyn Io>>> {
        if let Self::Open { cause, .. } = self
            && let Poll::Ready(cause) = cause.as_mut().poll(cx)
        {
            *self = Self::Closed(cause);
        }
        match self {
            Self::Open { io, .. } => Ok(Pin::new(io)),
            Self::Closed(cause) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, cause.clone())),
        }
    }
}

impl AsyncRead for Cutoff {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Cutoff {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.io(cx)?.poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io(cx)?.poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        matches!(self, Self::Open { io, .. } if io.is_write_vectored())
    }
}
