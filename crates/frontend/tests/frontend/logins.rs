//! Joining by login, and account names, through the real client.

use std::time::Duration;

use kindred_client::{AccountRecoveryProgress, Client, Error, JoinOptions, LinkedDevice, Operator};
use kindred_core::id::AccountId;
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_frontend::{JoinMode, ServiceLimits};
use kindred_wire::pb::session::v1::Role;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use kindred_wire::status::metadata;
use kindred_wire::token::Audience;

use crate::support::{Cluster, FailAt, OPS, REGIONS, assert_advice, default_limits, refusal_reason};

/// The account `ann`, whose home region is west.
struct Fixture {
    cluster: Cluster,
    client: Client,
    ops: Client,
    phone: LinkedDevice,
}

impl Fixture {
    async fn new() -> Self {
        Self::with(default_limits()).await
    }

    async fn with(limits: ServiceLimits) -> Self {
        let cluster = Cluster::start_with_limits(limits).await;
        let phone = cluster.register("ann", "west").await;
        Self { client: cluster.client(&["north"]), ops: cluster.client(&[OPS]), cluster, phone }
    }

    fn operator(&self) -> Operator<'_> {
        Operator { client: &self.ops, account: &self.phone.account, request: self.cluster.request() }
    }

    async fn join(&self, account: &str) -> Result<LinkedDevice, Error> {
        self.cluster.join(&self.client, account).await
    }

    /// Joins with the key and the account of `member`.
    async fn join_as(&self, member: &LinkedDevice, options: JoinOptions) -> Result<LinkedDevice, Error> {
        self.client
            .join(&member.device, &member.account, &DeviceInfo::default(), &options, self.cluster.request())
            .await
    }

    /// The role of each session, and whether it joined.
    async fn members(&self, account: &str) -> Vec<(Role, bool)> {
        let listing = self.client.sessions(&id(account), "").await.unwrap();
        listing.sessions.iter().map(|session| (session.role(), session.joined)).collect()
    }

    async fn name(&self, account: &str) -> String {
        self.client.sessions(&id(account), "").await.unwrap().account_name
    }
}

const PRIMARY: (Role, bool) = (Role::Primary, false);
const JOINED: (Role, bool) = (Role::Companion, true);

fn id(account: &str) -> AccountId {
    AccountId::new(account.as_bytes()).unwrap()
}

#[track_caller]
fn assert_detail<T>(answer: Result<T, Error>, reason: Reason, key: &str, value: &str) {
    let error = answer.map(drop).unwrap_err();
    assert_eq!(error.reason(), Some(reason), "{error}");
    assert_eq!(metadata(error.status().unwrap())[key], value);
}

#[tokio::test]
async fn join_adds_one_quarantined_companion_and_tells_its_siblings() {
    let f = Fixture::new().await;
    let mut watch = f.client.watch_account(&f.phone.account, 1, "");
    let tablet = f.join("ann").await.unwrap();
    assert!(matches!(watch.next().await.unwrap(), Event::Change(it) if it.added[0].joined && it.ended.is_empty()));
    for region in REGIONS {
        let again = f.join_as(&tablet, JoinOptions::default().in_region(region)).await.unwrap();
        assert_eq!((again.session, again.home_region.as_str()), (tablet.session, "west"));
    }
    let laptop = f.join("ann").await.unwrap();
    let unlinked = f.client.unlink(&tablet, &laptop.session, f.cluster.request()).await;
    assert_eq!(refusal_reason(unlinked), Reason::QuarantinedActor);
    assert_eq!(f.members("ann").await, [PRIMARY, JOINED, JOINED]);
}

#[tokio::test]
async fn join_is_refused_at_the_limit_and_under_a_lock() {
    let f = Fixture::new().await;
    for _ in 0..COMPANION_LIMIT_DEFAULT {
        f.join("ann").await.unwrap();
    }
    assert_eq!(refusal_reason(f.join("ann").await.map(drop)), Reason::CompanionLimitReached);
    f.operator().lock().await.unwrap();
    assert_eq!(refusal_reason(f.join("ann").await.map(drop)), Reason::AccountLocked);
}

