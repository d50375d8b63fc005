//! The feed of ended sessions: all shards on one stream, through one node after the other, for ever.
//!
//! ```text
//!   node a ─┐  each message goes on where the last one ended    Feed ─ next ─► the gateway's set of ended sessions
//!   node b ─┘  ◄─ applied positions, which Await counts         Feed ◄ applied ─ "refused here from now on"
//! ```
//!
//! **Invariant:** a position moves only with what it stands for. Where a message does not follow on the last one, the feed
//! resumes from where it is; one that comes again says nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, poll_fn};
use futures::{Stream, stream};
use kindred_core::id::SessionId;
use kindred_wire::convert::session_id;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::revocations_client::RevocationsClient;
use kindred_wire::pb::edge::v1::watch_reply::Event;
use kindred_wire::pb::edge::v1::watch_request::Message;
use kindred_wire::pb::session::v1::ShardPosition;
use kindred_wire::reason::Reason;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Status, Streaming};

use crate::{Client, Error};

pub use kindred_wire::pb::session::v1::{EndReason, Position};

/// A stream that says nothing for so long is given up: there is something to say each second.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A node whose knowledge is older than this is left for another one, but not sooner than this after it was asked; and twice as
/// late each time that it was no better there, for then the trouble is the shard's, and others have news too.
const AGE_MS_MAX: u64 = 5_000;
/// So often at most.
const DOUBLED_MAX: u32 = 6;

/// What a gateway's set of ended sessions hears, shard by shard.
#[derive(Clone, Debug, PartialEq)]
pub enum News {
    /// These sessions have ended.
    Ended {
        /// The shard.
        shard: u32,
        /// In the order of its log.
        sessions: Vec<Ended>,
        /// Where the feed is with them.
        position: Position,
    },
    /// Part of all ended sessions that matter. It only adds: whatever is known and not named here stays.
    Snapshot {
        /// The shard.
        shard: u32,
        /// In the order of its log.
        sessions: Vec<Ended>,
        /// Where the feed is with all parts; with the last one only.
        position: Option<Position>,
    },
    /// These sessions are denied for now, or no longer. Nothing has ended by that.
    Suspended {
        /// The shard.
        shard: u32,
        /// In the order of its log.
        sessions: Vec<Suspended>,
    },
    /// Nothing else has ended; each second. Where it stays away, nobody knows what has ended since.
    Alive {
        /// The shard.
        shard: u32,
        /// Since when the node may not have heard of newer ends, in ms.
        age_ms: u64,
        /// Version of the public keys of tokens; 0 if the node does not know.
        key_set_version: u64,
    },
}

/// A session that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    /// Exactly this one.
    pub session: SessionId,
    /// Its number within its account.
    pub seq: u64,
    /// Why; unspecified if the reason is newer than this crate.
    pub reason: EndReason,
    /// Log index at which it ended.
    pub log_index: u64,
    /// For how long this matters, in ms from now on.
    pub keep_ms: u64,
}

/// A session that its owner has unlinked while the account's home did not answer: denied until home decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspended {
    /// Exactly this one.
    pub session: SessionId,
    /// For how long it has been so, in ms.
    pub since_ms: u64,
    /// For how long this counts, in ms from now on, unless it is told again; 0: this shard suspends it no more, but another one may.
    pub keep_ms: u64,
}

type Positions = BTreeMap<u32, Position>;

/// Follows the ended sessions of all shards.
pub struct Feed {
    client: Client,
    /// What [`Self::next`] has handed out.
    at: Positions,
    /// All that there are.
    shards: BTreeSet<u32>,
    /// What the gateway has put in force.
    applied: watch::Sender<Positions>,
    /// Given by the first node, so that a node that has not noticed a dead stream does not count this gateway twice.
    gateway: Bytes,
    stream: Option<Streaming<pb::WatchReply>>,
    /// The message of which only the suspensions were handed out. Its position counts with the rest.
    rest: Option<pb::WatchReply>,
    /// Of the last message of this stream.
    number: u64,
    /// On its way, whoever drops the future that waits for it.
    opening: Option<BoxFuture<'static, Result<Streaming<pb::WatchReply>, Status>>>,
    /// The node that is followed; the client's other calls go where they like.
    node: usize,
    opened_at: Instant,
    heard_at: Instant,
    /// When there was nothing to be read for the last time: no message that has come since is older than this.
    empty_at: Instant,
    /// The shard for whose age a node was left last, and how often in a row.
    old: Option<(u32, u32)>,
    failures: u32,
    /// Nobody is asked before.
    resumes_at: Instant,
    trouble: Option<Status>,
}

