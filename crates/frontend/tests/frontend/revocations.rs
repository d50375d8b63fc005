//! The revocation feed, through the real client.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::Cluster;
use kindred_client::revocations::{EndReason, Ended, Feed, News, Position};
use kindred_client::{Client, Member};
use kindred_core::id::{SessionId, ShardId};
use kindred_core::limits::REVOCATION_TTL_MS;
use kindred_wire::shards::ShardError;

/// Reads `shard`'s events up to a heartbeat after at least `count` sessions. Returns those from snapshots and the rest.
async fn told(feed: &mut Feed, shard: u32, count: usize) -> (Vec<Ended>, Vec<Ended>) {
    let (mut snapshots, mut ended) = (Vec::new(), Vec::new());
    loop {
        match feed.next().await {
            News::Snapshot { shard: of, sessions, .. } if of == shard => snapshots.extend(sessions),
            News::Ended { shard: of, sessions, .. } if of == shard => ended.extend(sessions),
            News::Alive { shard: of, .. } if of == shard && snapshots.len() + ended.len() >= count => {
                return (snapshots, ended);
            }
            _ => {}
        }
    }
}

fn ids(ended: &[Ended]) -> Vec<SessionId> {
    ended.iter().map(|ended| ended.session).collect()
}

struct Story {
    cluster: Cluster,
    client: Client,
    phone: Member,
    shard: u32,
}

impl Story {
    async fn new() -> Self {
        let cluster = Cluster::start().await;
        let phone = cluster.register("ann", "west").await;
        let (client, shard) =
            (cluster.client(&["north", "east"]), cluster.groups.account_shard("west", &phone.account).0);
        client.set_limit(&phone, 9, cluster.request()).await.unwrap();
        Self { cluster, client, phone, shard }
    }

    /// Links a companion and unlinks it.
    async fn ends(&mut self) -> SessionId {
        let (companion, _) = self.cluster.linked("west", &mut self.phone).await;
        self.client.unlink(&self.phone, &companion.session, self.cluster.request()).await.unwrap();
        companion.session
    }

    fn follow(&self, after: BTreeMap<u32, Position>) -> Feed {
        Feed::follow(&self.client, after)
    }
}

#[tokio::test(start_paused = true)]
async fn whoever_resumes_hears_what_was_missed_once_and_in_order() {
    let mut story = Story::new().await;
    let before = story.ends().await;
    let mut feed = story.follow(BTreeMap::new());
    let (snapshot, ended) = told(&mut feed, story.shard, 1).await;
    assert_eq!(
        (ids(&snapshot), ended),
        (vec![before], vec![]),
        "a subscriber without a position starts with a snapshot"
    );
    assert_eq!(snapshot[0].reason, EndReason::UserUnlinkedFromPrimary);
    assert!(snapshot[0].keep_ms <= REVOCATION_TTL_MS && snapshot[0].keep_ms > REVOCATION_TTL_MS - 60_000);

    let first = story.ends().await;
    assert_eq!(ids(&told(&mut feed, story.shard, 1).await.1), [first]);
    let after = feed.positions().clone();
    drop(feed);
    let missed = [story.ends().await, story.ends().await, story.ends().await];
    let mut feed = story.follow(after);
    let (snapshot, ended) = told(&mut feed, story.shard, 3).await;
    assert_eq!((snapshot, ids(&ended)), (vec![], missed.to_vec()));
    assert!(ended.is_sorted_by_key(|ended| ended.log_index));
    assert_eq!(told(&mut feed, story.shard, 0).await, (vec![], vec![]));
}

#[tokio::test(start_paused = true)]
async fn whoever_was_away_for_longer_than_ends_are_kept_begins_with_a_snapshot() {
    let mut story = Story::new().await;
    let mut feed = story.follow(BTreeMap::new());
    story.ends().await;
    told(&mut feed, story.shard, 1).await;
    let after = feed.positions().clone();
    drop(feed);
    story.ends().await;
    story.cluster.advance(REVOCATION_TTL_MS - 3_600_000);
    let kept = story.ends().await;
    story.cluster.advance(7_200_000);
    let (snapshot, ended) = told(&mut story.follow(after), story.shard, 1).await;
    assert_eq!((ids(&snapshot), ended), (vec![kept], vec![]));

    // A subscriber that is up to date needs no snapshot, even after older revocations expire.
    let mut feed = story.follow(BTreeMap::new());
    told(&mut feed, story.shard, 1).await;
    story.cluster.advance(REVOCATION_TTL_MS);
    let next = story.ends().await;
    let (snapshot, ended) = told(&mut story.follow(feed.positions().clone()), story.shard, 1).await;
    assert_eq!((snapshot, ids(&ended)), (vec![], vec![next]));
}

#[tokio::test(start_paused = true)]
async fn a_position_that_the_log_never_had_begins_with_a_snapshot() {
    let mut story = Story::new().await;
    let ended = story.ends().await;
    let beyond = Position { log_index: 1 << 30, ..Position::default() };
    let other = Position { incarnation: 1, log_index: 1, ..Position::default() };
    for position in [beyond, other] {
        let mut feed = story.follow(BTreeMap::from([(story.shard, position)]));
        let snapshot = loop {
            match feed.next().await {
                News::Snapshot { shard, sessions, .. } if shard == story.shard => break sessions,
                // The position could be from a replica that is ahead, so let time pass until this node checks it.
                _ => story.cluster.advance(3_000),
            }
        };
        assert_eq!(ids(&snapshot), [ended]);
    }
}

#[tokio::test(start_paused = true)]
async fn of_a_shard_that_falls_silent_the_age_of_what_is_known_grows() {
    let story = Story::new().await;
    let mut feed = story.follow(BTreeMap::new());
    told(&mut feed, story.shard, 0).await;
    let silent = Some(ShardError::Unavailable { retry_after_ms: 1 });
    story.cluster.groups.fail_queries(ShardId(story.shard), silent);
    story.cluster.advance(3_000);
    let aged = async {
        while !matches!(feed.next().await, News::Alive { shard, age_ms: 3_000.., .. } if shard == story.shard) {}
    };
    tokio::time::timeout(Duration::from_secs(30), aged).await.expect("no heartbeat reported the growing age");
}

#[tokio::test(start_paused = true)]
async fn what_a_gateway_has_applied_is_counted_and_nothing_else() {
    let mut story = Story::new().await;
    // Wait out the startup grace period, during which a node reports no subscribers.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let mut feed = story.follow(BTreeMap::new());
    let (companion, _) = story.cluster.linked("west", &mut story.phone).await;
    let reply = story.client.unlink(&story.phone, &companion.session, story.cluster.request()).await.unwrap();
    let position = reply.position.unwrap();
    told(&mut feed, story.shard, 1).await;
    let ask = |gateways, wait_ms| {
        // Ask the node that the feed is connected to, since the test nodes have no peers.
        let client = story.cluster.client(&["north"]);
        async move { client.await_applied(position, gateways, wait_ms).await.unwrap() }
    };
    let heard = ask(1, 0).await;
    assert_eq!((heard.applied, heard.watching, heard.reached), (0, 1, false), "delivered, but not acknowledged");
    let waits = tokio::spawn(ask(1, 10_000));
    feed.applied();
    let more = tokio::spawn(async move {
        loop {
            feed.next().await;
        }
    });
    let heard = waits.await.unwrap();
    assert_eq!((heard.applied, heard.watching, heard.reached), (1, 1, true));
    assert!(!ask(2, 100).await.reached);
    more.abort();
}
