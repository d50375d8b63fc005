//! Account migration to another region while the account is in use.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::{Cluster, OPS, Summary, summarize, validate_request};
use kindred_client::revocations::{Feed, FeedEvent};
use kindred_client::{Client, Error, LinkedDevice, Operator};
use kindred_core::id::{RegionKeyId, SessionId};
use kindred_wire::convert::raw;
use kindred_wire::pb::account::v1::GetAccountReply;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as Why;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{EndReason, Level, ValidateRequest};
use kindred_wire::reason::Reason;
use kindred_wire::token::signing::KeySet;
use kindred_wire::token::{Audience, verify};

/// An account in the west region with a primary, a live companion and an ended one.
struct Fixture {
    cluster: Cluster,
    client: Client,
    phone: LinkedDevice,
    laptop: LinkedDevice,
    ended: SessionId,
}

impl Fixture {
    async fn new() -> Self {
        let (cluster, mut phone) = Cluster::with_account("west").await;
        let (laptop, _) = cluster.link("north", &mut phone).await;
        let (tablet, _) = cluster.link("east", &mut phone).await;
        let client = cluster.client(&["north", "east"]);
        client.unlink(&phone, &tablet.session, cluster.request()).await.unwrap();
        Self { cluster, client, phone, laptop, ended: tablet.session }
    }

    async fn migrate_to(&self, region: &str) -> Result<(), Error> {
        let client = self.cluster.client(&[OPS]);
        let request = self.cluster.request();
        Operator { client: &client, account: &self.phone.account, request }.move_to(region).await
    }

    async fn account(&self) -> GetAccountReply {
        self.client.account(&self.phone.account, "").await.unwrap()
    }

    async fn validate(&self, session: SessionId, home: &str) -> Summary {
        let request = ValidateRequest {
            account: raw(self.phone.account.as_bytes()),
            session: raw(session.as_bytes()),
            home_region: home.to_owned(),
            level: Level::Linearizable.into(),
            ..ValidateRequest::default()
        };
        summarize(self.client.validate(request).await.unwrap().verdict)
    }

    async fn token(&self) -> String {
        let renewed = self.client.renew_token(&self.laptop, Audience::Edge, || 0, self.cluster.request()).await;
        renewed.unwrap().token.unwrap().jwt
    }
}

#[tokio::test(start_paused = true)]
async fn stale_home_hint_finds_migrated_account() {
    let mut fixture = Fixture::new().await;
    let before = fixture.account().await;
    let sessions = fixture.client.sessions(&fixture.phone.account, "").await.unwrap();
    let old_token = fixture.token().await;
    fixture.migrate_to("east").await.unwrap();

    let after = fixture.account().await;
    assert_eq!((after.home_region.as_str(), after.home_epoch), ("east", before.home_epoch + 1));
    assert_eq!((after.set_version, after.auth_epoch), (before.set_version, before.auth_epoch));
    let moves = after.moves.unwrap();
    assert_eq!((moves.under_way, moves.latest.unwrap().from_region.as_str()), (None, "west"));
    for home in ["west", "east", "north", ""] {
        assert_eq!(fixture.validate(fixture.phone.session, home).await, Summary::Valid);
        assert_eq!(fixture.validate(fixture.laptop.session, home).await, Summary::Valid);
        assert_eq!(fixture.validate(fixture.ended, home).await, Summary::SignedOut(EndReason::UserUnlinkedFromPrimary));
        let listed = fixture.client.sessions(&fixture.phone.account, home).await.unwrap();
        assert_eq!(listed.sessions.len(), sessions.sessions.len());
        let which = Which::Session(raw(fixture.ended.as_bytes()));
        let why = fixture.client.why(&fixture.phone.account, which, home).await.unwrap();
        assert!(matches!(why.answer, Some(Why::Ended(_))), "{why:?}");
    }

    // The old token stays valid until it expires. The new home region signs the next one.
    let received = fixture.client.signing_keys(0).await.unwrap();
    let public =
        received.keys.iter().map(|key| (key.region.clone(), RegionKeyId::from_slice(&key.public_key).unwrap()));
    let keys = KeySet::new(received.issuer.clone(), received.version, public);
    let request = ValidateRequest { token: old_token.clone(), ..ValidateRequest::default() };
    assert_eq!(summarize(fixture.client.validate(request).await.unwrap().verdict), Summary::Valid);
    let region = |token: &str| verify(token, &keys).unwrap().region;
    assert_eq!((region(&old_token), region(&fixture.token().await)), ("west".into(), "east".into()));

    // Devices with the old home region hint keep working.
    assert_eq!(fixture.phone.home_region, "west");
    let (tablet, _) = fixture.cluster.link("west", &mut fixture.phone).await;
    fixture.client.unlink(&fixture.phone, &tablet.session, fixture.cluster.request()).await.unwrap();
    assert_eq!(fixture.validate(tablet.session, "west").await, Summary::SignedOut(EndReason::UserUnlinkedFromPrimary));
}

