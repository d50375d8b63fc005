//! Injects DNS failures into a node's outbound connections.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use http::Request;
use kindred_wire::calls::{BoxError, CallService};
use kindred_wire::net::{Listener, Net, Stream};
use kindred_wire::shards::BoxFuture;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

/// Duration of a failed lookup. An immediate failure would make retries spin.
const ASKS_FOR: Duration = Duration::from_millis(50);

/// A node's resolver. It outlives the node's processes.
#[derive(Default)]
pub(super) struct Names {
    hidden: AtomicBool,
    missed: AtomicU64,
}

impl Names {
    pub(super) fn hide(&self, hidden: bool) {
        self.hidden.store(hidden, Ordering::Relaxed);
    }

    pub(super) fn missed(&self) -> u64 {
        self.missed.load(Ordering::Relaxed)
    }

    async fn find(&self) -> io::Result<()> {
        if !self.hidden.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.missed.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(ASKS_FOR).await;
        Err(io::Error::new(io::ErrorKind::NotFound, "injected: no such name"))
    }
}

/// A network that resolves a name before each new connection or, on the message network, before each call.
pub(super) struct Resolving {
    net: Arc<dyn Net>,
    names: Arc<Names>,
}

impl Resolving {
    pub(super) fn new(net: Arc<dyn Net>, names: Arc<Names>) -> Self {
        Self { net, names }
    }
}

impl Net for Resolving {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        let (net, names) = (self.net.clone(), self.names.clone());
        Box::pin(async move {
            names.find().await?;
            net.dial(address).await
        })
    }

    fn calls(&self, address: &str) -> Option<CallService> {
        let (calls, names) = (self.net.calls(address)?, self.names.clone());
        Some(CallService::new(tower::service_fn(move |request: Request<Body>| {
            let (calls, names) = (calls.clone(), names.clone());
            async move {
                names.find().await.map_err(|error| BoxError::from(Status::unavailable(error.to_string())))?;
                calls.oneshot(request).await
            }
        })))
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        self.net.listen(address)
    }
}
