//! What incident mode refuses, and what it must not.

use kindred_client::{AccountRecoveryProgress, Client, LinkedDevice, Operator, Qr};
use kindred_core::limits::{COMPANION_IDLE_MS, IDLE_WARNINGS_MS};
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::swept_session::What;
use kindred_wire::pb::admin::v1::{CloseIncidentRequest, NamedSession, OpenIncidentRequest, UpdateIncidentRequest};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use kindred_wire::status::metadata;

use crate::support::{Cluster, FailAt, OPS, RECOVERY_WAIT_MS, refusal_reason};

fn open_request(cluster: &Cluster, region: &str) -> OpenIncidentRequest {
    let request_id = raw(cluster.request().as_bytes());
    let message = "Störung: <b>wait</b>".into();
    OpenIncidentRequest { request_id, region: region.into(), message, tickets_per_second: 0 }
}

async fn open(cluster: &Cluster, region: &str) -> u64 {
    cluster.client(&[OPS]).open_incident(open_request(cluster, region)).await.unwrap().incident.unwrap().id
}

/// The account `ann`, whose home region is west, with one companion. The client's node is in another region.
async fn start() -> (Cluster, Client, LinkedDevice, LinkedDevice) {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let client = cluster.client(&["north"]);
    (cluster, client, phone, laptop)
}

#[tokio::test]
async fn signing_out_others_needs_the_id_of_an_incident_in_the_home_region() {
    let (cluster, client, mut phone, _) = start().await;
    let elsewhere = open(&cluster, "north").await;
    client.unlink_others(&mut phone, cluster.request()).await.unwrap();
    cluster.link("east", &mut phone).await;
    let id = open(&cluster, "west").await;
    let request = cluster.request();
    for unconfirmed in [client.clone(), client.clone().with_confirmed_incident(elsewhere)] {
        let error = unconfirmed.unlink_others(&mut phone, request).await.unwrap_err();
        assert_eq!((error.reason(), error.number("incident")), (Some(Reason::IncidentFrozen), Some(id)));
        assert_eq!(metadata(error.status().unwrap())["incident_message"], "Störung: <b>wait</b>");
    }
    let reply = client.with_confirmed_incident(id).unlink_others(&mut phone, request).await.unwrap();
    assert_eq!(reply.tombstones.len(), 1);
}

#[tokio::test]
async fn retry_of_a_committed_call_gets_its_reply() {
    let (cluster, client, mut phone, _) = start().await;
    let shard = cluster.groups.account_shard("west", &phone.account);
    let request = cluster.request();
    cluster.groups.fail_submits(shard, &[(FailAt::After, ShardError::OutcomeUnknown)]);
    let lost = cluster.no_retry("north").unlink_others(&mut phone, request).await;
    assert_eq!(refusal_reason(lost), Reason::OutcomeUnknown);
    open(&cluster, "").await;
    assert_eq!(client.unlink_others(&mut phone, request).await.unwrap().tombstones.len(), 1);
}

#[tokio::test]
async fn named_unlink_works_and_replacing_the_primary_needs_confirmation() {
    let (cluster, client, phone, laptop) = start().await;
    let id = open(&cluster, "").await;
    client.unlink(&phone, &laptop.session, cluster.request()).await.unwrap();
    let new_phone = cluster.device();
    let info = DeviceInfo::default();
    let by_owner = client.replace_primary(&phone, &new_phone, &info, true, cluster.request()).await;
    assert_eq!(refusal_reason(by_owner.map(drop)), Reason::IncidentFrozen);
    for (client, reason) in [
        (cluster.client(&[OPS]), Some(Reason::IncidentFrozen)),
        (cluster.client(&[OPS]).with_confirmed_incident(id), None),
    ] {
        let operator = Operator { client: &client, account: &phone.account, request: cluster.request() };
        let result = operator.replace_primary(&new_phone, &info, true).await;
        assert_eq!(result.err().map(|error| error.reason().unwrap()), reason);
    }
}

#[tokio::test]
async fn lost_phone_is_recovered_during_an_incident() {
    let (cluster, client, phone, _) = start().await;
    let id = open(&cluster, "").await;
    let new_phone = cluster.device();
    let account = &phone.account;
    let complete = async |client: &Client| client.complete_recovery(&new_phone, account, cluster.request()).await;
    client.start_recovery(&new_phone, account, &DeviceInfo::default(), false, cluster.request()).await.unwrap();
    assert!(matches!(complete(&client).await, Ok(AccountRecoveryProgress::Waiting(_))));
    cluster.advance(RECOVERY_WAIT_MS);
    assert_eq!(refusal_reason(complete(&client).await.map(drop)), Reason::IncidentFrozen);
    // The second call stands for a retry after a lost reply.
    for client in [client.clone().with_confirmed_incident(id), client] {
        assert!(matches!(complete(&client).await, Ok(AccountRecoveryProgress::Recovered(_))));
    }
}

