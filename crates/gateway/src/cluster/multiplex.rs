//! Carries the watches at one node on a few `Watches/Multiplex` streams.
//!
//! **Invariant:** reading a stream never waits for a client, and every watch learns when its stream ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::{mpsc, oneshot};
use http::HeaderMap;
use kindred_wire::calls::MULTIPLEXED_WATCHES_MAX;
use kindred_wire::net::{Net, channel};
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::multiplex_event::Step;
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::pb::edge::v1::watches_client::WatchesClient;
use kindred_wire::reason::Reason;
use kindred_wire::trace::{self, Carrier};
use kindred_wire::{nonce, status};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::buffer::{Buffer, Events, Interruption};

/// A stream takes no new watch after this long. A node closes a connection after half an hour, so no watch starts just
/// before that.
const AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// The same once its node has found a shard unavailable. An open stream does not notice the GOAWAY with which such a
/// node sends its clients to another one behind their load balancer.
const UNAVAILABLE_AGE_MAX: Duration = Duration::from_secs(5);
/// An open stream would delay its node's shutdown, so it is closed after this long without a watch.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node that lacks the method is not asked again. Only its first refusal is logged.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(60);

pub(super) struct Multiplexer {
    net: Arc<dyn Net>,
    address: String,
    /// With this many streams, one that is too old takes new watches after all, so that open files do not run out.
    streams_max: usize,
    /// Oldest first.
    streams: Mutex<Vec<Arc<Stream>>>,
    unsupported_until: Mutex<Option<Instant>>,
}

/// One call, on a connection of its own.
struct Stream {
    opened: Instant,
    watches: Mutex<Watches>,
}

struct Watches {
    /// Closed once the stream has ended. The gateway's limit on streams bounds it while the node reads.
    requests: mpsc::UnboundedSender<pb::MultiplexRequest>,
    age_max: Duration,
    last_id: u64,
    open: BTreeMap<u64, Watch>,
}

struct Watch {
    /// `None` once the watch has started.
    started: Option<oneshot::Sender<Start>>,
    buffer: Buffer,
}

enum Start {
    /// With the nonce for the device's next proof.
    Accepted(Vec<u8>),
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
    pub(super) async fn watch(&self, action: &Action) -> Option<Result<Response<Events>, Status>> {
        let mut may_retry = true;
        while self.unsupported_until.lock().is_none_or(|until| Instant::now() >= until) {
            let (started, start) = oneshot::channel();
            let (buffer, events) = Buffer::new();
            let registration = self.register(action.clone(), Watch { started: Some(started), buffer })?;
            match start.await.ok()? {
                Start::Accepted(next_nonce) => {
                    let events = events.inspect(move |_| {
                        let _kept = &registration;
                    });
                    return Some(Ok(nonce::reply(events.boxed(), &next_nonce)));
                }
                Start::Refused(status) => return Some(Err(status)),
                Start::StreamFailed(status)
                    if status.code() == Code::Unimplemented || Reason::of(&status).is_some() =>
                {
                    if self.unsupported_until.lock().replace(Instant::now() + UNSUPPORTED_FOR).is_none() {
                        tracing::warn!(
                            node = %self.address,
                            error = status.message(),
                            "node cannot multiplex watches, so each costs a stream and a validation at every \
                             heartbeat; upgrade the node"
                        );
                    }
                }
                // The node may only have closed an old connection.
                Start::StreamFailed(_) if registration.id > 1 && std::mem::take(&mut may_retry) => {}
                Start::StreamFailed(status) => return Some(Err(status)),
            }
        }
        None
    }

