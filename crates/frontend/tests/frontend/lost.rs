//! When a ticket's region is unreachable, its companion gets NEW_TICKET, or LINKED if the link was committed.

use kindred_client::Device;
use kindred_core::id::{ShardId, TicketId};
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::reason::Reason;

use crate::support::Cluster;

/// Commits a link in the west region without settling its ticket in the north. Also returns the ticket's shard.
async fn linked_unawares(cluster: &Cluster) -> (Device, TicketId, ShardId) {
    let mut phone = cluster.register("ann", "west").await;
    let (device, approve) = cluster.scanned("north", &mut phone).await;
    cluster.groups.set_settles(false);
    cluster.client(&["west"]).approve(&phone, &approve, cluster.request()).await.unwrap();
    (device, approve.ticket, cluster.groups.ticket_shard(&approve.ticket))
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_is_under_way_is_told_what_the_accounts_home_has_decided() {
    let cluster = Cluster::start().await;
    let (device, ticket, shard) = linked_unawares(&cluster).await;
    let mut watch = cluster.client(&["east"]).watch_ticket_as(&device, &ticket, cluster.request());
    assert!(matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Approved(_))));
    cluster.groups.silence(shard, Some(10_000));
    let event = watch.next().await.unwrap().unwrap().event;
    assert!(matches!(&event, Some(Event::Linked(linked)) if linked.token.is_some()), "{event:?}");
}

#[tokio::test(start_paused = true)]
async fn another_is_sent_for_a_new_ticket_unless_it_is_an_election_or_this_node_that_is_cut_off() {
    let cluster = Cluster::start().await;
    let (device, ticket, shard) = linked_unawares(&cluster).await;
    let client = cluster.client(&["east"]);
    let told = async || client.watch_ticket_as(&device, &ticket, cluster.request()).next().await.unwrap_err().reason();
    cluster.groups.silence(shard, Some(3_000));
    assert_eq!(told().await, Some(Reason::ShardUnavailable));
    cluster.groups.silence(shard, Some(10_000));
    assert_eq!(told().await, Some(Reason::NewTicket));
    cluster.groups.all().into_iter().for_each(|shard| cluster.groups.silence(shard, Some(10_000)));
    assert_eq!(told().await, Some(Reason::ShardUnavailable));
}
