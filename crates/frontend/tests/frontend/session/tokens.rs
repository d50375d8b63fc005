//! Token issuance, renewal and validation, including forged tokens.

use std::time::Duration;

use crate::support::{Cluster, OPS, Summary, summarize};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::{Signer as _, SigningKey};
use kindred_client::tokens::TokenRefresher;
use kindred_client::{Approve, Client, LinkedDevice, Operator};
use kindred_core::cluster::settings::RENEWAL_INTERVAL;
use kindred_core::crypto::region_keys::Purpose;
use kindred_core::id::RegionKeyId;
use kindred_core::limits::{REGION_KEY_PASSIVE_MS, TOKEN_TTL_MS};
use kindred_core::model::Role;
use kindred_wire::convert::raw;
use kindred_wire::pb::edge::v1::KeyState;
use kindred_wire::pb::pairing::v1::Linked;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as Why;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{
    AcquireConnectionRequest, EndReason, Question, TokenProblem, ValidateRequest, ValidateStreamRequest,
};
use kindred_wire::reason::Reason;
use kindred_wire::token::signing::{KeySet, kid};
use kindred_wire::token::{Audience, device_role, verify};
use serde_json::{Value, json};

async fn validate_token(client: &Client, token: &str) -> Summary {
    let request = ValidateRequest { token: token.to_owned(), ..ValidateRequest::default() };
    summarize(client.validate(request).await.unwrap().verdict)
}

async fn renew(cluster: &Cluster, member: &LinkedDevice) -> String {
    let client = cluster.client(&["east"]);
    client.renew_token(member, Audience::Edge, || 0, cluster.request()).await.unwrap().token.unwrap().jwt
}

/// Modifies a token's header or claims and signs it again.
struct Forger {
    header: Value,
    claims: Value,
    secret: [u8; 32],
}

impl Forger {
    /// Creates a forger for `token` that signs with the west region's real key.
    fn new(cluster: &Cluster, token: &str) -> Self {
        let part = |at| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(at).unwrap()).unwrap());
        let keys = cluster.groups.region_keys();
        let secret = &keys.active(Purpose::Token, cluster.groups.region("west")).unwrap().encrypted;
        Self { header: part(0).unwrap(), claims: part(1).unwrap(), secret: secret.as_slice().try_into().unwrap() }
    }

    fn header(&self, changes: &Value) -> String {
        self.sign(&merged(&self.header, changes), &self.claims)
    }

    fn claims(&self, changes: &Value) -> String {
        self.sign(&self.header, &merged(&self.claims, changes))
    }

    fn sign(&self, header: &Value, claims: &Value) -> String {
        let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = SigningKey::from_bytes(&self.secret).sign(signed.as_bytes()).to_bytes();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

fn merged(into: &Value, changes: &Value) -> Value {
    let mut merged = into.clone();
    for (name, value) in changes.as_object().unwrap() {
        match value {
            Value::Null => drop(merged.as_object_mut().unwrap().remove(name)),
            value => merged[name] = value.clone(),
        }
    }
    merged
}

#[tokio::test]
async fn linked_has_token_only_for_device_proof() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    let device = cluster.device();
    let opened = client.open(&device, &Default::default(), cluster.request()).await.unwrap();
    let qr = kindred_client::Qr::parse(&opened.qr_payload).unwrap();
    let ticket = qr.ticket().unwrap();
    client.scan(&mut phone, &qr.reference, cluster.request()).await.unwrap();
    let what = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: vec![1] };
    client.approve(&phone, &what, cluster.request()).await.unwrap();

    let secret = Access::WatchSecret(opened.watch_secret.clone());
    let signed = Access::Proof(device.sign_watch(cluster.request(), &ticket));
    let mut received: Vec<Linked> = Vec::new();
    for access in [secret, signed] {
        let event = client.watch_ticket(&ticket, access).next().await.unwrap().unwrap().event;
        let Some(Event::Linked(linked)) = event else { panic!("{event:?}") };
        received.push(linked);
    }
    assert_eq!(received[0].token, None);
    let token = received[1].token.clone().unwrap();
    assert_eq!(token.expires_after_ms, TOKEN_TTL_MS);
    assert!((8 * 60_000..=12 * 60_000).contains(&token.renew_after_ms), "{token:?}");
    let reply = client.validate(ValidateRequest { token: token.jwt, ..Default::default() }).await.unwrap();
    assert_eq!(reply.subject.unwrap().session, received[1].session);
    assert!(matches!(reply.verdict, Some(Verdict::Valid(_))));
}

