//! The `kindred.edge.v1.Watches` service: starts and cancels the watches of one stream, and batches their events.

mod idle;
mod relay;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use kindred_core::env::Env;
use kindred_wire::caller::{Caller, Role};
use kindred_wire::calls::MULTIPLEXED_WATCHES_MAX;
use kindred_wire::heartbeats::FRESHNESS_INTERVAL_MS;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::multiplex_event::Step;
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use kindred_wire::trace::Carrier;
use prost::Message;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tonic::{Request, Response, Status, Streaming};

use self::idle::{IdleWatches, Reading};
use self::relay::{Outlet, Output, Relay, Start, Watch, count_call, ended};
use crate::request::reply::invalid;
use crate::subsystems::Subsystems;
use crate::watches::freshness::ShardMonitors;

/// Events that wait to be sent, per stream. At the limit, the watches wait.
const EVENTS_QUEUED_MAX: usize = 256;
/// A reply takes no further event once it is this large.
const REPLY_BYTES: usize = 64 * 1024;

type Requests = BoxStream<'static, Result<pb::RelayRequest, Status>>;
type Replies = BoxStream<'static, Result<pb::RelayReply, Status>>;

/// Who writes the heartbeats of a stream's account watches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HeartbeatWriter {
    Node,
    Caller,
}

pub(crate) struct WatchesService {
    env: Env,
    relay: Arc<Relay>,
    monitors: Arc<ShardMonitors>,
}

impl WatchesService {
    pub(crate) fn new(shared: &Subsystems, call_timeout: Duration) -> Self {
        let relay = Arc::new(Relay::new(shared, call_timeout));
        Self { env: shared.env.clone(), relay, monitors: shared.shard_monitors.clone() }
    }

