//! The client reconnects when a node's host name resolves to a new address.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kindred_client::Client;
use kindred_wire::net::{Listener, Net, Stream};
use kindred_wire::pb::edge::v1::keys_server::{Keys, KeysServer};
use kindred_wire::pb::edge::v1::{GetKeysReply, GetKeysRequest};
use kindred_wire::shards::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{copy_bidirectional, duplex};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status};

/// Reports its machine's number as the key set version.
struct Node(u64);

#[tonic::async_trait]
impl Keys for Node {
    async fn get_keys(&self, _: Request<GetKeysRequest>) -> Result<Response<GetKeysReply>, Status> {
        Ok(Response::new(GetKeysReply { version: self.0, ..GetKeysReply::default() }))
    }
}

/// A machine that runs a node until its power is cut.
#[derive(Clone)]
struct Machine {
    listener: mpsc::UnboundedSender<Stream>,
    power: watch::Receiver<()>,
}

impl Machine {
    fn start(number: u64) -> (Self, watch::Sender<()>) {
        let (listener, incoming) = mpsc::unbounded_channel();
        let (plug, power) = watch::channel(());
        let connections = UnboundedReceiverStream::new(incoming).map(Ok::<_, io::Error>);
        let node = tonic::transport::Server::builder().add_service(KeysServer::new(Node(number)));
        tokio::spawn(node.serve_with_incoming(connections));
        (Self { listener, power }, plug)
    }
}

/// A network with one host name. While the name resolves to no machine, connection attempts hang.
#[derive(Clone, Default)]
struct FakeDns(Arc<Mutex<Option<Machine>>>);

impl Net for FakeDns {
    fn dial(&self, _: String) -> BoxFuture<'static, io::Result<Stream>> {
        let machine = self.0.lock().clone();
        Box::pin(async move {
            let Some(Machine { listener, mut power }) = machine else { return pending().await };
            let (near, mut line) = duplex(1 << 16);
            let (mut socket, far) = duplex(1 << 16);
            tokio::spawn(async move {
                tokio::select! {
                    _ = copy_bidirectional(&mut line, &mut socket) => {}
                    // Neither end sees the connection close.
                    _ = power.changed() => pending().await,
                }
            });
            listener.send(Stream::new(far)).map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
            Ok(Stream::new(near))
        })
    }

    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into())))
    }
}

#[tokio::test(start_paused = true)]
async fn client_reconnects_after_address_change() {
    let name = FakeDns::default();
    let client = Client::connect(Arc::new(name.clone()), &["node:7400".to_owned()]).unwrap();
    let (first, plug) = Machine::start(1);
    *name.0.lock() = Some(first);
    assert_eq!(client.signing_keys(0).await.unwrap().version, 1);

    // The machine loses power, and the name points to the dead address for another minute.
    drop(plug);
    *name.0.lock() = None;
    let (second, _plug) = Machine::start(2);
    let moved = async {
        tokio::time::sleep(Duration::from_secs(60)).await;
        *name.0.lock() = Some(second);
    };
    let (answer, ()) = tokio::join!(client.signing_keys(0), moved);
    assert_eq!(answer.unwrap().version, 2);
}
