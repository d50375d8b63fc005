//! The revocation feed, through the real client.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::Cluster;
use kindred_client::revocations::{EndReason, EndedSession, Feed, FeedEvent, Position};
use kindred_client::{Client, LinkedDevice};
use kindred_core::id::{SessionId, ShardId};
use kindred_core::limits::REVOCATION_TTL_MS;
use kindred_wire::shards::ShardError;

/// Reads `shard`'s events until the first heartbeat after at least `count` ended sessions. Returns the sessions from
/// snapshots and those from incremental events.
async fn read_feed(feed: &mut Feed, shard: u32, count: usize) -> (Vec<EndedSession>, Vec<EndedSession>) {
    let mut snapshots = Vec::new();
    let mut ended = Vec::new();
    loop {
        match feed.next().await {
            FeedEvent::Snapshot { shard: of, sessions, .. } if of == shard => snapshots.extend(sessions),
            FeedEvent::Ended { shard: of, sessions, .. } if of == shard => ended.extend(sessions),
            FeedEvent::Alive { shard: of, .. } if of == shard && snapshots.len() + ended.len() >= count => {
                return (snapshots, ended);
            }
            _ => {}
        }
    }
}

fn ids(ended: &[EndedSession]) -> Vec<SessionId> {
    ended.iter().map(|ended| ended.session).collect()
}

struct Fixture {
    cluster: Cluster,
    client: Client,
    phone: LinkedDevice,
    shard: u32,
}

impl Fixture {
    async fn new() -> Self {
        let (cluster, phone) = Cluster::with_account("west").await;
        let client = cluster.client(&["north", "east"]);
        let shard = cluster.groups.account_shard("west", &phone.account).0;
        client.set_limit(&phone, 9, cluster.request()).await.unwrap();
        Self { cluster, client, phone, shard }
    }

    async fn link_and_unlink(&mut self) -> SessionId {
        let (companion, _) = self.cluster.link("west", &mut self.phone).await;
        self.client.unlink(&self.phone, &companion.session, self.cluster.request()).await.unwrap();
        companion.session
    }

    fn follow(&self, after: BTreeMap<u32, Position>) -> Feed {
        Feed::follow(&self.client, after)
    }
}

#[tokio::test(start_paused = true)]
async fn resume_delivers_missed_revocations_once_in_order() {
    let mut fixture = Fixture::new().await;
    let before = fixture.link_and_unlink().await;
    let mut feed = fixture.follow(BTreeMap::new());
    let (snapshot, ended) = read_feed(&mut feed, fixture.shard, 1).await;
    assert_eq!(
        (ids(&snapshot), ended),
        (vec![before], vec![]),
        "a subscriber without a position starts with a snapshot"
    );
    assert_eq!(snapshot[0].reason, EndReason::UserUnlinkedFromPrimary);
    assert!(snapshot[0].keep_ms <= REVOCATION_TTL_MS && snapshot[0].keep_ms > REVOCATION_TTL_MS - 60_000);

    let first = fixture.link_and_unlink().await;
    assert_eq!(ids(&read_feed(&mut feed, fixture.shard, 1).await.1), [first]);
    let after = feed.positions().clone();
    drop(feed);
    let missed = [fixture.link_and_unlink().await, fixture.link_and_unlink().await, fixture.link_and_unlink().await];
    let mut feed = fixture.follow(after);
    let (snapshot, ended) = read_feed(&mut feed, fixture.shard, 3).await;
    assert_eq!((snapshot, ids(&ended)), (vec![], missed.to_vec()));
    assert!(ended.is_sorted_by_key(|ended| ended.log_index));
    assert_eq!(read_feed(&mut feed, fixture.shard, 0).await, (vec![], vec![]));
}