    fn serve(&self, request: Request<Requests>, heartbeats: HeartbeatWriter) -> Replies {
        let (sender, outputs) = mpsc::channel(EVENTS_QUEUED_MAX);
        let mut ticks = interval(Duration::from_millis(FRESHNESS_INTERVAL_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let refresh_keys = || tokio::spawn(self.relay.clone().refresh_keys()).abort_handle();
        let stream = Multiplexer {
            relay: self.relay.clone(),
            role: request.extensions().get::<Caller>().map(|caller| caller.role),
            heartbeats,
            requests: Some(request.into_inner()),
            last_id: 0,
            running: BTreeMap::new(),
            idle: IdleWatches::new(self.monitors.clone()),
            ticks,
            key_refresh: (heartbeats == HeartbeatWriter::Caller).then(refresh_keys),
            sender,
            outputs,
        };
        let replies = futures::stream::try_unfold(stream, |mut stream| async move {
            Ok::<_, Status>(stream.next_reply().await?.map(|reply| (reply, stream)))
        });
        let clock = self.env.clock.clone();
        let opened_ms = clock.monotonic_ms();
        let dated = move |reply| pb::RelayReply { elapsed_ms: clock.monotonic_ms().saturating_sub(opened_ms), ..reply };
        replies.map_ok(dated).boxed()
    }
}

#[tonic::async_trait]
impl pb::watches_server::Watches for WatchesService {
    type MultiplexStream = BoxStream<'static, Result<pb::MultiplexReply, Status>>;
    type RelayStream = Replies;

    async fn multiplex(
        &self,
        request: Request<Streaming<pb::MultiplexRequest>>,
    ) -> Result<Response<Self::MultiplexStream>, Status> {
        let without_token = |watch| pb::RelayRequest { watch: Some(watch), ..Default::default() };
        let replies = self.serve(request.map(|requests| requests.map_ok(without_token).boxed()), HeartbeatWriter::Node);
        Ok(Response::new(replies.map_ok(|reply| pb::MultiplexReply { events: reply.events }).boxed()))
    }

    async fn relay(&self, request: Request<Streaming<pb::RelayRequest>>) -> Result<Response<Replies>, Status> {
        Ok(Response::new(self.serve(request.map(|requests| requests.boxed()), HeartbeatWriter::Caller)))
    }
}

struct Multiplexer {
    relay: Arc<Relay>,
    role: Option<Role>,
    heartbeats: HeartbeatWriter,
    /// `None` once the caller has closed its side.
    requests: Option<Requests>,
    last_id: u64,
    /// A watch reads in a task, so that a caller that stops reading cannot suspend it in the middle of a read.
    running: BTreeMap<u64, AbortHandle>,
    idle: IdleWatches,
    ticks: Interval,
    key_refresh: Option<AbortHandle>,
    sender: mpsc::Sender<Output>,
    outputs: mpsc::Receiver<Output>,
}

impl Multiplexer {
    /// Returns `None` once there are no more requests and no watches.
    async fn next_reply(&mut self) -> Result<Option<pb::RelayReply>, Status> {
        while self.requests.is_some() || self.watch_count() > 0 {
            let request = OptionFuture::from(self.requests.as_mut().map(|requests| requests.next()));
            tokio::select! {
                // Requests go last, so that a flood of new watches does not delay an unlink.
                biased;
                _ = self.ticks.tick(), if self.idle.needs_ticks() => return Ok(Some(self.freshness())),
                Some(reading) = self.idle.next_notified() => self.read(reading),
                Some(output) = self.outputs.recv() => return Ok(Some(self.batch(output).await)),
                Some(request) = request => match request.transpose()? {
                    Some(request) => if let Some(refusal) = self.apply(request)? {
                        return Ok(Some(pb::RelayReply { events: vec![refusal], ..Default::default() }));
                    },
                    None => self.requests = None,
                },
            }
        }
        Ok(None)
    }

    fn watch_count(&self) -> usize {
        self.running.len() + self.idle.idle_count()
    }

    /// Returns the event that refuses a watch for which there is no room.
    fn apply(&mut self, request: pb::RelayRequest) -> Result<Option<pb::MultiplexEvent>, Failure> {
        let pb::RelayRequest { watch, token, holder } = request;
        let pb::MultiplexRequest { id, action, traceparent, tracestate } = watch.unwrap_or_default();
        let watch = match action.ok_or_else(|| invalid("action").expecting("account, ticket or cancel"))? {
            Action::Account(start) if self.heartbeats == HeartbeatWriter::Node => Watch::Account(start),
            Action::Account(start) => Watch::RelayedAccount { start, token, holder },
            Action::Ticket(start) => Watch::Ticket(start),
            Action::Cancel(_) => {
                self.remove(id);
                return Ok(None);
            }
        };
        if id <= self.last_id {
            return Err(invalid("id").expecting(format!("a number above {}, the stream's latest", self.last_id)));
        }
        self.last_id = id;
        if self.watch_count() >= MULTIPLEXED_WATCHES_MAX {
            count_call(watch.method(), self.role, 0);
            let why = format!("a stream carries at most {MULTIPLEXED_WATCHES_MAX} watches; open another stream");
            return Ok(Some(ended(id, Err(Failure::new(Reason::Overloaded).with(WHY, why).into()))));
        }
        let start = Start { watch, role: self.role, parent: Carrier { traceparent, tracestate } };
        let task = tokio::spawn(self.relay.run(start, Outlet { id, outputs: self.sender.clone() }));
        self.running.insert(id, task.abort_handle());
        Ok(None)
    }

    fn remove(&mut self, id: u64) {
        self.running.remove(&id).iter().for_each(AbortHandle::abort);
        self.idle.remove(id);
    }

    fn read(&mut self, Reading { id, watch, wake }: Reading) {
        let task = tokio::spawn(relay::resume(watch, wake, Outlet { id, outputs: self.sender.clone() }));
        self.running.insert(id, task.abort_handle());
    }

    fn freshness(&mut self) -> pb::RelayReply {
        let (freshness, due) = self.idle.tick(self.relay.trusted_token_keys());
        due.into_iter().for_each(|reading| self.read(reading));
        pb::RelayReply { freshness: Some(freshness), ..Default::default() }
    }

    /// No idle watch starts to read during a batch, so a watch's entry in `idle` follows all its events.
    async fn batch(&mut self, first: Output) -> pb::RelayReply {
        // Lets the other watches that the same timer or log entry woke add their events.
        tokio::task::yield_now().await;
        let mut reply = pb::RelayReply::default();
        let mut bytes = self.add(first, &mut reply);
        while bytes < REPLY_BYTES
            && let Ok(output) = self.outputs.try_recv()
        {
            bytes += self.add(output, &mut reply);
        }
        reply
    }

    /// Returns the number of bytes added.
    fn add(&mut self, output: Output, reply: &mut pb::RelayReply) -> usize {
        fn push<M: Message>(list: &mut Vec<M>, message: M) -> usize {
            let bytes = message.encoded_len();
            list.push(message);
            bytes
        }
        match output {
            Output::Validation(validation) => push(&mut reply.validations, *validation),
            Output::Event(event) => {
                if matches!(event.step, Some(Step::Ended(_))) {
                    self.remove(event.id);
                }
                push(&mut reply.events, event)
            }
            Output::Idle(reading) => match self.running.remove(&reading.id) {
                Some(_) => push(&mut reply.idle, self.idle.park(reading)),
                // The watch was cancelled meanwhile.
                None => 0,
            },
        }
    }
}

impl Drop for Multiplexer {
    fn drop(&mut self) {
        self.running.values().chain(&self.key_refresh).for_each(AbortHandle::abort);
    }
}
