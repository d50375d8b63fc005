//! An unlink by the primary becomes a suspension while the home region is unreachable (I23).

use crate::support::Cluster;
use kindred_client::revocations::{Feed, News};
use kindred_client::{Client, Member, Operator, Patience};
use kindred_core::command::{Command, Outcome};
use kindred_core::id::{RequestId, ShardId};
use kindred_core::limits::SUSPENSION_TOLD_FOR_MS;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as Why;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{Level, Question, ValidateReply, ValidateRequest, ValidateStreamRequest};

/// An account in the west region with two companions, and a client in the east.
struct World {
    cluster: Cluster,
    client: Client,
    home: ShardId,
    /// The east shard that stores the account's suspensions.
    elsewhere: ShardId,
    phone: Member,
    laptop: Member,
    tablet: Member,
}

impl World {
    async fn new() -> Self {
        let cluster = Cluster::start().await;
        let mut phone = cluster.register("ann", "west").await;
        let (laptop, _) = cluster.linked("west", &mut phone).await;
        let (tablet, _) = cluster.linked("west", &mut phone).await;
        let client = cluster.client(&["east"]).with_patience(Patience { attempts: 1, ..Patience::default() });
        let of = |region| cluster.groups.account_shard(region, &phone.account);
        let (home, elsewhere) = (of("west"), of("east"));
        Self { cluster, client, home, elsewhere, phone, laptop, tablet }
    }

    /// Starts with the home shard leaderless for `outage_ms`.
    async fn cut_off(silent_ms: u64) -> Self {
        let world = Self::new().await;
        world.cluster.groups.silence(world.home, Some(silent_ms));
        world
    }

    async fn verdict(&self, of: &Member, level: Level) -> Verdict {
        let (account, session) = (raw(of.account.as_bytes()), raw(of.session.as_bytes()));
        let request = ValidateRequest { account, session, level: level.into(), ..ValidateRequest::default() };
        self.client.validate(request).await.unwrap().verdict.unwrap()
    }

    async fn verdicts(&self, of: &[&Member]) -> Vec<ValidateReply> {
        let question = |of: &&Member| Question {
            account: raw(of.account.as_bytes()),
            session: raw(of.session.as_bytes()),
            ..Question::default()
        };
        let (questions, level) = (of.iter().map(question).collect(), Level::Local.into());
        let message = ValidateStreamRequest { batch: 1, level, questions, home_region: String::new() };
        self.client.validate_many(message).await.unwrap().replies
    }

    /// Has the phone unlink the laptop. Returns true if that became a suspension.
    async fn is_held(&self, request: RequestId) -> bool {
        let reply = self.client.unlink(&self.phone, &self.laptop.session, request).await;
        reply.is_ok_and(|reply| reply.suspension.is_some())
    }
}

fn is_held(verdict: &Verdict) -> bool {
    matches!(verdict, Verdict::Suspended(suspended) if suspended.unlinked)
}

#[tokio::test(start_paused = true)]
async fn what_the_phone_unlinks_while_home_is_silent_is_suspended_and_nobody_else_is() {
    let world = World::cut_off(6_000).await;
    let request = world.cluster.request();
    let reply = world.client.unlink(&world.phone, &world.laptop.session, request).await.unwrap();
    let held = reply.suspension.unwrap();
    assert_eq!((&held.session[..], &held.request_id[..]), (world.laptop.session.as_bytes(), &request.0[..]));
    assert_eq!((held.region.as_str(), reply.position.unwrap().shard), ("east", world.elsewhere.0));
    assert!(reply.tombstone.is_none() && !reply.already_ended && reply.retry_after_ms > 0);

    for level in [Level::Local, Level::Linearizable] {
        assert!(is_held(&world.verdict(&world.laptop, level).await), "{level:?}");
    }
    assert!(matches!(world.verdict(&world.tablet, Level::Local).await, Verdict::Valid(_)));
    assert!(matches!(world.verdict(&world.tablet, Level::Linearizable).await, Verdict::Undetermined(_)));
    let told = world.verdicts(&[&world.tablet, &world.laptop, &world.phone]).await;
    let held = told.iter().map(|reply| is_held(reply.verdict.as_ref().unwrap()));
    assert_eq!(held.collect::<Vec<_>>(), [false, true, false]);
    let which = Which::Session(raw(world.laptop.session.as_bytes()));
    let why = world.client.why(&world.phone.account, which, "").await.unwrap();
    assert!(why.advice.contains("keep the credentials"), "{why:?}");
    let Some(Why::Suspended(told)) = &why.answer else { panic!("{why:?}") };
    assert!(told.request_id.is_empty(), "the suspended device must not learn the request id");
}