impl Feed {
    /// Follows all shards from these positions on (none: snapshots first), over this client's frontends, for ever.
    pub fn follow(client: &Client, after: BTreeMap<u32, Position>) -> Self {
        let now = Instant::now();
        Self {
            client: client.clone(),
            at: after,
            shards: BTreeSet::new(),
            applied: watch::Sender::default(),
            gateway: Bytes::new(),
            stream: None,
            rest: None,
            number: 0,
            opening: None,
            node: client.channel().0,
            opened_at: now,
            heard_at: now,
            empty_at: now,
            old: None,
            failures: 0,
            resumes_at: now,
            trouble: None,
        }
    }

    /// The next news; waits, reconnects, resumes. Dropping the future loses nothing.
    pub async fn next(&mut self) -> News {
        loop {
            sleep_until(self.resumes_at).await;
            let heard = match self.rest.take() {
                Some(rest) => Ok(rest),
                None => self.heard().await,
            };
            let status = match heard {
                Ok(reply) => match self.take(reply) {
                    Ok(Some(news)) => return news,
                    Ok(None) => continue,
                    Err(status) => status,
                },
                Err(status) => status,
            };
            self.leave(status);
        }
    }

    /// What came up to here is in force at this gateway.
    pub fn applied(&mut self) {
        self.applied.send_if_modified(|applied| {
            let is_news = *applied != self.at;
            applied.clone_from(&self.at);
            is_news
        });
    }

    /// Where the feed is, for [`Self::follow`] after a restart that keeps the set.
    pub fn positions(&self) -> &BTreeMap<u32, Position> {
        &self.at
    }

    /// The shards of which there is something to be heard; empty before the first news.
    pub fn shards(&self) -> &BTreeSet<u32> {
        &self.shards
    }

    /// Why no node is followed just now; `None` while one is.
    pub fn trouble(&self) -> Option<&Status> {
        self.trouble.as_ref()
    }

