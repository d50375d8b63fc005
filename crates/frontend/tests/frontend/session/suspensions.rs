//! An unlink by the primary becomes a suspension while the home region is unreachable (I23).

use crate::support::{Cluster, OPS, validate_request};
use kindred_client::revocations::{Feed, FeedEvent};
use kindred_client::{Client, LinkedDevice, Operator};
use kindred_core::id::{RequestId, ShardId};
use kindred_core::limits::SUSPENSION_NOTICE_TTL_MS;
use kindred_core::outcome::Outcome;
use kindred_core::state_machine::command::Command;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as Why;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{Level, Question, ValidateReply, ValidateStreamRequest};

/// An account in the west region with two companions, and a client in the east.
struct Fixture {
    cluster: Cluster,
    client: Client,
    home: ShardId,
    /// The east shard that stores the account's suspensions.
    suspension_shard: ShardId,
    phone: LinkedDevice,
    laptop: LinkedDevice,
    tablet: LinkedDevice,
}

impl Fixture {
    async fn new() -> Self {
        let (cluster, mut phone) = Cluster::with_account("west").await;
        let (laptop, _) = cluster.link("west", &mut phone).await;
        let (tablet, _) = cluster.link("west", &mut phone).await;
        let client = cluster.no_retry("east");
        let of = |region| cluster.groups.account_shard(region, &phone.account);
        let home = of("west");
        let suspension_shard = of("east");
        Self { cluster, client, home, suspension_shard, phone, laptop, tablet }
    }

    /// Starts with the home shard leaderless for `outage_ms`.
    async fn with_home_outage(outage_ms: u64) -> Self {
        let fixture = Self::new().await;
        fixture.cluster.groups.set_leaderless(fixture.home, Some(outage_ms));
        fixture
    }

    async fn verdict(&self, of: &LinkedDevice, level: Level) -> Verdict {
        self.client.validate(validate_request(of, level)).await.unwrap().verdict.unwrap()
    }

    async fn verdicts(&self, of: &[&LinkedDevice]) -> Vec<ValidateReply> {
        let question = |of: &&LinkedDevice| Question {
            account: raw(of.account.as_bytes()),
            session: raw(of.session.as_bytes()),
            ..Question::default()
        };
        let questions = of.iter().map(question).collect();
        let level = Level::Local.into();
        let message = ValidateStreamRequest { batch: 1, level, questions, home_region: String::new() };
        self.client.validate_many(message).await.unwrap().replies
    }

    /// Has the phone unlink the laptop. Returns true if that became a suspension.
    async fn unlink_suspends(&self, request: RequestId) -> bool {
        let reply = self.client.unlink(&self.phone, &self.laptop.session, request).await;
        reply.is_ok_and(|reply| reply.suspension.is_some())
    }
}

fn is_suspended(verdict: &Verdict) -> bool {
    matches!(verdict, Verdict::Suspended(suspended) if suspended.unlinked)
}

#[tokio::test(start_paused = true)]
async fn unlink_during_outage_suspends_only_its_target() {
    let fixture = Fixture::with_home_outage(6_000).await;
    let request = fixture.cluster.request();
    let reply = fixture.client.unlink(&fixture.phone, &fixture.laptop.session, request).await.unwrap();
    let suspension = reply.suspension.unwrap();
    assert_eq!(
        (&suspension.session[..], &suspension.request_id[..]),
        (fixture.laptop.session.as_bytes(), &request.0[..])
    );
    assert_eq!((suspension.region.as_str(), reply.position.unwrap().shard), ("east", fixture.suspension_shard.0));
    assert!(reply.tombstone.is_none() && !reply.already_ended && reply.retry_after_ms > 0);

    for level in [Level::Local, Level::Linearizable] {
        assert!(is_suspended(&fixture.verdict(&fixture.laptop, level).await), "{level:?}");
    }
    assert!(matches!(fixture.verdict(&fixture.tablet, Level::Local).await, Verdict::Valid(_)));
    assert!(matches!(fixture.verdict(&fixture.tablet, Level::Linearizable).await, Verdict::Undetermined(_)));
    let reported = fixture.verdicts(&[&fixture.tablet, &fixture.laptop, &fixture.phone]).await;
    let suspension = reported.iter().map(|reply| is_suspended(reply.verdict.as_ref().unwrap()));
    assert_eq!(suspension.collect::<Vec<_>>(), [false, true, false]);
    let which = Which::Session(raw(fixture.laptop.session.as_bytes()));
    let why = fixture.client.why(&fixture.phone.account, which, "").await.unwrap();
    assert!(why.advice.contains("keep the credentials"), "{why:?}");
    let Some(Why::Suspended(reported)) = &why.answer else { panic!("{why:?}") };
    assert!(reported.request_id.is_empty(), "the suspended device must not learn the request id");
}

