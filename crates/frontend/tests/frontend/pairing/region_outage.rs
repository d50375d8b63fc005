//! When a ticket's region is unreachable, its companion gets NEW_TICKET, or LINKED if the link was committed.

use kindred_client::Device;
use kindred_core::id::{PublicKey, RegionIndex, ShardId, Slot, TicketId};
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::reason::Reason;

use crate::support::Cluster;

/// Commits a link in the west region without settling its ticket in the north. Also returns the ticket's shard.
async fn link_without_settling(cluster: &Cluster) -> (Device, TicketId, ShardId) {
    let mut phone = cluster.register("ann", "west").await;
    let (device, approve) = cluster.open_and_scan("north", &mut phone).await;
    cluster.groups.set_auto_deliver(false);
    cluster.client(&["west"]).approve(&phone, &approve, cluster.request()).await.unwrap();
    (device, approve.ticket, cluster.groups.ticket_shard(&approve.ticket))
}

#[tokio::test(start_paused = true)]
async fn open_watch_learns_link_from_home_region() {
    let cluster = Cluster::start().await;
    let (device, ticket, shard) = link_without_settling(&cluster).await;
    let mut watch = cluster.client(&["east"]).watch_ticket_as(&device, &ticket, cluster.request());
    assert!(matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Approved(_))));
    cluster.groups.set_leaderless(shard, Some(10_000));
    let event = watch.next().await.unwrap().unwrap().event;
    assert!(matches!(&event, Some(Event::Linked(linked)) if linked.token.is_some()), "{event:?}");
}

#[tokio::test(start_paused = true)]
async fn new_watch_gets_new_ticket_only_in_remote_outage() {
    let cluster = Cluster::start().await;
    let (device, ticket, shard) = link_without_settling(&cluster).await;
    let client = cluster.client(&["east"]);
    let watch_error =
        async || client.watch_ticket_as(&device, &ticket, cluster.request()).next().await.unwrap_err().reason();
    cluster.groups.set_leaderless(shard, Some(3_000));
    assert_eq!(watch_error().await, Some(Reason::ShardUnavailable));
    cluster.groups.set_leaderless(shard, Some(10_000));
    assert_eq!(watch_error().await, Some(Reason::NewTicket));
    cluster.groups.all().into_iter().for_each(|shard| cluster.groups.set_leaderless(shard, Some(10_000)));
    assert_eq!(watch_error().await, Some(Reason::ShardUnavailable));
}

#[tokio::test(start_paused = true)]
async fn node_that_may_have_missed_a_new_region_does_not_deny_its_tickets() {
    let cluster = Cluster::start().await;
    let ticket = TicketId::compose(RegionIndex(7), Slot(0), &PublicKey::ed25519([1; 32]), &cluster.request());
    let client = cluster.client(&["east"]);
    let device = cluster.device();
    let watch_error =
        async || client.watch_ticket_as(&device, &ticket, cluster.request()).next().await.unwrap_err().reason();
    assert_eq!(watch_error().await, Some(Reason::TicketNotFound));
    cluster.groups.set_leaderless(ShardId(1), Some(10_000));
    assert_eq!(watch_error().await, Some(Reason::ShardUnavailable));
}
