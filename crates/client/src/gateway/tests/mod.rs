//! Tests each rule in `docs/reference/tokens.md` with controlled clocks, keys and feed events.

mod restarts;
mod seals;
mod strict;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::Signer as _;
use futures::FutureExt as _;
use kindred_core::cluster::instance::Instance;
use kindred_core::env::{Clock, Entropy, Env};
use kindred_core::id::{AccountId, PublicKey, SessionId};
use kindred_wire::convert::raw;
use kindred_wire::net::{Listener, Net, Stream};
use kindred_wire::pb::edge::v1::{GetKeysReply, SigningKey};
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::shards::BoxFuture;
use kindred_wire::token::signing::{Signer, kid, thumbprint};
use kindred_wire::token::{Audience, Claims, TokenError, sign};

use super::connections::{self, CloseReason, Connections};
use super::state::GatewayState;
use super::state_file::StateFile;
use super::verdict::{SignedOut, Verdict};
use super::{FAILSTATIC_MAX, Gateway, Options, state_file};
use crate::Client;
use crate::revocations::{EndedSession, FeedEvent, Position, SuspendedSession};

const ISSUER: &str = "https://kindred.example";
const SHARD: u32 = 100;
const HOUR_MS: u64 = 3_600_000;
const NOW_S: u64 = 1_800_000_000;
const DEVICE: PublicKey = PublicKey::ed25519([8; 32]);

/// Manual clocks and constant entropy.
#[derive(Clone, Default)]
pub(super) struct FakeEnv {
    pub(super) monotonic_ms: Arc<AtomicU64>,
    pub(super) wall_ms: Arc<AtomicU64>,
}

impl Clock for FakeEnv {
    fn monotonic_ms(&self) -> u64 {
        self.monotonic_ms.load(Ordering::Relaxed)
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }
}

impl Entropy for FakeEnv {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

struct Fixture {
    fake: FakeEnv,
    state: GatewayState,
}

impl Fixture {
    /// An empty state whose wall clock is `ahead_ms` ahead of the nodes'.
    fn empty(ahead_ms: u64) -> Self {
        let fake = FakeEnv::default();
        fake.monotonic_ms.store(5_000, Ordering::Relaxed);
        fake.wall_ms.store(NOW_S * 1_000 + ahead_ms, Ordering::Relaxed);
        let state = new_state(&fake);
        Self { fake, state }
    }

    /// A state with current keys and revocations.
    fn new() -> Self {
        let fixture = Self::empty(0);
        fixture.receive_keys(1, &[("eu", 1), ("us", 2)]);
        fixture.heartbeat();
        fixture.advance(2_000);
        fixture.heartbeat();
        fixture
    }

    fn advance(&self, ms: u64) {
        self.fake.monotonic_ms.fetch_add(ms, Ordering::Relaxed);
        self.fake.wall_ms.fetch_add(ms, Ordering::Relaxed);
    }

    fn receive_keys(&self, version: u64, keys: &[(&str, u8)]) {
        self.state.apply_keys(key_set(version, keys));
    }

    fn receive(&self, event: FeedEvent) {
        self.receive_with_shards(&[SHARD], event);
    }

    /// Applies an event from a node that lists these shards.
    fn receive_with_shards(&self, shards: &[u32], event: FeedEvent) {
        let positions = BTreeMap::from([(SHARD, Position::default())]);
        self.state.apply_event(event, &positions, &shards.iter().copied().collect());
    }

    fn heartbeat(&self) {
        self.receive(alive(SHARD, 0));
    }

    fn end(&self, sessions: &[u8]) {
        let sessions = sessions.iter().map(|session| ended(*session)).collect();
        self.receive(FeedEvent::Ended { shard: SHARD, sessions, position: Position::default() });
    }

    /// The state file after a shutdown.
    fn saved(&self) -> Vec<u8> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        self.state.backlog.set_idle();
        StateFile::open(&self.state, path.clone(), Vec::new()).unwrap();
        std::fs::read(path).unwrap()
    }