#[tokio::test]
async fn renewal_interval_is_a_setting_that_changes_no_lifetime() {
    let (cluster, phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["east"]);
    let operator = cluster.client(&[OPS]);
    for (interval, seconds) in [("1h", 2_880..=4_320), ("1m", 48..=72), ("10m", 480..=720)] {
        operator.set_cluster_setting(RENEWAL_INTERVAL, interval).await.unwrap();
        for audience in [Audience::Edge, Audience::JwtOnly] {
            let token = client.renew_token(&phone, audience, || 0, cluster.request()).await.unwrap().token.unwrap();
            assert_eq!(token.expires_after_ms, audience.ttl_ms());
            assert!(token.renew_after_ms <= token.expires_after_ms / 2);
            assert!(audience == Audience::JwtOnly || seconds.contains(&(token.renew_after_ms / 1_000)), "{token:?}");
        }
    }
    for interval in ["61m", ""] {
        let refused = operator.set_cluster_setting(RENEWAL_INTERVAL, interval).await.unwrap_err();
        assert_eq!(refused.reason(), Some(Reason::InvalidRequest));
    }
}

#[tokio::test]
async fn renewal_needs_device_key_and_changes_nothing() {
    let (cluster, phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["east"]);
    let before = cluster.groups.snapshot().into_iter().map(|(_, memory)| memory.records).collect::<Vec<_>>();
    let first = renew(&cluster, &phone).await;
    let later_ms = cluster.env.clock.wall_ms() + 7_000;
    let reply = client.renew_token(&phone, Audience::JwtOnly, || later_ms, cluster.request()).await.unwrap();
    let second = reply.token.unwrap();
    assert_eq!((reply.clock_ahead_ms, second.expires_after_ms), (Some(7_000), 5 * 60_000));
    assert!(second.renew_after_ms <= second.expires_after_ms / 2);
    for token in [&first, &second.jwt, &first] {
        assert_eq!(validate_token(&client, token).await, Summary::Valid);
    }
    let after = cluster.groups.snapshot().into_iter().map(|(_, memory)| memory.records).collect::<Vec<_>>();
    assert_eq!(after, before, "a renewal writes nothing");
    let claims = Forger::new(&cluster, &first).claims;
    assert_eq!(
        (&claims["iss"], claims.get("status")),
        (&json!("https://kindred.example"), None),
        "status lists are off by default"
    );

    let stranger = LinkedDevice { device: cluster.device(), ..phone.clone() };
    let refused = client.renew_token(&stranger, Audience::Edge, || 0, cluster.request()).await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::ProofInvalid));
}