#[tokio::test(start_paused = true)]
async fn migrating_account_is_never_signed_out_or_missing() {
    let fixture = Fixture::new().await;
    let no_retry_client = fixture.cluster.no_retry("north");
    fixture.cluster.groups.allow_migration_steps(0);
    fixture.migrate_to("east").await.unwrap();
    let moves = fixture.account().await.moves.unwrap();
    assert_eq!(moves.under_way.unwrap().to_region, "east");
    let change = async || {
        let refused = no_retry_client.set_limit(&fixture.phone, 7, fixture.cluster.request()).await.unwrap_err();
        refused.reason()
    };
    assert_eq!(change().await, Some(Reason::AccountMoving));
    assert_eq!(fixture.validate(fixture.laptop.session, "").await, Summary::Valid, "reads still succeed");
    // Once the account is fenced and the move committed, neither region answers. Each run restarts from the first step
    // not known to be complete.
    fixture.cluster.groups.allow_migration_steps(2);
    for steps in [1, 2] {
        assert_eq!(change().await, Some(Reason::AccountMoving));
        for session in [fixture.laptop.session, fixture.ended] {
            assert_eq!(fixture.validate(session, "west").await, Summary::Undetermined(Reason::AccountMoving));
        }
        let refused = no_retry_client.sessions(&fixture.phone.account, "").await.unwrap_err();
        assert_eq!(refused.reason(), Some(Reason::AccountMoving));
        fixture.cluster.groups.allow_migration_steps(steps);
    }
    // Activated at the destination, but not yet released at the source.
    assert_eq!(fixture.validate(fixture.laptop.session, "").await, Summary::Valid);
    fixture.cluster.groups.allow_migration_steps(usize::MAX);
    assert_eq!(fixture.validate(fixture.laptop.session, "west").await, Summary::Valid);
    fixture.client.set_limit(&fixture.phone, 7, fixture.cluster.request()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn write_during_migration_applies_at_destination() {
    let fixture = Fixture::new().await;
    fixture.cluster.groups.allow_migration_steps(0);
    fixture.migrate_to("east").await.unwrap();
    let unlinks = fixture.client.unlink(&fixture.phone, &fixture.laptop.session, fixture.cluster.request());
    let finish_migration = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        fixture.cluster.groups.allow_migration_steps(usize::MAX);
    };
    let (ended, ()) = tokio::join!(unlinks, finish_migration);
    assert_eq!(ended.unwrap().tombstone.unwrap().reason(), EndReason::UserUnlinkedFromPrimary);
    assert_eq!(fixture.account().await.home_region, "east");
}

#[tokio::test(start_paused = true)]
async fn approval_during_migration_links_once() {
    let mut fixture = Fixture::new().await;
    let (_, approval) = fixture.cluster.open_and_scan("north", &mut fixture.phone).await;
    fixture.cluster.groups.allow_migration_steps(0);
    fixture.migrate_to("east").await.unwrap();
    fixture.cluster.groups.allow_migration_steps(1);
    let request = fixture.cluster.request();
    let approves = fixture.client.approve(&fixture.phone, &approval, request);
    let finish_migration = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        fixture.cluster.groups.allow_migration_steps(usize::MAX);
    };
    let (receipt, ()) = tokio::join!(approves, finish_migration);
    let receipt = receipt.unwrap();
    assert_eq!(fixture.client.approve(&fixture.phone, &approval, request).await.unwrap(), receipt);
    let listed = fixture.client.sessions(&fixture.phone.account, "").await.unwrap();
    assert_eq!(listed.sessions.len(), 3);
    assert_eq!(fixture.validate(receipt.session, "west").await, Summary::Valid);

    // An approval retried after a migration gets the same receipt from the new home region.
    let (_, approval) = fixture.cluster.open_and_scan("west", &mut fixture.phone).await;
    let request = fixture.cluster.request();
    let first = fixture.client.approve(&fixture.phone, &approval, request).await.unwrap();
    fixture.migrate_to("north").await.unwrap();
    assert_eq!(fixture.client.approve(&fixture.phone, &approval, request).await.unwrap(), first);
    assert_eq!(fixture.account().await.set_version, first.version_after);
}

#[tokio::test(start_paused = true)]
async fn migration_can_be_cancelled_before_fence() {
    let fixture = Fixture::new().await;
    fixture.cluster.groups.allow_migration_steps(0);
    fixture.migrate_to("east").await.unwrap();
    fixture.migrate_to("west").await.unwrap();
    fixture.client.set_limit(&fixture.phone, 7, fixture.cluster.request()).await.unwrap();
    fixture.cluster.groups.allow_migration_steps(usize::MAX);
    let account = fixture.account().await;
    assert_eq!((account.home_region.as_str(), account.moves.unwrap_or_default()), ("west", Default::default()));
}

