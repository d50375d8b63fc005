//! Tests each rule in `docs/reference/tokens.md` with controlled clocks, keys and feed events.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::Signer as _;
use futures::FutureExt as _;
use kindred_core::env::{Clock, Entropy, Env};
use kindred_core::id::{AccountId, DeviceKey, SessionId};
use kindred_wire::convert::raw;
use kindred_wire::net::{Listener, Net, Stream};
use kindred_wire::pb::edge::v1::{GetKeysReply, SigningKey};
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::shards::BoxFuture;
use kindred_wire::signing::{Signer, kid, thumbprint};
use kindred_wire::token::{Audience, Claims, Problem, sign};

use super::connections::{self, Connections, Lost};
use super::knowledge::Knowledge;
use super::verdict::{SignedOut, Verdict};
use super::{FAILSTATIC_MAX, Gateway, Options, stored};
use crate::Client;
use crate::revocations::{Ended, News, Position, Suspended};

const ISSUER: &str = "https://kindred.example";
const SHARD: u32 = 100;
const HOUR_MS: u64 = 3_600_000;
/// An arbitrary time.
const NOW_S: u64 = 1_800_000_000;
const DEVICE: DeviceKey = DeviceKey([8; 32]);

/// Manual clocks and constant entropy.
#[derive(Clone, Default)]
struct World {
    monotonic_ms: Arc<AtomicU64>,
    wall_ms: Arc<AtomicU64>,
}

impl Clock for World {
    fn monotonic_ms(&self) -> u64 {
        self.monotonic_ms.load(Ordering::Relaxed)
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }
}

impl Entropy for World {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

/// A gateway state and its clocks.
struct Scene {
    world: World,
    knowledge: Knowledge,
}

impl Scene {
    /// An empty state whose wall clock is `ahead_ms` ahead of the nodes'.
    fn silent(ahead_ms: u64) -> Self {
        let world = World::default();
        world.monotonic_ms.store(5_000, Ordering::Relaxed);
        world.wall_ms.store(NOW_S * 1_000 + ahead_ms, Ordering::Relaxed);
        let knowledge = begin(&world);
        Self { world, knowledge }
    }

    /// A state with current keys and revocations.
    fn new() -> Self {
        let scene = Self::silent(0);
        scene.told_keys(1, &[("eu", 1), ("us", 2)]);
        scene.hears();
        scene.pass(2_000);
        scene.hears();
        scene
    }

    fn pass(&self, ms: u64) {
        self.world.monotonic_ms.fetch_add(ms, Ordering::Relaxed);
        self.world.wall_ms.fetch_add(ms, Ordering::Relaxed);
    }

    fn told_keys(&self, version: u64, keys: &[(&str, u8)]) {
        self.knowledge.take_keys(key_set(version, keys));
    }

    fn news(&self, news: News) {
        self.news_of(&[SHARD], news);
    }

    /// Applies an event from a node that lists these shards.
    fn news_of(&self, shards: &[u32], news: News) {
        let positions = BTreeMap::from([(SHARD, Position::default())]);
        self.knowledge.take_news(news, &positions, &shards.iter().copied().collect());
    }

    fn hears(&self) {
        self.news(News::Alive { shard: SHARD, age_ms: 0, key_set_version: 1 });
    }

    fn end(&self, sessions: &[u8]) {
        let sessions = sessions.iter().map(|session| ended(*session)).collect();
        self.news(News::Ended { shard: SHARD, sessions, position: Position::default() });
    }

