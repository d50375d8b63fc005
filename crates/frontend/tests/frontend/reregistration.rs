//! Registering a deleted id again (I43), through the real client.

use std::time::Duration;

use kindred_client::{Client, Device, Error, LinkedDevice, Operator};
use kindred_core::code::Code;
use kindred_core::id::{AccountId, RequestId};
use kindred_core::model::Requester;
use kindred_frontend::ServiceLimits;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::pb::session::v1::{AccountDeleted, EndReason, ValidateRequest};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use kindred_wire::status::{DELETED, metadata};
use kindred_wire::token::{Audience, account_generation};

use crate::support::{
    Cluster, FailAt, OPS, Summary, assert_advice, default_limits, refusal_reason, summarize, verdict,
};

/// The account `ann`, whose home region is west, in a cluster whose nodes other than [`OPS`] reuse ids.
struct Fixture {
    cluster: Cluster,
    client: Client,
    phone: LinkedDevice,
}

impl Fixture {
    async fn new() -> Self {
        let cluster = Cluster::start_with_limits(ServiceLimits { reuses_deleted_ids: true, ..default_limits() }).await;
        Self { client: cluster.client(&["north"]), phone: cluster.register("ann", "west").await, cluster }
    }

    async fn delete(&self, by: &LinkedDevice) {
        self.client.delete_account(by, self.cluster.request()).await.unwrap();
    }

    async fn register_at(&self, client: &Client, device: &Device, request: RequestId) -> Result<LinkedDevice, Error> {
        Ok(client.register(device, &self.phone.account, &Default::default(), "east", request).await?.0)
    }

    async fn register(&self) -> Result<LinkedDevice, Error> {
        self.register_at(&self.client, &self.cluster.device(), self.cluster.request()).await
    }

    async fn verdict(&self, of: &LinkedDevice) -> Summary {
        summarize(Some(verdict(&self.client, of).await))
    }
}

#[tokio::test]
async fn id_is_reused_only_where_the_setting_allows_and_keeps_its_home_region() {
    // The directory shard may not have learned of the deletion.
    for is_marked in [true, false] {
        let f = Fixture::new().await;
        let mut old = f.phone.clone();
        for _ in 0..2 {
            assert_advice(f.register().await, Reason::AccountExists, "start an account recovery");
            f.cluster.groups.set_auto_deliver(is_marked);
            f.delete(&old).await;
            let refused = f.register_at(&f.cluster.client(&[OPS]), &f.cluster.device(), f.cluster.request()).await;
            assert!(metadata(refused.as_ref().err().unwrap().status().unwrap()).contains_key(DELETED));
            assert_advice(refused, Reason::AccountExists, "accounts.reuse_deleted_ids");

            let new = f.register().await.unwrap();
            f.cluster.groups.set_auto_deliver(true);
            assert!(new.home_region == "west" && new.auth_epoch > old.auth_epoch);
            assert_eq!(f.verdict(&new).await, Summary::Valid);
            assert_eq!(f.verdict(&old).await, Summary::SignedOut(EndReason::AccountDeleted));
            old = new;
        }
    }
}

#[tokio::test]
async fn interrupted_registration_is_resumed_or_taken_over() {
    // Either way, the claim that follows the deletion has been committed.
    for at in [FailAt::Before, FailAt::After] {
        for is_resumed in [true, false] {
            let f = Fixture::new().await;
            f.delete(&f.phone).await;
            // The old key has the home region's nonce, so that no attempt ends before the injected failure.
            let device = &f.phone.device;
            let request = f.cluster.request();
            let no_retry = f.cluster.no_retry("north");
            let account = &f.phone.account;
            let info = Default::default();
            let shard = f.cluster.groups.account_shard("west", account);
            f.cluster.groups.fail_submits(shard, &[(at, ShardError::OutcomeUnknown)]);
            let first = no_retry.register(device, account, &info, "west", request).await;
            assert_eq!(refusal_reason(first.map(drop)), Reason::OutcomeUnknown);

            let has_committed = at == FailAt::After;
            if is_resumed {
                let session = f.register_at(&f.client, device, request).await.unwrap().session;
                let again = f.register_at(&f.cluster.client(&[OPS]), device, request).await.unwrap();
                assert_eq!(again.session, session, "a node without the setting repeats the reply");
            } else {
                assert_eq!(f.register().await.is_err(), has_committed);
            }
            let listed = f.client.sessions(account, "").await.unwrap();
            assert_eq!((listed.set_version, listed.sessions.len()), (3, 1));
        }
    }
}