#[tokio::test(start_paused = true)]
async fn tombstone_overrides_suspension_after_outage() {
    let fixture = Fixture::with_home_outage(6_000).await;
    let request = fixture.cluster.request();
    assert!(fixture.unlink_suspends(request).await);
    fixture.cluster.groups.set_leaderless(fixture.home, None);
    let account = fixture.client.account(&fixture.phone.account, "").await.unwrap();
    assert_eq!(account.suspensions.len(), 1);
    assert!(account.suspensions[0].request_id.is_empty());
    let ops = fixture.cluster.client(&[OPS]);
    assert_eq!(ops.account(&fixture.phone.account, "").await.unwrap().suspensions[0].request_id, request.0[..]);
    let set = fixture.client.sessions(&fixture.phone.account, "").await.unwrap();
    assert_eq!(set.sessions.len(), 3, "a suspension ends no session");
    assert!(
        is_suspended(&fixture.verdict(&fixture.laptop, Level::Linearizable).await),
        "the home region has not applied the unlink yet"
    );

    // The primary retries before the other region forwards the unlink.
    assert!(!fixture.unlink_suspends(request).await);
    let Verdict::SignedOut(out) = fixture.verdict(&fixture.laptop, Level::Linearizable).await else {
        panic!("expected SIGNED_OUT")
    };
    assert_eq!(out.tombstone.unwrap().command, request.0[..]);
    assert!(matches!(fixture.verdict(&fixture.tablet, Level::Linearizable).await, Verdict::Valid(_)));
}

#[tokio::test(start_paused = true)]
async fn suspension_needs_primary_and_sustained_outage() {
    let fixture = Fixture::with_home_outage(6_000).await;
    let client = &fixture.client;
    let request = fixture.cluster.request();
    client.unlink(&fixture.laptop, &fixture.laptop.session, request).await.expect_err("a companion cannot suspend");
    let ops = fixture.cluster.no_retry(OPS);
    let operator = Operator { client: &ops, account: &fixture.phone.account, request };
    operator.unlink(&fixture.laptop.session, false).await.expect_err("an operator cannot suspend");
    client.unlink(&fixture.phone, &fixture.phone.session, request).await.expect_err("the primary cannot be suspended");
    assert!(matches!(fixture.verdict(&fixture.laptop, Level::Local).await, Verdict::Valid(_)));

    // Asymmetric partition: replicas are fresh, but this node cannot reach the home region.
    let fixture = Fixture::with_home_outage(0).await;
    let request = fixture.cluster.request();
    assert!(!fixture.unlink_suspends(request).await);
    fixture.cluster.advance(4_000);
    assert!(!fixture.unlink_suspends(request).await);
    fixture.cluster.advance(1_000);
    assert!(fixture.unlink_suspends(request).await);
}

#[tokio::test(start_paused = true)]
async fn suspension_from_unreachable_region_lapses() {
    let fixture = Fixture::with_home_outage(6_000).await;
    assert!(fixture.unlink_suspends(fixture.cluster.request()).await);
    fixture.cluster.groups.set_leaderless(fixture.home, None);
    for (outage_ms, is_denied) in [(SUSPENSION_NOTICE_TTL_MS - 1, true), (SUSPENSION_NOTICE_TTL_MS, false)] {
        fixture.cluster.groups.set_leaderless(fixture.suspension_shard, Some(outage_ms));
        let verdict = fixture.verdict(&fixture.laptop, Level::Linearizable).await;
        assert_eq!((is_suspended(&verdict), matches!(verdict, Verdict::Valid(_))), (is_denied, !is_denied));
    }
}

#[tokio::test(start_paused = true)]
async fn feed_reports_suspension_and_lift() {
    let fixture = Fixture::with_home_outage(6_000).await;
    let request = fixture.cluster.request();
    assert!(fixture.unlink_suspends(request).await);
    let mut feed = Feed::follow(&fixture.client, std::collections::BTreeMap::new());
    let first = next_suspensions(&mut feed).await;
    assert_eq!(first, (fixture.suspension_shard.0, vec![(fixture.laptop.session, true)]));

    let account = fixture.phone.account.clone();
    let session = fixture.laptop.session;
    let lift = Command::Lift { account, session, request, has_ended: false };
    let lifted = fixture.cluster.groups.propose_as_leader(fixture.suspension_shard, lift);
    assert!(matches!(lifted.reply, Ok(Outcome::Done)), "{lifted:?}");
    assert_eq!(next_suspensions(&mut feed).await, (fixture.suspension_shard.0, vec![(session, false)]));
    assert!(matches!(fixture.verdict(&fixture.laptop, Level::Local).await, Verdict::Valid(_)));
}

/// The next suspension event: its shard, and whether each session is suspended.
async fn next_suspensions(feed: &mut Feed) -> (u32, Vec<(kindred_core::id::SessionId, bool)>) {
    loop {
        if let FeedEvent::Suspended { shard, sessions } = feed.next().await {
            assert!(sessions.iter().all(|reported| reported.keep_ms <= SUSPENSION_NOTICE_TTL_MS));
            return (shard, sessions.iter().map(|reported| (reported.session, reported.keep_ms > 0)).collect());
        }
    }
}
