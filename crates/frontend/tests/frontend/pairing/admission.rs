//! Link budgets, overload and the incident throttle, as clients see them. The clock of the budgets only moves with
//! `Cluster::advance`.

use std::time::Duration;

use futures::future::join_all;
use kindred_admission::Config;
use kindred_client::{Client, Device, Error, LinkedDevice};
use kindred_core::code::Code;
use kindred_core::id::{Slot, TicketId};
use kindred_core::limits::QR_TICKET_TTL_MS;
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_health::snapshot::Snapshot;
use kindred_wire::caller::CLIENT_ADDRESS_METADATA;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::admin::v1::OpenIncidentRequest;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use kindred_wire::status::metadata;
use kindred_wire::token::Audience;
use tokio::time::{Instant, sleep};

use crate::support::{Cluster, FailAt, OPS, Summary, refusal_reason, summarize, verdict};

async fn open(cluster: &Cluster, client: &Client, device: &Device) -> Result<pb::OpenTicketReply, Error> {
    client.open(device, &Requester::default(), cluster.request()).await
}

async fn open_as(cluster: &Cluster, client: &Client, app_version: &str) -> Result<pb::OpenTicketReply, Error> {
    let device = DeviceInfo { app_version: app_version.into(), ..DeviceInfo::default() };
    client.open(&cluster.device(), &Requester { device, location: String::new() }, cluster.request()).await
}

/// Sends one OpenTicket for `device`'s key with the signature of `signer`.
async fn send(cluster: &Cluster, device: &Device, signer: &Device, address: &str) -> Result<(), Error> {
    let id = cluster.request();
    let mut proof = device.sign_open(id, &Requester::default());
    proof.signature = signer.sign_open(id, &Requester::default()).signature;
    let mut request = tonic::Request::new(pb::OpenTicketRequest {
        proof: Some(proof),
        device_key: raw(device.key().as_bytes()),
        requester: Some(convert::requester(&Requester::default())),
        ..Default::default()
    });
    request.metadata_mut().insert(CLIENT_ADDRESS_METADATA, address.parse().unwrap());
    pb::pairing_client::PairingClient::new(cluster.channel("north")).open_ticket(request).await?;
    Ok(())
}

/// The reason and scope of a refusal, which must have a retry delay.
#[track_caller]
fn refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    let error = result.unwrap_err();
    assert!(error.retry_after() > Some(Duration::ZERO), "{error}");
    format!("{} {}", error.reason().unwrap().name(), metadata(error.status().unwrap())["scope"])
}

fn fail_next_submit(cluster: &Cluster, device: &Device, at: FailAt, error: ShardError) {
    let slot = Slot::of(device.key().as_bytes());
    let ticket = TicketId::compose(cluster.groups.region("north"), slot, &device.key(), &cluster.request());
    cluster.groups.fail_submits(cluster.groups.ticket_shard(&ticket), &[(at, error)]);
}