    #[track_caller]
    fn says(&self, token: &str, expected: &str) {
        let verdict = self.knowledge.check(token, None);
        assert!(format!("{verdict:?}").starts_with(expected), "got {verdict:?}, expected {expected}");
    }
}

fn env(world: &World) -> Env {
    Env { clock: Arc::new(world.clone()), entropy: Arc::new(world.clone()) }
}

fn begin(world: &World) -> Knowledge {
    Knowledge::new(env(world), u64::try_from(FAILSTATIC_MAX.as_millis()).unwrap(), 1_000)
}

fn key_set(version: u64, keys: &[(&str, u8)]) -> GetKeysReply {
    let keys = keys.iter().map(|(region, secret)| {
        let id = Signer::new(&[*secret; 32]).id();
        SigningKey {
            kid: kid(region, &id),
            region: (*region).to_owned(),
            public_key: raw(id.as_bytes()),
            ..SigningKey::default()
        }
    });
    GetKeysReply { version, keys: keys.collect(), issuer: ISSUER.to_owned() }
}

fn ended(session: u8) -> Ended {
    let (session, reason) = (SessionId([session; 16]), EndReason::SelfLogout);
    Ended { session, seq: 3, reason, log_index: 40, keep_ms: 49 * HOUR_MS }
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
fn abroad(claims: &Claims) -> String {
    let there = signed(&Claims { region: "us".into(), ..claims.clone() }, ISSUER, 2);
    let forged = forged(&there, 1, |claims| claims.replace("\"us\"", "\"eu\""));
    let body = forged.rsplit_once('.').unwrap().0;
    let signature = ed25519_dalek::SigningKey::from_bytes(&[2; 32]).sign(body.as_bytes());
    format!("{body}.{}", URL_SAFE_NO_PAD.encode(signature.to_bytes()))
}

#[test]
fn what_is_wrong_with_a_token_never_signs_anybody_out() {
    let scene = Scene::new();
    // The session is revoked, but a forged token must not reveal that.
    scene.end(&[9]);
    let good = token(9);
    scene.says(&good, "SignedOut");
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
        (abroad(&claims(9)), "Malformed(Region)"),
        (signed(&claims(9), ISSUER, 3), "Stale(Key)"),
    ] {
        scene.says(&token, expected);
    }
    let other = scene.knowledge.check(&good, Some(&DeviceKey([9; 32])));
    assert_eq!(other, Verdict::Malformed(Problem::Holder));
    assert!(matches!(scene.knowledge.check(&token(1), Some(&DEVICE)), Verdict::Valid(_)));
}

#[test]
fn a_token_says_whose_it_is_and_is_verified_once() {
    let scene = Scene::new();
    let token = token(1);
    for _ in 0..3 {
        let Verdict::Valid(session) = scene.knowledge.check(&token, None) else { panic!("not valid") };
        assert_eq!((session.account.as_bytes(), session.id), (&b"ann"[..], SessionId([1; 16])));
    }
    assert_eq!(scene.knowledge.tokens(), 1);
}

#[test]
fn with_everything_down_sessions_go_on_for_failstatic_and_nobody_is_signed_out() {
    let scene = Scene::new();
    scene.end(&[2]);
    // All nodes go down now. A token that expires later stays valid, because it could not have been renewed.
    scene.pass(24 * HOUR_MS - 10_000);
    scene.says(&token(1), "Valid");
    scene.says(&signed(&Claims { expires_s: NOW_S + 600, ..claims(1) }, ISSUER, 1), "Valid");
    scene.says(&signed(&Claims { expires_s: NOW_S - 600, ..claims(1) }, ISSUER, 1), "Stale(Expired)");
    scene.pass(10_000);
    scene.says(&token(1), "Undetermined");
    scene.says(&token(2), "SignedOut");
    // A node is back, so devices can renew.
    scene.pass(60_000);
    scene.hears();
    scene.says(&token(1), "Stale(Expired)");
}

#[test]
fn a_node_that_is_cut_off_itself_keeps_nothing_fresh() {
    let scene = Scene::new();
    scene.pass(25 * HOUR_MS);
    scene.news(News::Alive { shard: SHARD, age_ms: 24 * HOUR_MS, key_set_version: 1 });
    scene.says(&token(1), "Undetermined");
    scene.news(News::Alive { shard: SHARD, age_ms: 2 * HOUR_MS, key_set_version: 1 });
    scene.says(&token(1), "Valid");
}

#[test]
fn nothing_is_said_before_all_shards_were_heard() {
    let scene = Scene::silent(0);
    scene.says(&token(1), "Undetermined");
    scene.told_keys(1, &[("eu", 1)]);
    scene.says(&token(1), "Undetermined");
    let news = |news| scene.news_of(&[SHARD, SHARD + 1], news);
    let alive = |shard| News::Alive { shard, age_ms: 0, key_set_version: 1 };
    let part = |position| News::Snapshot { shard: SHARD + 1, sessions: vec![ended(1)], position };
    news(alive(SHARD));
    scene.pass(60_000);
    news(alive(SHARD));
    scene.says(&token(2), "Undetermined");
    news(part(None));
    news(part(Some(Position::default())));
    scene.says(&token(2), "Undetermined");
    news(alive(SHARD + 1));
    scene.says(&token(2), "Valid");
    scene.says(&token(1), "SignedOut");
}

#[test]
fn a_region_that_is_down_alone_costs_its_devices_nothing() {
    let scene = Scene::new();
    let alive = |shard, age_ms| scene.news_of(&[SHARD, 200], News::Alive { shard, age_ms, key_set_version: 1 });
    alive(200, 0);
    // Shard 200 becomes unreachable, so its devices cannot renew.
    scene.pass(3 * HOUR_MS);
    alive(SHARD, 0);
    scene.says(&signed(&Claims { expires_s: NOW_S + 3_600, ..claims(1) }, ISSUER, 1), "Valid");
    assert_eq!(scene.knowledge.age_ms(), Some(3 * HOUR_MS));
    alive(200, 0);
    scene.says(&signed(&Claims { expires_s: NOW_S + 3_600, ..claims(1) }, ISSUER, 1), "Stale(Expired)");
}

#[test]
fn only_its_own_time_takes_a_session_from_those_that_have_ended() {
    let scene = Scene::new();
    scene.end(&[1, 2]);
    let snapshot = |sessions: &[u8], position| {
        let sessions = sessions.iter().map(|session| ended(*session)).collect();
        scene.news(News::Snapshot { shard: SHARD, sessions, position });
    };
    snapshot(&[3], None);
    snapshot(&[], Some(Position { log_index: 99, ..Position::default() }));
    // A lagging node repeats a revocation.
    scene.end(&[1]);
    for session in [1, 2, 3] {
        scene.says(&token(session), "SignedOut");
    }
    scene.pass(40 * HOUR_MS);
    scene.end(&[2]);
    scene.pass(10 * HOUR_MS);
    scene.hears();
    let known = |session| scene.knowledge.revoked().get(&SessionId([session; 16])).is_some();
    assert_eq!([1, 2, 3].map(known), [false, true, false]);
    scene.pass(40 * HOUR_MS);
    scene.hears();
    assert_eq!(scene.knowledge.revoked().len(), 0);
}

#[test]
fn whoever_is_signed_out_was_named_whatever_the_order_of_news() {
    // A fixed linear congruential sequence is random enough.
    let mut state = 1_u32;
    let mut draw = |below: u32| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 16) % below
    };
    let (scene, mut named) = (Scene::new(), BTreeSet::new());
    let tokens: Vec<_> = (0..32).map(token).collect();
    for _ in 0..2_000 {
        let session = u8::try_from(draw(32)).unwrap();
        match draw(8) {
            0 if draw(10) == 0 => {
                named.insert(session);
                scene.end(&[session]);
            }
            1 => scene.news(News::Snapshot { shard: SHARD, sessions: Vec::new(), position: None }),
            2 => scene.news(News::Snapshot { shard: SHARD, sessions: Vec::new(), position: Some(Position::default()) }),
            3 => scene.told_keys(u64::from(draw(5)), &[("eu", 1)]),
            4 => scene.pass(u64::from(draw(20_000))),
            _ => scene.hears(),
        }
        let is_out = matches!(scene.knowledge.check(&tokens[usize::from(session)], None), Verdict::SignedOut(_));
        assert_eq!(is_out, named.contains(&session), "session {session}");
    }
    assert!(named.len() > 5);
}

