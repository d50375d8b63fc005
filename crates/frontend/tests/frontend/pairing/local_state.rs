//! Watches follow the local replica, and a replica that lags causes no refusal and no step back.

use kindred_core::model::Requester;
use kindred_wire::caller::TICKET_VERSION_METADATA;
use kindred_wire::convert::raw;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::pb::session::v1::watch_account_reply::Event as AccountEvent;
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;
use tonic::{Status, Streaming};

use crate::support::Cluster;

async fn open(cluster: &Cluster) -> pb::OpenTicketReply {
    let client = cluster.client(&["north"]);
    client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap()
}

async fn watch(
    cluster: &Cluster,
    opened: &pb::OpenTicketReply,
    seen: Option<&str>,
) -> Result<Streaming<pb::WatchTicketReply>, Status> {
    let access = Some(Access::WatchSecret(opened.watch_secret.clone()));
    let mut request = tonic::Request::new(pb::WatchTicketRequest { ticket: opened.ticket.clone(), access });
    if let Some(seen) = seen {
        request.metadata_mut().insert(TICKET_VERSION_METADATA, seen.parse().unwrap());
    }
    Ok(pb::pairing_client::PairingClient::new(cluster.channel("north")).watch_ticket(request).await?.into_inner())
}

async fn next_version(events: &mut Streaming<pb::WatchTicketReply>) -> u64 {
    events.message().await.unwrap().unwrap().ticket_version
}

fn freeze_all(cluster: &Cluster) {
    cluster.groups.all().into_iter().for_each(|shard| cluster.groups.freeze_local_reads(shard));
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_the_ticket_refuses_neither_open_nor_watch() {
    let cluster = Cluster::start().await;
    freeze_all(&cluster);
    let opened = open(&cluster).await;
    assert_eq!(next_version(&mut watch(&cluster, &opened, Some("1")).await.unwrap()).await, 1);
    assert_eq!(cluster.groups.take_leader_calls(), ["submit Open", "read Ticket"]);
}

#[tokio::test(start_paused = true)]
async fn a_watch_never_starts_before_the_version_that_its_caller_has_seen() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let opened = open(&cluster).await;
    freeze_all(&cluster);
    cluster.client(&["north"]).scan(&mut phone, &opened.reference, cluster.request()).await.unwrap();
    // A version that a disaster recovery lost is higher than any that exists.
    for (seen, first) in [(None, 2), (Some("2"), 2), (Some("9"), 2), (Some("1"), 1)] {
        assert_eq!(next_version(&mut watch(&cluster, &opened, seen).await.unwrap()).await, first, "{seen:?}");
    }
    let mut lagging = watch(&cluster, &opened, Some("1")).await.unwrap();
    assert_eq!([next_version(&mut lagging).await, next_version(&mut lagging).await], [1, 2], "the poll catches up");
}

#[tokio::test(start_paused = true)]
async fn a_lagging_replica_takes_no_ticket_watch_back() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let client = cluster.client(&["north"]);
    let (device, approval) = cluster.open_and_scan("north", &mut phone).await;
    freeze_all(&cluster);
    // Changes the ticket's version, but not its state.
    let mut bob = cluster.register("bob", "north").await;
    client.scan(&mut bob, &cluster.groups.reference(&approval.ticket), cluster.request()).await.unwrap_err();
    let mut watch = client.watch_ticket_as(&device, &approval.ticket, cluster.request());
    let mut versions = Vec::new();
    for _ in 0..2 {
        versions.push(watch.next().await.unwrap().unwrap().ticket_version);
    }
    client.deny(&phone, &approval.ticket, cluster.request()).await.unwrap();
    versions.push(watch.next().await.unwrap().unwrap().ticket_version);
    assert_eq!(versions, [3, 3, 4], "scanned, contested, refused");
}

#[tokio::test(start_paused = true)]
async fn a_local_start_checks_the_secret_and_names_a_bad_version() {
    let cluster = Cluster::start().await;
    let opened = open(&cluster).await;
    for seen in ["", "-1", "one", "18446744073709551616"] {
        let status = watch(&cluster, &opened, Some(seen)).await.unwrap_err();
        assert_eq!(metadata(&status)["field"], TICKET_VERSION_METADATA, "{seen}");
    }
    let forged = pb::OpenTicketReply { watch_secret: raw(&[0; 32]), ..opened };
    assert_eq!(Reason::of(&watch(&cluster, &forged, Some("1")).await.unwrap_err()), Some(Reason::ProofInvalid));
}

#[tokio::test(start_paused = true)]
async fn an_account_watch_follows_its_replica_and_asks_the_leader_when_that_lags() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let client = cluster.client(&["north"]);
    let mut watch = client.watch_account(&phone.account, 0, "north");
    let mut next_version = async || loop {
        match watch.next().await.unwrap() {
            AccountEvent::Change(change) => break change.version,
            AccountEvent::Snapshot(snapshot) => break snapshot.set_version,
            _ => {}
        }
    };
    let polls = || cluster.groups.take_leader_calls().iter().filter(|call| *call == "read Changes").count();
    assert_eq!(next_version().await, 1);
    cluster.link("north", &mut phone).await;
    assert_eq!((next_version().await, polls()), (2, 0));

    freeze_all(&cluster);
    for version in [3, 4] {
        cluster.link("north", &mut phone).await;
        assert_eq!(next_version().await, version);
        assert!(polls() > 0);
    }
}
