//! The revocation feed: the ended sessions of all shards on one stream, which fails over between nodes indefinitely.
//!
//! Use a [`Feed`] to act on sign-outs yourself, for example to close a device's connections. To check tokens, use
//! [`crate::Gateway`], which follows the feed for you.
//!
//! ```no_run
//! use std::collections::BTreeMap;
//!
//! use kindred_client::revocations::{Feed, FeedEvent};
//!
//! # async fn follow(client: kindred_client::Client) {
//! // Without stored positions, each shard starts with a snapshot of its recent revocations.
//! let mut feed = Feed::follow(&client, BTreeMap::new());
//! loop {
//!     match feed.next().await {
//!         FeedEvent::Ended { sessions, .. } | FeedEvent::Snapshot { sessions, .. } => {
//!             for ended in sessions {
//!                 println!("reject {} for the next {} ms", ended.session, ended.keep_ms);
//!             }
//!         }
//!         FeedEvent::Suspended { sessions, .. } => println!("add or lift these suspensions: {sessions:?}"),
//!         FeedEvent::Alive { .. } => {}
//!     }
//!     feed.applied();
//! }
//! # }
//! ```
//!
//! Call [`Feed::applied`] once you enforce an event, because [`Client::await_applied`] and `unlink --wait` wait for
//! that acknowledgement. [`Feed::next`] never fails, so detect an outage by the absence of [`FeedEvent::Alive`].
//!
//! **Invariant:** a position advances only together with the events that it covers. After a gap the feed reconnects
//! from its current position. Duplicate messages are ignored.

mod details;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, poll_fn};
use futures::{Stream, stream};
use kindred_core::id::SessionId;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::revocations_client::RevocationsClient;
use kindred_wire::pb::edge::v1::watch_reply::Event;
use kindred_wire::pb::edge::v1::watch_request::Message;
use kindred_wire::pb::session::v1::ShardPosition;
use kindred_wire::reason::Reason;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Status, Streaming};

pub(crate) use self::details::FeedDetails;
use crate::transport::stream_failures::StreamFailures;
use crate::{Client, Error};

pub use kindred_wire::pb::session::v1::{EndReason, Position};

/// A stream that is idle for this long is abandoned. Nodes send a heartbeat every second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a stream that has worked for that long, if there is another node. It has then missed two heartbeats.
const FAILOVER_IDLE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The feed fails over if a node's data is older than this, but stays on each node at least this long. The minimum stay
/// doubles after each failover that does not help: the shard itself is then at fault, and the other shards' events are
/// still needed.
const AGE_MS_MAX: u64 = 5_000;
const DOUBLINGS_MAX: u32 = 6;

/// One event of the revocation feed.
#[derive(Clone, Debug, PartialEq)]
pub enum FeedEvent {
    /// Sessions have ended.
    Ended {
        /// The shard that owns the sessions.
        shard: u32,
        /// The sessions, in log order.
        sessions: Vec<EndedSession>,
        /// The feed's position after this event.
        position: Position,
    },
    /// Part of a snapshot of the shard's retained revocations. It only adds: keep known revocations that it omits.
    Snapshot {
        /// The shard that owns the sessions.
        shard: u32,
        /// The sessions, in log order.
        sessions: Vec<EndedSession>,
        /// The feed's position after the snapshot. Set only on the last part.
        position: Option<Position>,
    },
    /// Suspensions were added or lifted. No session has ended.
    Suspended {
        /// The shard that holds the suspensions.
        shard: u32,
        /// The suspensions, in log order.
        sessions: Vec<SuspendedSession>,
    },
    /// A heartbeat, sent every second, confirming that the feed has delivered all of the shard's revocations. Without
    /// heartbeats, revocations may be missing.
    Alive {
        /// The shard that the heartbeat covers.
        shard: u32,
        /// The age of this information, in ms. More recent revocations may be missing.
        age_ms: u64,
        /// Version of the token-signing key set; 0 if the node does not know it.
        key_set_version: u64,
    },
}