#[test]
fn an_unknown_key_is_asked_for_before_it_counts_as_gone() {
    let scene = Scene::new();
    let next = signed(&claims(1), ISSUER, 5);
    scene.pass(60_000);
    scene.says(&next, "Undetermined");
    // A refresh returns the same version, so the key does not exist.
    scene.told_keys(1, &[]);
    scene.says(&next, "Stale(Key)");
    // A heartbeat announces a newer key set.
    scene.news(News::Alive { shard: SHARD, age_ms: 0, key_set_version: 2 });
    scene.says(&next, "Undetermined");
    scene.told_keys(2, &[("eu", 1), ("eu", 5)]);
    scene.says(&next, "Valid");
    // An older key set and an empty one are ignored.
    scene.told_keys(1, &[("eu", 1)]);
    scene.told_keys(3, &[]);
    scene.says(&next, "Valid");
}

#[test]
fn a_key_that_is_taken_away_costs_renewals_and_no_session() {
    let scene = Scene::new();
    let (old, kept) = (token(1), signed(&Claims { region: "us".into(), ..claims(2) }, ISSUER, 2));
    scene.says(&old, "Valid");
    scene.says(&kept, "Valid");
    scene.told_keys(2, &[("us", 2), ("eu", 4)]);
    scene.says(&old, "Stale(Key)");
    scene.says(&kept, "Valid");
}

