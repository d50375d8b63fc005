//! Whole requests at a gateway whose batches stand still. They lack a DPoP proof, so one that starts is answered with
//! PROOF_INVALID, and no node is called.

use axum::body::Body;
use http_body_util::BodyExt as _;
use kindred_core::id::{AccountId, Digest, SessionId};
use kindred_wire::net::Tcp;
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;
use kindred_wire::token::signing::Signer;
use kindred_wire::token::{self, Audience, Claims};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::request::client::Peer;
use crate::request::respond;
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

#[tokio::test(start_paused = true)]
async fn a_queued_watch_leaves_for_its_unlink_its_closing_or_its_deadline() {
    let env = kindred_client::env::real();
    let mut config = Config::new(Ownership::OpenRegistration);
    config.limits.requests_max = 1;
    config.limits.streams_max = 3;
    let gateway = PublicGateway::new(config, Arc::new(Tcp), &["127.0.0.1:0".to_owned()], &env).unwrap();
    let state = &gateway.0;
    let began = Instant::now();
    gateway.set_sign_out_hint(move |session| *session == UNLINKED && began.elapsed() >= 8_000 * MS);
    let _stopped = state.quotas.reconnects.batch.lock().await;
    let [open, closing] = [(); 2].map(|()| CancellationToken::new());
    let call = async |session, issued_s, closing: &CancellationToken| {
        let peer = Peer::new([192, 0, 2, 1].into(), &[]);
        let request = watch_request(session, issued_s);
        let response = respond(state.clone(), axum::Router::new(), request, peer, closing.clone()).await;
        assert!(began.elapsed() <= WAIT_MAX, "a client would take the silence for a hang");
        let status = final_status(response).await;
        let answer = metadata(&status).remove("reconnect").unwrap_or(Reason::of(&status).unwrap().name().to_owned());
        (answer, began.elapsed().as_secs())
    };
    // The node's clock may be ahead.
    let just_linked = call(LIVE, env.clock.wall_ms() / 1_000 + 10, &open).await;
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
