//! `Revocations/Watch`: the feed of ended sessions, for gateways that verify tokens themselves.
//!
//! A stream polls each shard for entries after its cursor whenever a session ends, and at least once a second.
//!
//! The stream buffers the result of only one poll and reads no further until the client has taken it. A slow client
//! gets larger batches and costs no extra memory.
//!
//! **Invariant:** a cursor advances only together with the revocations up to it. A gap in the shard's chain of
//! revocations starts a snapshot.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Fuse, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use kindred_core::command::{Aggregate, Answer, Query};
use kindred_core::id::ShardId;
use kindred_core::incarnation::of;
use kindred_core::limits::{
    COMPANION_LIMIT_MAX, ENTRY_COMMANDS_MAX, REVOCATION_TTL_MS, REVOCATIONS_SEEN_MAX, SHARD_TIME_STEP_MS_MAX,
};
use kindred_core::model::Revoked;
use kindred_wire::caller::Caller;
use kindred_wire::convert;
use kindred_wire::gateways::{GatewayId, Place, Seat};
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::watch_reply::Event;
use kindred_wire::pb::edge::v1::watch_request::Message;
use kindred_wire::pb::session::v1::{Position, ShardPosition};
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, Observed, ShardError};
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status, Streaming};

use crate::front::{Front, invalid};

/// Heartbeat interval per shard.
const ALIVE_EVERY_MS: u64 = 1_000;
/// Retry delay suggested when the node is at its subscriber limit.
const FULL_RETRY_MS: u64 = 1_000;
/// Maximum transit time of a Raft append, which a replica's age does not include.
const APPEND_WAY_MS: u64 = 2_000;
/// How long a refresh of the token keys may delay a poll that found no revocations.
const KEYS_WITHIN: Duration = Duration::from_millis(200);
/// Maximum encoded size of one revocation.
const REVOCATION_BYTES: usize = 56;
/// The default receive limit of gRPC clients.
const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

// A message holds whole log entries: at most one poll's limit plus the largest entry.
const _: () = assert!(
    (REVOCATIONS_SEEN_MAX + ENTRY_COMMANDS_MAX * (COMPANION_LIMIT_MAX as usize + 1)) * REVOCATION_BYTES
        < MESSAGE_BYTES_MAX
);
// A replica without a leader estimates shard time up to one step ahead, so revocations are kept that much longer.
const _: () = assert!(SHARD_TIME_STEP_MS_MAX < REVOCATION_TTL_MS);

type News = BoxStream<'static, Result<pb::WatchReply, Status>>;

#[tonic::async_trait]
impl pb::revocations_server::Revocations for Front {
    type WatchStream = News;

    async fn watch(&self, request: Request<Streaming<pb::WatchRequest>>) -> Result<Response<News>, Status> {
        let mut messages = request.into_inner();
        let Some(pb::WatchRequest { message: Some(Message::Follow(follow)) }) = messages.message().await? else {
            return Err(invalid("follow").into());
        };
        Ok(Response::new(Watch::new(self.clone(), &follow, messages)?.news()))
    }

    async fn r#await(&self, request: Request<pb::AwaitRequest>) -> Result<Response<pb::AwaitReply>, Status> {
        Ok(Response::new(self.who_has_applied(request.into_inner()).await?))
    }

    async fn remind(&self, request: Request<pb::RemindRequest>) -> Result<Response<pb::RemindReply>, Status> {
        let gateway = request.extensions().get::<Caller>().map(|caller| caller.name.clone()).unwrap_or_default();
        Ok(Response::new(self.keep_ended(&gateway, request.into_inner()).await?))
    }
}

/// The state of one feed stream.
struct Watch {
    front: Front,
    messages: Fuse<Streaming<pb::WatchRequest>>,
    seat: Seat,
    /// For a subscription to all shards: the shard map epoch and the shards at that epoch.
    all: Option<(u64, BTreeSet<ShardId>)>,
    /// The gateway id and shard list, sent with the first message.
    first: Option<(Bytes, Vec<u32>)>,
    looks: FuturesUnordered<BoxFuture<'static, Look>>,
    /// Unsent messages from the last poll; at most two.
    told: VecDeque<pb::WatchReply>,
    /// Messages sent so far.
    number: u64,
    /// Monotonic time at the start of the last poll.
    looked_ms: u64,
}

/// The stream's progress in one shard.
struct Course {
    shard: ShardId,
    /// Everything up to this log index has been sent.
    at: u64,
    /// Monotonic time when the cursor last advanced.
    since_ms: u64,
    /// Monotonic time when the stream was last known to be up to date. `None` before the first successful poll.
    fresh_ms: Option<u64>,
    /// Earlier entries are missing, so a snapshot is being sent.
    is_snapshot: bool,
    /// The cursor seems to be past the end of this log, so the next poll is linearizable.
    is_doubted: bool,
    alive_due_ms: u64,
}

