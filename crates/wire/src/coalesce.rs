//! Lets the HTTP/2 frames of many calls share one write.
//!
//! h2 copies small frames into its buffer. At each DATA frame of 256 bytes or more it instead makes a vectored write of
//! its buffer and that payload, and flushes, which costs a system call and a TLS record per message. [`Coalesced`]
//! collects those writes until h2 has no more frames.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes that a connection collects for one write.
const BUFFER_BYTES_MAX: usize = 64 * 1024;

/// A stream for h2 only: a flush that directly follows a write of several slices is postponed to the next flush. h2
/// flushes again when it has no more frames, and on every poll. The task is woken so that one of those happens.
pub struct Coalesced<T> {
    io: T,
    buffer: Vec<u8>,
    /// Bytes at the start of `buffer` that have been written.
    written: usize,
    postpones_flush: bool,
}

impl<T> Coalesced<T> {
    /// Wraps `io`. If the connection uses TLS, `io` is the encrypted stream.
    pub fn new(io: T) -> Self {
        Self { io, buffer: Vec::new(), written: 0, postpones_flush: false }
    }
}

impl<T: AsyncWrite + Unpin> Coalesced<T> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.buffer[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }
        self.buffer.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Coalesced<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.postpones_flush = slices.len() > 1;
        if this.buffer.len() == BUFFER_BYTES_MAX {
            ready!(this.poll_drain(cx))?;
        }
        if let ([only], true) = (slices, this.buffer.is_empty()) {
            return Pin::new(&mut this.io).poll_write(cx, only);
        }
        let before = this.buffer.len();
        for slice in slices {
            let room = BUFFER_BYTES_MAX - this.buffer.len();
            this.buffer.extend_from_slice(&slice[..slice.len().min(room)]);
        }
        Poll::Ready(Ok(this.buffer.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.postpones_flush) {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Coalesced<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}
