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
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Fuse, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _, stream};
use kindred_core::disaster_recovery::incarnation::of;
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::limits::{
    COMPANION_LIMIT_MAX, ENTRY_COMMANDS_MAX, REVOCATION_TTL_MS, REVOCATIONS_SEEN_MAX, SHARD_TIME_STEP_MS_MAX,
};
use kindred_core::model::RevocationBatch;
use kindred_core::mutant;
use kindred_core::state_machine::query::Answer;
use kindred_wire::convert;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::watch_reply::Event;
use kindred_wire::pb::edge::v1::watch_request::Message;
use kindred_wire::pb::session::v1::ShardPosition;
use kindred_wire::reason::Reason;
use kindred_wire::routing::subscribers::{GatewayId, Subscription};
use kindred_wire::shards::{Consistency, ReadResult, ShardError};
use kindred_wire::status::Failure;
use tonic::{Status, Streaming};

use super::decode_position;
use super::feed_reads::{FeedRead, FeedReads};
use crate::request::reply::{invalid, position_to_proto};
use crate::routing::{ShardRouter, subscribed_shards};
use crate::subsystems::Subsystems;
use crate::tokens::signing::TokenSigner;

/// Heartbeat interval per shard.
pub(super) const HEARTBEAT_MS: u64 = 1_000;
const FULL_RETRY_MS: u64 = 1_000;
/// Assumed maximum transit time of a Raft append, as a margin on top of a replica's age.
const APPEND_TRANSIT_MS: u64 = 2_000;
/// A replica that is staler than this has probably lost its leader.
const CONFIRMED_AGE_MS_MAX: u64 = 3_000;
/// How long a refresh of the token keys may delay a poll that found no revocations.
const KEY_REFRESH_TIMEOUT: Duration = Duration::from_millis(200);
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

pub(super) type FeedStream = BoxStream<'static, Result<pb::WatchReply, Status>>;

/// What all streams of the feed share.
pub(super) struct Feed {
    env: Env,
    router: Arc<ShardRouter>,
    signer: Arc<TokenSigner>,
    reads: FeedReads,
}

impl Feed {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            signer: shared.signer.clone(),
            reads: FeedReads::new(shared),
        }
    }

    fn region_of(&self, shard: ShardId) -> String {
        let home = self.router.shards().map().hosted().into_iter().find(|(hosted, _)| *hosted == shard);
        home.and_then(|(_, region)| region).map(|region| self.router.region_name(region)).unwrap_or_default()
    }
}

pub(super) struct FeedState {
    feed: Arc<Feed>,
    messages: Fuse<Streaming<pb::WatchRequest>>,
    subscription: Subscription,
    is_uncounted: bool,
    /// The version of the keys whose nonce secrets were sent. `None` if the subscriber wants none.
    nonce_version: Option<u64>,
    /// For a subscription to all shards: the shard map epoch and the shards at that epoch.
    all_shards: Option<(u64, BTreeSet<ShardId>)>,
    /// The gateway id and shard list, sent with the first message.
    greeting: Option<(Bytes, Vec<u32>)>,
    polls: FuturesUnordered<BoxFuture<'static, PollResult>>,
    /// Unsent messages from the last poll; at most two.
    outbox: VecDeque<pb::WatchReply>,
    number: u64,
    /// Monotonic time at the start of the last poll.
    polled_ms: u64,
}

/// The stream's progress in one shard.
pub(crate) struct ShardCursor {
    shard: ShardId,
    /// The log index up to which the shard's revocations have been sent.
    log_index: u64,
    /// Monotonic time when the cursor last advanced.
    pub(crate) since_ms: u64,
    /// Monotonic time when the stream was last known to be up to date. `None` before the first successful poll.
    fresh_ms: Option<u64>,
    /// True while a snapshot is being sent, because the subscriber cannot resume from its position.
    pub(crate) is_snapshot: bool,
    /// True if the next poll is linearizable: after a snapshot, or if the cursor seems to be past the end of the log.
    needs_confirmation: bool,
    pub(crate) heartbeat_due_ms: u64,
    wants_floors: bool,
}