/// The result of polling one shard.
struct Look {
    course: Course,
    /// Completes when the shard should be polled again.
    news: BoxFuture<'static, ()>,
    seen: Result<Observed, ShardError>,
    /// Monotonic time at the start of the poll.
    looked_ms: u64,
}

/// The revocations from one read.
struct Seen {
    last: u64,
    entries: Vec<(u64, Revoked)>,
    age_ms: u64,
    shard_time_ms: u64,
    applied_index: u64,
}

impl Watch {
    fn new(front: Front, follow: &pb::Follow, messages: Streaming<pb::WatchRequest>) -> Result<Self, Failure> {
        let epoch = front.shards().map().epoch;
        let shards = followed(&front, &follow.shards)?;
        // A subscriber to all shards may name a shard that no longer exists or that this node does not know yet.
        let is_of_all = follow.shards.is_empty();
        let places = || follow.after.iter().filter(|named| !is_of_all || shards.contains(&ShardId(named.shard)));
        if places().count() > shards.len() {
            return Err(invalid("after"));
        }
        let mut after = BTreeMap::new();
        for named in places() {
            let (shard, place) =
                place_in(named).filter(|(shard, _)| shards.contains(shard)).ok_or_else(|| invalid("after"))?;
            after.insert(shard, place);
        }
        let gateway: GatewayId = match follow.gateway.is_empty() {
            true => front.env().random(),
            false => follow.gateway[..].try_into().map_err(|_| invalid("gateway"))?,
        };
        let all: Vec<_> = shards.iter().copied().collect();
        let full = || Failure::new(Reason::Overloaded).after(FULL_RETRY_MS);
        let seat = front.shards().gateways().enter(gateway, &all, is_of_all).ok_or_else(full)?;
        let began_ms = front.env().clock.monotonic_ms();
        let begun = |shard: ShardId| {
            let at =
                after.get(&shard).filter(|place| place.incarnation == of(place.log_index)).map(|place| place.log_index);
            let (at, is_snapshot) = (at.unwrap_or_default(), at.is_none());
            let (since_ms, alive_due_ms) = (began_ms, began_ms);
            let course = Course { shard, at, since_ms, fresh_ms: None, is_snapshot, is_doubted: false, alive_due_ms };
            look(front.clone(), course, None).boxed()
        };
        let first = Some((convert::raw(&gateway), all.iter().map(|shard| shard.0).collect()));
        let (looks, messages) = (all.into_iter().map(begun).collect(), messages.fuse());
        let (told, number, looked_ms) = (VecDeque::new(), 0, began_ms);
        let all = is_of_all.then_some((epoch, shards));
        Ok(Self { front, messages, seat, all, first, looks, told, number, looked_ms })
    }

    fn news(self) -> News {
        let replies = stream::unfold(Some(self), |watch| async {
            let mut watch = watch?;
            match watch.next().await {
                Ok(reply) => Some((Ok(reply), Some(watch))),
                Err(status) => Some((Err(status), None)),
            }
        });
        replies.boxed()
    }

    async fn next(&mut self) -> Result<pb::WatchReply, Status> {
        loop {
            if let Some(mut reply) = self.told.pop_front() {
                (reply.gateway, reply.shards) = self.first.take().unwrap_or_default();
                self.number += 1;
                reply.number = self.number;
                if let Some(Event::Alive(alive)) = &mut reply.event {
                    // Add the time that the message waited for the client.
                    alive.age_ms += self.front.env().clock.monotonic_ms().saturating_sub(self.looked_ms);
                }
                return Ok(reply);
            }
            tokio::select! {
                biased;
                Some(message) = self.messages.next() => self.hear(&message?)?,
                Some(look) = self.looks.next() => {
                    self.follows_all()?;
                    self.tell(look);
                }
                else => return Err(Failure::new(Reason::ShardUnavailable).into()),
            }
        }
    }

    /// Ends the stream when a shard is added or removed, so that the client resubscribes. Checked after each poll: a
    /// source shard learns of a new shard before any session can end there, so no heartbeat hides a missing revocation.
    fn follows_all(&mut self) -> Result<(), Failure> {
        let latest = self.front.shards().map().epoch;
        let Some((epoch, shards)) = self.all.as_mut().filter(|(epoch, _)| *epoch != latest) else { return Ok(()) };
        *epoch = latest;
        if *shards == followed(&self.front, &[])? { Ok(()) } else { Err(Failure::new(Reason::ShardUnavailable)) }
    }