#[tokio::test(start_paused = true)]
async fn export_has_a_migrating_account_once_and_never_its_outdated_copy() {
    let fixture = Fixture::new().await;
    let operator = fixture.cluster.client(&[OPS]);
    let sessions_of_copies = async || {
        let mut export = operator.export_accounts(None);
        let mut copies = Vec::new();
        while let Some(page) = export.next().await? {
            copies.extend(page.accounts.iter().map(|account| account.sessions.len()));
        }
        Ok::<_, Error>(copies)
    };
    // Fenced, so that no region serves it.
    fixture.cluster.groups.allow_migration_steps(2);
    fixture.migrate_to("east").await.unwrap();
    assert_eq!(sessions_of_copies().await.unwrap_err().reason(), Some(Reason::AccountMoving));

    // Every step except the release of the source's copy.
    fixture.cluster.groups.allow_migration_steps(2);
    assert_eq!(sessions_of_copies().await.unwrap(), [2]);

    fixture.client.unlink(&fixture.phone, &fixture.laptop.session, fixture.cluster.request()).await.unwrap();
    assert_eq!(sessions_of_copies().await.unwrap(), [1]);

    fixture.cluster.groups.allow_migration_steps(usize::MAX);
    assert_eq!(sessions_of_copies().await.unwrap(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_filtered_export_counts_a_migrated_account_once() {
    use kindred_wire::pb::admin::v1::export_accounts_request::Filter;
    let fixture = Fixture::new().await;
    let operator = fixture.cluster.client(&[OPS]);
    let exported_and_passed = async |since_ms| {
        let mut export = operator.export_accounts(None).filtered(Filter::EndedSinceMs(since_ms));
        let mut counts = (0, 0);
        while let Some(page) = export.next().await.unwrap() {
            counts = (counts.0 + page.accounts.len(), counts.1 + page.passed);
        }
        counts
    };
    fixture.migrate_to("east").await.unwrap();
    assert_eq!([exported_and_passed(0).await, exported_and_passed(u64::MAX).await], [(1, 0), (0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn watch_and_feed_continue_after_migration() {
    let fixture = Fixture::new().await;
    let known = fixture.account().await.set_version;
    // Start one version back to get an immediate event: the frontend clock is frozen, so no heartbeat would arrive.
    let mut watch = fixture.client.watch_account(&fixture.phone.account, known - 1, "west");
    let mut feed = Feed::follow(&fixture.client, BTreeMap::new());
    // Make sure that both streams have started before the migration.
    assert!(matches!(watch.next().await.unwrap(), Event::Change(change) if change.version == known));
    feed.next().await;
    fixture.migrate_to("east").await.unwrap();
    fixture.client.unlink(&fixture.phone, &fixture.laptop.session, fixture.cluster.request()).await.unwrap();
    let next_change = async {
        loop {
            if let Event::Change(change) = watch.next().await.unwrap() {
                return change;
            }
        }
    };
    let change = tokio::time::timeout(Duration::from_secs(60), next_change)
        .await
        .expect("the watch did not follow the migration");
    assert_eq!((change.version, change.ended.len()), (known + 1, 1));
    let received = async {
        loop {
            let (FeedEvent::Ended { sessions, .. } | FeedEvent::Snapshot { sessions, .. }) = feed.next().await else {
                continue;
            };
            if sessions.iter().any(|ended| ended.session == fixture.laptop.session) {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), received).await.expect("the feed did not report the revocation");
}

#[tokio::test(start_paused = true)]
async fn min_position_bypasses_stale_former_home() {
    let fixture = Fixture::new().await;
    let old_home = fixture.cluster.groups.account_shard("west", &fixture.phone.account);
    fixture.cluster.groups.freeze_local_reads(old_home);
    fixture.migrate_to("east").await.unwrap();
    let unlinked =
        fixture.client.unlink(&fixture.phone, &fixture.laptop.session, fixture.cluster.request()).await.unwrap();
    let request = |min_position| ValidateRequest {
        home_region: "west".to_owned(),
        min_position,
        ..validate_request(&fixture.laptop, Level::Local)
    };
    let client = &fixture.client;
    let answer = async |min_position| summarize(client.validate(request(min_position)).await.unwrap().verdict);
    assert_eq!(answer(None).await, Summary::Valid, "without a position, the stale replica answers");
    assert!(unlinked.position.is_some());
    assert_eq!(answer(unlinked.position).await, Summary::SignedOut(EndReason::UserUnlinkedFromPrimary));
}
