//! Account migration to another region while the account is in use.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::{Cluster, OPS};
use kindred_client::revocations::{Feed, News};
use kindred_client::{Client, Error, Member, Operator, Patience};
use kindred_core::id::{RegionKeyId, SessionId};
use kindred_wire::convert::raw;
use kindred_wire::pb::account::v1::GetAccountReply;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as Why;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{EndReason, Level, ValidateRequest};
use kindred_wire::reason::Reason;
use kindred_wire::signing::KeySet;
use kindred_wire::token::{Audience, verify};

/// An account in the west region with a primary, a live companion and an ended one.
struct Story {
    cluster: Cluster,
    client: Client,
    phone: Member,
    laptop: Member,
    ended: SessionId,
}

/// A simplified `Validate` verdict.
#[derive(Debug, PartialEq)]
enum Said {
    Valid,
    SignedOut(EndReason),
    Undetermined(Reason),
}

impl Story {
    async fn new() -> Self {
        let cluster = Cluster::start().await;
        let mut phone = cluster.register("ann", "west").await;
        let (laptop, _) = cluster.linked("north", &mut phone).await;
        let (tablet, _) = cluster.linked("east", &mut phone).await;
        let client = cluster.client(&["north", "east"]);
        client.unlink(&phone, &tablet.session, cluster.request()).await.unwrap();
        Self { cluster, client, phone, laptop, ended: tablet.session }
    }

    async fn to(&self, region: &str) -> Result<(), Error> {
        let client = self.cluster.client(&[OPS]);
        let request = self.cluster.request();
        Operator { client: &client, account: &self.phone.account, request }.move_to(region).await
    }

    async fn account(&self) -> GetAccountReply {
        self.client.account(&self.phone.account, "").await.unwrap()
    }

    async fn said(&self, session: SessionId, home: &str) -> Said {
        let request = ValidateRequest {
            account: raw(self.phone.account.as_bytes()),
            session: raw(session.as_bytes()),
            home_region: home.to_owned(),
            level: Level::Linearizable.into(),
            ..ValidateRequest::default()
        };
        said(self.client.validate(request).await.unwrap().verdict)
    }

    async fn token(&self) -> String {
        let renewed = self.client.renew_token(&self.laptop, Audience::Edge, || 0, self.cluster.request()).await;
        renewed.unwrap().token.unwrap().jwt
    }
}

fn said(verdict: Option<Verdict>) -> Said {
    match verdict.unwrap() {
        Verdict::Valid(_) => Said::Valid,
        Verdict::SignedOut(out) => Said::SignedOut(out.tombstone.unwrap().reason()),
        Verdict::Undetermined(doubt) => {
            Said::Undetermined(*Reason::ALL.iter().find(|reason| reason.proto() == doubt.reason()).unwrap())
        }
        other => panic!("{other:?}"),
    }
}

fn once() -> Patience {
    Patience { attempts: 1, ..Patience::default() }
}

