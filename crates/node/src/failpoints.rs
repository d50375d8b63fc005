//! Failpoints: tests pause the pairing saga at a named step (proto/kindred/testing/v1). Disabled unless configured.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use kindred_core::id::AccountId;
use kindred_wire::shards::{BoxFuture, FailpointHook};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tonic::{Request, Response, Status};

#[allow(clippy::all, clippy::pedantic)]
pub mod pb {
    tonic::include_proto!("kindred.testing.v1");
}

const ARMED_MAX: usize = 256;

type ArmedFailpoints = Arc<Mutex<BTreeMap<(String, AccountId), ArmedFailpoint>>>;

struct ArmedFailpoint {
    number: u64,
    reached: mpsc::Sender<Result<pb::Reached, Status>>,
    // Dropping this releases the paused tasks.
    release: watch::Sender<()>,
}

/// The armed failpoints of one node.
#[derive(Clone, Default)]
pub struct FailpointRegistry {
    node: String,
    armed: ArmedFailpoints,
    next_number: Arc<AtomicU64>,
}

impl FailpointRegistry {
    pub fn new(node: &str) -> Self {
        Self { node: node.to_owned(), ..Self::default() }
    }

    /// Arms a failpoint until the returned stream is dropped.
    pub fn arm(&self, request: pb::HoldRequest) -> Result<ReachedStream, Status> {
        let account = AccountId::new(&request.account).ok_or_else(|| Status::invalid_argument("account"))?;
        let (reached, events) = mpsc::channel(64);
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let mut armed = self.armed.lock();
        if armed.len() >= ARMED_MAX {
            return Err(Status::resource_exhausted("too many armed failpoints"));
        }
        let _ = reached.try_send(Ok(pb::Reached { node: String::new(), log_index: 0 }));
        let key = (request.point, account);
        armed.insert(key.clone(), ArmedFailpoint { number, reached, release: watch::Sender::new(()) });
        drop(armed);
        Ok(ReachedStream { events, armed: self.armed.clone(), key, number })
    }
}

impl FailpointHook for FailpointRegistry {
    fn reach(&self, point: &'static str, account: &AccountId, log_index: u64) -> BoxFuture<'static, ()> {
        let armed = self.armed.lock();
        let release = armed.get(&(point.to_owned(), account.clone())).map(|failpoint| {
            // If the channel is full, the event is dropped but the task still pauses.
            let _ = failpoint.reached.try_send(Ok(pb::Reached { node: self.node.clone(), log_index }));
            failpoint.release.subscribe()
        });
        drop(armed);
        Box::pin(async move {
            if let Some(mut release) = release {
                while release.changed().await.is_ok() {}
            }
        })
    }

    fn is_armed(&self) -> bool {
        !self.armed.lock().is_empty()
    }
}

/// Reports each hit of an armed failpoint. Dropping it disarms the failpoint.
pub struct ReachedStream {
    events: mpsc::Receiver<Result<pb::Reached, Status>>,
    armed: ArmedFailpoints,
    key: (String, AccountId),
    number: u64,
}

impl Drop for ReachedStream {
    fn drop(&mut self) {
        let mut armed = self.armed.lock();
        if armed.get(&self.key).is_some_and(|failpoint| failpoint.number == self.number) {
            armed.remove(&self.key);
        }
    }
}

impl futures::Stream for ReachedStream {
    type Item = Result<pb::Reached, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.events.poll_recv(cx)
    }
}

pub type StatusSource = Arc<dyn Fn() -> Vec<pb::ShardStatus> + Send + Sync>;

pub struct Service {
    registry: FailpointRegistry,
    status: StatusSource,
}

impl Service {
    pub fn new(registry: FailpointRegistry, status: StatusSource) -> pb::points_server::PointsServer<Self> {
        pb::points_server::PointsServer::new(Self { registry, status })
    }
}

#[tonic::async_trait]
impl pb::points_server::Points for Service {
    type HoldStream = ReachedStream;

    async fn hold(&self, request: Request<pb::HoldRequest>) -> Result<Response<ReachedStream>, Status> {
        Ok(Response::new(self.registry.arm(request.into_inner())?))
    }

    async fn status(&self, _: Request<pb::StatusRequest>) -> Result<Response<pb::StatusReply>, Status> {
        Ok(Response::new(pb::StatusReply { shards: (self.status)() }))
    }
}