    /// A gateway that starts from `saved`, and reaches no node.
    fn restarted(&self, saved: &[u8]) -> Self {
        let state = new_state(&self.fake);
        assert!(state_file::load(&state, saved, &[]));
        state.end_start_wait();
        Self { fake: self.fake.clone(), state }
    }

    #[track_caller]
    fn assert_verdict(&self, token: &str, expected: &str) {
        let verdict = self.state.check(token, None);
        assert!(format!("{verdict:?}").starts_with(expected), "got {verdict:?}, expected {expected}");
    }
}

pub(super) fn env(fake: &FakeEnv) -> Env {
    Env { clock: Arc::new(fake.clone()), entropy: Arc::new(fake.clone()) }
}

pub(super) fn new_state(fake: &FakeEnv) -> GatewayState {
    GatewayState::new(env(fake), u64::try_from(FAILSTATIC_MAX.as_millis()).unwrap(), 1_000)
}

pub(super) fn key_set(version: u64, keys: &[(&str, u8)]) -> GetKeysReply {
    let keys = keys.iter().map(|(region, secret)| {
        let id = Signer::new(&[*secret; 32]).id();
        let region = (*region).to_owned();
        let public_key = raw(id.as_bytes());
        SigningKey { kid: kid(&region, &id), region, public_key, ..SigningKey::default() }
    });
    GetKeysReply { version, keys: keys.collect(), issuer: ISSUER.to_owned() }
}

fn alive(shard: u32, age_ms: u64) -> FeedEvent {
    FeedEvent::Alive { shard, age_ms, key_set_version: 1 }
}

fn ended(session: u8) -> EndedSession {
    let session = SessionId([session; 16]);
    let reason = EndReason::SelfLogout;
    EndedSession { session, seq: 3, reason, expired: false, log_index: 40, keep_ms: 49 * HOUR_MS }
}

fn claims(session: u8) -> Claims {
    Claims {
        audience: Audience::Edge,
        client: "web".into(),
        id: [session; 16],
        account: AccountId::new(b"ann").unwrap(),
        session: SessionId([session; 16]),
        region: "eu".into(),
        set_version: 1,
        key_generation: 1,
        issued_s: NOW_S,
        expires_s: NOW_S + 24 * 3_600,
        renew_s: NOW_S + 600,
        holder: thumbprint(&DEVICE),
        status: None,
    }
}

fn token(session: u8) -> String {
    signed(&claims(session), ISSUER, 1)
}

fn expiring(expires_s: u64) -> String {
    signed(&Claims { expires_s, ..claims(1) }, ISSUER, 1)
}

fn signed(claims: &Claims, issuer: &str, secret: u8) -> String {
    sign(claims, issuer, &Signer::new(&[secret; 32]))
}

/// Alters one part of a token and keeps its signature.
fn forged(token: &str, part: usize, change: impl Fn(String) -> String) -> String {
    let mut parts: Vec<_> = token.split('.').map(str::to_owned).collect();
    let text = String::from_utf8(URL_SAFE_NO_PAD.decode(&parts[part]).unwrap()).unwrap();
    let changed = change(text.clone());
    assert_ne!(text, changed);
    parts[part] = URL_SAFE_NO_PAD.encode(changed);
    parts.join(".")
}

/// A token for home region `eu`, signed with the key of `us`.
fn signed_by_other_region(claims: &Claims) -> String {
    let other = signed(&Claims { region: "us".into(), ..claims.clone() }, ISSUER, 2);
    let forged = forged(&other, 1, |claims| claims.replace("\"us\"", "\"eu\""));
    let body = forged.rsplit_once('.').unwrap().0;
    let signature = ed25519_dalek::SigningKey::from_bytes(&[2; 32]).sign(body.as_bytes());
    format!("{body}.{}", URL_SAFE_NO_PAD.encode(signature.to_bytes()))
}