    /// The next message of the node that is followed, or of another one if there is none.
    async fn heard(&mut self) -> Result<pb::WatchReply, Status> {
        let silent = |_| Status::deadline_exceeded("the node says nothing");
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let opening = match &mut self.opening {
                    Some(opening) => opening,
                    None => {
                        self.opened_at = Instant::now();
                        let follow = pb::Follow {
                            shards: Vec::new(),
                            after: self.at.iter().map(placed).collect(),
                            gateway: self.gateway.clone(),
                        };
                        let requests = requests(follow, self.applied.subscribe());
                        let mut revocations = RevocationsClient::new(self.client.nth(self.node));
                        let watch = async move { Ok(revocations.watch(requests).await?.into_inner()) };
                        self.opening.insert(Box::pin(watch))
                    }
                };
                let begun = timeout_at(self.opened_at + SILENCE_MAX, opening).await.map_err(silent)??;
                (self.heard_at, self.empty_at, self.number) = (Instant::now(), Instant::now(), 0);
                self.stream.insert(begun)
            }
        };
        let (mut message, empty_at) = (pin!(stream.message()), &mut self.empty_at);
        let next = poll_fn(|context| {
            let polled = message.as_mut().poll(context);
            if polled.is_pending() {
                *empty_at = Instant::now();
            }
            polled
        });
        let message = timeout_at(self.heard_at + SILENCE_MAX, next).await.map_err(silent)??;
        self.heard_at = Instant::now();
        message.ok_or_else(|| Status::unavailable("the feed ended"))
    }

    /// Takes in a message; `None` if it brings nothing that was not handed out before.
    fn take(&mut self, reply: pb::WatchReply) -> Result<Option<News>, Status> {
        if reply.number > 0 {
            if reply.number <= self.number {
                return Ok(None);
            }
            self.number += 1;
            if reply.number != self.number {
                return Err(broken("number"));
            }
        }
        let (shard, at) = (reply.shard, self.at.get(&reply.shard).copied());
        if !reply.gateway.is_empty() {
            (self.gateway, self.shards) = (reply.gateway, reply.shards.into_iter().collect());
        }
        let news = match reply.event.ok_or_else(|| broken("event"))? {
            Event::Ended(mut ended) => {
                let follows = |at: &Position| order(&ended.previous.unwrap_or_default()) <= order(at);
                let at = at.filter(follows).ok_or_else(|| broken("previous"))?;
                let position = reply.position.ok_or_else(|| broken("position"))?;
                if order(&position) <= order(&at) {
                    return Ok(None);
                }
                let told = std::mem::take(&mut ended.suspensions);
                if !told.is_empty() {
                    return self.suspended(told, (shard, reply.position, Event::Ended(ended))).map(Some);
                }
                let sessions = sessions(ended.revocations)?;
                self.at.insert(shard, position);
                News::Ended { shard, sessions, position }
            }
            Event::Snapshot(mut part) => {
                let told = std::mem::take(&mut part.suspensions);
                if !told.is_empty() {
                    return self.suspended(told, (shard, reply.position, Event::Snapshot(part))).map(Some);
                }
                let sessions = sessions(part.revocations)?;
                let position = reply.position.filter(|_| part.last);
                if let Some(position) = position {
                    self.at.insert(shard, position);
                }
                News::Snapshot { shard, sessions, position }
            }
            Event::Alive(alive) => {
                self.moved(shard, at.ok_or_else(|| broken("alive"))?, reply.position);
                // It may have lain here for a while, if the gateway was slow or asleep.
                let lain_ms = u64::try_from(self.empty_at.elapsed().as_millis()).unwrap_or(u64::MAX);
                let age_ms = alive.age_ms.saturating_add(lain_ms);
                self.weigh(shard, age_ms);
                News::Alive { shard, age_ms, key_set_version: alive.key_set_version }
            }
        };
        if self.stream.is_some() {
            (self.failures, self.trouble) = (0, None);
        }
        Ok(Some(news))
    }

    /// What a message says of suspensions goes first; the rest of it comes next.
    fn suspended(
        &mut self,
        told: Vec<pb::SuspensionNotice>,
        (shard, position, event): (u32, Option<Position>, Event),
    ) -> Result<News, Status> {
        let of = |told: pb::SuspensionNotice| {
            let session = session_id(&told.session, "session").map_err(|_| broken("session"))?;
            Ok(Suspended { session, since_ms: told.since_ms, keep_ms: told.keep_ms })
        };
        let sessions = told.into_iter().map(of).collect::<Result<_, Status>>()?;
        self.rest = Some(pb::WatchReply { shard, position, event: Some(event), ..pb::WatchReply::default() });
        Ok(News::Suspended { shard, sessions })
    }

    /// Leaves a node that hears nothing from the others.
    fn weigh(&mut self, shard: u32, age_ms: u64) {
        let (worst, times) = self.old.unwrap_or((shard, 0));
        if age_ms <= AGE_MS_MAX {
            self.old = self.old.filter(|_| worst != shard);
        } else if self.opened_at.elapsed() > Duration::from_millis(AGE_MS_MAX << times.min(DOUBLED_MAX)) {
            self.old = Some((shard, times + 1));
            self.leave(Status::unavailable("the node hears nothing from the others"));
        }
    }

    /// Nothing has ended up to `position`: whoever had applied all before has applied this too.
    fn moved(&mut self, shard: u32, at: Position, position: Option<Position>) {
        let Some(position) = position.filter(|position| order(position) > order(&at)) else { return };
        self.at.insert(shard, position);
        self.applied.send_if_modified(|applied| match applied.get_mut(&shard) {
            Some(applied) if *applied == at => {
                *applied = position;
                true
            }
            _ => false,
        });
    }

    /// Goes on elsewhere after a pause, for what this status says.
    fn leave(&mut self, status: Status) {
        self.failures = self.failures.saturating_add(1);
        (self.stream, self.opening, self.rest) = (None, None, None);
        if Reason::of(&status) == Some(Reason::InvalidRequest) {
            // Positions of another cluster, say. Without any everything is told again, and a snapshot only adds.
            self.at.clear();
        }
        self.node += 1;
        // However long it has been: whichever node is the first to be back is found within one long pause.
        let is_round_over = (self.failures as usize).is_multiple_of(self.client.channels.len());
        self.resumes_at = Instant::now() + self.client.pause(&status, if is_round_over { self.failures } else { 1 });
        self.trouble = Some(status);
    }
}

