//! Carries the watches at one node on a few `Watches/Relay` streams, and writes their heartbeats.
//!
//! **Invariant:** reading a stream never waits for a client, and every watch learns when its stream ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::{mpsc, oneshot};
use http::HeaderMap;
use kindred_wire::calls::MULTIPLEXED_WATCHES_MAX;
use kindred_wire::heartbeats::{HEARTBEAT_MS, Heartbeats};
use kindred_wire::net::{Net, channel};
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::multiplex_event::Step;
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::pb::edge::v1::watches_client::WatchesClient;
use kindred_wire::pb::session::v1::ValidateReply;
use kindred_wire::reason::Reason;
use kindred_wire::trace::{self, Carrier};
use kindred_wire::{nonce, status};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::buffer::{Buffer, Events, Interruption};
use super::unavailable;

/// A stream takes no new watch after this long. A node closes a connection after half an hour, so no watch starts just
/// before that.
const AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// The same once its node has found a shard unavailable. An open stream does not notice the GOAWAY with which such a
/// node sends its clients to another one behind their load balancer.
const UNAVAILABLE_AGE_MAX: Duration = Duration::from_secs(5);
/// An open stream would delay its node's shutdown, so it is closed after this long without a watch.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// A stream is stale if its node has reported no fresh shard on it for this long.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// The request for a watch on a shared stream.
#[derive(Clone)]
pub(crate) struct WatchStart {
    pub(crate) action: Action,
    /// If not empty, the node validates it first, and the response has the [`ValidateReply`] as an extension.
    pub(crate) token: String,
    pub(crate) holder: Bytes,
}

impl From<Action> for WatchStart {
    fn from(action: Action) -> Self {
        Self { action, token: String::new(), holder: Bytes::new() }
    }
}

pub(super) struct Multiplexer {
    net: Arc<dyn Net>,
    address: String,
    /// With this many streams, one that is too old takes new watches after all, so that open files do not run out.
    streams_max: usize,
    /// Oldest first.
    streams: Mutex<Vec<Arc<Stream>>>,
}

/// One call, on a connection of its own.
struct Stream {
    opened: Instant,
    watches: Mutex<Watches>,
}

struct Watches {
    /// Closed once the stream has ended. The gateway's limit on streams bounds it while the node reads.
    requests: mpsc::UnboundedSender<pb::RelayRequest>,
    age_max: Duration,
    /// When the node last reported a fresh shard. It does so only while the stream has account watches.
    fresh_at: Option<Instant>,
    last_id: u64,
    open: BTreeMap<u64, Watch>,
    heartbeats: Heartbeats,
}

struct Watch {
    /// `None` once the watch has started.
    started: Option<oneshot::Sender<Start>>,
    validation: Option<Box<ValidateReply>>,
    buffer: Buffer,
}

enum Start {
    /// With the nonce for the device's next proof.
    Accepted(Vec<u8>, Option<Box<ValidateReply>>),
    Refused(Status),
    StreamFailed(Status),
}

/// Cancels a watch when dropped.
struct Registration {
    stream: Arc<Stream>,
    id: u64,
}

impl Multiplexer {
    pub(super) fn new(net: Arc<dyn Net>, address: String, streams_max: usize) -> Self {
        Self { net, address, streams_max, streams: Mutex::default() }
    }

    pub(super) async fn watch(&self, request: &WatchStart) -> Result<Response<Events>, Status> {
        let no_stream = || unavailable("the gateway cannot open a stream to a node");
        let mut may_retry = true;
        loop {
            let (started, start) = oneshot::channel();
            let (buffer, events) = Buffer::new();
            let watch = Watch { started: Some(started), validation: None, buffer };
            let registration = self.register(request.clone(), watch).ok_or_else(no_stream)?;
            match start.await.map_err(|_| no_stream())? {
                Start::Accepted(next_nonce, validation) => {
                    let events = events.inspect(move |_| {
                        let _kept = &registration;
                    });
                    let mut response = nonce::reply(events.boxed(), &next_nonce);
                    if let Some(validation) = validation {
                        response.extensions_mut().insert(*validation);
                    }
                    return Ok(response);
                }
                Start::Refused(status) => return Err(status),
                // The node may only have closed an old connection.
                Start::StreamFailed(_) if registration.id > 1 && std::mem::take(&mut may_retry) => {}
                Start::StreamFailed(status) => return Err(stream_failure(status)),
            }
        }
    }

    /// Makes the watches leave a node that is cut off from its peers, as if their connections were lost.
    ///
    /// Behind a load balancer, a stream may lead to another node than the health check, so only stale ones end.
    /// Later streams stay too, because no other node has accepted their watches.
    pub(super) fn end_stale_streams(&self, opened_before: Instant) {
        let streams = self.streams.lock();
        for stream in streams.iter().filter(|it| it.opened < opened_before) {
            let mut watches = stream.watches.lock();
            if watches.requests.is_closed() || watches.fresh_at.is_some_and(|at| at.elapsed() < STALE_AFTER) {
                continue;
            }
            tracing::warn!(
                node = %self.address,
                watches = watches.open.len(),
                "node is degraded while another one is serving, so its watches move; check that it reaches its peers"
            );
            // A refused start goes to the next node. The stream's task ends once it finds the stream idle.
            watches.end_all(|| Start::Refused(unavailable("the gateway's node is cut off from its peers")));
        }
    }