struct PollResult {
    cursor: ShardCursor,
    /// Completes when the shard should be polled again.
    changed: BoxFuture<'static, ()>,
    read: Result<ReadResult, ShardError>,
    /// Monotonic time at the start of the poll.
    polled_ms: u64,
}

pub(crate) struct RevocationPage {
    pub(crate) last: u64,
    pub(crate) entries: Vec<(u64, RevocationBatch)>,
    age_ms: u64,
    shard_time_ms: u64,
    applied_index: u64,
}

impl FeedState {
    pub(super) fn new(
        feed: Arc<Feed>,
        follow: &pb::Follow,
        messages: Streaming<pb::WatchRequest>,
    ) -> Result<Self, Failure> {
        // Positions cannot be told from those of another cluster until this node knows its own.
        feed.router.shards().cluster().ok_or_else(|| Failure::new(Reason::ShardUnavailable))?;
        let epoch = feed.router.shards().map().epoch;
        let shards = subscribed_shards(&feed.router, &follow.shards)?;
        // A subscriber to all shards may name a shard that no longer exists or that this node does not know yet.
        let wants_all = follow.shards.is_empty();
        let positions =
            || follow.after.iter().filter(|requested| !wants_all || shards.contains(&ShardId(requested.shard)));
        if positions().count() > shards.len() {
            return Err(invalid("after"));
        }
        let mut after = BTreeMap::new();
        for requested in positions() {
            let (shard, position) = decode_position(requested)
                .filter(|(shard, _)| shards.contains(shard))
                .ok_or_else(|| invalid("after"))?;
            if is_own_position(&feed, requested) {
                after.insert(shard, position);
            }
        }
        let gateway: GatewayId = match follow.gateway.is_empty() {
            true => feed.env.random(),
            false => follow.gateway[..].try_into().map_err(|_| invalid("gateway"))?,
        };
        let all_shards: Vec<_> = shards.iter().copied().collect();
        let full = || Failure::new(Reason::Overloaded).after(FULL_RETRY_MS);
        let subscribers = feed.router.shards().subscribers();
        let subscription = match follow.uncounted {
            true => subscribers.subscribe(gateway, &[], false),
            false => subscribers.subscribe(gateway, &all_shards, wants_all),
        };
        let subscription = subscription.ok_or_else(full)?;
        let started_ms = feed.env.clock.monotonic_ms();
        let start_polling = |shard: ShardId| {
            let log_index = after
                .get(&shard)
                .filter(|position| position.incarnation == of(position.log_index))
                .map(|position| position.log_index);
            let is_snapshot = log_index.is_none();
            let log_index = log_index.unwrap_or_default();
            let since_ms = started_ms;
            let heartbeat_due_ms = started_ms;
            let cursor = ShardCursor {
                shard,
                log_index,
                since_ms,
                fresh_ms: None,
                is_snapshot,
                needs_confirmation: false,
                heartbeat_due_ms,
                wants_floors: follow.token_floors,
            };
            poll_shard(feed.clone(), cursor, None).boxed()
        };
        let greeting = Some((convert::raw(&gateway), all_shards.iter().map(|shard| shard.0).collect()));
        let polls = all_shards.into_iter().map(start_polling).collect();
        let messages = messages.fuse();
        let outbox = VecDeque::new();
        let number = 0;
        let polled_ms = started_ms;
        let all_shards = wants_all.then_some((epoch, shards));
        Ok(Self {
            feed,
            messages,
            subscription,
            is_uncounted: follow.uncounted,
            nonce_version: follow.nonce_secrets.then_some(0),
            all_shards,
            greeting,
            polls,
            outbox,
            number,
            polled_ms,
        })
    }