#[test]
fn invalid_token_is_never_signed_out() {
    let fixture = Fixture::new();
    // The session is revoked, but a forged token must not reveal that.
    fixture.end(&[9]);
    let good = token(9);
    fixture.assert_verdict(&good, "SignedOut");
    let none = forged(&good, 0, |header| header.replace("EdDSA", "none"));
    let unsigned = format!("{}.", none.rsplit_once('.').unwrap().0);
    for (token, expected) in [
        (String::new(), "Malformed(Unreadable)"),
        ("x".repeat(3_000), "Malformed(Unreadable)"),
        (none, "Malformed(Unreadable)"),
        (unsigned, "Malformed(Unreadable)"),
        (forged(&good, 0, |header| header.replace("at+jwt", "jwt")), "Malformed(Unreadable)"),
        (forged(&good, 1, |claims| claims.replace("ann", "bob")), "Malformed(Signature)"),
        (signed(&claims(9), "https://other.example", 1), "Malformed(Issuer)"),
        (signed(&Claims { audience: Audience::JwtOnly, ..claims(9) }, ISSUER, 1), "Malformed(Audience)"),
        // A valid signature by another region's key.
        (signed_by_other_region(&claims(9)), "Malformed(Region)"),
        (signed(&claims(9), ISSUER, 3), "Stale(Key)"),
    ] {
        fixture.assert_verdict(&token, expected);
    }
    let other = fixture.state.check(&good, Some(&PublicKey::ed25519([9; 32])));
    assert_eq!(other, Verdict::Malformed(TokenError::Holder));
    assert!(matches!(fixture.state.check(&token(1), Some(&DEVICE)), Verdict::Valid(_)));
}

#[test]
fn a_genuine_token_is_signed_and_unexpired_whatever_became_of_its_session() {
    let f = Fixture::new();
    f.end(&[2]);
    let tokens = [token(1), token(2), expiring(NOW_S - 1), signed(&claims(1), ISSUER, 9), String::new()];
    assert_eq!(tokens.map(|token| f.state.is_genuine(&token)), [true, true, false, false, false]);
}

#[test]
fn valid_token_yields_session_and_is_cached() {
    let fixture = Fixture::new();
    let token = token(1);
    for _ in 0..3 {
        let Verdict::Valid(session) = fixture.state.check(&token, None) else { panic!("not valid") };
        assert_eq!((session.account.as_bytes(), session.id), (&b"ann"[..], SessionId([1; 16])));
    }
    assert_eq!(fixture.state.tokens(), 1);
}

#[test]
fn sessions_stay_valid_for_the_failstatic_window() {
    let fixture = Fixture::new();
    fixture.end(&[2]);
    // All nodes go down now. A token that expires later stays valid, because it could not have been renewed.
    fixture.advance(24 * HOUR_MS - 10_000);
    fixture.assert_verdict(&token(1), "Valid");
    fixture.assert_verdict(&expiring(NOW_S + 600), "Valid");
    fixture.assert_verdict(&expiring(NOW_S - 600), "Stale(Expired)");
    fixture.advance(10_000);
    fixture.assert_verdict(&token(1), "Undetermined");
    fixture.assert_verdict(&token(2), "SignedOut");
    // A node is back, so devices can renew.
    fixture.advance(60_000);
    fixture.heartbeat();
    fixture.assert_verdict(&token(1), "Stale(Expired)");
}

#[test]
fn partitioned_node_does_not_refresh_the_state() {
    let fixture = Fixture::new();
    fixture.advance(25 * HOUR_MS);
    fixture.receive(alive(SHARD, 24 * HOUR_MS));
    fixture.assert_verdict(&token(1), "Undetermined");
    fixture.receive(alive(SHARD, 2 * HOUR_MS));
    fixture.assert_verdict(&token(1), "Valid");
}

#[test]
fn undetermined_until_all_shards_report() {
    let fixture = Fixture::empty(0);
    fixture.assert_verdict(&token(1), "Undetermined");
    fixture.receive_keys(1, &[("eu", 1)]);
    fixture.assert_verdict(&token(1), "Undetermined");
    let event = |event| fixture.receive_with_shards(&[SHARD, SHARD + 1], event);

    let part = |position| FeedEvent::Snapshot { shard: SHARD + 1, sessions: vec![ended(1)], position };
    event(alive(SHARD, 0));
    fixture.advance(60_000);
    event(alive(SHARD, 0));
    fixture.assert_verdict(&token(2), "Undetermined");
    event(part(None));
    event(part(Some(Position::default())));
    fixture.assert_verdict(&token(2), "Undetermined");
    event(alive(SHARD + 1, 0));
    fixture.assert_verdict(&token(2), "Valid");
    fixture.assert_verdict(&token(1), "SignedOut");
}