    fn register(&self, start: WatchStart, watch: Watch) -> Option<Registration> {
        let mut streams = self.streams.lock();
        streams.retain(|stream| !stream.watches.lock().requests.is_closed());
        let too_old = streams.iter().rev().filter(|_| streams.len() >= self.streams_max);
        for stream in streams.iter().filter(|stream| stream.takes_watches()).chain(too_old) {
            let mut watches = stream.watches.lock();
            if !watches.requests.is_closed() && watches.open.len() < MULTIPLEXED_WATCHES_MAX {
                return Some(Registration { stream: stream.clone(), id: watches.start(start, watch) });
            }
        }
        let connection = channel(self.net.clone(), &self.address).ok()?;
        let (requests, queued) = mpsc::unbounded();
        let mut watches = Watches::new(requests);
        let id = watches.start(start, watch);
        let stream = Arc::new(Stream { opened: Instant::now(), watches: Mutex::new(watches) });
        tokio::spawn(stream.clone().run(connection, queued));
        streams.push(stream.clone());
        Some(Registration { stream, id })
    }
}

impl Stream {
    fn takes_watches(&self) -> bool {
        let watches = self.watches.lock();
        self.opened.elapsed() < watches.age_max && !watches.requests.is_closed()
    }

    async fn run(self: Arc<Self>, connection: Channel, requests: mpsc::UnboundedReceiver<pb::RelayRequest>) {
        let ended = tokio::select! {
            ended = self.receive(connection, requests) => ended,
            () = self.close_when_idle() => return,
        };
        let status = ended.err().unwrap_or_else(|| Status::unavailable("the node ended the stream"));
        self.watches.lock().end_all(|| Start::StreamFailed(status.clone()));
    }

    async fn receive(
        &self,
        connection: Channel,
        requests: mpsc::UnboundedReceiver<pb::RelayRequest>,
    ) -> Result<(), Status> {
        let mut replies = WatchesClient::new(connection).relay(requests).await?.into_inner();
        while let Some(reply) = replies.message().await? {
            self.watches.lock().apply(reply);
        }
        Ok(())
    }

    async fn close_when_idle(&self) {
        let mut last_id = 0;
        loop {
            sleep(IDLE_TIMEOUT).await;
            let watches = self.watches.lock();
            if std::mem::replace(&mut last_id, watches.last_id) == watches.last_id && watches.open.is_empty() {
                return watches.requests.close_channel();
            }
        }
    }
}

/// A node's refusal of the whole stream says nothing about one watch, so its client may try again.
fn stream_failure(status: Status) -> Status {
    match Reason::of(&status) {
        Some(reason) => {
            unavailable(&format!("the node refused the gateway's stream of watches with {}", reason.name()))
        }
        None => status,
    }
}

impl Watches {
    fn new(requests: mpsc::UnboundedSender<pb::RelayRequest>) -> Self {
        let heartbeats = Heartbeats::new(HEARTBEAT_MS);
        Self { requests, age_max: AGE_MAX, fresh_at: None, last_id: 0, open: BTreeMap::new(), heartbeats }
    }

    fn start(&mut self, WatchStart { action, token, holder }: WatchStart, watch: Watch) -> u64 {
        let mut headers = HeaderMap::new();
        trace::inject(&mut headers);
        let Carrier { traceparent, tracestate } = Carrier::from_headers(&headers);
        self.last_id += 1;
        let id = self.last_id;
        self.open.insert(id, watch);
        if let Action::Account(start) = &action {
            self.heartbeats.add(id, start);
        }
        let watch = Some(pb::MultiplexRequest { id, action: Some(action), traceparent, tracestate });
        // If this fails, the stream has ended and is about to tell all its watches.
        _ = self.requests.unbounded_send(pb::RelayRequest { watch, token, holder });
        id
    }

    fn cancel(&mut self, id: u64) {
        self.heartbeats.remove(id);
        if self.open.remove(&id).is_some() {
            let action = Some(Action::Cancel(pb::CancelWatch {}));
            let watch = Some(pb::MultiplexRequest { id, action, ..Default::default() });
            _ = self.requests.unbounded_send(pb::RelayRequest { watch, ..Default::default() });
        }
    }

    /// The watches that have not started yet get `failure`.
    fn end_all(&mut self, failure: impl Fn() -> Start) {
        self.requests.close_channel();
        for watch in std::mem::take(&mut self.open).into_values() {
            match watch.started {
                Some(started) => _ = started.send(failure()),
                None => watch.buffer.fail(Interruption::ConnectionLost),
            }
        }
    }