/// The revocation of one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedSession {
    /// The session id.
    pub session: SessionId,
    /// The session's sequence number within its account.
    pub seq: u64,
    /// Why the session ended. `Unspecified` if this crate does not know the reason.
    pub reason: EndReason,
    /// Whether the session's lifetime has passed. `reason` is then `SelfLogout`.
    pub expired: bool,
    /// Raft log index at which the session ended.
    pub log_index: u64,
    /// How long to retain the revocation, in ms from now.
    pub keep_ms: u64,
}

impl EndedSession {
    pub(crate) fn decode(record: &pb::Revocation) -> Option<Self> {
        let session = SessionId::from_slice(&record.session)?;
        let reason = record.reason();
        let pb::Revocation { seq, expired, log_index, keep_ms, .. } = *record;
        Some(Self { session, seq, reason, expired, log_index, keep_ms })
    }
}

/// A session that was unlinked while its home region was unreachable. It is denied until the home region decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SuspendedSession {
    /// The session id.
    pub session: SessionId,
    /// How long the session has been suspended, in ms.
    pub since_ms: u64,
    /// How long the suspension lasts unless renewed, in ms from now. 0 lifts this shard's suspension; another shard may
    /// still hold one.
    pub keep_ms: u64,
}

impl SuspendedSession {
    /// Decodes a notice that was issued `passed_ms` ago.
    pub(crate) fn decode(notice: &pb::SuspensionNotice, passed_ms: u64) -> Option<Self> {
        let session = SessionId::from_slice(&notice.session)?;
        let keep_ms = notice.keep_ms.saturating_sub(passed_ms);
        Some(Self { session, since_ms: notice.since_ms.saturating_add(passed_ms), keep_ms })
    }
}

type Positions = BTreeMap<u32, Position>;

/// Follows the revocations of all shards.
pub struct Feed {
    client: Client,
    /// The positions of the events that [`Self::next`] has returned.
    positions: Positions,
    shards: BTreeSet<u32>,
    /// The positions that the gateway enforces.
    applied: watch::Sender<Positions>,
    /// This gateway's id, assigned by the first node. It keeps a node that has not noticed a dead stream from counting
    /// the gateway twice.
    gateway: Bytes,
    /// Whether `Await` must ignore this subscriber.
    pub(crate) is_uncounted: bool,
    /// Collected only if it is set.
    pub(crate) details: Option<FeedDetails>,
    stream: Option<Streaming<pb::WatchReply>>,
    /// The remainder of a message whose suspensions were already returned. The position advances with the remainder.
    remainder: Option<pb::WatchReply>,
    /// Sequence number of the last message on this stream.
    number: u64,
    /// The stream being opened. Stored here so that cancelling [`Self::next`] does not restart it.
    opening: Option<BoxFuture<'static, Result<Streaming<pb::WatchReply>, Status>>>,
    /// The node being followed, independent of the client's preferred node.
    node: usize,
    opened_at: Instant,
    received_at: Instant,
    /// When the stream was last seen empty. No message read since then can have arrived earlier.
    empty_at: Instant,
    /// The shard whose staleness caused the last failover, and the number of such failovers in a row.
    stale_shard: Option<(u32, u32)>,
    failures: StreamFailures,
    /// End of the current backoff.
    resumes_at: Instant,
    last_error: Option<Status>,
}

impl Feed {
    /// Follows all shards from the positions in `after`. A shard without a position starts with a snapshot.
    pub fn follow(client: &Client, after: BTreeMap<u32, Position>) -> Self {
        let now = Instant::now();
        Self {
            client: client.clone(),
            positions: after,
            shards: BTreeSet::new(),
            applied: watch::Sender::default(),
            gateway: Bytes::new(),
            is_uncounted: false,
            details: None,
            stream: None,
            remainder: None,
            number: 0,
            opening: None,
            node: client.channel().0,
            opened_at: now,
            received_at: now,
            empty_at: now,
            stale_shard: None,
            failures: StreamFailures::default(),
            resumes_at: now,
            last_error: None,
        }
    }

