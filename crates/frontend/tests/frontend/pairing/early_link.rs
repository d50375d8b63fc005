//! Within a region, a watch learns of a link from the account's shard, before the ticket records it.

use std::time::Duration;

use kindred_client::watch::TicketWatch;
use kindred_client::{Approve, Device, LinkedDevice};
use kindred_wire::caller::TICKET_VERSION_METADATA;
use kindred_wire::convert::raw;
use kindred_wire::pb::pairing::v1::WatchTicketRequest;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;

use crate::support::{Cluster, FailAt};

/// Scans a ticket in the account's region but in another shard, and stops the delivery of settlements.
async fn scan_in_other_shard(cluster: &Cluster, phone: &mut LinkedDevice) -> (Device, Approve) {
    loop {
        let (device, approve) = cluster.open_and_scan("north", phone).await;
        if cluster.groups.ticket_shard(&approve.ticket) != cluster.groups.account_shard("north", &phone.account) {
            cluster.groups.set_auto_deliver(false);
            return (device, approve);
        }
    }
}

/// The event that ends the watch, with the ticket's version. `None` if there is none for ten seconds.
async fn outcome(watch: &mut TicketWatch) -> Option<(Event, u64)> {
    loop {
        let reply = tokio::time::timeout(Duration::from_secs(10), watch.next()).await.ok()?.unwrap().unwrap();
        match reply.event.unwrap() {
            Event::Scanned(_) | Event::Approved(_) => {}
            event => return Some((event, reply.ticket_version)),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn watch_reports_the_link_that_the_ticket_records_later() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let (device, approve) = scan_in_other_shard(&cluster, &mut phone).await;
    let client = cluster.client(&["north"]);
    // The watch sees the approval well before the link.
    let unavailable = (FailAt::Before, ShardError::Unavailable { retry_after_ms: 300 });
    cluster.groups.fail_submits(cluster.groups.account_shard("north", &phone.account), &[unavailable]);
    let mut watch = client.watch_ticket_as(&device, &approve.ticket, cluster.request());
    let (receipt, early) = tokio::join!(client.approve(&phone, &approve, cluster.request()), outcome(&mut watch));
    let Some((Event::Linked(mut early), early_version)) = early else { panic!("{early:?}") };
    assert_eq!(early.session.as_ref(), receipt.unwrap().session.as_bytes());
    assert_eq!(early.envelope.to_vec(), approve.envelope);
    assert!(early.token.take().is_some());

    cluster.groups.set_auto_deliver(true);
    let mut watch = client.watch_ticket_as(&device, &approve.ticket, cluster.request());
    let settled = watch.next().await.unwrap().unwrap();
    let Some(Event::Linked(mut linked)) = settled.event else { panic!("{settled:?}") };
    linked.token = None;
    assert_eq!((linked, settled.ticket_version), (early, early_version));
}

#[tokio::test(start_paused = true)]
async fn watch_does_not_go_back_to_approved_for_a_caller_that_has_seen_the_link() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let (device, approve) = scan_in_other_shard(&cluster, &mut phone).await;
    let client = cluster.client(&["north"]);
    client.approve(&phone, &approve, cluster.request()).await.unwrap();
    let (_, version) = outcome(&mut client.watch_ticket_as(&device, &approve.ticket, cluster.request())).await.unwrap();

    let access = Some(Access::Proof(device.sign_watch(cluster.request(), &approve.ticket)));
    let mut request = tonic::Request::new(WatchTicketRequest { ticket: raw(approve.ticket.as_bytes()), access });
    request.metadata_mut().insert(TICKET_VERSION_METADATA, version.into());
    let mut events = PairingClient::new(cluster.channel("north")).watch_ticket(request).await.unwrap().into_inner();
    let first = events.message().await.unwrap().unwrap();
    assert!(matches!(first.event, Some(Event::Linked(_))), "{first:?}");
}

#[tokio::test(start_paused = true)]
async fn refusal_comes_from_the_ticket() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let client = cluster.client(&["north"]);
    cluster.link("north", &mut phone).await;
    let (device, approve) = scan_in_other_shard(&cluster, &mut phone).await;
    client.set_limit(&phone, 1, cluster.request()).await.unwrap();
    let refused = client.approve(&phone, &approve, cluster.request()).await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::CompanionLimitReached));
    let mut watch = client.watch_ticket_as(&device, &approve.ticket, cluster.request());
    assert_eq!(outcome(&mut watch).await, None);
    cluster.groups.set_auto_deliver(true);
    assert!(matches!(outcome(&mut watch).await, Some((Event::Refused(_), _))));
}