    fn hear(&self, message: &pb::WatchRequest) -> Result<(), Failure> {
        let Some(Message::Applied(applied)) = &message.message else { return Err(invalid("applied")) };
        let took = |named: &ShardPosition| {
            place_in(named).is_some_and(|(shard, place)| self.seat.applied(shard, place) || self.all.is_some())
        };
        if applied.positions.iter().all(took) { Ok(()) } else { Err(invalid("positions")) }
    }

    /// Queues the messages for a poll result and schedules the next poll.
    fn tell(&mut self, Look { mut course, news, seen, looked_ms }: Look) {
        let (mut news, now_ms) = (Some(news), self.front.env().clock.monotonic_ms());
        self.looked_ms = looked_ms;
        let is_sure = std::mem::take(&mut course.is_doubted);
        let seen = seen.ok().and_then(Seen::of);
        #[cfg(kindred_mutants)]
        let seen = seen.map(|seen| seen.by_mistake(&course));
        if let Some(seen) = seen {
            let is_later = seen.age_ms + APPEND_WAY_MS < looked_ms.saturating_sub(course.since_ms);
            #[cfg(kindred_mutants)]
            let is_sure = is_sure || (is_later && kindred_core::mutants::is("feed-set-back-by-clock"));
            // A recovery has truncated the log at an unknown point since the cursor's incarnation.
            let is_cut = !course.is_snapshot && of(course.at) < of(seen.applied_index);
            if is_cut || (course.at > seen.applied_index && is_sure) {
                // Or a linearizable read ended before the cursor, so this log never contained it. Start over with a
                // snapshot.
                (course.at, course.is_snapshot, news) = (0, true, None);
            } else if course.at > seen.applied_index && is_later {
                // Ages depend on clocks and transit times, so confirm with a quorum before resetting the cursor.
                (course.is_doubted, news) = (true, None);
            } else if !course.take(&seen, now_ms, &mut self.told) {
                news = None;
                if self.told.is_empty() {
                    // These entries held only sessions that another shard publishes. Send a heartbeat so that the
                    // client's position still advances.
                    let fresh_ms = course.fresh_ms.unwrap_or_default();
                    self.told.push_back(course.alive(looked_ms.saturating_sub(fresh_ms), &self.front));
                }
            } else if self.told.is_empty() || now_ms >= course.alive_due_ms {
                course.alive_due_ms = now_ms + ALIVE_EVERY_MS;
                self.told.push_back(course.alive(seen.age_ms, &self.front));
            }
            course.fresh_ms = course.fresh_ms.max(Some(looked_ms.saturating_sub(seen.age_ms)));
        } else if let Some(fresh_ms) = course.fresh_ms.filter(|_| !course.is_snapshot) {
            // The shard did not answer. Send a heartbeat with the growing age.
            self.told.push_back(course.alive(looked_ms.saturating_sub(fresh_ms), &self.front));
        }
        self.looks.push(look(self.front.clone(), course, news).boxed());
    }
}

impl Course {
    /// Queues the revocations in `page` and advances the cursor. Returns false if there is more to read.
    fn take(&mut self, seen: &Seen, now_ms: u64, told: &mut VecDeque<pb::WatchReply>) -> bool {
        let previous = seen.entries.first().map_or(seen.last, |(_, first)| first.previous);
        self.is_snapshot |= previous > self.at;
        let end = seen.entries.last().map(|(log_index, _)| *log_index);
        let is_all = end.is_none_or(|end| end >= seen.last);
        let at = if is_all { seen.applied_index } else { end.unwrap_or_default() };
        if at > self.at {
            (self.at, self.since_ms) = (at, now_ms);
        }
        let (revocations, suspensions) = (seen.revocations(), seen.suspensions());
        if self.is_snapshot {
            self.is_snapshot = !is_all;
            let part = pb::SnapshotPart { revocations, last: is_all, suspensions };
            let mut reply = self.reply(Event::Snapshot(part));
            reply.position = reply.position.filter(|_| is_all);
            told.push_back(reply);
        } else if !(revocations.is_empty() && suspensions.is_empty()) {
            let previous = Some(position(previous));
            told.push_back(self.reply(Event::Ended(pb::Ended { previous, revocations, suspensions })));
        }
        is_all
    }

    fn alive(&self, age_ms: u64, front: &Front) -> pb::WatchReply {
        let key_set_version = front.signing().known_version();
        self.reply(Event::Alive(pb::Alive { age_ms, key_set_version }))
    }