#[tokio::test(start_paused = true)]
async fn whoever_remembers_the_old_home_finds_everybody_at_the_new_one() {
    let mut story = Story::new().await;
    let before = story.account().await;
    let sessions = story.client.sessions(&story.phone.account, "").await.unwrap();
    let old_token = story.token().await;
    story.to("east").await.unwrap();

    let after = story.account().await;
    assert_eq!((after.home_region.as_str(), after.home_epoch), ("east", before.home_epoch + 1));
    assert_eq!((after.set_version, after.auth_epoch), (before.set_version, before.auth_epoch));
    let moves = after.moves.unwrap();
    assert_eq!((moves.under_way, moves.latest.unwrap().from_region.as_str()), (None, "west"));
    for home in ["west", "east", "north", ""] {
        assert_eq!(story.said(story.phone.session, home).await, Said::Valid);
        assert_eq!(story.said(story.laptop.session, home).await, Said::Valid);
        assert_eq!(story.said(story.ended, home).await, Said::SignedOut(EndReason::UserUnlinkedFromPrimary));
        let listed = story.client.sessions(&story.phone.account, home).await.unwrap();
        assert_eq!(listed.sessions.len(), sessions.sessions.len());
        let which = Which::Session(raw(story.ended.as_bytes()));
        let why = story.client.why(&story.phone.account, which, home).await.unwrap();
        assert!(matches!(why.answer, Some(Why::Ended(_))), "{why:?}");
    }

    // The old token stays valid until it expires. The new home region signs the next one.
    let told = story.client.signing_keys(0).await.unwrap();
    let public = told.keys.iter().map(|key| (key.region.clone(), RegionKeyId::from_slice(&key.public_key).unwrap()));
    let keys = KeySet::new(told.issuer.clone(), told.version, public);
    let asked = ValidateRequest { token: old_token.clone(), ..ValidateRequest::default() };
    assert_eq!(said(story.client.validate(asked).await.unwrap().verdict), Said::Valid);
    let region = |token: &str| verify(token, &keys).unwrap().region;
    assert_eq!((region(&old_token), region(&story.token().await)), ("west".into(), "east".into()));

    // Devices with the old home region hint keep working.
    assert_eq!(story.phone.home_region, "west");
    let (tablet, _) = story.cluster.linked("west", &mut story.phone).await;
    story.client.unlink(&story.phone, &tablet.session, story.cluster.request()).await.unwrap();
    assert_eq!(story.said(tablet.session, "west").await, Said::SignedOut(EndReason::UserUnlinkedFromPrimary));
}

#[tokio::test(start_paused = true)]
async fn an_account_on_its_way_is_never_said_to_be_signed_out_or_not_there() {
    let story = Story::new().await;
    let hasty = story.cluster.client(&["north"]).with_patience(once());
    story.cluster.groups.move_by(0);
    story.to("east").await.unwrap();
    let moves = story.account().await.moves.unwrap();
    assert_eq!(moves.under_way.unwrap().to_region, "east");
    let change = async || {
        let refused = hasty.set_limit(&story.phone, 7, story.cluster.request()).await.unwrap_err();
        refused.reason()
    };
    assert_eq!(change().await, Some(Reason::AccountMoving));
    assert_eq!(story.said(story.laptop.session, "").await, Said::Valid, "reads still succeed");
    // Once the account is fenced and the move committed, neither region answers. Each run restarts from the first step
    // not known to be complete.
    story.cluster.groups.move_by(2);
    for steps in [1, 2] {
        assert_eq!(change().await, Some(Reason::AccountMoving));
        for session in [story.laptop.session, story.ended] {
            assert_eq!(story.said(session, "west").await, Said::Undetermined(Reason::AccountMoving));
        }
        let refused = hasty.sessions(&story.phone.account, "").await.unwrap_err();
        assert_eq!(refused.reason(), Some(Reason::AccountMoving));
        story.cluster.groups.move_by(steps);
    }
    // Activated at the destination, but not yet released at the source.
    assert_eq!(story.said(story.laptop.session, "").await, Said::Valid);
    story.cluster.groups.move_by(usize::MAX);
    assert_eq!(story.said(story.laptop.session, "west").await, Said::Valid);
    story.client.set_limit(&story.phone, 7, story.cluster.request()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_change_that_comes_while_the_account_moves_is_done_where_it_goes() {
    let story = Story::new().await;
    story.cluster.groups.move_by(0);
    story.to("east").await.unwrap();
    let unlinks = story.client.unlink(&story.phone, &story.laptop.session, story.cluster.request());
    let arrives = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        story.cluster.groups.move_by(usize::MAX);
    };
    let (ended, ()) = tokio::join!(unlinks, arrives);
    assert_eq!(ended.unwrap().tombstone.unwrap().reason(), EndReason::UserUnlinkedFromPrimary);
    assert_eq!(story.account().await.home_region, "east");
}

#[tokio::test(start_paused = true)]
async fn a_ticket_that_is_approved_while_the_account_moves_links_one_device_once() {
    let mut story = Story::new().await;
    let (_, what) = story.cluster.scanned("north", &mut story.phone).await;
    story.cluster.groups.move_by(0);
    story.to("east").await.unwrap();
    story.cluster.groups.move_by(1);
    let request = story.cluster.request();
    let approves = story.client.approve(&story.phone, &what, request);
    let arrives = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        story.cluster.groups.move_by(usize::MAX);
    };
    let (receipt, ()) = tokio::join!(approves, arrives);
    let receipt = receipt.unwrap();
    assert_eq!(story.client.approve(&story.phone, &what, request).await.unwrap(), receipt);
    let listed = story.client.sessions(&story.phone.account, "").await.unwrap();
    assert_eq!(listed.sessions.len(), 3);
    assert_eq!(story.said(receipt.session, "west").await, Said::Valid);

    // An approval retried after a migration gets the same receipt from the new home region.
    let (_, what) = story.cluster.scanned("west", &mut story.phone).await;
    let request = story.cluster.request();
    let first = story.client.approve(&story.phone, &what, request).await.unwrap();
    story.to("north").await.unwrap();
    assert_eq!(story.client.approve(&story.phone, &what, request).await.unwrap(), first);
    assert_eq!(story.account().await.set_version, first.version_after);
}