#[tokio::test(start_paused = true)]
async fn resume_past_retention_starts_with_snapshot() {
    let mut fixture = Fixture::new().await;
    let mut feed = fixture.follow(BTreeMap::new());
    fixture.link_and_unlink().await;
    read_feed(&mut feed, fixture.shard, 1).await;
    let after = feed.positions().clone();
    drop(feed);
    fixture.link_and_unlink().await;
    fixture.cluster.advance(REVOCATION_TTL_MS - 3_600_000);
    let kept = fixture.link_and_unlink().await;
    fixture.cluster.advance(7_200_000);
    let (snapshot, ended) = read_feed(&mut fixture.follow(after), fixture.shard, 1).await;
    assert_eq!((ids(&snapshot), ended), (vec![kept], vec![]));

    // A subscriber that is up to date needs no snapshot, even after older revocations expire.
    let mut feed = fixture.follow(BTreeMap::new());
    read_feed(&mut feed, fixture.shard, 1).await;
    fixture.cluster.advance(REVOCATION_TTL_MS);
    let next = fixture.link_and_unlink().await;
    let (snapshot, ended) = read_feed(&mut fixture.follow(feed.positions().clone()), fixture.shard, 1).await;
    assert_eq!((snapshot, ids(&ended)), (vec![], vec![next]));
}

#[tokio::test(start_paused = true)]
async fn unknown_position_starts_with_snapshot() {
    let mut fixture = Fixture::new().await;
    let ended = fixture.link_and_unlink().await;
    let beyond = Position { log_index: 1 << 30, ..Position::default() };
    let other = Position { incarnation: 1, log_index: 1, ..Position::default() };
    for position in [beyond, other] {
        let mut feed = fixture.follow(BTreeMap::from([(fixture.shard, position)]));
        let snapshot = loop {
            match feed.next().await {
                FeedEvent::Snapshot { shard, sessions, .. } if shard == fixture.shard => break sessions,
                // The position could be from a replica that is ahead, so let time pass until this node checks it.
                _ => fixture.cluster.advance(3_000),
            }
        };
        assert_eq!(ids(&snapshot), [ended]);
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeat_age_grows_while_shard_is_down() {
    let fixture = Fixture::new().await;
    let mut feed = fixture.follow(BTreeMap::new());
    read_feed(&mut feed, fixture.shard, 0).await;
    let unavailable = Some(ShardError::Unavailable { retry_after_ms: 1 });
    fixture.cluster.groups.fail_queries(ShardId(fixture.shard), unavailable);
    fixture.cluster.advance(3_000);
    let aged = async {
        while !matches!(feed.next().await, FeedEvent::Alive { shard, age_ms: 3_000.., .. } if shard == fixture.shard) {}
    };
    tokio::time::timeout(Duration::from_secs(30), aged).await.expect("no heartbeat reported the growing age");
}

#[tokio::test(start_paused = true)]
async fn await_counts_only_acknowledged_positions() {
    let mut fixture = Fixture::new().await;
    // Wait out the startup grace period, during which a node reports no subscribers.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let mut feed = fixture.follow(BTreeMap::new());
    let (companion, _) = fixture.cluster.link("west", &mut fixture.phone).await;
    let reply = fixture.client.unlink(&fixture.phone, &companion.session, fixture.cluster.request()).await.unwrap();
    let position = reply.position.unwrap();
    read_feed(&mut feed, fixture.shard, 1).await;
    let await_acks = |gateways, wait_ms| {
        // Ask the node that the feed is connected to, since the test nodes have no peers.
        let client = fixture.cluster.client(&["north"]);
        async move { client.await_applied(position, gateways, wait_ms).await.unwrap() }
    };
    let acks = await_acks(1, 0).await;
    assert_eq!((acks.applied, acks.watching, acks.reached), (0, 1, false), "delivered, but not acknowledged");
    let waiter = tokio::spawn(await_acks(1, 10_000));
    feed.applied();
    let reader = tokio::spawn(async move {
        loop {
            feed.next().await;
        }
    });
    let acks = waiter.await.unwrap();
    assert_eq!((acks.applied, acks.watching, acks.reached), (1, 1, true));
    assert!(!await_acks(2, 100).await.reached);
    reader.abort();
}