#[tokio::test]
async fn bad_tokens_never_sign_out() {
    use Summary::{Malformed, Stale, Undetermined};
    use TokenProblem as P;
    let (cluster, phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    let good = renew(&cluster, &phone).await;
    let forger = Forger::new(&cluster, &good);
    assert_eq!(
        validate_token(&client, &forger.claims(&json!({}))).await,
        Summary::Valid,
        "an unmodified token stays valid"
    );

    let (head, rest) = good.split_once('.').unwrap();
    let (claims, signature) = rest.split_once('.').unwrap();
    let other_claims = URL_SAFE_NO_PAD.encode(merged(&forger.claims, &json!({ "exp": u32::MAX })).to_string());
    let none = URL_SAFE_NO_PAD.encode(merged(&forger.header, &json!({ "alg": "none" })).to_string());
    let stranger = Forger { secret: [9; 32], header: forger.header.clone(), claims: forger.claims.clone() };
    let unknown_kid = kid("west", &RegionKeyId(SigningKey::from_bytes(&[9; 32]).verifying_key().to_bytes()));
    for (what, token, expected) in [
        ("tampered", format!("{head}.{other_claims}.{signature}"), Malformed(P::TokenSignature)),
        ("signed by another key", stranger.claims(&json!({})), Malformed(P::TokenSignature)),
        ("algorithm none", format!("{none}.{claims}."), Malformed(P::TokenUnreadable)),
        ("algorithm none, signed", forger.header(&json!({ "alg": "none" })), Malformed(P::TokenUnreadable)),
        ("another algorithm", forger.header(&json!({ "alg": "HS256" })), Malformed(P::TokenUnreadable)),
        ("another type", forger.header(&json!({ "typ": "JWT" })), Malformed(P::TokenUnreadable)),
        ("critical extensions", forger.header(&json!({ "crit": ["b64"] })), Malformed(P::TokenUnreadable)),
        ("an unknown key", stranger.header(&json!({ "kid": unknown_kid })), Stale(P::TokenKey)),
        ("of another cluster", forger.claims(&json!({ "iss": "https://x" })), Malformed(P::TokenIssuer)),
        ("another audience", forger.claims(&json!({ "aud": "bank" })), Malformed(P::TokenAudience)),
        ("foreign region", forger.claims(&json!({ "hr": "east" })), Malformed(P::TokenRegion)),
        ("no session in it", forger.claims(&json!({ "sid": null })), Malformed(P::TokenUnreadable)),
        ("expired", forger.claims(&json!({ "exp": 1_699_999_000 })), Stale(P::TokenExpired)),
        ("unknown session", forger.claims(&json!({ "sid": "07".repeat(16) })), Undetermined(Reason::SessionUnknown)),
        ("unknown account", forger.claims(&json!({ "sub": "nobody" })), Undetermined(Reason::AccountNotFound)),
        ("future set version", forger.claims(&json!({ "sv": 99 })), Undetermined(Reason::ShardUnavailable)),
        ("non-canonical subject", forger.claims(&json!({ "sub": "%61nn" })), Malformed(P::TokenUnreadable)),
        ("too long", format!("{good}{}", "A".repeat(2_048)), Malformed(P::TokenUnreadable)),
        ("no token at all", "hello".to_owned(), Malformed(P::TokenUnreadable)),
        ("replayed", good.clone(), Summary::Valid),
    ] {
        assert_eq!(validate_token(&client, &token).await, expected, "{what}");
        let question = Question { token, ..Question::default() };
        let message = ValidateStreamRequest { questions: vec![question], ..Default::default() };
        let mut streamed = client.validate_many(message).await.unwrap().replies;
        assert_eq!(summarize(streamed.remove(0).verdict), expected, "{what}, on a stream");
    }
    let holder = |key: &[u8]| ValidateRequest { token: good.clone(), holder: raw(key), ..Default::default() };
    let own = client.validate(holder(phone.device.key().as_bytes())).await.unwrap();
    assert_eq!(summarize(own.verdict), Summary::Valid);
    let swapped = client.validate(holder(cluster.device().key().as_bytes())).await.unwrap();
    assert_eq!(summarize(swapped.verdict), Malformed(P::TokenHolder));
}

#[tokio::test]
async fn token_verdict_follows_session_state() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let mut phone = cluster.register("ann", "west").await;
    let (companion, _) = cluster.link("north", &mut phone).await;
    let old = renew(&cluster, &phone).await;
    let token = renew(&cluster, &companion).await;

    let (rotated, _) = client.rotate_key(&phone, &cluster.device(), cluster.request()).await.unwrap();
    assert_eq!(validate_token(&client, &old).await, Summary::Stale(TokenProblem::TokenRotated));
    assert_eq!(validate_token(&client, &renew(&cluster, &rotated).await).await, Summary::Valid);
    assert_eq!(validate_token(&client, &token).await, Summary::Valid, "a sibling's token is unaffected");

    client.unlink(&rotated, &companion.session, cluster.request()).await.unwrap();
    let ended = Summary::SignedOut(EndReason::UserUnlinkedFromPrimary);
    assert_eq!(validate_token(&client, &token).await, ended);
    cluster.advance(TOKEN_TTL_MS + 120_000);
    assert_eq!(validate_token(&client, &token).await, ended, "SIGNED_OUT takes precedence over expiry");
    let refused = client.renew_token(&companion, Audience::Edge, || 0, cluster.request()).await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::SignedOut));
    let why = client.why(&phone.account, Which::Token(token), "").await.unwrap();
    let Some(Why::Ended(tombstone)) = why.answer else { panic!("expected a tombstone") };
    assert_eq!((tombstone.reason(), why.advice.is_empty()), (EndReason::UserUnlinkedFromPrimary, false));
}