#[tokio::test(start_paused = true)]
async fn a_move_can_be_taken_back_until_it_is_fenced() {
    let story = Story::new().await;
    story.cluster.groups.move_by(0);
    story.to("east").await.unwrap();
    story.to("west").await.unwrap();
    story.client.set_limit(&story.phone, 7, story.cluster.request()).await.unwrap();
    story.cluster.groups.move_by(usize::MAX);
    let account = story.account().await;
    assert_eq!((account.home_region.as_str(), account.moves.unwrap_or_default()), ("west", Default::default()));
}

#[tokio::test(start_paused = true)]
async fn watches_and_gateways_hear_what_happens_after_the_move() {
    let story = Story::new().await;
    let known = story.account().await.set_version;
    // Start one version back to get an immediate event: the frontend clock is frozen, so no heartbeat would arrive.
    let mut watch = story.client.watch_account(&story.phone.account, known - 1, "west");
    let mut feed = Feed::follow(&story.client, BTreeMap::new());
    // Make sure that both streams have started before the migration.
    assert!(matches!(watch.next().await.unwrap(), Event::Change(change) if change.version == known));
    feed.next().await;
    story.to("east").await.unwrap();
    story.client.unlink(&story.phone, &story.laptop.session, story.cluster.request()).await.unwrap();
    let heard = async {
        loop {
            if let Event::Change(change) = watch.next().await.unwrap() {
                return change;
            }
        }
    };
    let change = tokio::time::timeout(Duration::from_secs(60), heard).await.expect("the watch did not follow the migration");
    assert_eq!((change.version, change.ended.len()), (known + 1, 1));
    let told = async {
        loop {
            let (News::Ended { sessions, .. } | News::Snapshot { sessions, .. }) = feed.next().await else { continue };
            if sessions.iter().any(|ended| ended.session == story.laptop.session) {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), told).await.expect("the feed did not report the revocation");
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_has_not_heard_of_the_move_does_not_hide_what_came_later() {
    let story = Story::new().await;
    let old_home = story.cluster.groups.account_shard("west", &story.phone.account);
    story.cluster.groups.keep_behind(old_home);
    story.to("east").await.unwrap();
    let unlinked = story.client.unlink(&story.phone, &story.laptop.session, story.cluster.request()).await.unwrap();
    let asked = |min_position| ValidateRequest {
        account: raw(story.phone.account.as_bytes()),
        session: raw(story.laptop.session.as_bytes()),
        home_region: "west".to_owned(),
        level: Level::Local.into(),
        min_position,
        ..ValidateRequest::default()
    };
    let client = &story.client;
    let answer = async |min_position| said(client.validate(asked(min_position)).await.unwrap().verdict);
    assert_eq!(answer(None).await, Said::Valid, "without a position, the stale replica answers");
    assert!(unlinked.position.is_some());
    assert_eq!(answer(unlinked.position).await, Said::SignedOut(EndReason::UserUnlinkedFromPrimary));
}
