//! GetTicket: where a pairing is stuck.

use kindred_core::id::TicketId;
use kindred_core::limits::QR_TICKET_TTL_MS;
use kindred_wire::pb::status::v1::{FindPairingsRequest, GetTicketReply};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;

use super::*;
use crate::support::{FailAt, refusal_reason};

async fn check(cluster: &Cluster, ticket: &TicketId, state: &str, phrase: &str) -> GetTicketReply {
    let reply = cluster.no_retry(OPS).ticket_status(ticket).await.unwrap();
    assert!(reply.state == state && reply.explanation.contains(phrase), "{reply:?}");
    reply
}

#[tokio::test(start_paused = true)]
async fn each_state_names_who_must_act() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.no_retry("north");
    let companion = Companion::new(&cluster).await;
    let ticket = companion.qr.ticket().unwrap();
    cluster.advance(2_000);
    let open = check(&cluster, &ticket, "OPEN", "scan the QR code").await;
    assert_eq!([&open.region, &open.method, &open.location], ["north", "QR", "Lyon"]);
    assert_eq!((open.age_ms, open.ttl_ms, open.account.len()), (2_000, QR_TICKET_TTL_MS - 2_000, 0));

    let approval = companion.scan(&cluster, &mut phone).await.unwrap();
    let scanned = check(&cluster, &ticket, "SCANNED", &format!("approve on session {}", phone.session)).await;
    assert_eq!(scanned.account, phone.account.as_bytes());

    let shard = cluster.groups.ticket_shard(&ticket);
    let request = cluster.request();
    cluster.groups.fail_submits(shard, &[(FailAt::After, ShardError::OutcomeUnknown)]);
    client.approve(&phone, &approval, request).await.unwrap_err();
    check(&cluster, &ticket, "APPROVED", "shard in region west").await;
    let receipt = client.approve(&phone, &approval, request).await.unwrap();
    let linked = check(&cluster, &ticket, "LINKED", "session exists").await;
    assert_eq!((&linked.session[..], linked.ttl_ms, linked.is_stale), (receipt.session.as_bytes(), 0, false));

    let abandoned = Companion::new(&cluster).await.qr.ticket().unwrap();
    cluster.advance(QR_TICKET_TTL_MS + 1_000);
    check(&cluster, &abandoned, "EXPIRED", "not scanned in time").await;
}

#[tokio::test(start_paused = true)]
async fn both_lookups_show_a_refused_approval_and_who_scanned_an_expired_ticket() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.no_retry("north");
    let companion = Companion::new(&cluster).await;
    let approve = companion.scan(&cluster, &mut phone).await.unwrap();
    let mut approval = client.approval(&phone, &approve, cluster.request());
    approval.proof.as_mut().unwrap().signature = vec![1; 64].into();
    assert_eq!(refusal_reason(client.send_approval(approval).await), Reason::ProofInvalid);
    for (state, ms) in [("SCANNED", 0), ("EXPIRED", QR_TICKET_TTL_MS + 1_000)] {
        pass(&cluster, ms).await;
        let reply = check(&cluster, &approve.ticket, state, "refused the last approval (PROOF_INVALID)").await;
        assert!(!reply.explanation.contains("Waiting"), "{reply:?}");
        assert_eq!((&reply.account[..], &reply.approver[..]), (phone.account.as_bytes(), phone.session.as_bytes()));
        assert_eq!(cluster.client(&[OPS]).pairings(&phone.account).await.unwrap().tickets, [reply]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_scan_is_found_the_next_day_by_its_account_ticket_and_time() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let operator = cluster.client(&[OPS]);
    let companion = Companion::new(&cluster).await;
    let ticket = companion.qr.ticket().unwrap();
    let mut reference = companion.qr.reference;
    *reference.last_mut().unwrap() ^= 1;
    let reason = refusal_reason(cluster.no_retry("north").scan(&mut phone, &reference, cluster.request()).await);
    pass(&cluster, 5_000).await;
    let refusal = check(&cluster, &ticket, "OPEN", reason.name()).await.last_refusal.unwrap();

    cluster.advance(30 * 3_600_000);
    let reply = check(&cluster, &ticket, "NO_TICKET", reason.name()).await;
    assert_eq!((&reply.approver[..], reply.last_refusal.as_ref()), (phone.session.as_bytes(), Some(&refusal)));
    assert!(reply.device.is_some() && reply.approver_device.is_some(), "{reply:?}");
    let around = FindPairingsRequest { around_ms: refusal.wall_ms + 600_000, code: String::new() };
    let by_time = operator.find_pairings(around).await.unwrap().tickets;
    let by_account = operator.pairings(&phone.account).await.unwrap().tickets;
    assert_eq!([by_time, by_account], [[reply.clone()], [reply]]);

    cluster.advance(19 * 3_600_000);
    assert_eq!(operator.pairings(&phone.account).await.unwrap().tickets, []);
}

#[tokio::test(start_paused = true)]
async fn the_scan_of_a_used_code_is_found() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let companion = Companion::new(&cluster).await;
    let approval = companion.scan(&cluster, &mut phone).await.unwrap();
    cluster.client(&["west"]).approve(&phone, &approval, cluster.request()).await.unwrap();
    let reason = refusal_reason(companion.scan(&cluster, &mut phone).await);
    let tickets = cluster.client(&[OPS]).pairings(&phone.account).await.unwrap().tickets;
    assert!(tickets.iter().any(|it| it.explanation.contains(reason.name())), "{reason:?} {tickets:?}");
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_the_local_replica_answers_but_never_denies_a_ticket() {
    let cluster = Cluster::start().await;
    let ticket = Companion::new(&cluster).await.qr.ticket().unwrap();
    let mut other = ticket;
    other.0[TicketId::LEN - 1] ^= 1;
    assert_eq!(refusal_reason(cluster.no_retry(OPS).ticket_status(&other).await), Reason::TicketNotFound);
    cluster.groups.set_leaderless(cluster.groups.ticket_shard(&ticket), Some(9_000));
    assert!(check(&cluster, &ticket, "OPEN", "no reachable leader").await.is_stale);
    assert_eq!(refusal_reason(cluster.no_retry(OPS).ticket_status(&other).await), Reason::ShardUnavailable);
}