#[tokio::test(start_paused = true)]
async fn home_decides_when_it_is_back_and_its_tombstone_goes_first() {
    let world = World::cut_off(6_000).await;
    let request = world.cluster.request();
    assert!(world.is_held(request).await);
    world.cluster.groups.silence(world.home, None);
    let account = world.client.account(&world.phone.account, "").await.unwrap();
    assert_eq!(account.suspensions.len(), 1);
    assert!(account.suspensions[0].request_id.is_empty());
    let ops = world.cluster.client(&[crate::support::OPS]);
    assert_eq!(ops.account(&world.phone.account, "").await.unwrap().suspensions[0].request_id, request.0[..]);
    let set = world.client.sessions(&world.phone.account, "").await.unwrap();
    assert_eq!(set.sessions.len(), 3, "a suspension ends no session");
    assert!(is_held(&world.verdict(&world.laptop, Level::Linearizable).await), "the home region has not applied the unlink yet");

    // The primary retries before the other region forwards the unlink.
    assert!(!world.is_held(request).await);
    let Verdict::SignedOut(out) = world.verdict(&world.laptop, Level::Linearizable).await else { panic!("expected SIGNED_OUT") };
    assert_eq!(out.tombstone.unwrap().command, request.0[..]);
    assert!(matches!(world.verdict(&world.tablet, Level::Linearizable).await, Verdict::Valid(_)));
}

#[tokio::test(start_paused = true)]
async fn only_the_primary_has_a_session_suspended_and_only_once_home_has_been_silent_for_a_while() {
    let world = World::cut_off(6_000).await;
    let (client, request) = (&world.client, world.cluster.request());
    client.unlink(&world.laptop, &world.laptop.session, request).await.expect_err("a companion cannot suspend");
    let ops =
        world.cluster.client(&[crate::support::OPS]).with_patience(Patience { attempts: 1, ..Patience::default() });
    let operator = Operator { client: &ops, account: &world.phone.account, request };
    operator.unlink(&world.laptop.session, false).await.expect_err("an operator cannot suspend");
    client.unlink(&world.phone, &world.phone.session, request).await.expect_err("the primary cannot be suspended");
    assert!(matches!(world.verdict(&world.laptop, Level::Local).await, Verdict::Valid(_)));

    // Asymmetric partition: replicas are fresh, but this node cannot reach the home region.
    let world = World::cut_off(0).await;
    let request = world.cluster.request();
    assert!(!world.is_held(request).await);
    world.cluster.advance(4_000);
    assert!(!world.is_held(request).await);
    world.cluster.advance(1_000);
    assert!(world.is_held(request).await);
}

#[tokio::test(start_paused = true)]
async fn a_region_that_is_lost_holds_nobody_for_ever() {
    let world = World::cut_off(6_000).await;
    assert!(world.is_held(world.cluster.request()).await);
    world.cluster.groups.silence(world.home, None);
    for (silent_ms, is_denied) in [(SUSPENSION_TOLD_FOR_MS - 1, true), (SUSPENSION_TOLD_FOR_MS, false)] {
        world.cluster.groups.silence(world.elsewhere, Some(silent_ms));
        let verdict = world.verdict(&world.laptop, Level::Linearizable).await;
        assert_eq!((is_held(&verdict), matches!(verdict, Verdict::Valid(_))), (is_denied, !is_denied));
    }
}

#[tokio::test(start_paused = true)]
async fn gateways_are_told_of_a_suspension_and_of_its_end() {
    let world = World::cut_off(6_000).await;
    let request = world.cluster.request();
    assert!(world.is_held(request).await);
    let mut feed = Feed::follow(&world.client, std::collections::BTreeMap::new());
    let first = heard(&mut feed).await;
    assert_eq!(first, (world.elsewhere.0, vec![(world.laptop.session, true)]));

    let (account, session) = (world.phone.account.clone(), world.laptop.session);
    let lift = Command::Lift { account, session, request, has_ended: false };
    let lifted = world.cluster.groups.by_leader(world.elsewhere, lift);
    assert!(matches!(lifted.reply, Ok(Outcome::Done)), "{lifted:?}");
    assert_eq!(heard(&mut feed).await, (world.elsewhere.0, vec![(session, false)]));
    assert!(matches!(world.verdict(&world.laptop, Level::Local).await, Verdict::Valid(_)));
}

/// The next suspension event: its shard, and whether each session is suspended.
async fn heard(feed: &mut Feed) -> (u32, Vec<(kindred_core::id::SessionId, bool)>) {
    loop {
        if let News::Suspended { shard, sessions } = feed.next().await {
            assert!(sessions.iter().all(|told| told.keep_ms <= SUSPENSION_TOLD_FOR_MS));
            return (shard, sessions.iter().map(|told| (told.session, told.keep_ms > 0)).collect());
        }
    }
}
