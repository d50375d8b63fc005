//! Devices get their nonces without a signed call, and the refusal and retry remain as the fallback.

use std::time::Duration;

use kindred_client::{Approve, Client, LinkedDevice, Qr};
use kindred_core::id::AccountId;
use kindred_core::limits::{NONCE_TTL_MS, OPEN_NONCE_TTL_MS, QR_TICKET_TTL_MS};
use kindred_core::model::Requester;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::pb::session::v1::GetNonceRequest;
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::pb::session::v1::nonces_client::NoncesClient;
use kindred_wire::reason::Reason;
use kindred_wire::token::Audience;

use crate::support::{Cluster, OLD};

const METHODS: [&str; 5] = ["GetNonce", "OpenTicket", "WatchTicket", "ScanTicket", "ApproveTicket"];

/// Runs a pairing, and returns its calls of each of [`METHODS`] and its requests to leaders.
async fn pair(cluster: &Cluster, client: &Client, phone: &mut LinkedDevice, is_new: bool) -> ([usize; 5], Vec<String>) {
    let before = METHODS.map(|method| cluster.calls(method));
    cluster.groups.take_leader_calls();
    let opened = client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
    let qr = Qr::parse(&opened.qr_payload).unwrap();
    let ticket = qr.ticket().unwrap();
    let watch = client.watch_ticket(&ticket, Access::WatchSecret(opened.watch_secret));
    let mut watch = if is_new { watch.after_open() } else { watch };
    assert!(matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Offered(_))));
    match is_new {
        true => client.scan_payload(phone, &opened.qr_payload, cluster.request()).await.unwrap(),
        false => client.scan(phone, &qr.reference, cluster.request()).await.unwrap(),
    };
    assert!(matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Scanned(_))));
    let link = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: Vec::new() };
    client.approve(phone, &link, cluster.request()).await.unwrap();
    while !matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Linked(_))) {}
    // Only a ticket outside its account's shard needs a Link.
    let asked = cluster.groups.take_leader_calls().into_iter().filter(|call| call != "submit Link");
    (std::array::from_fn(|at| cluster.calls(METHODS[at]) - before[at]), asked.collect())
}

async fn get_nonce(cluster: &Cluster, subject: Subject, home_region: &str) -> Vec<u8> {
    let request = GetNonceRequest { subject: Some(subject), home_region: home_region.into() };
    NoncesClient::new(cluster.channel("north")).get_nonce(request).await.unwrap().into_inner().nonce.to_vec()
}

/// Lets time pass for the devices and the shards alike.
async fn pass(cluster: &Cluster, ms: u64) {
    cluster.advance(ms);
    tokio::time::advance(Duration::from_millis(ms)).await;
}

#[tokio::test(start_paused = true)]
async fn a_pairing_takes_three_signed_calls_and_one_linearizable_read() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let (calls, asked) = pair(&cluster, &cluster.client(&["north"]), &mut phone, true).await;
    assert_eq!(calls, [1, 1, 1, 1, 1]);
    assert_eq!(asked, ["submit Open", "read Account", "submit Scan", "submit Approve"]);
}

