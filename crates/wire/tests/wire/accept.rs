//! The accept loop that all servers share.

use std::io;
use std::time::Duration;

use kindred_wire::accept::{Accept, accept_until};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

/// Yields what the test sends.
struct Queue(mpsc::UnboundedReceiver<io::Result<oneshot::Receiver<()>>>);

impl Accept for Queue {
    /// A connection that lasts until its sender is dropped.
    type Connection = oneshot::Receiver<()>;

    async fn next_connection(&mut self) -> io::Result<Self::Connection> {
        self.0.recv().await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn continues_after_an_error_and_pauses_at_the_limit() {
    let (backlog, queue) = mpsc::unbounded_channel();
    let (report, mut served) = mpsc::unbounded_channel();
    let (first, opened_first) = oneshot::channel();
    let (_second, opened_second) = oneshot::channel();
    for accepted in [Err(io::Error::other("too many open files")), Ok(opened_first), Ok(opened_second)] {
        backlog.send(accepted).unwrap();
    }
    tokio::spawn(accept_until(Queue(queue), Some(1), std::future::pending(), move |_, connection, tasks| {
        report.send(()).unwrap();
        tasks.spawn(async { _ = connection.await });
    }));
    served.recv().await.unwrap();
    // With the clock paused, this returns once the loop is idle.
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(served.is_empty());
    drop(first);
    served.recv().await.unwrap();
}

#[tokio::test]
async fn stopping_closes_the_listener_and_leaves_connections_to_the_caller() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut client = TcpStream::connect(address).await.unwrap();
    let (accepted, mut stop) = mpsc::unbounded_channel();
    let tasks = accept_until(listener, None, async { stop.recv().await.unwrap() }, |_, (mut stream, _), tasks| {
        tasks.spawn(async move {
            while let Ok(byte) = stream.read_u8().await {
                stream.write_u8(byte).await.unwrap();
            }
        });
        accepted.send(()).unwrap();
    })
    .await;
    assert!(TcpListener::bind(address).await.is_ok());
    client.write_u8(7).await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), 7);
    drop(tasks);
    assert!(client.read_u8().await.is_err());
}