    fn register(&self, action: Action, watch: Watch) -> Option<Registration> {
        let mut streams = self.streams.lock();
        streams.retain(|stream| !stream.watches.lock().requests.is_closed());
        let too_old = streams.iter().rev().filter(|_| streams.len() >= self.streams_max);
        for stream in streams.iter().filter(|stream| stream.takes_watches()).chain(too_old) {
            let mut watches = stream.watches.lock();
            if !watches.requests.is_closed() && watches.open.len() < MULTIPLEXED_WATCHES_MAX {
                return Some(Registration { stream: stream.clone(), id: watches.start(action, watch) });
            }
        }
        let connection = channel(self.net.clone(), &self.address).ok()?;
        let (requests, queued) = mpsc::unbounded();
        let mut watches = Watches { requests, age_max: AGE_MAX, last_id: 0, open: BTreeMap::new() };
        let id = watches.start(action, watch);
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

    async fn run(self: Arc<Self>, connection: Channel, requests: mpsc::UnboundedReceiver<pb::MultiplexRequest>) {
        let ended = tokio::select! {
            ended = self.receive(connection, requests) => ended,
            () = self.close_when_idle() => return,
        };
        let status = ended.err().unwrap_or_else(|| Status::unavailable("the node ended the stream"));
        let mut watches = self.watches.lock();
        watches.requests.close_channel();
        for watch in std::mem::take(&mut watches.open).into_values() {
            match watch.started {
                Some(started) => _ = started.send(Start::StreamFailed(status.clone())),
                None => watch.buffer.fail(Interruption::ConnectionLost),
            }
        }
    }

    async fn receive(
        &self,
        connection: Channel,
        requests: mpsc::UnboundedReceiver<pb::MultiplexRequest>,
    ) -> Result<(), Status> {
        let mut client = WatchesClient::new(connection);
        let mut replies = client.multiplex(requests).await?.into_inner();
        while let Some(reply) = replies.message().await? {
            let mut watches = self.watches.lock();
            reply.events.into_iter().for_each(|event| watches.deliver(event));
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

impl Watches {
    fn start(&mut self, action: Action, watch: Watch) -> u64 {
        let mut headers = HeaderMap::new();
        trace::inject(&mut headers);
        let Carrier { traceparent, tracestate } = Carrier::from_headers(&headers);
        self.last_id += 1;
        let id = self.last_id;
        self.open.insert(id, watch);
        // If this fails, the stream has ended and is about to tell all its watches.
        _ = self.requests.unbounded_send(pb::MultiplexRequest { id, action: Some(action), traceparent, tracestate });
        id
    }

    fn cancel(&mut self, id: u64) {
        if self.open.remove(&id).is_some() {
            let action = Some(Action::Cancel(pb::CancelWatch {}));
            _ = self.requests.unbounded_send(pb::MultiplexRequest { id, action, ..Default::default() });
        }
    }

    fn deliver(&mut self, pb::MultiplexEvent { id, step, token_trusted }: pb::MultiplexEvent) {
        let (Some(watch), Some(step)) = (self.open.get_mut(&id), step) else { return };
        match step {
            Step::Started(next_nonce) => {
                if let Some(started) = watch.started.take() {
                    _ = started.send(Start::Accepted(next_nonce.to_vec()));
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
            let watch = Watch { started: None, buffer: Buffer::new().0 };
            let registration = multiplexer.register(Action::Account(Default::default()), watch).unwrap();
            registration.stream.watches.lock().age_max = Duration::ZERO;
            registration
        });
        assert_eq!(registrations.each_ref().map(|registration| registration.id), [1, 1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_soon_takes_no_watches_once_its_node_cannot_reach_a_shard() {
        let (requests, _queued) = mpsc::unbounded();
        let watches = Mutex::new(Watches { requests, age_max: AGE_MAX, last_id: 0, open: BTreeMap::new() });
        let stream = Stream { opened: Instant::now(), watches };
        sleep(UNAVAILABLE_AGE_MAX).await;
        for (reason, takes_watches) in [(Reason::AccountNotFound, true), (Reason::ShardUnavailable, false)] {
            let watch = Watch { started: None, buffer: Buffer::new().0 };
            let id = stream.watches.lock().start(Action::Account(pb::StartAccountWatch::default()), watch);
            let step = Some(Step::Ended(Status::from(Failure::new(reason)).details().to_vec().into()));
            stream.watches.lock().deliver(pb::MultiplexEvent { id, step, token_trusted: false });
            assert_eq!(stream.takes_watches(), takes_watches, "{reason:?}");
        }
    }
}