#[test]
fn a_wrong_clock_here_is_put_right_by_the_nodes() {
    const YEAR_MS: u64 = 365 * 24 * HOUR_MS;
    let scene = Scene::silent(YEAR_MS);
    scene.told_keys(1, &[("eu", 1)]);
    scene.hears();
    scene.pass(2_000);
    scene.hears();
    scene.says(&token(1), "Stale(Expired)");
    scene.knowledge.set_clock(NOW_S * 1_000);
    scene.says(&token(1), "Valid");
    assert_eq!(scene.knowledge.clock_ahead_ms(), i64::try_from(YEAR_MS).unwrap() + 2_000);
}

#[test]
fn a_gateway_that_starts_while_no_node_answers_knows_what_it_knew() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("known");
    let before = Scene::new();
    before.end(&[2]);
    stored::write(&before.knowledge, &path).unwrap();

    let again = |later_ms: u64| {
        before.world.wall_ms.fetch_add(later_ms, Ordering::Relaxed);
        before.world.monotonic_ms.store(0, Ordering::Relaxed);
        let knowledge = begin(&before.world);
        stored::read(&knowledge, &path).unwrap();
        Scene { world: before.world.clone(), knowledge }
    };
    let soon = again(HOUR_MS);
    soon.says(&token(1), "Valid");
    soon.says(&token(2), "SignedOut");
    assert_eq!(soon.knowledge.age_ms(), Some(HOUR_MS));
    assert_eq!(soon.knowledge.revoked().positions.len(), 1);
    // After a large clock jump the state is too stale for VALID, but revocations remain.
    let late = again(100 * HOUR_MS);
    late.says(&token(1), "Undetermined");
    late.says(&token(2), "SignedOut");

    // After a backward jump the downtime is unknown.
    before.world.wall_ms.store(0, Ordering::Relaxed);
    let reset = again(0);
    reset.says(&token(1), "Undetermined");
    reset.says(&token(2), "SignedOut");

    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let error = stored::read(&begin(&before.world), &path).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::InvalidData);
    std::fs::remove_file(&path).unwrap();
    stored::read(&begin(&before.world), &path).unwrap();
}

#[test]
fn a_gateway_that_owes_a_recovered_cluster_reminders_begins_where_it_was_before() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("known");
    let scene = Scene::new();
    let place = |incarnation| Position { incarnation, log_index: 7, ..Position::default() };
    scene.knowledge.change(|revoked, _| {
        revoked.positions.insert(SHARD, place(1));
        revoked.owed.insert(SHARD, place(0));
    });
    for (owes, incarnation) in [(true, 0), (false, 1)] {
        if !owes {
            scene.knowledge.change(|revoked, _| revoked.owed.clear());
        }
        stored::write(&scene.knowledge, &path).unwrap();
        let again = begin(&scene.world);
        stored::read(&again, &path).unwrap();
        assert_eq!(again.revoked().positions[&SHARD], place(incarnation));
    }
}