#[tokio::test(start_paused = true)]
async fn an_old_client_signs_twice_and_starts_its_watch_linearizably() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let (calls, asked) = pair(&cluster, &cluster.client(&["north"]).without_nonce_requests(), &mut phone, false).await;
    assert_eq!(calls, [0, 2, 1, 2, 1]);
    assert_eq!(asked.iter().filter(|call| *call == "read Ticket").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_scan_without_the_payload_fetches_its_nonce() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    assert_eq!(pair(&cluster, &cluster.client(&["north"]), &mut phone, false).await.0, [2, 1, 1, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn an_old_server_is_asked_again_only_after_a_minute() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let client = cluster.client(&[OLD]);
    assert_eq!(pair(&cluster, &client, &mut phone, false).await.0, [1, 2, 1, 2, 1]);
    assert_eq!(pair(&cluster, &client, &mut phone, false).await.0, [0, 2, 1, 2, 1]);
    pass(&cluster, 61_000).await;
    assert_eq!(pair(&cluster, &client, &mut phone, false).await.0, [1, 2, 1, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn calls_about_an_account_are_signed_once_even_after_a_long_pause() {
    let (cluster, phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    client.set_limit(&phone, 2, cluster.request()).await.unwrap();
    pass(&cluster, NONCE_TTL_MS + 1).await;
    client.set_limit(&phone, 3, cluster.request()).await.unwrap();
    assert_eq!(["GetNonce", "Register", "SetLimit"].map(|method| cluster.calls(method)), [2, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn the_nonce_in_a_qr_code_lasts_as_long_as_the_ticket_and_a_wrong_one_is_replaced() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    let device = cluster.device();
    let request = cluster.request();
    let first = client.open(&device, &Requester::default(), request).await.unwrap().qr_payload;
    cluster.advance(QR_TICKET_TTL_MS - 1_000);
    let last = client.open(&device, &Requester::default(), request).await.unwrap().qr_payload;
    let nonce = |payload: &str| payload.split('&').find(|pair| pair.starts_with("n=")).unwrap().to_owned();
    assert!(first != last && nonce(&first) == nonce(&last));
    client.scan_payload(&mut phone, &last, cluster.request()).await.unwrap();
    assert_eq!(cluster.calls("ScanTicket"), 1);
    let wrong = last.replace(&nonce(&last), &format!("n={}", "A".repeat(32)));
    client.scan_payload(&mut phone, &wrong, cluster.request()).await.unwrap();
    assert_eq!(cluster.calls("ScanTicket"), 3);
    let error = client.scan_payload(&mut phone, "kindred://link/1?", cluster.request()).await.unwrap_err();
    assert!(error.to_string().contains("qr_payload"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_fetched_nonce_opens_a_ticket_for_no_longer_than_any_other() {
    use kindred_core::crypto::canonical::{DeviceProof, proof_bytes};
    use kindred_core::crypto::device_key::SecretKey;
    use kindred_core::request_hash;
    let cluster = Cluster::start().await;
    let secret = SecretKey::new(kindred_client::KeyType::Ed25519, &[3; 32]);
    let key = secret.public_key();
    let requester = Requester::default();
    let nonce = get_nonce(&cluster, Subject::DeviceKey(raw(key.as_bytes())), "").await;
    let open = async || {
        let request = cluster.request();
        let signature = kindred_core::id::Signature([0; 64]);
        let mut proof =
            DeviceProof { account: None, session: None, request, auth_epoch: 0, nonce: nonce.clone(), signature };
        let hash = request_hash::open(&key, &requester);
        proof.signature = secret.sign(&proof_bytes(&crate::support::CLUSTER, request_hash::METHOD_OPEN, &proof, &hash));
        let message = pb::OpenTicketRequest {
            proof: Some(convert::proof(&proof, &key)),
            device_key: raw(key.as_bytes()),
            requester: Some(convert::requester(&requester)),
            ..Default::default()
        };
        let reply = pb::pairing_client::PairingClient::new(cluster.channel("north")).open_ticket(message).await;
        reply.err().and_then(|status| Reason::of(&status))
    };
    cluster.advance(OPEN_NONCE_TTL_MS);
    assert_eq!(open().await, None);
    cluster.advance(1);
    assert_eq!(open().await, Some(Reason::NonceStale));
}

#[tokio::test(start_paused = true)]
async fn a_nonce_needs_no_leader_call_and_reveals_nothing_about_an_account() {
    let cluster = Cluster::start().await;
    let of_ann = || Subject::Account(raw(b"ann"));
    let before = get_nonce(&cluster, of_ann(), "").await;
    cluster.register("ann", "west").await;
    cluster.groups.take_leader_calls();
    assert_eq!((before.len(), get_nonce(&cluster, of_ann(), "").await), (24, before.clone()));
    assert_ne!(get_nonce(&cluster, of_ann(), "west").await, before);
    assert_eq!(cluster.groups.take_leader_calls(), [""; 0]);

    cluster.groups.set_leaderless(cluster.groups.account_shard("north", &AccountId::new(b"ann").unwrap()), Some(3_000));
    assert!(get_nonce(&cluster, of_ann(), "").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_signed_watch_needs_no_leader_while_its_nonce_is_recent() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let device = cluster.device();
    let opened = client.open(&device, &Requester::default(), cluster.request()).await.unwrap();
    let ticket = Qr::parse(&opened.qr_payload).unwrap().ticket().unwrap();
    let proof = device.sign_watch(cluster.request(), &ticket);
    for (age_ms, asked) in [(0, vec![]), (OPEN_NONCE_TTL_MS + 1, vec!["read Nonce"])] {
        cluster.advance(age_ms);
        cluster.groups.take_leader_calls();
        client.watch_ticket(&ticket, Access::Proof(proof.clone())).after_open().next().await.unwrap();
        assert_eq!(cluster.groups.take_leader_calls(), asked);
    }
}

#[tokio::test(start_paused = true)]
async fn each_attempt_at_a_renewal_takes_one_linearizable_read() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let client = cluster.client(&["north"]);
    let renew = async || client.renew_token(&phone, Audience::Edge, || 0, cluster.request()).await.unwrap();
    renew().await;
    for (age_ms, attempts) in [(0, 1), (OPEN_NONCE_TTL_MS + 1, 1), (NONCE_TTL_MS, 1), (NONCE_TTL_MS + 1, 2)] {
        cluster.advance(age_ms);
        cluster.groups.take_leader_calls();
        renew().await;
        assert_eq!(cluster.groups.take_leader_calls(), vec!["read Account"; attempts]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_nonce_names_its_cluster_and_the_slots_that_it_serves() {
    let cluster = Cluster::start().await;
    let ask = async |account: &AccountId, home_region: &str| {
        let subject = Some(Subject::Account(raw(account.as_bytes())));
        let request = GetNonceRequest { subject, home_region: home_region.into() };
        NoncesClient::new(cluster.channel("north")).get_nonce(request).await.unwrap().into_inner()
    };
    let ann = AccountId::new(b"ann").unwrap();
    let reply = ask(&ann, "north").await;
    let slots = reply.first_slot..reply.first_slot + reply.slot_count;
    assert!(slots.contains(&u32::from(ann.slot().0)), "{slots:?}");
    for other in (1..40).map(|byte| AccountId::new(&[byte]).unwrap()) {
        assert_eq!(ask(&other, "north").await.nonce == reply.nonce, slots.contains(&u32::from(other.slot().0)));
    }
    assert_eq!(ask(&ann, "nowhere").await.slot_count, 0);
    assert_eq!(reply.cluster, raw(crate::support::CLUSTER.as_bytes()));
}
