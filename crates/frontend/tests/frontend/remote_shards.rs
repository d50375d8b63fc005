//! Frontends on nodes that lack the shards. Pairing health is tested in `status`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use kindred_client::revocations::{Feed, FeedEvent};
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;

use crate::support::Cluster;

#[tokio::test(start_paused = true)]
async fn feeds_share_their_reads() {
    const GATEWAYS: usize = 40;
    const IDLE_SECONDS: usize = 5;
    let (cluster, mut phone) = Cluster::with_account("west").await;
    cluster.groups.keep_replicas_on_first_node();
    let client = cluster.client(&["east"]);
    let mut feeds: Vec<_> = (0..GATEWAYS).map(|_| Feed::follow(&client, BTreeMap::new())).collect();
    let idle = async |feeds: &mut Vec<Feed>| {
        let drains = feeds.iter_mut().map(async |feed| {
            while matches!(feed.next().await, FeedEvent::Alive { .. } | FeedEvent::Snapshot { .. }) {}
        });
        let drained = tokio::time::timeout(Duration::from_secs(IDLE_SECONDS as u64), join_all(drains)).await;
        assert!(drained.is_err(), "no session has ended");
    };
    idle(&mut feeds).await;
    for _ in 0..3 {
        let (companion, _) = cluster.link("west", &mut phone).await;
        client.unlink(&phone, &companion.session, cluster.request()).await.unwrap();
        for feed in &mut feeds {
            let sessions = loop {
                match feed.next().await {
                    FeedEvent::Ended { sessions, .. } => break sessions,
                    event => assert!(matches!(event, FeedEvent::Alive { .. }), "{event:?}"),
                }
            };
            assert_eq!(Vec::from_iter(sessions.iter().map(|ended| ended.session)), [companion.session]);
        }
    }
    cluster.groups.take_remote_reads();
    idle(&mut feeds).await;
    let reads = cluster.groups.take_remote_reads();
    let shards = feeds[0].shards().len();
    assert!((shards..=shards * (IDLE_SECONDS + 2)).contains(&reads), "{reads} reads of {shards} shards");
}

#[tokio::test(start_paused = true)]
async fn a_pairing_needs_no_more_calls_or_leader_reads() {
    let mut costs = Vec::new();
    for is_remote in [false, true] {
        let (cluster, mut phone) = Cluster::with_account("west").await;
        if is_remote {
            cluster.groups.keep_replicas_on_first_node();
        }
        cluster.groups.take_leader_calls();
        let (device, approve) = cluster.open_and_scan("east", &mut phone).await;
        let client = cluster.client(&["east"]);
        let mut watch = client.watch_ticket_as(&device, &approve.ticket, cluster.request()).after_open();
        assert!(matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Scanned(_))));
        client.approve(&phone, &approve, cluster.request()).await.unwrap();
        while !matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Linked(_))) {}
        let mut leader_calls = cluster.groups.take_leader_calls();
        leader_calls.sort();
        costs.push((cluster.calls("OpenTicket"), leader_calls));
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test(start_paused = true)]
async fn a_lost_region_gives_new_ticket_with_or_without_a_surviving_replica() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    cluster.groups.keep_replicas_on_first_node();
    let (device, approve) = cluster.open_and_scan("north", &mut phone).await;
    let client = cluster.client(&["east"]);
    let shard = cluster.groups.ticket_shard(&approve.ticket);
    let watch_error =
        async || client.watch_ticket_as(&device, &approve.ticket, cluster.request()).next().await.unwrap_err().reason();
    cluster.groups.set_leaderless(shard, Some(3_000));
    assert_eq!(watch_error().await, Some(Reason::ShardUnavailable));
    cluster.groups.set_leaderless(shard, Some(10_000));
    assert_eq!(watch_error().await, Some(Reason::NewTicket));

    cluster.groups.fail_queries(shard, Some(ShardError::Unavailable { retry_after_ms: 1 }));
    for expected in [Reason::ShardUnavailable, Reason::ShardUnavailable, Reason::NewTicket] {
        assert_eq!(watch_error().await, Some(expected));
        cluster.advance(4_000);
    }
}