#[tokio::test(start_paused = true)]
async fn one_key_opens_sixty_tickets_by_default_and_a_refusal_changes_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.no_retry("north");
    let device = cluster.device();
    let opened = join_all((0..100).map(|_| open(&cluster, &client, &device))).await;
    assert_eq!(opened.iter().filter(|opened| opened.is_ok()).count(), 60);
    let records = || cluster.groups.snapshot().iter().map(|(_, memory)| memory.records.len()).sum::<usize>();
    let before = records();
    assert_eq!(refusal(open(&cluster, &client, &device).await), "RATE_LIMITED device");
    assert_eq!(records(), before);
    open(&cluster, &client, &cluster.device()).await.unwrap();
    cluster.advance(1_000);
    open(&cluster, &client, &device).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nothing_is_limited_when_admission_is_off() {
    let cluster = Cluster::start_with(Config { enabled: false, device_per_minute: 1, ..Config::default() }).await;
    let client = cluster.no_retry("north");
    let device = cluster.device();
    for _ in 0..3 {
        open(&cluster, &client, &device).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn server_failures_retries_and_forged_proofs_cost_a_device_no_attempt() {
    let cluster = Cluster::start_with(Config { device_per_minute: 2, ..Config::default() }).await;
    let client = cluster.no_retry("north");
    let device = cluster.device();
    open(&cluster, &client, &device).await.unwrap();
    for _ in 0..3 {
        assert_eq!(refusal_reason(send(&cluster, &device, &cluster.device(), "192.0.2.1").await), Reason::ProofInvalid);
    }
    let requester = Requester::default();
    let request = cluster.request();
    for (at, error) in [
        (FailAt::Before, ShardError::Unavailable { retry_after_ms: 1 }),
        (FailAt::Before, ShardError::DiskFull),
        (FailAt::After, ShardError::OutcomeUnknown),
    ] {
        fail_next_submit(&cluster, &device, at, error);
        assert_ne!(refusal_reason(client.open(&device, &requester, request).await), Reason::RateLimited);
    }
    let ticket = client.open(&device, &requester, request).await.unwrap().ticket;
    assert_eq!(refusal(open(&cluster, &client, &device).await), "RATE_LIMITED device");
    assert_eq!(client.open(&device, &requester, request).await.unwrap().ticket, ticket);
}

#[tokio::test(start_paused = true)]
async fn client_returns_a_long_rate_limit_and_does_not_evade_it_at_another_node() {
    let cluster = Cluster::start_with(Config { gateway_per_minute: 1, ..Config::default() }).await;
    let client = cluster.client(&["north", "east"]);
    open(&cluster, &client, &cluster.device()).await.unwrap();
    let calls = cluster.calls("OpenTicket");
    assert_eq!(refusal(open(&cluster, &client, &cluster.device()).await), "RATE_LIMITED gateway");
    assert_eq!(cluster.calls("OpenTicket"), calls + 1);
}

#[tokio::test(start_paused = true)]
async fn addresses_are_limited_by_prefix() {
    let cluster = Cluster::start_with(Config { address_per_minute: 2, ..Config::default() }).await;
    let device = cluster.device();
    // Gives the device a nonce. A call without an address has no address limit.
    open(&cluster, &cluster.no_retry("north"), &device).await.unwrap();
    for address in ["192.0.2.1", "::ffff:192.0.2.2", "192.0.3.1", "2001:db8::1"] {
        send(&cluster, &device, &device, address).await.unwrap();
    }
    assert_eq!(refusal(send(&cluster, &device, &device, "192.0.2.200").await), "RATE_LIMITED address");
    let invalid = send(&cluster, &device, &device, "example.org").await.unwrap_err();
    assert_eq!(metadata(invalid.status().unwrap())["field"], CLIENT_ADDRESS_METADATA);
}

#[tokio::test(start_paused = true)]
async fn open_tickets_are_bounded_until_they_link_or_expire() {
    let cluster = Cluster::start_with(Config { open_tickets_max: 2, ..Config::default() }).await;
    let client = cluster.no_retry("north");
    let mut phone = cluster.register("ann", "north").await;
    let (_, approval) = cluster.open_and_scan("north", &mut phone).await;
    open(&cluster, &client, &cluster.device()).await.unwrap();
    assert_eq!(refusal(open(&cluster, &client, &cluster.device()).await), "OVERLOADED tickets");
    client.approve(&phone, &approval, cluster.request()).await.unwrap();
    open(&cluster, &client, &cluster.device()).await.unwrap();
    assert_eq!(refusal(open(&cluster, &client, &cluster.device()).await), "OVERLOADED tickets");
    cluster.advance(QR_TICKET_TTL_MS);
    open(&cluster, &client, &cluster.device()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_the_owner_spends_the_account_budget_and_it_affects_only_scans() {
    let cluster = Cluster::start_with(Config { account_per_minute: 2, ..Config::default() }).await;
    let client = cluster.no_retry("north");
    let mut phone = cluster.register("ann", "north").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let reference = open(&cluster, &client, &cluster.device()).await.unwrap().reference;
    let mut stranger = LinkedDevice { device: cluster.device(), ..phone.clone() };
    for _ in 0..3 {
        client.open_code(&cluster.device(), &Requester::default(), &phone.account, cluster.request()).await.unwrap();
        let code = Code::from_letters(b"BCDFGHJK").unwrap();
        assert_eq!(
            refusal_reason(client.scan_code(&mut stranger, &code, cluster.request()).await),
            Reason::ProofInvalid
        );
        assert_eq!(
            refusal_reason(client.scan(&mut stranger, &reference, cluster.request()).await),
            Reason::ProofInvalid
        );
    }
    let request = cluster.request();
    client.scan(&mut phone, &reference, request).await.unwrap();
    assert_eq!(refusal(client.scan(&mut phone, &reference, cluster.request()).await), "RATE_LIMITED account");
    client.scan(&mut phone, &reference, request).await.unwrap();

    assert_eq!(summarize(Some(verdict(&client, &laptop).await)), Summary::Valid);
    client.renew_token(&laptop, Audience::Edge, || 0, cluster.request()).await.unwrap();
    client.unlink(&phone, &laptop.session, cluster.request()).await.unwrap();
    client.why(&phone.account, Which::Session(raw(laptop.session.as_bytes())), "").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn overload_sheds_listings_and_new_pairings_but_serves_an_issued_ticket() {
    let cluster = Cluster::start().await;
    let client = cluster.no_retry("north");
    let mut phone = cluster.register("ann", "north").await;
    let (device, approval) = cluster.open_and_scan("north", &mut phone).await;
    cluster.groups.set_submit_time(Duration::from_millis(20));
    let storm = join_all((0..300).map(|_| async {
        let started = Instant::now();
        let mut refusals = Vec::new();
        while started.elapsed() < Duration::from_secs(6) {
            let opened = open(&cluster, &client, &cluster.device()).await;
            refusals.extend(opened.is_err().then(|| refusal(opened)));
        }
        refusals
    }));
    let others = async {
        sleep(Duration::from_secs(3)).await;
        let listing = refusal(client.sessions(&phone.account, "north").await);
        cluster.no_retry(OPS).sessions(&phone.account, "north").await.unwrap();
        let session = client.approve(&phone, &approval, cluster.request()).await.unwrap().session;
        let laptop = LinkedDevice { device, session, ..phone.clone() };
        assert_eq!(summarize(Some(verdict(&client, &laptop).await)), Summary::Valid);
        client.renew_token(&laptop, Audience::Edge, || 0, cluster.request()).await.unwrap();
        client.unlink(&phone, &session, cluster.request()).await.unwrap();
        listing
    };
    let (refusals, listing) = tokio::join!(storm, others);
    let refusals = refusals.concat();
    assert!(!refusals.is_empty());
    for refusal in refusals.iter().chain([&listing]) {
        assert!(["OVERLOADED shard", "OVERLOADED node"].contains(&refusal.as_str()), "{refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn incident_throttles_its_region_fairly_and_a_nonce_round_trip_counts_once() {
    let cluster = Cluster::start().await;
    let request_id = raw(cluster.request().as_bytes());
    let message = "Linking is slow".into();
    let incident = OpenIncidentRequest { request_id, region: "north".into(), message, tickets_per_second: 4 };
    cluster.client(&[OPS]).open_incident(incident).await.unwrap();
    let client = cluster.no_retry("north");
    let loud = join_all((0..30).map(|_| open_as(&cluster, &client, "loud")));
    let quiet = async {
        sleep(Duration::from_millis(100)).await;
        open_as(&cluster, &client, "quiet").await
    };
    let half_second = async {
        sleep(Duration::from_millis(500)).await;
        cluster.advance(500);
    };
    let (loud, quiet, ()) = tokio::join!(loud, quiet, half_second);
    quiet.unwrap();
    let refused: Vec<_> = loud.into_iter().filter_map(Result::err).collect();
    assert_eq!(refused.len(), 25, "a burst of four, and then one of the two tickets of the next half second");
    for error in refused {
        assert_eq!(metadata(error.status().unwrap())["incident_message"], "Linking is slow");
        assert_eq!(refusal(Err::<(), _>(error)), "RATE_LIMITED incident");
    }
    let elsewhere = cluster.no_retry("east");
    assert!(join_all((0..30).map(|_| open_as(&cluster, &elsewhere, "loud"))).await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn cancelling_an_ended_ticket_stores_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let device = cluster.device();
    let ticket = TicketId::from_slice(&open(&cluster, &client, &device).await.unwrap().ticket).unwrap();
    let request = cluster.request();
    let first = client.cancel(&device, &ticket, request).await.unwrap();
    let records = || cluster.groups.snapshot().iter().map(|(_, memory)| memory.records.len()).sum::<usize>();
    let before = records();
    for request in [request, cluster.request(), cluster.request()] {
        assert_eq!(client.cancel(&device, &ticket, request).await.unwrap(), first);
    }
    let by_stranger = client.cancel(&cluster.device(), &ticket, cluster.request()).await;
    assert_eq!((refusal_reason(by_stranger), records()), (Reason::ProofInvalid, before));
}

#[tokio::test(start_paused = true)]
async fn forged_proofs_from_one_address_prefix_count_as_few_failures() {
    let cluster = Cluster::start().await;
    let failures = async || {
        sleep(Duration::from_millis(500)).await;
        let snapshot = Snapshot::from(cluster.client(&[OPS]).health(3_600).await.unwrap());
        snapshot.funnel.segments.iter().map(|segment| segment.failed()).sum::<u64>()
    };
    for (prefix, expected) in [("192.0.2", 3), ("192.0.3", 6)] {
        for host in 0..40 {
            // Without a nonce the refusal could be NONCE_STALE, which is never counted.
            let device = cluster.device();
            open(&cluster, &cluster.no_retry("north"), &device).await.unwrap();
            let forged = send(&cluster, &device, &cluster.device(), &format!("{prefix}.{host}")).await;
            assert_eq!(refusal_reason(forged), Reason::ProofInvalid);
        }
        assert_eq!(failures().await, expected);
    }
}
