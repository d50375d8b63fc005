//! Carries the watches at one node on a few `Watches/Relay` streams, and writes their heartbeats. A node of release
//! 0.3.0 gets `Watches/Multiplex` streams, and writes the heartbeats itself.
//!
//! **Invariant:** reading a stream never waits for a client, and every watch learns when its stream ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::{StreamExt as _, TryStreamExt as _};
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
use tonic::{Code, Response, Status};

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
/// How long a node that lacks a method is not asked again. Only its first refusal is logged.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(60);
/// A stream is stale if its node has reported no fresh shard on it for this long.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// The request for a watch on a shared stream.
#[derive(Clone)]
pub(crate) struct WatchStart {
    pub(crate) action: Action,
    /// If not empty, the node validates it first, and the response has the [`ValidateReply`] as an extension. A
    /// response without one means that the node cannot do that, and has started no watch.
    pub(crate) token: String,
    pub(crate) holder: Bytes,
}

impl From<Action> for WatchStart {
    fn from(action: Action) -> Self {
        Self { action, token: String::new(), holder: Bytes::new() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Protocol {
    Relay,
    Multiplex,
}

pub(super) struct Multiplexer {
    net: Arc<dyn Net>,
    address: String,
    /// With this many streams, one that is too old takes new watches after all, so that open files do not run out.
    streams_max: usize,
    /// Oldest first.
    streams: Mutex<Vec<Arc<Stream>>>,
    unsupported_until: Mutex<BTreeMap<Protocol, Instant>>,
}

/// One call, on a connection of its own.
struct Stream {
    protocol: Protocol,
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
        Self { net, address, streams_max, streams: Mutex::default(), unsupported_until: Mutex::default() }
    }

    /// Starts a watch. Returns `None` if the node is of a release without multiplexing.
    pub(super) async fn watch(&self, request: &WatchStart) -> Option<Result<Response<Events>, Status>> {
        let mut may_retry = true;
        loop {
            let protocol = self.best_protocol();
            if protocol != Some(Protocol::Relay) && !request.token.is_empty() {
                return Some(Ok(Response::new(futures::stream::empty().boxed())));
            }
            let protocol = protocol?;
            let (started, start) = oneshot::channel();
            let (buffer, events) = Buffer::new();
            let watch = Watch { started: Some(started), validation: None, buffer };
            let registration = self.register(protocol, request.clone(), watch)?;
            match start.await.ok()? {
                Start::Accepted(next_nonce, validation) => {
                    let events = events.inspect(move |_| {
                        let _kept = &registration;
                    });
                    let mut response = nonce::reply(events.boxed(), &next_nonce);
                    if let Some(validation) = validation {
                        response.extensions_mut().insert(*validation);
                    }
                    return Some(Ok(response));
                }
                Start::Refused(status) => return Some(Err(status)),
                Start::StreamFailed(status)
                    if status.code() == Code::Unimplemented || Reason::of(&status).is_some() =>
                {
                    self.record_unsupported(protocol, &status);
                }
                // The node may only have closed an old connection.
                Start::StreamFailed(_) if registration.id > 1 && std::mem::take(&mut may_retry) => {}
                Start::StreamFailed(status) => return Some(Err(status)),
            }
        }
    }

    /// Makes the watches leave a node that is cut off from its peers, as if their connections were lost.
    ///
    /// Behind a load balancer, a stream may lead to another node than the health check, so only stale ones end. Those
    /// of release 0.3.0 report no freshness, and stay. So do later streams, whose watches no other node has accepted.
    pub(super) fn end_stale_streams(&self, opened_before: Instant) {
        let streams = self.streams.lock();
        for stream in streams.iter().filter(|it| it.protocol == Protocol::Relay && it.opened < opened_before) {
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

    fn best_protocol(&self) -> Option<Protocol> {
        let unsupported_until = self.unsupported_until.lock();
        let may_work = |protocol: &Protocol| unsupported_until.get(protocol).is_none_or(|at| Instant::now() >= *at);
        [Protocol::Relay, Protocol::Multiplex].into_iter().find(may_work)
    }

    fn record_unsupported(&self, protocol: Protocol, refusal: &Status) {
        if self.unsupported_until.lock().insert(protocol, Instant::now() + UNSUPPORTED_FOR).is_some() {
            return;
        }
        match protocol {
            Protocol::Relay => tracing::info!(
                node = %self.address,
                error = refusal.message(),
                "node cannot leave heartbeats to the gateway, so its watches cost more; upgrade the node"
            ),
            Protocol::Multiplex => tracing::warn!(
                node = %self.address,
                error = refusal.message(),
                "node cannot multiplex watches, so each costs a stream and a validation at every heartbeat; upgrade \
                 the node"
            ),
        }
    }

    fn register(&self, protocol: Protocol, start: WatchStart, watch: Watch) -> Option<Registration> {
        let mut streams = self.streams.lock();
        streams.retain(|stream| !stream.watches.lock().requests.is_closed());
        let too_old = streams.iter().rev().filter(|_| streams.len() >= self.streams_max);
        let candidates = streams.iter().filter(|stream| stream.takes_watches()).chain(too_old);
        for stream in candidates.filter(|stream| stream.protocol == protocol) {
            let mut watches = stream.watches.lock();
            if !watches.requests.is_closed() && watches.open.len() < MULTIPLEXED_WATCHES_MAX {
                return Some(Registration { stream: stream.clone(), id: watches.start(start, watch) });
            }
        }
        let connection = channel(self.net.clone(), &self.address).ok()?;
        let (requests, queued) = mpsc::unbounded();
        let mut watches = Watches::new(requests);
        let id = watches.start(start, watch);
        let stream = Arc::new(Stream { protocol, opened: Instant::now(), watches: Mutex::new(watches) });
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
        let mut client = WatchesClient::new(connection);
        let mut replies = match self.protocol {
            Protocol::Relay => client.relay(requests).await?.into_inner().boxed(),
            Protocol::Multiplex => {
                let replies = client.multiplex(requests.map(without_token)).await?.into_inner();
                replies.map_ok(|reply| pb::RelayReply { events: reply.events, ..Default::default() }).boxed()
            }
        };
        while let Some(reply) = replies.try_next().await? {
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

fn without_token(request: pb::RelayRequest) -> pb::MultiplexRequest {
    request.watch.unwrap_or_default()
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
            let registration =
                multiplexer.register(Protocol::Relay, Action::Account(Default::default()).into(), watch).unwrap();
            registration.stream.watches.lock().age_max = Duration::ZERO;
            registration
        });
        assert_eq!(registrations.each_ref().map(|registration| registration.id), [1, 1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_stale_relay_streams_that_predate_the_suspicion_leave_their_node() {
        let report = |shards| pb::RelayReply {
            freshness: Some(pb::WatchFreshness { shards, ..Default::default() }),
            ..Default::default()
        };
        for (protocol, is_earlier, is_fresh, ends) in [
            (Protocol::Relay, true, false, true),
            (Protocol::Relay, true, true, false),
            (Protocol::Relay, false, false, false),
            (Protocol::Multiplex, true, false, false),
        ] {
            let (requests, _queued) = mpsc::unbounded();
            let opened = Instant::now();
            let stream = Arc::new(Stream { protocol, opened, watches: Mutex::new(Watches::new(requests)) });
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
        let stream = Stream { protocol: Protocol::Relay, opened: Instant::now(), watches };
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