#[test]
fn the_stub_of_a_session_is_told() {
    let scene = Scene::new();
    scene.end(&[2]);
    let stub = SignedOut { session: SessionId([2; 16]), seq: 3, reason: EndReason::SelfLogout, log_index: 40 };
    assert_eq!(scene.knowledge.check(&token(2), None), Verdict::SignedOut(stub));
}

#[test]
fn whoever_is_suspended_is_denied_until_that_is_over_and_an_end_goes_first() {
    let scene = Scene::new();
    let suspend = |sessions: &[(u8, u64)]| {
        let of = |(session, keep_ms): &(u8, u64)| Suspended {
            session: SessionId([*session; 16]),
            since_ms: 1_000,
            keep_ms: *keep_ms,
        };
        scene.news(News::Suspended { shard: SHARD, sessions: sessions.iter().map(of).collect() });
    };
    suspend(&[(1, HOUR_MS), (2, HOUR_MS), (3, HOUR_MS)]);
    scene.pass(500);
    assert_eq!(scene.knowledge.check(&token(1), None), Verdict::Suspended { since_ms: 1_500 });
    scene.says(&token(4), "Valid");

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("known");
    stored::write(&scene.knowledge, &path).unwrap();
    scene.pass(HOUR_MS / 2);
    scene.hears();
    let again = begin(&scene.world);
    stored::read(&again, &path).unwrap();
    let since_ms = HOUR_MS / 2 + 1_500;
    assert_eq!(again.check(&token(1), None), Verdict::Suspended { since_ms }, "a suspension survives a restart");

    scene.end(&[2]);
    suspend(&[(3, 0)]);
    scene.says(&token(1), "Suspended");
    scene.says(&token(2), "SignedOut");
    scene.says(&token(3), "Valid");
    scene.pass(HOUR_MS / 2);
    scene.hears();
    scene.says(&token(1), "Valid");
    scene.says(&token(2), "SignedOut");
}

#[test]
fn what_one_region_lifts_another_may_still_hold() {
    let scene = Scene::new();
    let suspend = |shard, keep_ms| {
        let sessions = vec![Suspended { session: SessionId([1; 16]), since_ms: 0, keep_ms }];
        scene.news(News::Suspended { shard, sessions });
    };
    suspend(SHARD, HOUR_MS);
    suspend(200, HOUR_MS);
    // A snapshot reports both lifted and expired suspensions this way.
    suspend(SHARD, 0);
    scene.says(&token(1), "Suspended");
    suspend(200, 0);
    scene.says(&token(1), "Valid");
}

#[test]
fn whoever_connects_while_its_end_is_told_hears_of_it_and_not_of_who_came_after() {
    let scene = Scene::new();
    let session = scene.knowledge.session(&token(1)).unwrap();
    let connections = Arc::new(Connections::new(None, &env(&scene.world)));
    let news = News::Ended { shard: SHARD, sessions: vec![ended(1)], position: Position::default() };
    // The device connects after the event is read and before it is applied.
    let told = connections::ended(&news);
    let mut connection = connections.hold(&session, 1, 0);
    scene.news(news);
    connections.end(told);
    let _later = connections.hold(&session, 2, 1);
    let lost = connection.lost().now_or_never();
    assert!(matches!(lost, Some(Lost::SignedOut(ended)) if ended.session == session.id), "{lost:?}");
}

/// A network in which no connection attempt completes.
struct Silence;

impl Net for Silence {
    fn dial(&self, _: String) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(std::future::pending())
    }

    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
async fn however_many_devices_come_back_at_once_each_waits_for_its_turn() {
    let client = Client::connect(Arc::new(Silence), &["nowhere:1".to_owned()]).unwrap();
    let gateway = Gateway::start(&client, &env(&World::default()), Options::default()).unwrap();
    gateway.knowledge.take_keys(key_set(1, &[("eu", 1)]));
    let token = token(1);
    let mut asking: Vec<_> = (0..1_000).map(|_| Box::pin(gateway.connect(&token, 0))).collect();
    let sent_away = asking.iter_mut().filter_map(|asking| asking.as_mut().now_or_never()).count();
    assert_eq!(sent_away, 0);
}