#[tokio::test]
async fn join_is_off_by_default() {
    let f = Fixture::with(ServiceLimits::default()).await;
    assert_detail(f.join("ann").await, Reason::CallerNotAllowed, "join", "off");
    assert_advice(f.join("bob").await, Reason::CallerNotAllowed, "accounts.join");
}

#[tokio::test]
async fn approval_is_needed_once_the_phone_has_been_added() {
    let f = Fixture::with(ServiceLimits { join: JoinMode::Approval, ..default_limits() }).await;
    let bob = f.join("bob").await.unwrap().account;
    f.join("bob").await.unwrap();
    let phone = f.cluster.device();
    let named = f.client.clone().with_account_name("Bob");
    named.start_recovery(&phone, &bob, &DeviceInfo::default(), false, f.cluster.request()).await.unwrap();
    let progress = f.client.complete_recovery(&phone, &bob, f.cluster.request()).await.unwrap();
    assert!(matches!(progress, AccountRecoveryProgress::Recovered(_)));
    assert_detail(f.join("bob").await, Reason::StepUpRequired, "join", "approval");
    assert_eq!(f.members("bob").await, [JOINED, JOINED, PRIMARY]);
    assert_eq!(f.name("bob").await, "Bob");
}

#[tokio::test]
async fn join_that_needs_a_primary_claims_nothing() {
    let f = Fixture::new().await;
    f.join("cleo").await.unwrap();
    let join = async |account| {
        let tablet = LinkedDevice { device: f.cluster.device(), account: id(account), ..f.phone.clone() };
        f.join_as(&tablet, JoinOptions::default().needing_primary()).await
    };
    for account in ["bob", "cleo"] {
        assert_advice(join(account).await, Reason::AccountNotFound, "no primary");
    }
    f.cluster.register("bob", "east").await;
    assert_eq!(join("bob").await.unwrap().home_region, "east");
}

#[tokio::test(start_paused = true)]
async fn concurrent_first_joins_share_one_account() {
    let f = Fixture::new().await;
    f.cluster.groups.set_submit_time(Duration::from_millis(5));
    let clients = REGIONS.map(|region| f.cluster.client(&[region]));
    futures::future::try_join_all(clients.iter().map(|client| f.cluster.join(client, "bob"))).await.unwrap();
    assert_eq!(f.members("bob").await, [JOINED; 3]);
}

#[tokio::test(start_paused = true)]
async fn interrupted_first_join_resumes() {
    let f = Fixture::new().await;
    let failures = [(FailAt::Before, ShardError::OutcomeUnknown), (FailAt::After, ShardError::OutcomeUnknown)];
    f.cluster.groups.fail_submits(f.cluster.groups.account_shard("north", &id("bob")), &failures);
    f.join("bob").await.unwrap();
    assert_eq!(f.members("bob").await, [JOINED]);
}

#[tokio::test(start_paused = true)]
async fn access_that_was_taken_away_needs_a_new_login_and_a_new_key() {
    let f = Fixture::new().await;
    f.cluster.advance_wall(1_000);
    let tablet = f.join("ann").await.unwrap();
    f.client.unlink(&f.phone, &tablet.session, f.cluster.request()).await.unwrap();
    Operator { account: &id("bob"), ..f.operator() }.revoke_access(true).await.unwrap();
    f.cluster.advance_wall(30_000);
    assert_eq!(refusal_reason(f.join_as(&tablet, JoinOptions::default()).await.map(drop)), Reason::SignedOut);
    let logged_in = |seconds_ago| f.client.clone().with_login_age(Duration::from_secs(seconds_ago));
    for account in ["ann", "bob"] {
        assert_detail(f.cluster.join(&logged_in(40), account).await, Reason::ProofInvalid, "credential", "owner_token");
        f.cluster.join(&logged_in(1), account).await.unwrap();
    }
}