    /// Waits for the next event, reconnecting and resuming as needed. Cancel-safe.
    pub async fn next(&mut self) -> FeedEvent {
        loop {
            if let Some(event) = self.next_or_failure().await {
                return event;
            }
        }
    }

    /// Like [`Self::next`], but returns `None` after each failure.
    pub(crate) async fn next_or_failure(&mut self) -> Option<FeedEvent> {
        loop {
            sleep_until(self.resumes_at).await;
            let received = match self.remainder.take() {
                Some(remainder) => Ok(remainder),
                None => self.next_message().await,
            };
            match received.and_then(|reply| self.process(reply)) {
                Ok(None) => {}
                Ok(event) => return event,
                Err(status) => {
                    self.fail_over(status);
                    return None;
                }
            }
        }
    }

    /// Acknowledges that the gateway enforces all events returned so far.
    pub fn applied(&mut self) {
        self.applied.send_if_modified(|applied| {
            let has_changed = *applied != self.positions;
            applied.clone_from(&self.positions);
            has_changed
        });
    }

    /// The current positions. Persist them with the revocation set and pass them to [`Self::follow`] after a restart.
    pub fn positions(&self) -> &BTreeMap<u32, Position> {
        &self.positions
    }

    /// The shards that the feed covers; empty before the first event.
    pub fn shards(&self) -> &BTreeSet<u32> {
        &self.shards
    }

    /// The last connection error; `None` while the feed is connected.
    pub fn last_error(&self) -> Option<&Status> {
        self.last_error.as_ref()
    }

    /// The address of the node that gave [`Self::last_error`].
    pub(crate) fn failed_address(&self) -> String {
        self.client.nodes.get(self.node.saturating_sub(1)).address.clone()
    }

