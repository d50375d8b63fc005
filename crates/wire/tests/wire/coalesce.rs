//! Write coalescing keeps the byte stream intact, and lets concurrent calls share writes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use kindred_wire::coalesce::Coalesced;
use kindred_wire::net::{Listener, Net, Stream, channel};
use kindred_wire::pb::session::v1::ValidateRequest;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::shards::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf, duplex};
use tonic::Code;
use tonic::service::Routes;
use tonic::transport::Server;

#[tokio::test]
async fn bytes_arrive_in_order_however_they_are_written() {
    const SIZES: [usize; 7] = [0, 1, 9, 255, 16_384, 65_536, 70_001];
    let sent: Vec<u8> = (0..251).cycle().take(400_000).collect();
    for (first_size, pipe_bytes) in (0..SIZES.len()).flat_map(|first| [(first, 1_000), (first, 1 << 20)]) {
        let (near, mut far) = duplex(pipe_bytes);
        let write = async {
            let mut near = Coalesced::new(near);
            let mut rest = &sent[..];
            for (step, size) in SIZES.into_iter().cycle().enumerate().skip(first_size) {
                let (head, tail) = rest[..size.min(rest.len())].split_at(size.min(rest.len()) / 3);
                let slices = [IoSlice::new(head), IoSlice::new(tail)];
                rest = &rest[near.write_vectored(&slices[..if step % 3 == 0 { 1 } else { 2 }]).await.unwrap()..];
                if step % 2 == 0 {
                    near.flush().await.unwrap();
                }
                if rest.is_empty() {
                    break;
                }
            }
            near.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        tokio::join!(write, far.read_to_end(&mut received)).1.unwrap();
        assert!(received == sent, "first size {first_size}, pipe of {pipe_bytes} bytes");
    }
}

#[tokio::test]
async fn postponed_write_reports_a_closed_connection() {
    let mut near = Coalesced::new(duplex(64).0);
    assert_eq!(near.write_vectored(&[IoSlice::new(b"head"), IoSlice::new(b"payload")]).await.unwrap(), 11);
    near.flush().await.unwrap();
    assert_eq!(near.flush().await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
}

/// Connects to a server without services, and counts the client's writes.
struct CountingNet(Arc<AtomicUsize>);

struct Counted(DuplexStream, Arc<AtomicUsize>);

impl Net for CountingNet {
    fn dial(&self, _: String) -> BoxFuture<'static, io::Result<Stream>> {
        let (near, far) = duplex(1 << 20);
        let incoming = stream::iter([io::Result::Ok(Stream::new(far))]).chain(stream::pending());
        tokio::spawn(Server::builder().add_routes(Routes::default()).serve_with_incoming(incoming));
        Box::pin(std::future::ready(Ok(Stream::new(Counted(near, self.0.clone())))))
    }

    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into())))
    }
}

impl AsyncRead for Counted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Counted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_share_writes() {
    let writes = Arc::new(AtomicUsize::new(0));
    let client = SessionClient::new(channel(Arc::new(CountingNet(writes.clone())), "node:1").unwrap());
    let call = async || {
        let request = ValidateRequest { token: "a".repeat(1_500), ..ValidateRequest::default() };
        assert_eq!(client.clone().validate(request).await.unwrap_err().code(), Code::Unimplemented);
    };
    call().await;
    writes.store(0, Ordering::Relaxed);
    join_all((0..32).map(|_| call())).await;
    let writes = writes.load(Ordering::Relaxed);
    assert!(writes <= 4, "{writes} writes for 32 calls");
}