#[tokio::test]
async fn signed_out_device_cannot_become_the_primary_with_its_old_login() {
    let f = Fixture::new().await;
    f.cluster.advance_wall(1_000);
    let browser = f.join("bob").await.unwrap();
    Operator { account: &browser.account, ..f.operator() }.unlink(&browser.session, false).await.unwrap();
    f.cluster.advance_wall(30_000);
    let recover = async |seconds_ago| {
        let client = f.client.clone().with_login_age(Duration::from_secs(seconds_ago));
        let info = DeviceInfo::default();
        client.start_recovery(&f.cluster.device(), &browser.account, &info, false, f.cluster.request()).await
    };
    assert_detail(recover(40).await, Reason::ProofInvalid, "credential", "owner_token");
    assert_eq!(recover(1).await.unwrap().ready_in_ms, 0);
}

#[tokio::test]
async fn deleted_id_can_be_joined_only_if_it_may_be_reused() {
    let f = Fixture::with(ServiceLimits { reuses_deleted_ids: true, ..default_limits() }).await;
    f.operator().set_name("Ann").await.unwrap();
    f.operator().delete_account().await.unwrap();
    assert_advice(f.cluster.join(&f.ops, "ann").await, Reason::AccountExists, "accounts.reuse_deleted_ids");
    f.join("ann").await.unwrap();
    assert_eq!((f.members("ann").await, f.name("ann").await), (vec![JOINED], String::new()));
}

#[tokio::test]
async fn name_reaches_listings_and_watches() {
    let f = Fixture::new().await;
    let name = "Änn <b>李</b>";
    f.operator().set_name(name).await.unwrap();
    let event = f.client.watch_account(&f.phone.account, 1, "").next().await.unwrap();
    assert!(matches!(event, Event::Records(records) if records.account_name == name));
    assert_detail(f.operator().set_name("Ann\u{202e}").await, Reason::InvalidRequest, "field", "account_name");
    assert_eq!(f.name("ann").await, name);
    assert_eq!(f.client.account(&f.phone.account, "").await.unwrap().account_name, name);
    f.operator().set_name("").await.unwrap();
    assert_eq!(f.name("ann").await, "");
}

#[tokio::test]
async fn only_a_login_that_is_let_in_names_the_account() {
    let f = Fixture::new().await;
    let named = |name| f.client.clone().with_account_name(name);
    let bob = id("bob");
    let info = DeviceInfo::default();
    named("Bob").register(&f.cluster.device(), &bob, &info, "", f.cluster.request()).await.unwrap();
    assert!(named("Eve").register(&f.cluster.device(), &bob, &info, "", f.cluster.request()).await.is_err());
    named("Eve").start_recovery(&f.cluster.device(), &bob, &info, false, f.cluster.request()).await.unwrap();
    for (claim, expected) in [("", "Bob"), ("Bob\n", "Bob"), ("Robert", "Robert")] {
        f.cluster.join(&named(claim), "bob").await.unwrap();
        assert_eq!(f.name("bob").await, expected);
    }
}

#[tokio::test]
async fn quarantined_device_is_refused_at_the_scan() {
    let f = Fixture::new().await;
    let mut browser = f.join("ann").await.unwrap();
    let opened = f.client.open(&f.cluster.device(), &Requester::default(), f.cluster.request()).await.unwrap();
    let scanned = f.client.scan_payload(&mut browser, &opened.qr_payload, f.cluster.request()).await;
    assert_advice(scanned, Reason::QuarantinedActor, "first 24 hours");
    f.client.scan_payload(&mut f.phone.clone(), &opened.qr_payload, f.cluster.request()).await.unwrap();
}

#[tokio::test]
async fn session_that_is_overdue_by_the_wall_clock_gets_no_token() {
    let f = Fixture::new().await;
    // The shard dates the link an hour before the frontend's present, as if it had been down since.
    f.cluster.groups.set_wall_ms(f.cluster.env.clock.wall_ms() - 3_600_000);
    let temporary = f.client.clone().with_session_lifetime(Duration::from_secs(60));
    let browser = f.cluster.join(&temporary, "ann").await.unwrap();
    let client = f.cluster.no_retry("west");
    let renew = async || client.renew_token(&browser, Audience::Edge, || 0, f.cluster.request()).await;
    assert_advice(renew().await, Reason::ShardUnavailable, "lifetime has passed");
    f.cluster.advance_wall(1);
    f.cluster.advance(1);
    assert_eq!(refusal_reason(renew().await), Reason::SignedOut);
}
