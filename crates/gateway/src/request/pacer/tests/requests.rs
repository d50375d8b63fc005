//! Whole requests at a gateway whose batches stand still. A request without a DPoP proof is answered with PROOF_INVALID
//! when it starts, so no node is called.

use axum::body::Body;
use http_body_util::BodyExt as _;
use kindred_core::id::{AccountId, ClusterId, Digest, SessionId};
use kindred_wire::net::Tcp;
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;
use kindred_wire::token::signing::Signer;
use kindred_wire::token::{self, Audience, Claims};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::quota::Lane;
use crate::request::client::Peer;
use crate::request::{is_queued, respond};
use crate::rpc::account_watch::resumption_turn;
use crate::{Config, Ownership, PublicGateway};

const UNLINKED: SessionId = SessionId([1; 16]);
const LIVE: SessionId = SessionId([2; 16]);

fn watch_request(session: SessionId, issued_s: u64) -> http::Request<Body> {
    let claims = Claims {
        audience: Audience::Edge,
        client: String::new(),
        id: [0; 16],
        account: AccountId::new(b"ann").unwrap(),
        session,
        region: "eu".to_owned(),
        set_version: 1,
        key_generation: 0,
        issued_s,
        expires_s: u64::MAX,
        renew_s: 0,
        holder: Digest([0; 32]),
        status: None,
    };
    http::Request::post("/kindred.session.v1.Session/WatchAccount")
        .header("content-type", "application/grpc-web+proto")
        .header("accept", "application/grpc-web+proto; wait=25")
        .header("authorization", format!("DPoP {}", token::sign(&claims, "kindred", &Signer::new(&[1; 32]))))
        .body(vec![0; 5].into())
        .unwrap()
}

async fn final_status(response: Response<Body>) -> tonic::Status {
    if let Some(status) = tonic::Status::from_header_map(response.headers()) {
        return status;
    }
    assert_eq!(response.headers()["content-type"], "application/grpc-web+proto; state=queued");
    let frame = response.into_body().collect().await.unwrap().to_bytes();
    let (head, lines) = frame.split_at(5);
    assert_eq!(head, [&[0x80][..], &(lines.len() as u32).to_be_bytes()].concat());
    let fields = str::from_utf8(lines).unwrap().lines().map(|line| line.split_once(':').unwrap());
    tonic::Status::from_header_map(
        &fields.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect(),
    )
    .unwrap()
}

fn gateway() -> PublicGateway {
    let mut config = Config::new(Ownership::OpenRegistration);
    config.limits.requests_max = 1;
    config.limits.streams_max = 3;
    gateway_with(config, true)
}

fn gateway_with(config: Config, are_tokens_genuine: bool) -> PublicGateway {
    let nodes = ["127.0.0.1:0".to_owned()];
    let gateway = PublicGateway::new(config, Arc::new(Tcp), &nodes, &kindred_client::env::real()).unwrap();
    gateway.set_token_check(move |_| are_tokens_genuine);
    gateway
}

async fn send(gateway: &PublicGateway, request: http::Request<Body>, closing: CancellationToken) -> Response<Body> {
    let peer = Peer::new([192, 0, 2, 1].into(), &[]);
    let claim = gateway.0.quotas.budget.admit(Some(peer.address)).unwrap();
    respond(gateway.0.clone(), axum::Router::new(), request, peer, closing, claim).await
}

async fn final_reason(gateway: &PublicGateway, request: http::Request<Body>) -> Option<Reason> {
    Reason::of(&final_status(send(gateway, request, CancellationToken::new()).await).await)
}

#[tokio::test(start_paused = true)]
async fn a_wave_that_exceeds_the_memory_budget_waits_and_evicts_nobody() {
    let mut config = Config::new(Ownership::OpenRegistration);
    config.limits.connections_max = 1;
    let gateway = gateway_with(config, true);
    let _stopped = gateway.0.quotas.reconnects.batch.lock().await;
    let watch = async |number: u32| {
        let peer = Peer::new([192, 0, 2, 1].into(), &[]);
        let claim = gateway.0.quotas.budget.admit_proxied(peer.address, 24 * 1024);
        let request = watch_request(SessionId(u128::from(number).to_be_bytes()), 0);
        let routes = axum::Router::new();
        let response = respond(gateway.0.clone(), routes, request, peer, CancellationToken::new(), claim.clone()).await;
        let has_waited = is_queued(response.headers()) && !claim.is_evicted();
        (response, has_waited)
    };
    let outcomes = futures::future::join_all((0..2_000).map(watch)).await;
    assert_eq!(outcomes.iter().filter(|(_, has_waited)| *has_waited).count(), outcomes.len());
}

