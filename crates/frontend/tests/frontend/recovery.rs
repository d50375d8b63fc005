//! Repair of state lost in a disaster recovery, from what devices and gateways still hold (I24).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::Cluster;
use kindred_client::gateway::Options;
use kindred_client::revocations::{Feed, News};
use kindred_client::{Client, Gateway, Member, Verdict as Judged};
use kindred_core::incarnation::of;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::tombstone::Actor;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::{EndReason, RenewTokenReply, Tombstone, ValidateRequest};
use kindred_wire::reason::Reason;
use kindred_wire::token::{Audience, Problem};

struct Story {
    cluster: Cluster,
    client: Client,
    phone: Member,
}

impl Story {
    async fn new() -> Self {
        let cluster = Cluster::start().await;
        let phone = cluster.register("ann", "west").await;
        let client = cluster.client(&["east", "north"]);
        Self { cluster, client, phone }
    }

    async fn links(&mut self) -> Member {
        self.cluster.linked("west", &mut self.phone).await.0
    }

    /// Unlinks `companion`. After a recovery, retries with the new `auth_epoch`.
    async fn unlinks(&mut self, companion: &Member) {
        let unlink = self.client.unlink(&self.phone, &companion.session, self.cluster.request()).await;
        if let Err(error) = unlink {
            assert_eq!(error.reason(), Some(Reason::EpochChanged));
            self.phone.auth_epoch = error.number("auth_epoch").unwrap();
            self.client.unlink(&self.phone, &companion.session, self.cluster.request()).await.unwrap();
        }
    }

    /// Renews with the device key and, unless it is empty, the `last` token.
    async fn renewed(&self, by: &Member, last: &str) -> Result<RenewTokenReply, Reason> {
        let renewed = self.client.renew_token_by(by, Audience::Edge, last, || 0, self.cluster.request()).await;
        renewed.map_err(|error| error.reason().unwrap())
    }

    async fn token(&self, by: &Member) -> String {
        self.renewed(by, "").await.unwrap().token.unwrap().jwt
    }

    async fn verdict(&self, of: &Member) -> Verdict {
        let (account, session) = (raw(of.account.as_bytes()), raw(of.session.as_bytes()));
        let request = ValidateRequest { account, session, ..ValidateRequest::default() };
        self.client.validate(request).await.unwrap().verdict.unwrap()
    }

    /// Waits for the session's tombstone.
    async fn ended(&self, of: &Member) -> Tombstone {
        for _ in 0..10_000 {
            if let Verdict::SignedOut(out) = self.verdict(of).await {
                return out.tombstone.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{} is still live", of.session);
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_that_was_forgotten_is_back_for_its_token_and_its_key() {
    let mut story = Story::new().await;
    let tablet = story.links().await;
    let then = story.cluster.groups.picture();
    let laptop = story.links().await;
    let token = story.token(&laptop).await;
    story.cluster.groups.recover(then);

    assert_eq!(story.renewed(&laptop, "").await.unwrap_err(), Reason::ProofInvalid, "the session is unknown");
    let thief = Member { device: story.cluster.device(), ..laptop.clone() };
    assert_eq!(story.renewed(&thief, &token).await.unwrap_err(), Reason::ProofInvalid, "the token alone is not enough");
    let other = story.token(&tablet).await;
    assert_eq!(story.renewed(&laptop, &other).await.unwrap_err(), Reason::ProofInvalid, "another session's token is not enough");

    let back = story.renewed(&laptop, &token).await.unwrap().session.unwrap();
    assert_eq!(
        (back.session, of(back.seq)),
        (raw(laptop.session.as_bytes()), 1),
        "same session id, new sequence number"
    );
    for member in [&story.phone, &tablet, &laptop] {
        assert!(matches!(story.verdict(member).await, Verdict::Valid(_)));
    }
    let again = story.renewed(&laptop, &token).await.unwrap().session.unwrap();
    assert_eq!(again.seq, back.seq);
    story.unlinks(&laptop).await;
    assert_eq!(story.renewed(&laptop, &token).await.unwrap_err(), Reason::SignedOut, "an ended session is not readmitted");
}

#[tokio::test(start_paused = true)]
async fn where_nothing_was_lost_an_old_token_changes_nothing() {
    let mut story = Story::new().await;
    let tablet = story.links().await;
    let token = story.token(&tablet).await;
    story.unlinks(&tablet).await;
    let before = story.cluster.groups.picture();
    assert_eq!(story.renewed(&tablet, &token).await.unwrap_err(), Reason::SignedOut);
    assert!(story.cluster.groups.picture() == before, "the renewal wrote a log entry");
}

#[tokio::test(start_paused = true)]
async fn who_had_ended_as_a_gateway_knows_ends_again_by_name_and_is_not_let_in() {
    let mut story = Story::new().await;
    let (tablet, watch) = (story.links().await, story.links().await);
    let then = story.cluster.groups.picture();
    let laptop = story.links().await;
    let tokens = [story.token(&laptop).await, story.token(&watch).await];
    story.unlinks(&tablet).await;
    story.unlinks(&laptop).await;
    let gateway = Gateway::start(&story.client, &story.cluster.env, Options::default()).unwrap();
    gateway.ready().await;
    assert_eq!(gateway.status().revoked, 2);
    story.cluster.groups.recover(then);

    let tombstone = story.ended(&tablet).await;
    assert_eq!(tombstone.reason(), EndReason::UserUnlinkedFromPrimary, "the original reason is kept");
    assert_eq!(tombstone.actor, Some(Actor::ActorOperator("recovery".into())));
    assert_eq!(story.renewed(&laptop, &tokens[0]).await.unwrap_err(), Reason::SignedOut);
    assert!(matches!(story.verdict(&watch).await, Verdict::Valid(_)), "an unreported session stays live");
    // Hyper sends the real date here, by which the token has expired.
    let judged = gateway.check(&tokens[1]);
    assert!(matches!(judged, Judged::Valid(_) | Judged::Stale(Problem::Expired)), "{judged:?}");

    // A new gateway receives both revocations.
    let mut feed = Feed::follow(&story.client, BTreeMap::new());
    let mut named = Vec::new();
    while !(named.contains(&tablet.session) && named.contains(&laptop.session)) {
        if let News::Snapshot { sessions, .. } | News::Ended { sessions, .. } = feed.next().await {
            named.extend(sessions.iter().map(|ended| ended.session));
        }
    }
    assert!(!named.contains(&watch.session));
}