#[test]
fn tokens_do_not_expire_while_one_region_is_down() {
    let fixture = Fixture::new();
    let heartbeat = |shard| fixture.receive_with_shards(&[SHARD, 200], alive(shard, 0));
    heartbeat(200);
    // Shard 200 becomes unreachable, so its devices cannot renew.
    fixture.advance(3 * HOUR_MS);
    heartbeat(SHARD);
    fixture.assert_verdict(&expiring(NOW_S + 3_600), "Valid");
    assert_eq!(fixture.state.age_ms(), Some(3 * HOUR_MS));
    heartbeat(200);
    fixture.assert_verdict(&expiring(NOW_S + 3_600), "Stale(Expired)");
}

#[test]
fn only_expiry_removes_a_revocation() {
    let fixture = Fixture::new();
    fixture.end(&[1, 2]);
    let snapshot = |sessions: &[u8], position| {
        let sessions = sessions.iter().map(|session| ended(*session)).collect();
        fixture.receive(FeedEvent::Snapshot { shard: SHARD, sessions, position });
    };
    snapshot(&[3], None);
    snapshot(&[], Some(Position { log_index: 99, ..Position::default() }));
    // A lagging node repeats a revocation.
    fixture.end(&[1]);
    for session in [1, 2, 3] {
        fixture.assert_verdict(&token(session), "SignedOut");
    }
    fixture.advance(40 * HOUR_MS);
    fixture.end(&[2]);
    fixture.advance(10 * HOUR_MS);
    fixture.heartbeat();
    let known = |session| fixture.state.revoked().get(&SessionId([session; 16])).is_some();
    assert_eq!([1, 2, 3].map(known), [false, true, false]);
    fixture.advance(40 * HOUR_MS);
    fixture.heartbeat();
    assert_eq!(fixture.state.revoked().len(), 0);
}

#[test]
fn only_revoked_sessions_are_signed_out_in_any_event_order() {
    let mut state = 1_u32;
    let mut draw = |below: u32| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 16) % below
    };
    let fixture = Fixture::new();
    let mut revoked = BTreeSet::new();
    let snapshot = |position| FeedEvent::Snapshot { shard: SHARD, sessions: Vec::new(), position };
    let tokens: Vec<_> = (0..32).map(token).collect();
    for _ in 0..2_000 {
        let session = u8::try_from(draw(32)).unwrap();
        match draw(8) {
            0 if draw(10) == 0 => {
                revoked.insert(session);
                fixture.end(&[session]);
            }
            1 => fixture.receive(snapshot(None)),
            2 => fixture.receive(snapshot(Some(Position::default()))),
            3 => fixture.receive_keys(u64::from(draw(5)), &[("eu", 1)]),
            4 => fixture.advance(u64::from(draw(20_000))),
            _ => fixture.heartbeat(),
        }
        let is_out = matches!(fixture.state.check(&tokens[usize::from(session)], None), Verdict::SignedOut(_));
        assert_eq!(is_out, revoked.contains(&session), "session {session}");
    }
    assert!(revoked.len() > 5);
}

#[test]
fn unknown_key_is_stale_only_after_a_refresh() {
    let fixture = Fixture::new();
    let next = signed(&claims(1), ISSUER, 5);
    fixture.advance(60_000);
    fixture.assert_verdict(&next, "Undetermined");
    // A refresh returns the same version, so the key does not exist.
    fixture.receive_keys(1, &[]);
    fixture.assert_verdict(&next, "Stale(Key)");
    // A heartbeat announces a newer key set.
    fixture.receive(FeedEvent::Alive { shard: SHARD, age_ms: 0, key_set_version: 2 });
    fixture.assert_verdict(&next, "Undetermined");
    fixture.receive_keys(2, &[("eu", 1), ("eu", 5)]);
    fixture.assert_verdict(&next, "Valid");
    // An older key set and an empty one are ignored.
    fixture.receive_keys(1, &[("eu", 1)]);
    fixture.receive_keys(3, &[]);
    fixture.assert_verdict(&next, "Valid");
}