    fn apply(&mut self, reply: pb::RelayReply) {
        if reply.freshness.as_ref().is_some_and(|freshness| !freshness.shards.is_empty()) {
            self.fresh_at = Some(Instant::now());
        }
        let heartbeats = self.heartbeats.apply(&reply);
        for validation in reply.validations {
            if let Some(watch) = self.open.get_mut(&validation.id) {
                watch.validation = validation.reply.map(Box::new);
            }
        }
        reply.events.into_iter().for_each(|event| self.deliver(event));
        for heartbeat in heartbeats {
            let step = Some(Step::Reply(heartbeat.reply.encode_to_vec().into()));
            self.deliver(pb::MultiplexEvent { id: heartbeat.id, step, token_trusted: heartbeat.is_token_trusted });
        }
    }

    fn deliver(&mut self, pb::MultiplexEvent { id, step, token_trusted }: pb::MultiplexEvent) {
        let (Some(watch), Some(step)) = (self.open.get_mut(&id), step) else { return };
        match step {
            Step::Started(next_nonce) => {
                if let Some(started) = watch.started.take() {
                    _ = started.send(Start::Accepted(next_nonce.to_vec(), watch.validation.take()));
                }
            }
            Step::Reply(reply) => {
                if !watch.buffer.push(&reply, token_trusted) {
                    self.cancel(id);
                }
            }
            Step::Ended(details) => {
                let is_complete = details.is_empty();
                let status = status::from_details(details);
                if Reason::of(&status) == Some(Reason::ShardUnavailable) {
                    self.age_max = UNAVAILABLE_AGE_MAX;
                }
                match watch.started.take() {
                    Some(started) => _ = started.send(Start::Refused(status)),
                    None if is_complete => {}
                    None => watch.buffer.fail(Interruption::Failed(status)),
                }
                self.open.remove(&id);
            }
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.stream.watches.lock().cancel(self.id);
    }
}

#[cfg(test)]
mod tests {
    use kindred_wire::status::Failure;

    use super::*;

    #[tokio::test]
    async fn old_streams_with_watches_do_not_outgrow_their_share_of_the_open_files() {
        // The test never yields, so no stream connects.
        let multiplexer = Multiplexer::new(Arc::new(kindred_wire::net::Tcp), "127.0.0.1:0".to_owned(), 2);
        let registrations = [(); 4].map(|()| {
            let watch = Watch { started: None, validation: None, buffer: Buffer::new().0 };
            let registration = multiplexer.register(Action::Account(Default::default()).into(), watch).unwrap();
            registration.stream.watches.lock().age_max = Duration::ZERO;
            registration
        });
        assert_eq!(registrations.each_ref().map(|registration| registration.id), [1, 1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_stale_streams_that_predate_the_suspicion_leave_their_node() {
        let report = |shards| pb::RelayReply {
            freshness: Some(pb::WatchFreshness { shards, ..Default::default() }),
            ..Default::default()
        };
        for (is_earlier, is_fresh, ends) in [(true, false, true), (true, true, false), (false, false, false)] {
            let (requests, _queued) = mpsc::unbounded();
            let opened = Instant::now();
            let stream = Arc::new(Stream { opened, watches: Mutex::new(Watches::new(requests)) });
            stream.watches.lock().apply(report(vec![pb::FreshShard::default()]));
            sleep(STALE_AFTER).await;
            stream.watches.lock().apply(report(Vec::from_iter(is_fresh.then(pb::FreshShard::default))));
            let multiplexer = Multiplexer::new(Arc::new(kindred_wire::net::Tcp), "127.0.0.1:0".to_owned(), 2);
            multiplexer.streams.lock().push(stream.clone());
            multiplexer.end_stale_streams(if is_earlier { Instant::now() } else { opened });
            assert_eq!(stream.takes_watches(), !ends, "earlier: {is_earlier}, fresh: {is_fresh}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_soon_takes_no_watches_once_its_node_cannot_reach_a_shard() {
        let (requests, _queued) = mpsc::unbounded();
        let watches = Mutex::new(Watches::new(requests));
        let stream = Stream { opened: Instant::now(), watches };
        sleep(UNAVAILABLE_AGE_MAX).await;
        for (reason, takes_watches) in [(Reason::AccountNotFound, true), (Reason::ShardUnavailable, false)] {
            let watch = Watch { started: None, validation: None, buffer: Buffer::new().0 };
            let id = stream.watches.lock().start(Action::Account(Default::default()).into(), watch);
            let step = Some(Step::Ended(Status::from(Failure::new(reason)).details().to_vec().into()));
            stream.watches.lock().deliver(pb::MultiplexEvent { id, step, token_trusted: false });
            assert_eq!(stream.takes_watches(), takes_watches, "{reason:?}");
        }
    }
}
