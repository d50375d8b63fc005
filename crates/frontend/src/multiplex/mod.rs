//! The `kindred.edge.v1.Watches` service: starts and cancels the watches of one stream, and batches their events.

mod relay;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::OptionFuture;
use futures::stream::BoxStream;
use kindred_wire::caller::{Caller, Role};
use kindred_wire::calls::MULTIPLEXED_WATCHES_MAX;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::multiplex_event::Step;
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use kindred_wire::trace::Carrier;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tonic::{Request, Response, Status, Streaming};

use self::relay::{Outlet, Relay, Start, Watch, count_call, ended};
use crate::request::reply::invalid;
use crate::subsystems::Subsystems;

/// Events that wait to be sent, per stream. At the limit, the watches wait.
const EVENTS_QUEUED_MAX: usize = 256;
/// A reply takes no further event once it is this large.
const REPLY_BYTES: usize = 64 * 1024;

pub(crate) struct WatchesService(Arc<Relay>);

impl WatchesService {
    pub(crate) fn new(shared: &Subsystems, call_timeout: Duration) -> Self {
        Self(Arc::new(Relay::new(shared, call_timeout)))
    }
}

#[tonic::async_trait]
impl pb::watches_server::Watches for WatchesService {
    type MultiplexStream = BoxStream<'static, Result<pb::MultiplexReply, Status>>;

    async fn multiplex(
        &self,
        request: Request<Streaming<pb::MultiplexRequest>>,
    ) -> Result<Response<Self::MultiplexStream>, Status> {
        let (sender, events) = mpsc::channel(EVENTS_QUEUED_MAX);
        let stream = Multiplexer {
            relay: self.0.clone(),
            role: request.extensions().get::<Caller>().map(|caller| caller.role),
            requests: Some(request.into_inner()),
            last_id: 0,
            watches: BTreeMap::new(),
            sender,
            events,
        };
        let replies = futures::stream::try_unfold(stream, |mut stream| async move {
            Ok::<_, Status>(stream.next_reply().await?.map(|reply| (reply, stream)))
        });
        Ok(Response::new(replies.boxed()))
    }
}

struct Multiplexer {
    relay: Arc<Relay>,
    role: Option<Role>,
    /// `None` once the caller has closed its side.
    requests: Option<Streaming<pb::MultiplexRequest>>,
    last_id: u64,
    /// Each watch is a task, so that a caller that stops reading cannot suspend it in the middle of a read.
    watches: BTreeMap<u64, AbortHandle>,
    sender: mpsc::Sender<pb::MultiplexEvent>,
    events: mpsc::Receiver<pb::MultiplexEvent>,
}

impl Multiplexer {
    /// Returns `None` once there are no more requests and no watches.
    async fn next_reply(&mut self) -> Result<Option<pb::MultiplexReply>, Status> {
        while self.requests.is_some() || !self.watches.is_empty() {
            let request = OptionFuture::from(self.requests.as_mut().map(|requests| requests.next()));
            tokio::select! {
                // Events go first, so that a flood of new watches does not delay an unlink.
                biased;
                Some(event) = self.events.recv() => return Ok(Some(self.batch(event).await)),
                Some(request) = request => match request.transpose()? {
                    Some(request) => if let Some(refusal) = self.apply(request)? {
                        return Ok(Some(pb::MultiplexReply { events: vec![refusal] }));
                    },
                    None => self.requests = None,
                },
            }
        }
        Ok(None)
    }

    /// Returns the event that refuses a watch for which there is no room.
    fn apply(&mut self, request: pb::MultiplexRequest) -> Result<Option<pb::MultiplexEvent>, Failure> {
        let pb::MultiplexRequest { id, action, traceparent, tracestate } = request;
        let watch = match action.ok_or_else(|| invalid("action").expecting("account, ticket or cancel"))? {
            Action::Account(start) => Watch::Account(start),
            Action::Ticket(start) => Watch::Ticket(start),
            Action::Cancel(_) => {
                self.watches.remove(&id).iter().for_each(AbortHandle::abort);
                return Ok(None);
            }
        };
        if id <= self.last_id {
            return Err(invalid("id").expecting(format!("a number above {}, the stream's latest", self.last_id)));
        }
        self.last_id = id;
        if self.watches.len() >= MULTIPLEXED_WATCHES_MAX {
            count_call(watch.method(), self.role, 0);
            let why = format!("a stream carries at most {MULTIPLEXED_WATCHES_MAX} watches; open another stream");
            return Ok(Some(ended(id, Err(Failure::new(Reason::Overloaded).with(WHY, why).into()))));
        }
        let start = Start { watch, role: self.role, parent: Carrier { traceparent, tracestate } };
        let task = tokio::spawn(self.relay.run(start, Outlet { id, events: self.sender.clone() }));
        self.watches.insert(id, task.abort_handle());
        Ok(None)
    }

    async fn batch(&mut self, first: pb::MultiplexEvent) -> pb::MultiplexReply {
        // Lets the other watches that the same timer or log entry woke add their events.
        tokio::task::yield_now().await;
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(event) = next {
            if matches!(event.step, Some(Step::Ended(_))) {
                self.watches.remove(&event.id);
            }
            bytes += event.encoded_len();
            events.push(event);
            next = (bytes < REPLY_BYTES).then(|| self.events.try_recv().ok()).flatten();
        }
        pb::MultiplexReply { events }
    }
}

impl Drop for Multiplexer {
    fn drop(&mut self) {
        self.watches.values().for_each(AbortHandle::abort);
    }
}