    /// Reads the next message, opening a stream first if there is none.
    async fn next_message(&mut self) -> Result<pb::WatchReply, Status> {
        let timed_out = |_| Status::deadline_exceeded("the revocation feed timed out waiting for the node");
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let opening = match &mut self.opening {
                    Some(opening) => opening,
                    None => {
                        self.opened_at = Instant::now();
                        let follow = pb::Follow {
                            shards: Vec::new(),
                            after: self.positions.iter().map(shard_position).collect(),
                            gateway: self.gateway.clone(),
                            uncounted: self.is_uncounted,
                            token_floors: self.details.is_some(),
                            nonce_secrets: self.details.is_some(),
                        };
                        let requests = requests(follow, self.applied.subscribe());
                        let mut revocations = RevocationsClient::new(self.client.nth(self.node));
                        let watch = async move { Ok(revocations.watch(requests).await?.into_inner()) };
                        self.opening.insert(Box::pin(watch))
                    }
                };
                let opened = timeout_at(self.opened_at + IDLE_TIMEOUT, opening).await.map_err(timed_out)??;
                (self.received_at, self.empty_at, self.number) = (Instant::now(), Instant::now(), 0);
                self.stream.insert(opened)
            }
        };
        let mut message = pin!(stream.message());
        let empty_at = &mut self.empty_at;
        let next = poll_fn(|context| {
            let polled = message.as_mut().poll(context);
            if polled.is_pending() {
                *empty_at = Instant::now();
            }
            polled
        });
        let may_leave_early = self.client.nodes.count() > 1 && self.received_at >= self.opened_at + IDLE_TIMEOUT;
        let idle_timeout = if may_leave_early { FAILOVER_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
        let message = timeout_at(self.received_at + idle_timeout, next).await.map_err(timed_out)??;
        self.received_at = Instant::now();
        message.ok_or_else(|| Status::unavailable("the node closed the revocation feed"))
    }

    /// Converts a message to an event; `None` for a duplicate.
    fn process(&mut self, mut reply: pb::WatchReply) -> Result<Option<FeedEvent>, Status> {
        if reply.number > 0 {
            if reply.number <= self.number {
                return Ok(None);
            }
            self.number += 1;
            if reply.number != self.number {
                return Err(invalid_message("number"));
            }
        }
        if let Some(details) = &mut self.details {
            details.take_from(&mut reply);
        }
        let shard = reply.shard;
        let at = self.positions.get(&reply.shard).copied();
        if !reply.gateway.is_empty() {
            (self.gateway, self.shards) = (reply.gateway, reply.shards.into_iter().collect());
        }
        let feed_event = match reply.event.ok_or_else(|| invalid_message("event"))? {
            Event::Ended(mut ended) => {
                let follows = |at: &Position| order(&ended.previous.unwrap_or_default()) <= order(at);
                let at = at.filter(follows).ok_or_else(|| invalid_message("previous"))?;
                let position = reply.position.ok_or_else(|| invalid_message("position"))?;
                if order(&position) <= order(&at) {
                    return Ok(None);
                }
                let reported = std::mem::take(&mut ended.suspensions);
                if !reported.is_empty() {
                    return self.split_suspensions(reported, shard, reply.position, Event::Ended(ended)).map(Some);
                }
                let sessions = sessions(&ended.revocations)?;
                self.positions.insert(shard, position);
                FeedEvent::Ended { shard, sessions, position }
            }
            Event::Snapshot(mut part) => {
                let reported = std::mem::take(&mut part.suspensions);
                if !reported.is_empty() {
                    return self.split_suspensions(reported, shard, reply.position, Event::Snapshot(part)).map(Some);
                }
                let sessions = sessions(&part.revocations)?;
                let position = reply.position.filter(|_| part.last);
                if let Some(position) = position {
                    self.positions.insert(shard, position);
                }
                FeedEvent::Snapshot { shard, sessions, position }
            }
            Event::Alive(alive) => {
                self.advance(shard, at.ok_or_else(|| invalid_message("alive"))?, reply.position);
                // The heartbeat may have waited in the buffer while the gateway was slow or paused.
                let buffered_ms = u64::try_from(self.empty_at.elapsed().as_millis()).unwrap_or(u64::MAX);
                let age_ms = alive.age_ms.saturating_add(buffered_ms);
                self.check_staleness(shard, age_ms);
                FeedEvent::Alive { shard, age_ms, key_set_version: alive.key_set_version }
            }
        };
        if self.stream.is_some() {
            self.failures.record_message();
            self.last_error = None;
        }
        Ok(Some(feed_event))
    }

    /// Returns a message's suspensions as an event, and queues its remainder.
    fn split_suspensions(
        &mut self,
        reported: Vec<pb::SuspensionNotice>,
        shard: u32,
        position: Option<Position>,
        event: Event,
    ) -> Result<FeedEvent, Status> {
        let sessions: Option<_> = reported.iter().map(|notice| SuspendedSession::decode(notice, 0)).collect();
        let sessions = sessions.ok_or_else(|| invalid_message("session"))?;
        self.remainder = Some(pb::WatchReply { shard, position, event: Some(event), ..pb::WatchReply::default() });
        Ok(FeedEvent::Suspended { shard, sessions })
    }

    /// Fails over if the node's data for the shard is stale.
    fn check_staleness(&mut self, shard: u32, age_ms: u64) {
        let (worst, times) = self.stale_shard.unwrap_or((shard, 0));
        if age_ms <= AGE_MS_MAX {
            self.stale_shard = self.stale_shard.filter(|_| worst != shard);
        } else if self.opened_at.elapsed() > Duration::from_millis(AGE_MS_MAX << times.min(DOUBLINGS_MAX)) {
            self.stale_shard = Some((shard, times + 1));
            self.fail_over(Status::unavailable("the node's revocations are stale; it may be partitioned"));
        }
    }

    /// Moves the shard's position from `at` to `position`, over a log range without revocations. If the gateway had
    /// applied everything up to `at`, the range counts as applied too.
    fn advance(&mut self, shard: u32, at: Position, position: Option<Position>) {
        let Some(position) = position.filter(|position| order(position) > order(&at)) else { return };
        self.positions.insert(shard, position);
        self.applied.send_if_modified(|applied| match applied.get_mut(&shard) {
            Some(applied) if *applied == at => {
                *applied = position;
                true
            }
            _ => false,
        });
    }

    /// Takes back the events so far, and follows the same node from the positions in `after`.
    pub(crate) fn restart(&mut self, after: Positions) {
        (self.stream, self.opening, self.remainder) = (None, None, None);
        self.positions = after;
        self.details = self.details.take().map(|_| FeedDetails::default());
    }

    /// Closes the stream and schedules a connection to the next node.
    pub(crate) fn fail_over(&mut self, status: Status) {
        self.failures.record_failure();
        let failures = self.failures.since_stable;
        (self.stream, self.opening, self.remainder) = (None, None, None);
        if Reason::of(&status) == Some(Reason::InvalidRequest) {
            // The positions may be from another cluster. Without them the node sends snapshots, which only add.
            self.positions.clear();
        }
        self.node += 1;
        // Back off fully only once per pass over the nodes, so that the first node to recover is found within one
        // backoff.
        let is_round_over = (failures as usize).is_multiple_of(self.client.nodes.count());
        self.resumes_at = Instant::now() + self.client.backoff(&status, if is_round_over { failures } else { 1 });
        self.last_error = Some(status);
    }
}