#[tokio::test]
async fn idle_sweep_pauses_until_the_incident_is_closed() {
    let (cluster, _, phone, laptop) = start().await;
    let operator = cluster.client(&[OPS]);
    let idle_ms = COMPANION_IDLE_MS - IDLE_WARNINGS_MS[0];
    cluster.groups.advance_idle_clock(cluster.groups.account_shard("west", &phone.account), idle_ms);
    let named = NamedSession { account: raw(phone.account.as_bytes()), session: raw(laptop.session.as_bytes()) };
    let sweep = async || operator.sweep_sessions(vec![named.clone()]).await.unwrap().sessions.remove(0).what.unwrap();
    open(&cluster, "east").await;
    let id = open(&cluster, "west").await;
    assert!(matches!(sweep().await, What::Refused(refusal) if refusal.advice.contains("idle sweeps are paused")));
    let close = CloseIncidentRequest { request_id: raw(cluster.request().as_bytes()), id, note: String::new() };
    let closed = operator.close_incident(close).await.unwrap().incident.unwrap().closed.unwrap();
    assert_eq!(closed.operator, "root");
    assert!(matches!(sweep().await, What::WarnedEndsInMs(_)));
}

#[tokio::test]
async fn lost_reply_opens_one_incident_which_is_listed_without_a_leader() {
    let cluster = Cluster::start().await;
    let directory = cluster.groups.all()[0];
    cluster.groups.fail_submits(directory, &[(FailAt::After, ShardError::OutcomeUnknown)]);
    assert_eq!(open(&cluster, "").await, 1);
    cluster.groups.set_leaderless(directory, Some(9_000));
    let state = cluster.client(&[OPS]).get_linking().await.unwrap();
    assert_eq!((state.is_stale, state.incidents.len()), (true, 1));
}

fn update_request(cluster: &Cluster, id: u64, message: &str) -> UpdateIncidentRequest {
    UpdateIncidentRequest { request_id: raw(cluster.request().as_bytes()), id, message: message.into() }
}

#[tokio::test]
async fn update_is_posted_once_and_is_public_while_its_incident_is_open() {
    let cluster = Cluster::start().await;
    let operator = cluster.client(&[OPS]);
    let public = async || {
        cluster.advance(5_000);
        let updates = cluster.client(&["west"]).health_summary().await.unwrap().incident_updates;
        Vec::from_iter(updates.into_iter().map(|update| update.message))
    };
    let id = open(&cluster, "").await;
    cluster.groups.fail_submits(cluster.groups.all()[0], &[(FailAt::After, ShardError::OutcomeUnknown)]);
    // The second leader's clock is behind.
    for (wall_ms, message) in [(9_000, "Found"), (8_000, "Fixed")] {
        cluster.groups.set_wall_ms(wall_ms);
        operator.update_incident(update_request(&cluster, id, message)).await.unwrap();
    }
    assert_eq!(public().await, ["Fixed", "Found"]);
    let close = CloseIncidentRequest { request_id: raw(cluster.request().as_bytes()), id, note: String::new() };
    operator.close_incident(close).await.unwrap();
    assert!(public().await.is_empty());
    let listed = operator.get_linking().await.unwrap().incident_updates.into_iter().filter_map(|it| it.event);
    assert_eq!(
        Vec::from_iter(listed.map(|it| format!("{}: {}", it.operator, it.note))),
        ["root: Found", "root: Fixed"]
    );
}

#[tokio::test]
async fn scan_reports_an_incident_in_the_region_of_the_ticket_or_the_account() {
    for (region, expected) in [("east", false), ("north", true), ("west", true), ("", true)] {
        let (cluster, mut phone) = Cluster::with_account("west").await;
        let north = cluster.client(&["north"]);
        let opened = north.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
        open(&cluster, region).await;
        let reference = Qr::parse(&opened.qr_payload).unwrap().reference;
        let scanned = cluster.client(&["east"]).scan(&mut phone, &reference, cluster.request()).await.unwrap();
        assert_eq!(scanned.is_during_incident, expected, "{region}");
    }
}