#[tokio::test(start_paused = true)]
async fn forged_tokens_and_one_session_get_few_places_in_the_long_queue() {
    // A flood of forgeries gets 500 places with a probability of 1e-14.
    for (is_genuine, sessions, places) in [(false, 2_000, 0..500), (true, 1, 16..17)] {
        let gateway = gateway_with(Config::new(Ownership::OpenRegistration), is_genuine);
        let _stopped = gateway.0.quotas.reconnects.batch.lock().await;
        let request = |number: u128| watch_request(SessionId((number % sessions).to_be_bytes()), 0);
        let watches = (0..2_000).map(|number| send(&gateway, request(number), CancellationToken::new()));
        let responses = futures::future::join_all(watches).await;
        let queued = responses.iter().filter(|response| is_queued(response.headers())).count();
        assert!(places.contains(&queued), "{queued}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_holds_back_no_other() {
    let gateway = gateway();
    let stopped = gateway.0.quotas.reconnects.batch.lock().await;
    let _unread = send(&gateway, watch_request(LIVE, 0), CancellationToken::new()).await;
    drop(stopped);
    assert_eq!(final_reason(&gateway, watch_request(LIVE, 0)).await, Some(Reason::ProofInvalid));
}

#[tokio::test(start_paused = true)]
async fn only_an_unlinked_device_resumes_without_a_batch_and_an_unpolled_watch_holds_back_no_other() {
    let gateway = gateway();
    gateway.set_sign_out_hint(|session| *session == UNLINKED);
    let resume = |session| Box::pin(resumption_turn(gateway.0.clone(), session));
    let stopped = gateway.0.quotas.reconnects.batch.lock().await;
    let mut unpolled = resume(LIVE);
    assert!(timeout(1_000 * MS, &mut unpolled).await.is_err());
    assert!(resume(UNLINKED).await.is_ok());
    drop(stopped);
    assert!(resume(LIVE).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_device_with_the_nonce_of_an_earlier_process_gets_a_new_one_without_a_turn() {
    let [earlier, gateway] = [gateway(), gateway()];
    let _stopped = gateway.0.quotas.reconnects.batch.lock().await;
    for (issuer, reason) in [(&earlier, Reason::NonceStale), (&gateway, Reason::Overloaded)] {
        let mut request = watch_request(LIVE, 0);
        let url = format!("http://a.example{}", request.uri());
        let token = request.headers()["authorization"].to_str().unwrap().strip_prefix("DPoP ").unwrap();
        let device = kindred_client::Device::new(&[1; 32], ClusterId([0; 16]));
        let proof = device.sign_dpop(&gateway.0.env, "POST", &url, token, issuer.0.dpop.nonce().as_deref());
        request.headers_mut().insert("dpop", proof.parse().unwrap());
        request.headers_mut().insert("host", "a.example".parse().unwrap());
        assert_eq!(final_reason(&gateway, request).await, Some(reason));
    }
}

#[tokio::test(start_paused = true)]
async fn a_queued_watch_counts_as_a_call_from_its_turn() {
    let gateway = gateway();
    let quotas = &gateway.0.quotas;
    let stopped = quotas.reconnects.batch.lock().await;
    let queued = send(&gateway, watch_request(LIVE, 0), CancellationToken::new()).await;
    let _other_call = quotas.calls(Lane::AccountWatch).in_progress.acquire(None).unwrap();
    drop(stopped);
    assert_eq!(Reason::of(&final_status(queued).await), Some(Reason::Overloaded));
}

#[tokio::test(start_paused = true)]
async fn a_queued_watch_leaves_for_its_unlink_its_closing_or_its_deadline() {
    let gateway = gateway();
    let state = &gateway.0;
    let began = Instant::now();
    gateway.set_sign_out_hint(move |session| *session == UNLINKED && began.elapsed() >= 8_000 * MS);
    let _stopped = state.quotas.reconnects.batch.lock().await;
    let [open, closing] = [(); 2].map(|()| CancellationToken::new());
    let call = async |session, issued_s, closing: &CancellationToken| {
        let response = send(&gateway, watch_request(session, issued_s), closing.clone()).await;
        assert!(began.elapsed() <= WAIT_MAX, "a client would take the silence for a hang");
        let is_queued = !response.headers().contains_key("grpc-status");
        assert!(!is_queued || began.elapsed() >= 5_000 * MS, "a client would report an outage within its grace");
        let status = final_status(response).await;
        let answer = metadata(&status).remove("reconnect").unwrap_or(Reason::of(&status).unwrap().name().to_owned());
        (answer, began.elapsed().as_secs())
    };
    // The node's clock may be ahead.
    let just_linked = call(LIVE, state.env.clock.wall_ms() / 1_000 + 10, &open).await;
    assert_eq!(just_linked, ("PROOF_INVALID".to_owned(), 0));

    let (unlinked, closed, late, surplus, ..) = tokio::join!(
        call(UNLINKED, 0, &open),
        call(LIVE, 0, &closing),
        call(LIVE, 0, &open),
        call(LIVE, 0, &open),
        sleep(12_000 * MS).map(|()| closing.cancel()),
        timeout(30_000 * MS, state.sign_out_hints.run()),
    );
    assert_eq!(surplus, ("paced".to_owned(), WAIT_MAX.as_secs()));
    assert_eq!(unlinked, ("PROOF_INVALID".to_owned(), 8));
    assert_eq!(closed, ("now".to_owned(), 12));
    assert!(late.0 == "paced" && (20..=25).contains(&late.1), "{late:?}");
    assert_eq!(state.quotas.queued_watches.total(), 0);
}