#[tokio::test]
async fn nothing_of_the_deleted_account_applies() {
    let mut f = Fixture::new().await;
    let cluster = &f.cluster;
    let client = &f.client;
    let account = &f.phone.account.clone();
    let token = client.renew_token(&f.phone, Audience::Edge, || 0, cluster.request()).await.unwrap().token.unwrap().jwt;
    let (_, scanned) = cluster.open_and_scan("north", &mut f.phone).await;
    let opened = client.open_code(&cluster.device(), &Requester::default(), account, cluster.request()).await.unwrap();
    f.delete(&f.phone).await;
    // The same phone, with the same key.
    let mut new = f.register_at(client, &f.phone.device, cluster.request()).await.unwrap();

    let verdict = client.validate(ValidateRequest { token, ..Default::default() }).await.unwrap().verdict;
    assert_eq!(summarize(verdict), Summary::SignedOut(EndReason::AccountDeleted));
    let old = LinkedDevice { auth_epoch: new.auth_epoch, ..f.phone.clone() };
    assert_eq!(
        refusal_reason(client.renew_token(&old, Audience::Edge, || 0, cluster.request()).await),
        Reason::SignedOut
    );
    assert_eq!(refusal_reason(client.delete_account(&old, cluster.request()).await), Reason::SignedOut);
    assert_eq!(refusal_reason(client.sign_out_primary(&old, true, cluster.request()).await), Reason::SignedOut);
    for by in [&old, &new, &f.phone] {
        client.approve(by, &scanned, cluster.request()).await.unwrap_err();
    }
    let typed = client.scan_code(&mut new, &Code::parse(&opened.code).unwrap(), cluster.request()).await;
    assert_eq!(refusal_reason(typed), Reason::TicketNotFound);
    assert_eq!(client.sessions(account, "").await.unwrap().set_version, 3);

    // The first of two new codes is found only through the index.
    let open = async || client.open_code(&cluster.device(), &Requester::default(), account, cluster.request()).await;
    let first = open().await.unwrap();
    open().await.unwrap();
    client.scan_code(&mut new, &Code::parse(&first.code).unwrap(), cluster.request()).await.unwrap();
}

#[tokio::test]
async fn watch_that_skips_the_deletion_still_reports_it() {
    let mut f = Fixture::new().await;
    f.cluster.link("north", &mut f.phone).await;
    f.delete(&f.phone).await;
    let mut new = f.register().await.unwrap();
    let first = async |version| f.client.watch_account(&f.phone.account, version, "").next().await.unwrap();
    for version in 1..=3 {
        assert_eq!(first(version).await, Event::Deleted(AccountDeleted { set_version: 3, log_index: 0 }));
    }
    assert!(matches!(first(0).await, Event::Snapshot(it) if it.set_version == 4 && it.sessions.len() == 1));
    f.cluster.link("north", &mut new).await;
    assert!(matches!(first(4).await, Event::Change(change) if change.version == 5));
}

#[tokio::test]
async fn id_is_registered_where_it_was_deleted_and_can_return_to_a_former_home() {
    let f = Fixture::new().await;
    let client = &f.cluster.client(&[OPS]);
    let account = &f.phone.account;
    let operator = || Operator { client, account, request: f.cluster.request() };
    operator().move_to("north").await.unwrap();
    operator().delete_account().await.unwrap();
    let new = f.register().await.unwrap();
    assert_eq!(new.home_region, "north");
    operator().move_to("west").await.unwrap();
    assert_eq!(f.client.account(account, "").await.unwrap().home_region, "west");
    assert_eq!(f.verdict(&new).await, Summary::Valid);
    assert_eq!(f.verdict(&f.phone).await, Summary::SignedOut(EndReason::AccountDeleted));
}

#[tokio::test]
async fn earlier_login_neither_registers_nor_recovers_a_revoked_id() {
    for history in ["operator-deletes", "revoke owner-deletes", "owner-deletes revoke", "revoke", "claim revoke"] {
        let mut f = Fixture::new().await;
        let has_existed = history.contains("deletes");
        if !has_existed {
            f.phone.account = AccountId::new(b"bob").unwrap();
        }
        let id = &f.phone.account;
        let ops = f.cluster.client(&[OPS]);
        for step in history.split(' ') {
            let operator = Operator { client: &ops, account: id, request: f.cluster.request() };
            match step {
                "revoke" => drop(operator.revoke_access(false).await.unwrap()),
                "operator-deletes" => drop(operator.delete_account().await.unwrap()),
                "owner-deletes" => f.delete(&f.phone).await,
                _ => {
                    let lost = [(FailAt::Before, ShardError::OutcomeUnknown)];
                    f.cluster.groups.fail_submits(f.cluster.groups.account_shard("east", id), &lost);
                    assert!(
                        f.register_at(&f.cluster.no_retry("north"), &f.cluster.device(), f.cluster.request())
                            .await
                            .is_err()
                    );
                }
            }
        }
        f.cluster.advance_wall(5_000);
        let [earlier, later] = [6, 4].map(|seconds| f.client.clone().with_login_age(Duration::from_secs(seconds)));
        let device = f.cluster.device();
        let request = f.cluster.request();
        assert_advice(f.register_at(&earlier, &device, request).await, Reason::ProofInvalid, "sign in again");
        f.register_at(&later, &device, request).await.expect(history);
        let listed = ops.sessions(id, "").await.unwrap();
        assert_eq!((&listed.home_region[..], listed.generation), if has_existed { ("west", 2) } else { ("east", 0) });
        let thief = f.cluster.device();
        let started = earlier.start_recovery(&thief, id, &Default::default(), false, f.cluster.request()).await;
        assert_advice(started, Reason::ProofInvalid, "sign in again");
    }
}

#[tokio::test(start_paused = true)]
async fn token_names_the_generation_of_its_account() {
    let f = Fixture::new().await;
    f.delete(&f.phone).await;
    let stranger = f.register().await.unwrap();
    let renewed = f.client.renew_token(&stranger, Audience::Edge, || 0, f.cluster.request()).await.unwrap();
    assert_eq!(account_generation(&renewed.token.unwrap().jwt), Some(2));
}