impl Client {
    /// Waits until `gateways` gateways (0 for all), on any node, have applied `position`, which `Unlink` and similar
    /// calls return. Returns after `wait_ms` in any case, and after 10 s at most.
    pub async fn await_applied(
        &self,
        position: ShardPosition,
        gateways: u32,
        wait_ms: u64,
    ) -> Result<pb::AwaitReply, Error> {
        let message = pb::AwaitRequest { position: Some(position), gateways, wait_ms };
        self.call(message, async |c, r| RevocationsClient::new(c).r#await(r).await).await
    }
}

/// The request stream: `Follow`, then the applied positions whenever they change. Changes made while a message is in
/// flight are coalesced.
fn requests(follow: pb::Follow, applied: watch::Receiver<Positions>) -> impl Stream<Item = pb::WatchRequest> {
    let message = |message| pb::WatchRequest { message: Some(message) };
    stream::unfold((Some(follow), applied, Positions::new()), move |(follow, mut applied, mut reported)| async move {
        if let Some(follow) = follow {
            return Some((message(Message::Follow(follow)), (None, applied, reported)));
        }
        loop {
            let now = applied.borrow_and_update().clone();
            let positions: Vec<_> =
                now.iter().filter(|(shard, at)| reported.get(shard) != Some(at)).map(shard_position).collect();
            if !positions.is_empty() {
                reported = now;
                return Some((message(Message::Applied(pb::Applied { positions })), (None, applied, reported)));
            }
            applied.changed().await.ok()?;
        }
    })
}

fn shard_position((shard, position): (&u32, &Position)) -> ShardPosition {
    ShardPosition { shard: *shard, position: Some(*position) }
}

fn order(position: &Position) -> (u64, u64, u32) {
    (position.incarnation, position.log_index, position.offset)
}

fn sessions(revocations: &[pb::Revocation]) -> Result<Vec<EndedSession>, Status> {
    revocations.iter().map(EndedSession::decode).collect::<Option<_>>().ok_or_else(|| invalid_message("session"))
}

fn invalid_message(what: &str) -> Status {
    Status::data_loss(format!("revocation feed message has an invalid or out-of-sequence `{what}`"))
}

#[cfg(test)]
mod tests;
