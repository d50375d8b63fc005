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
const FAILED_LOOKUP_DELAY: Duration = Duration::from_millis(50);

/// A node's resolver. It outlives the node's processes.
#[derive(Default)]
pub(super) struct Resolver {
    failing: AtomicBool,
    failed_lookups: AtomicU64,
}

impl Resolver {
    pub(super) fn set_failing(&self, failing: bool) {
        self.failing.store(failing, Ordering::Relaxed);
    }

    pub(super) fn failed_lookups(&self) -> u64 {
        self.failed_lookups.load(Ordering::Relaxed)
    }

    async fn resolve(&self) -> io::Result<()> {
        if !self.failing.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.failed_lookups.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(FAILED_LOOKUP_DELAY).await;
        Err(io::Error::new(io::ErrorKind::NotFound, "injected: no such name"))
    }
}

/// A network that resolves a name before each new connection or, on the message network, before each call.
pub(super) struct ResolvingNet {
    net: Arc<dyn Net>,
    resolver: Arc<Resolver>,
}

impl ResolvingNet {
    pub(super) fn new(net: Arc<dyn Net>, resolver: Arc<Resolver>) -> Self {
        Self { net, resolver }
    }
}

impl Net for ResolvingNet {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        let net = self.net.clone();
        let resolver = self.resolver.clone();
        Box::pin(async move {
            resolver.resolve().await?;
            net.dial(address).await
        })
    }

    fn calls(&self, address: &str) -> Option<CallService> {
        let calls = self.net.calls(address)?;
        let resolver = self.resolver.clone();
        Some(CallService::new(tower::service_fn(move |request: Request<Body>| {
            let calls = calls.clone();
            let resolver = resolver.clone();
            async move {
                resolver.resolve().await.map_err(|error| BoxError::from(Status::unavailable(error.to_string())))?;
                calls.oneshot(request).await
            }
        })))
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        self.net.listen(address)
    }
}