    pub(super) fn into_stream(self) -> FeedStream {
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
            if let Some(mut reply) = self.outbox.pop_front() {
                (reply.gateway, reply.shards) = self.greeting.take().unwrap_or_default();
                reply.regions = reply.shards.iter().map(|shard| self.feed.region_of(ShardId(*shard))).collect();
                reply.nonce_secrets = self.changed_nonce_secrets().unwrap_or_default();
                self.number += 1;
                reply.number = self.number;
                if let Some(position) = &mut reply.position {
                    position.offset = self.feed.router.shards().instance().0;
                }
                if let Some(Event::Alive(alive)) = &mut reply.event {
                    reply.wall_ms = self.feed.env.clock.wall_ms();
                    // Add the time that the message waited for the client.
                    alive.age_ms += self.feed.env.clock.monotonic_ms().saturating_sub(self.polled_ms);
                }
                return Ok(reply);
            }
            tokio::select! {
                biased;
                Some(message) = self.messages.next() => self.handle_ack(&message?)?,
                Some(poll) = self.polls.next() => {
                    self.check_shard_set()?;
                    self.handle_poll(poll);
                }
                else => return Err(Failure::new(Reason::ShardUnavailable).into()),
            }
        }
    }

    fn changed_nonce_secrets(&mut self) -> Option<Vec<Bytes>> {
        let sent = self.nonce_version.as_mut()?;
        let ring = self.feed.signer.known_ring().filter(|ring| ring.set.version != *sent)?;
        *sent = ring.set.version;
        Some(ring.nonce_secrets().iter().map(|secret| convert::raw(secret.as_bytes())).collect())
    }

    /// Ends the stream when a shard is added or removed, so that the client resubscribes. Checked after each poll: a
    /// source shard learns of a new shard before any session can end there, so no heartbeat hides a missing revocation.
    fn check_shard_set(&mut self) -> Result<(), Failure> {
        let latest = self.feed.router.shards().map().epoch;
        let Some((epoch, shards)) = self.all_shards.as_mut().filter(|(epoch, _)| *epoch != latest) else {
            return Ok(());
        };
        *epoch = latest;
        if *shards == subscribed_shards(&self.feed.router, &[])? {
            Ok(())
        } else {
            Err(Failure::new(Reason::ShardUnavailable))
        }
    }

    fn handle_ack(&self, message: &pb::WatchRequest) -> Result<(), Failure> {
        let Some(Message::Applied(applied)) = &message.message else { return Err(invalid("applied")) };
        let accept = |requested: &ShardPosition| {
            decode_position(requested).is_some_and(|(shard, position)| {
                !is_own_position(&self.feed, requested)
                    || self.subscription.acknowledge(shard, position)
                    || self.all_shards.is_some()
            })
        };
        if self.is_uncounted || applied.positions.iter().all(accept) { Ok(()) } else { Err(invalid("positions")) }
    }

    /// Queues the messages for a poll result and schedules the next poll.
    fn handle_poll(&mut self, PollResult { mut cursor, changed, read, polled_ms }: PollResult) {
        let mut changed = Some(changed);
        let now_ms = self.feed.env.clock.monotonic_ms();
        self.polled_ms = polled_ms;
        let is_confirmed = std::mem::take(&mut cursor.needs_confirmation);
        let page = read.ok().and_then(RevocationPage::from_read);
        mutant!(let page = page.map(|page| crate::mutants::skip_feed_entries(page, &cursor)));
        if let Some(page) = page {
            let was_snapshot = cursor.is_snapshot;
            let is_later = page.age_ms + APPEND_TRANSIT_MS < polled_ms.saturating_sub(cursor.since_ms);
            mutant!(let is_confirmed = is_confirmed || crate::mutants::sets_feed_back_by_clock(is_later));
            // A disaster recovery has truncated the log at an unknown point since the cursor's incarnation.
            let is_truncated = !cursor.is_snapshot && of(cursor.log_index) < of(page.applied_index);
            if is_truncated || (cursor.log_index > page.applied_index && is_confirmed) {
                // Or a linearizable read ended before the cursor, so this log never contained it. Start over with a
                // snapshot.
                (cursor.log_index, cursor.is_snapshot, changed) = (0, true, None);
            } else if cursor.log_index > page.applied_index && is_later {
                // Ages depend on clocks and transit times, so confirm with a quorum before resetting the cursor.
                (cursor.needs_confirmation, changed) = (true, None);
            } else if !cursor.advance(&page, now_ms, &mut self.outbox) {
                changed = None;
                if self.outbox.is_empty() {
                    // These entries held only sessions that another shard publishes. Send a heartbeat so that the
                    // client's position still advances.
                    let fresh_ms = cursor.fresh_ms.unwrap_or_default();
                    self.outbox.push_back(cursor.heartbeat(polled_ms.saturating_sub(fresh_ms), &self.feed));
                }
            } else if self.outbox.is_empty() || now_ms >= cursor.heartbeat_due_ms {
                cursor.heartbeat_due_ms = now_ms + HEARTBEAT_MS;
                self.outbox.push_back(cursor.heartbeat(page.age_ms, &self.feed));
            }
            if was_snapshot && !cursor.is_snapshot && (1..=CONFIRMED_AGE_MS_MAX).contains(&page.age_ms) {
                // A new verifier accepts nothing until a heartbeat covers its start, so spare it the wait for the next.
                (cursor.needs_confirmation, changed) = (true, None);
            }
            cursor.fresh_ms = cursor.fresh_ms.max(Some(polled_ms.saturating_sub(page.age_ms)));
        } else if let Some(fresh_ms) = cursor.fresh_ms.filter(|_| !cursor.is_snapshot) {
            // The shard did not answer. Send a heartbeat with the growing age.
            self.outbox.push_back(cursor.heartbeat(polled_ms.saturating_sub(fresh_ms), &self.feed));
        }
        self.polls.push(poll_shard(self.feed.clone(), cursor, changed).boxed());
    }
}