#[test]
fn keys_of_another_instance_replace_the_current_ones_at_any_version() {
    let fixture = Fixture::new();
    let mut previous = token(1);
    for (instance, secret) in [(9, 5), (3, 6), (0, 7)] {
        let key_set_version = Instance(instance).key_set_version(1);
        let next = signed(&claims(1), ISSUER, secret);
        fixture.receive(FeedEvent::Alive { shard: SHARD, age_ms: 0, key_set_version });
        fixture.assert_verdict(&next, "Undetermined");
        fixture.receive_keys(key_set_version, &[("eu", secret)]);
        fixture.assert_verdict(&next, "Valid");
        fixture.assert_verdict(&previous, "Stale(Key)");
        previous = next;
    }
}

#[test]
fn retired_key_only_makes_its_tokens_stale() {
    let fixture = Fixture::new();
    let old = token(1);
    let kept = signed(&Claims { region: "us".into(), ..claims(2) }, ISSUER, 2);
    fixture.assert_verdict(&old, "Valid");
    fixture.assert_verdict(&kept, "Valid");
    fixture.receive_keys(2, &[("us", 2), ("eu", 4)]);
    fixture.assert_verdict(&old, "Stale(Key)");
    fixture.assert_verdict(&kept, "Valid");
}

#[test]
fn node_clock_corrects_the_local_clock() {
    const YEAR_MS: u64 = 365 * 24 * HOUR_MS;
    let fixture = Fixture::empty(YEAR_MS);
    fixture.receive_keys(1, &[("eu", 1)]);
    fixture.heartbeat();
    fixture.advance(2_000);
    fixture.heartbeat();
    fixture.assert_verdict(&token(1), "Stale(Expired)");
    fixture.state.set_clock(NOW_S * 1_000);
    fixture.assert_verdict(&token(1), "Valid");
    assert_eq!(fixture.state.clock_ahead_ms(), i64::try_from(YEAR_MS).unwrap() + 2_000);
}

#[test]
fn unfinished_replay_persists_the_old_position() {
    let fixture = Fixture::new();
    let position = |incarnation| Position { incarnation, log_index: 7, ..Position::default() };
    fixture.state.update_revocations(|revoked, _| {
        revoked.positions.insert(SHARD, position(1));
        revoked.replay_positions.insert(SHARD, position(0));
    });
    for (is_replaying, incarnation) in [(true, 0), (false, 1)] {
        if !is_replaying {
            fixture.state.update_revocations(|revoked, _| revoked.replay_positions.clear());
        }
        let restarted = fixture.restarted(&fixture.saved()).state;
        assert_eq!(restarted.revoked().positions[&SHARD], position(incarnation));
    }
}

#[test]
fn signed_out_verdict_carries_the_stub() {
    let fixture = Fixture::new();
    fixture.end(&[2]);
    let stub =
        SignedOut { session: SessionId([2; 16]), seq: 3, reason: EndReason::SelfLogout, expired: false, log_index: 40 };
    assert_eq!(fixture.state.check(&token(2), None), Verdict::SignedOut(stub));
}