#[tokio::test(start_paused = true)]
async fn refresher_renews_until_sign_out() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (companion, _) = cluster.link("north", &mut phone).await;
    let client = cluster.client(&["north", "east"]);
    let refresher = TokenRefresher::start(&client, &cluster.env, companion.clone(), Audience::Edge);
    let first = refresher.token().await.unwrap();
    assert_eq!(validate_token(&client, &first.jwt).await, Summary::Valid);
    tokio::time::sleep(Duration::from_millis(first.renew_after_ms * 9 / 10)).await;
    assert_eq!(refresher.token().await.unwrap(), first, "renewal is not due yet");
    tokio::time::sleep(Duration::from_millis(first.renew_after_ms / 10 + 2_000)).await;
    let second = refresher.clone().token().await.unwrap();
    assert_ne!(second.jwt, first.jwt);

    // A gateway rejects the token.
    let third = refresher.replace_rejected(&second.jwt).await.unwrap();
    assert_ne!(third.jwt, second.jwt);
    client.unlink(&phone, &companion.session, cluster.request()).await.unwrap();
    for ended in [refresher.replace_rejected(&third.jwt).await, refresher.token().await] {
        assert_eq!(ended.unwrap_err().reason(), Some(Reason::SignedOut));
    }
}

#[tokio::test(start_paused = true)]
async fn refresher_does_not_repeat_an_outdated_refusal() {
    let (cluster, phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    let ops = cluster.client(&[OPS]);
    let operator = || Operator { client: &ops, account: &phone.account, request: cluster.request() };
    let refresher = TokenRefresher::start(&client, &cluster.env, phone.clone(), Audience::Edge);
    let first = refresher.token().await.unwrap();
    operator().lock().await.unwrap();
    for _ in 0..2 {
        assert_eq!(refresher.replace_rejected(&first.jwt).await.unwrap_err().reason(), Some(Reason::AccountLocked));
    }
    operator().unlock().await.unwrap();
    assert_ne!(refresher.replace_rejected(&first.jwt).await.unwrap().jwt, first.jwt);
}

#[tokio::test]
async fn key_rotation_keeps_tokens_and_retirement_forces_renewal() {
    let (cluster, phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    let operator = cluster.client(&[OPS]);
    let first = renew(&cluster, &phone).await;
    let signing = async || {
        let keys = client.signing_keys(0).await.unwrap().keys;
        keys.into_iter().find(|key| key.region == "west" && key.state() == KeyState::Active).unwrap().kid
    };
    let old = signing().await;
    let keys = operator.rotate_region_key(&old, true).await.unwrap();
    assert_eq!(keys.iter().find(|key| key.name == old).unwrap().state(), KeyState::Passive);
    cluster.advance(1_000);
    let new = signing().await;
    let second = renew(&cluster, &phone).await;
    assert!(new != old && !second.starts_with(first.split_once('.').unwrap().0));
    for token in [&first, &second] {
        assert_eq!(validate_token(&client, token).await, Summary::Valid);
    }
    operator.retire_region_key(&old).await.unwrap();
    cluster.advance(1_000);
    assert_eq!(validate_token(&client, &first).await, Summary::Stale(TokenProblem::TokenKey));
    assert_eq!(validate_token(&client, &second).await, Summary::Valid);
    operator.retire_region_key(&new).await.unwrap();
    cluster.advance(1_000);
    assert_eq!(validate_token(&client, &second).await, Summary::Stale(TokenProblem::TokenKey));
    assert_eq!(validate_token(&client, &renew(&cluster, &phone).await).await, Summary::Valid);
}

#[tokio::test(start_paused = true)]
async fn new_verifier_gets_no_key_that_was_just_retired() {
    let (cluster, phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    renew(&cluster, &phone).await;
    cluster.advance(1_000);
    let west = async || client.signing_keys(0).await.unwrap().keys.into_iter().find(|key| key.region == "west");
    let old = west().await.unwrap().kid;
    cluster.client(&[OPS]).retire_region_key(&old).await.unwrap();
    assert_ne!(west().await.map(|key| key.kid), Some(old));
}

#[tokio::test]
async fn keyless_node_delegates_signing() {
    let (cluster, phone) = Cluster::with_account("west").await;
    let keyless = cluster.client(&[OPS]);
    let renewed = keyless.renew_token(&phone, Audience::Edge, || 0, cluster.request()).await.unwrap();
    assert_eq!(validate_token(&cluster.client(&["north"]), &renewed.token.unwrap().jwt).await, Summary::Valid);
}

#[tokio::test]
async fn tokens_verify_with_published_keys() {
    let (cluster, phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    let received = client.signing_keys(0).await.unwrap();
    assert_eq!(received.keys.len(), 9, "three regions, each with one active and two published keys");
    let public =
        received.keys.iter().map(|key| (key.region.clone(), RegionKeyId::from_slice(&key.public_key).unwrap()));
    let set = KeySet::new(received.issuer.clone(), received.version, public);
    let claims = verify(&renew(&cluster, &phone).await, &set).unwrap();
    assert_eq!((claims.account, claims.session), (phone.account.clone(), phone.session));
    assert!(
        client.signing_keys(received.version).await.unwrap().keys.is_empty(),
        "no keys are sent for the current version"
    );
    let published = received.keys.iter().filter(|key| key.state() == KeyState::Published);
    assert!(
        published.clone().count() == 6
            && published.clone().all(|key| key.changes_after_ms <= REGION_KEY_PASSIVE_MS * 3)
    );
}

#[tokio::test(start_paused = true)]
async fn acquire_connection_is_idempotent_and_needs_valid_token() {
    let cluster = Cluster::start().await;
    let ann = cluster.register("ann", "west").await;
    let bob = cluster.register("bob", "west").await;
    let token = renew(&cluster, &ann).await;
    let bobs = renew(&cluster, &bob).await;
    let acquire = async |token: &str, request: u8| {
        let request = AcquireConnectionRequest {
            token: token.into(),
            gateway: "g".into(),
            continues: 0,
            request_id: raw(&[request; 16]),
        };
        let received = SessionClient::new(cluster.channel("east")).acquire_connection(request).await;
        received.map(tonic::Response::into_inner).map_err(|status| Reason::of(&status))
    };
    let first = acquire(&token, 1).await.unwrap();
    assert_eq!(acquire(&token, 1).await, Ok(first));
    let sessions =
        async |of: &LinkedDevice| cluster.client(&["east"]).sessions(&of.account, "").await.unwrap().sessions;
    let before = (sessions(&ann).await, sessions(&bob).await);
    let transplanted = format!("{}.{}", bobs.rsplit_once('.').unwrap().0, token.rsplit_once('.').unwrap().1);
    assert_eq!(acquire(&transplanted, 2).await, Err(Some(Reason::ProofInvalid)));
    cluster.advance(TOKEN_TTL_MS + 3_600_000);
    assert_eq!(acquire(&token, 3).await, Err(Some(Reason::ProofInvalid)));
    assert_eq!((sessions(&ann).await, sessions(&bob).await), before);
}

#[tokio::test]
async fn token_names_the_role_and_is_valid_without_one() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    for (member, role, name) in [(&phone, Role::Primary, "primary"), (&laptop, Role::Companion, "companion")] {
        let token = renew(&cluster, member).await;
        let mut forger = Forger::new(&cluster, &token);
        assert_eq!((device_role(&token), &forger.claims["device_role"]), (Some(role), &json!(name)));
        // As release 0.2.0 issues it.
        forger.claims.as_object_mut().unwrap().remove("device_role");
        let released = forger.sign(&forger.header, &forger.claims);
        assert_eq!(device_role(&released), None);
        for token in [token, released] {
            assert_eq!(validate_token(&cluster.client(&["north"]), &token).await, Summary::Valid);
        }
    }
}