impl ShardCursor {
    /// Queues the revocations in `page` and advances the cursor. Returns false if there is more to read.
    fn advance(&mut self, page: &RevocationPage, now_ms: u64, outbox: &mut VecDeque<pb::WatchReply>) -> bool {
        let previous = page.entries.first().map_or(page.last, |(_, first)| first.previous);
        self.is_snapshot |= previous > self.log_index;
        let end = page.entries.last().map(|(log_index, _)| *log_index);
        let is_complete = end.is_none_or(|end| end >= page.last);
        let at = if is_complete { page.applied_index } else { end.unwrap_or_default() };
        if at > self.log_index {
            (self.log_index, self.since_ms) = (at, now_ms);
        }
        let revocations = page.revocations();
        let suspensions = page.suspensions();
        let token_floors = if self.wants_floors { page.token_floors() } else { Vec::new() };
        let key_floors = if self.wants_floors { page.key_floors() } else { Vec::new() };
        mutant!(let revocations = crate::mutants::reorder_feed(revocations));
        if self.is_snapshot {
            self.is_snapshot = !is_complete;
            let part = pb::SnapshotPart { revocations, last: is_complete, suspensions, token_floors, key_floors };
            let mut reply = self.reply(Event::Snapshot(part));
            reply.position = reply.position.filter(|_| is_complete);
            outbox.push_back(reply);
        } else if !(revocations.is_empty()
            && suspensions.is_empty()
            && token_floors.is_empty()
            && key_floors.is_empty())
        {
            let previous = Some(position_to_proto(previous));
            let ended = pb::Ended { previous, revocations, suspensions, token_floors, key_floors };
            outbox.push_back(self.reply(Event::Ended(ended)));
        }
        is_complete
    }

    fn heartbeat(&self, age_ms: u64, feed: &Feed) -> pb::WatchReply {
        let key_set_version = feed.signer.known_version();
        self.reply(Event::Alive(pb::Alive { age_ms, key_set_version }))
    }

    fn reply(&self, event: Event) -> pb::WatchReply {
        let position = Some(position_to_proto(self.log_index));
        pb::WatchReply { shard: self.shard.0, position, event: Some(event), ..pb::WatchReply::default() }
    }
}

impl RevocationPage {
    fn from_read(read: ReadResult) -> Option<Self> {
        let ReadResult { answer: Answer::Revoked { last, entries, .. }, age_ms, shard_time_ms, applied_index, .. } =
            read
        else {
            return None;
        };
        Some(Self { last, entries, age_ms, shard_time_ms, applied_index })
    }