    fn reply(&self, event: Event) -> pb::WatchReply {
        let position = Some(position(self.at));
        pb::WatchReply { shard: self.shard.0, position, event: Some(event), ..pb::WatchReply::default() }
    }
}

impl Seen {
    fn of(observed: Observed) -> Option<Self> {
        let Observed { answer: Answer::Revoked { last, entries, .. }, age_ms, shard_time_ms, applied_index, .. } =
            observed
        else {
            return None;
        };
        Some(Self { last, entries, age_ms, shard_time_ms, applied_index })
    }

    fn revocations(&self) -> Vec<pb::Revocation> {
        let of_entry = |(log_index, revoked): &(u64, Revoked)| {
            let (log_index, until_ms) = (*log_index, revoked.at_ms.saturating_add(REVOCATION_TTL_MS));
            let keep_ms = until_ms.saturating_sub(self.shard_time_ms);
            let of_session = move |stub: &kindred_core::model::Stub| pb::Revocation {
                session: convert::raw(stub.session.as_bytes()),
                seq: stub.seq,
                reason: convert::end_reason(stub.reason).into(),
                log_index,
                keep_ms,
            };
            revoked.sessions.iter().map(of_session).collect::<Vec<_>>()
        };
        let revocations = self.entries.iter().flat_map(of_entry).collect();
        #[cfg(kindred_mutants)]
        let revocations = last_first_by_mistake(revocations);
        revocations
    }

    fn suspensions(&self) -> Vec<pb::SuspensionNotice> {
        let notices = self.entries.iter().flat_map(|(_, revoked)| &revoked.notices);
        let told = notices.map(|notice| pb::SuspensionNotice {
            session: convert::raw(notice.session.as_bytes()),
            since_ms: self.shard_time_ms.saturating_sub(notice.since_ms),
            keep_ms: notice.until_ms.saturating_sub(self.shard_time_ms),
        });
        told.collect()
    }

    #[cfg(kindred_mutants)]
    fn by_mistake(mut self, course: &Course) -> Self {
        if kindred_core::mutants::is("feed-skips") && self.entries.len() > 1 {
            self.entries.remove(0);
        }
        let is_resumed = !course.is_snapshot && course.since_ms == course.alive_due_ms;
        if kindred_core::mutants::is("feed-resumes-from-latest") && is_resumed {
            (self.last, self.entries) = (0, Vec::new());
        }
        self
    }
}

#[cfg(kindred_mutants)]
fn last_first_by_mistake(mut revocations: Vec<pb::Revocation>) -> Vec<pb::Revocation> {
    if kindred_core::mutants::is("feed-reorders") {
        revocations.reverse();
    }
    revocations
}

/// Waits for `changed`, then reads the entries after the cursor. Uses the nearest replica unless the cursor needs
/// confirmation.
async fn look(front: Front, course: Course, news: Option<BoxFuture<'static, ()>>) -> Look {
    if let Some(news) = news {
        news.await;
    }
    // Subscribe before reading, or a change in between would be delivered late.
    let news = front.shards().changed(course.shard, Aggregate::Revoked, ALIVE_EVERY_MS);
    let looked_ms = front.env().clock.monotonic_ms();
    let consistency = if course.is_doubted { Consistency::Linearizable } else { Consistency::Local };
    let seen = front.query(course.shard, Query::Revoked(course.at), consistency).await;
    if let Ok(Observed { answer: Answer::Revoked { entries, .. }, .. }) = &seen
        && entries.is_empty()
    {
        // There are no revocations to delay, so refresh the keys. A node that verifies no tokens would otherwise never
        // see new ones.
        let _ = tokio::time::timeout(KEYS_WITHIN, front.signing().ring()).await;
    }
    Look { course, news, seen, looked_ms }
}

/// Validates the requested shards. An empty list means all shards that hold sessions.
pub(crate) fn followed(front: &Front, named: &[u32]) -> Result<BTreeSet<ShardId>, Failure> {
    let map = front.shards().map();
    let all: BTreeSet<_> = map.shards().into_iter().filter(|(_, region)| region.is_some()).map(|(id, _)| id).collect();
    if named.is_empty() {
        return Ok(all);
    }
    let named: BTreeSet<_> = named.iter().copied().map(ShardId).collect();
    if named.is_subset(&all) { Ok(named) } else { Err(invalid("shards")) }
}

pub(crate) fn place_in(named: &ShardPosition) -> Option<(ShardId, Place)> {
    let Position { incarnation, log_index, .. } = named.position?;
    Some((ShardId(named.shard), Place { incarnation, log_index }))
}

pub(crate) fn position(log_index: u64) -> Position {
    Position { incarnation: of(log_index), log_index, ..Position::default() }
}