impl Client {
    /// Waits until so many gateways that follow the feed, at whatever node, have applied a position, as Unlink and its like
    /// give it; 0 for all of them. Answers after `wait_ms` in any case, 10 s at most.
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

/// First from where on; then what is applied, whenever that changes. What changes while a message is on its way is told in
/// one.
fn requests(follow: pb::Follow, applied: watch::Receiver<Positions>) -> impl Stream<Item = pb::WatchRequest> {
    let message = |message| pb::WatchRequest { message: Some(message) };
    stream::unfold((Some(follow), applied, Positions::new()), move |(follow, mut applied, mut told)| async move {
        if let Some(follow) = follow {
            return Some((message(Message::Follow(follow)), (None, applied, told)));
        }
        loop {
            let now = applied.borrow_and_update().clone();
            let positions: Vec<_> = now.iter().filter(|(shard, at)| told.get(shard) != Some(at)).map(placed).collect();
            if !positions.is_empty() {
                told = now;
                return Some((message(Message::Applied(pb::Applied { positions })), (None, applied, told)));
            }
            applied.changed().await.ok()?;
        }
    })
}

fn placed((shard, position): (&u32, &Position)) -> ShardPosition {
    ShardPosition { shard: *shard, position: Some(*position) }
}

fn order(position: &Position) -> (u64, u64, u32) {
    (position.incarnation, position.log_index, position.offset)
}

fn sessions(revocations: Vec<pb::Revocation>) -> Result<Vec<Ended>, Status> {
    let ended = |revocation: pb::Revocation| {
        Ok(Ended {
            session: session_id(&revocation.session, "session").map_err(|_| broken("session"))?,
            seq: revocation.seq,
            reason: revocation.reason(),
            log_index: revocation.log_index,
            keep_ms: revocation.keep_ms,
        })
    };
    revocations.into_iter().map(ended).collect()
}

fn broken(what: &str) -> Status {
    Status::data_loss(format!("{what} does not fit what was heard before"))
}

#[cfg(test)]
#[path = "revocations_tests.rs"]
mod tests;

#[cfg(test)]
mod replayed_tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn ended(number: u64, previous: u64, log_index: u64) -> pb::WatchReply {
        let place = |log_index| Some(Position { log_index, ..Position::default() });
        let revocation = pb::Revocation { session: vec![7; 16].into(), log_index, ..pb::Revocation::default() };
        let told = pb::Ended { previous: place(previous), revocations: vec![revocation], ..pb::Ended::default() };
        let (position, event) = (place(log_index), Some(Event::Ended(told)));
        pb::WatchReply { shard: 100, position, event, number, ..pb::WatchReply::default() }
    }

    fn alive(number: u64, log_index: u64) -> pb::WatchReply {
        pb::WatchReply { event: Some(Event::Alive(pb::Alive::default())), ..ended(number, 0, log_index) }
    }

    /// At index 5 of shard 100, at the beginning of a stream.
    fn feed() -> Feed {
        let nobody = std::sync::Arc::new(kindred_wire::net::Tcp);
        let client = Client::connect(nobody, &["127.0.0.1:1".to_owned()]).unwrap();
        Feed::follow(&client, [(100, Position { log_index: 5, ..Position::default() })].into())
    }

    #[tokio::test]
    async fn what_comes_again_says_nothing() {
        let mut feed = feed();
        assert!(matches!(feed.take(ended(1, 5, 8)), Ok(Some(News::Ended { .. }))));
        assert!(matches!(feed.take(alive(2, 9)), Ok(Some(News::Alive { .. }))));
        for replayed in [ended(1, 5, 8), alive(2, 9)] {
            assert_eq!(feed.take(replayed).unwrap(), None);
        }
        assert_eq!(feed.positions()[&100].log_index, 9);
    }

    #[tokio::test]
    async fn suspensions_come_before_the_position_that_they_stand_for() {
        let mut feed = feed();
        let mut message = ended(1, 5, 8);
        let notice = pb::SuspensionNotice { session: vec![9; 16].into(), since_ms: 1, keep_ms: 2 };
        if let Some(Event::Ended(ended)) = &mut message.event {
            ended.suspensions.push(notice);
        }
        let sessions = vec![Suspended { session: SessionId([9; 16]), since_ms: 1, keep_ms: 2 }];
        assert_eq!(feed.take(message).unwrap(), Some(News::Suspended { shard: 100, sessions }));
        assert_eq!(feed.positions()[&100].log_index, 5, "whoever stops here is told again");
        assert!(matches!(feed.next().await, News::Ended { .. }));
        assert_eq!(feed.positions()[&100].log_index, 8);
    }

    #[tokio::test]
    async fn what_overtakes_does_not_hide_what_it_has_overtaken() {
        let mut feed = feed();
        // Without its number it would say that nothing has ended up to 9.
        assert!(feed.take(alive(2, 9)).is_err());
        assert_eq!(feed.positions()[&100].log_index, 5);
    }
}