    fn revocations(&self) -> Vec<pb::Revocation> {
        let entry_to_proto = |(log_index, revoked): &(u64, RevocationBatch)| {
            let log_index = *log_index;
            let keep_ms = self.keep_ms(revoked.at_ms);
            let stub_to_proto = move |stub: &kindred_core::model::Stub| pb::Revocation {
                session: convert::raw(stub.session.as_bytes()),
                seq: stub.seq,
                reason: convert::end_reason(stub.reason).into(),
                log_index,
                keep_ms,
                expired: stub.reason == kindred_core::model::EndReason::SessionExpired,
            };
            revoked.sessions.iter().map(stub_to_proto).collect::<Vec<_>>()
        };
        self.entries.iter().flat_map(entry_to_proto).collect()
    }

    fn token_floors(&self) -> Vec<pb::TokenFloor> {
        let floors = self.entries.iter().flat_map(|(_, batch)| batch.token_floors.iter().map(|it| (it, batch.at_ms)));
        let encoded = floors.map(|(floor, at_ms)| pb::TokenFloor {
            account: convert::raw(floor.account.as_bytes()),
            auth_epoch: floor.auth_epoch,
            lock: floor.is_lock,
            keep_ms: self.keep_ms(at_ms),
        });
        encoded.collect()
    }

    fn key_floors(&self) -> Vec<pb::KeyFloor> {
        let floors = self.entries.iter().flat_map(|(_, batch)| batch.key_floors.iter().map(|it| (it, batch.at_ms)));
        let encoded = floors.map(|(floor, at_ms)| pb::KeyFloor {
            session: convert::raw(floor.session.as_bytes()),
            key_generation: floor.key_generation,
            keep_ms: self.keep_ms(at_ms),
        });
        encoded.collect()
    }

    /// How much longer a verifier must keep what was published at `at_ms`.
    fn keep_ms(&self, at_ms: u64) -> u64 {
        at_ms.saturating_add(REVOCATION_TTL_MS).saturating_sub(self.shard_time_ms)
    }

    fn suspensions(&self) -> Vec<pb::SuspensionNotice> {
        let notices = self.entries.iter().flat_map(|(_, revoked)| &revoked.notices);
        let encoded = notices.map(|notice| pb::SuspensionNotice {
            session: convert::raw(notice.session.as_bytes()),
            since_ms: self.shard_time_ms.saturating_sub(notice.since_ms),
            keep_ms: notice.until_ms.saturating_sub(self.shard_time_ms),
        });
        encoded.collect()
    }
}

/// Waits for `changed`, then reads the entries after the cursor. Uses the nearest replica unless the cursor needs
/// confirmation.
async fn poll_shard(feed: Arc<Feed>, cursor: ShardCursor, changed: Option<BoxFuture<'static, ()>>) -> PollResult {
    if let Some(changed) = changed {
        changed.await;
    }
    let consistency = if cursor.needs_confirmation { Consistency::Linearizable } else { Consistency::Local };
    let FeedRead { changed, read, polled_ms } = feed.reads.read(cursor.shard, cursor.log_index, consistency).await;
    if let Ok(ReadResult { answer: Answer::Revoked { entries, .. }, .. }) = &read
        && entries.is_empty()
    {
        // There are no revocations to delay, so refresh the keys. A node that verifies no tokens would otherwise never
        // see new ones.
        let _ = tokio::time::timeout(KEY_REFRESH_TIMEOUT, feed.signer.ring()).await;
    }
    PollResult { cursor, changed, read, polled_ms }
}

/// Whether the position came from this cluster's feed. After an export and import, a gateway still has positions from
/// the old cluster. Resuming from one would skip revocations, and acknowledging one would satisfy `Await` too early.
fn is_own_position(feed: &Feed, requested: &ShardPosition) -> bool {
    requested.position.is_some_and(|position| position.offset == feed.router.shards().instance().0)
}