#[test]
fn suspension_lasts_until_lifted_expired_or_revoked() {
    let fixture = Fixture::new();
    let suspend = |sessions: &[(u8, u64)]| {
        let of = |&(n, keep_ms): &(u8, u64)| SuspendedSession { session: SessionId([n; 16]), since_ms: 1_000, keep_ms };
        fixture.receive(FeedEvent::Suspended { shard: SHARD, sessions: sessions.iter().map(of).collect() });
    };
    suspend(&[(1, HOUR_MS), (2, HOUR_MS), (3, HOUR_MS)]);
    fixture.advance(500);
    assert_eq!(fixture.state.check(&token(1), None), Verdict::Suspended { since_ms: 1_500 });
    fixture.assert_verdict(&token(4), "Valid");

    let saved = fixture.saved();
    fixture.advance(HOUR_MS / 2);
    fixture.heartbeat();
    let restarted = fixture.restarted(&saved).state;
    let since_ms = HOUR_MS / 2 + 1_500;
    assert_eq!(restarted.check(&token(1), None), Verdict::Suspended { since_ms }, "a suspension survives a restart");

    fixture.end(&[2]);
    suspend(&[(3, 0)]);
    fixture.assert_verdict(&token(1), "Suspended");
    fixture.assert_verdict(&token(2), "SignedOut");
    fixture.assert_verdict(&token(3), "Valid");
    fixture.advance(HOUR_MS / 2);
    fixture.heartbeat();
    fixture.assert_verdict(&token(1), "Valid");
    fixture.assert_verdict(&token(2), "SignedOut");
}

#[test]
fn suspensions_are_lifted_per_shard() {
    let fixture = Fixture::new();
    let suspend = |shard, keep_ms| {
        let sessions = vec![SuspendedSession { session: SessionId([1; 16]), since_ms: 0, keep_ms }];
        fixture.receive(FeedEvent::Suspended { shard, sessions });
    };
    suspend(SHARD, HOUR_MS);
    suspend(200, HOUR_MS);
    // A snapshot reports both lifted and expired suspensions this way.
    suspend(SHARD, 0);
    fixture.assert_verdict(&token(1), "Suspended");
    suspend(200, 0);
    fixture.assert_verdict(&token(1), "Valid");
}

#[test]
fn connection_racing_a_revocation_closes_as_signed_out() {
    let fixture = Fixture::new();
    let session = fixture.state.session(&token(1)).unwrap();
    let connections = Arc::new(Connections::new(None, &env(&fixture.fake)));
    let event = FeedEvent::Ended { shard: SHARD, sessions: vec![ended(1)], position: Position::default() };
    // The device connects after the event is read and before it is applied.
    let revoked = connections::revoked_sessions(&event);
    let mut connection = connections.track(&session, 1, 0);
    fixture.receive(event);
    connections.end(revoked);
    let _later = connections.track(&session, 2, 1);
    let reason = connection.closed().now_or_never();
    assert!(matches!(reason, Some(CloseReason::SignedOut(ended)) if ended.session == session.id), "{reason:?}");
}

/// A network in which no connection attempt completes.
struct BlackHole;

impl Net for BlackHole {
    fn dial(&self, _: String) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(std::future::pending())
    }

    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
async fn reconnect_burst_is_queued() {
    let client = Client::connect(Arc::new(BlackHole), &["nowhere:1".to_owned()]).unwrap();
    let gateway = Gateway::start(&client, &env(&FakeEnv::default()), Options::default()).unwrap();
    gateway.state.apply_keys(key_set(1, &[("eu", 1)]));
    let token = token(1);
    let mut connects: Vec<_> = (0..1_000).map(|_| Box::pin(gateway.connect(&token, 0))).collect();
    let rejected = connects.iter_mut().filter_map(|connect| connect.as_mut().now_or_never()).count();
    assert_eq!(rejected, 0);
}

#[test]
fn a_lifetime_ends_on_time_during_an_outage() {
    let f = Fixture::new();
    let end = format!("\"end\":{},\"cnf\"", NOW_S + 15);
    let forged = forged(&token(1), 1, |claims| claims.replace("\"cnf\"", &end));
    let body = forged.rsplit_once('.').unwrap().0;
    let signature = ed25519_dalek::SigningKey::from_bytes(&[1; 32]).sign(body.as_bytes());
    let temporary = format!("{body}.{}", URL_SAFE_NO_PAD.encode(signature.to_bytes()));
    f.advance(12_000);
    f.assert_verdict(&temporary, "Valid");
    f.advance(1_000);
    assert_eq!(f.state.check(&temporary, None), Verdict::Stale(TokenError::Expired));
    assert_eq!(f.state.recheck(&temporary), Some(Verdict::Stale(TokenError::Expired)));
    f.assert_verdict(&token(2), "Valid");
}
