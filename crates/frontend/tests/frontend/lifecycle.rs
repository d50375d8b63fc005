//! The primary signs out or approves its successor, through the real client.

use std::time::Duration;

use kindred_client::{AccountRecoveryProgress, Client, Device, Error, LinkedDevice, Operator};
use kindred_core::id::AccountRecoveryId;
use kindred_core::limits::{ACCOUNT_RECOVERY_WAIT_MS_DEFAULT, QUARANTINE_MS};
use kindred_core::request_hash::{self, METHOD_SIGN_OUT_PRIMARY};
use kindred_frontend::ServiceLimits;
use kindred_wire::convert::raw;
use kindred_wire::pb::account::v1::lifecycle_client::LifecycleClient;
use kindred_wire::pb::account::v1::{SignOutPrimaryReply, SignOutPrimaryRequest};
use kindred_wire::pb::admin::v1::OpenIncidentRequest;
use kindred_wire::pb::session::v1::{EndReason, PendingRecovery};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use kindred_wire::status::metadata;
use tonic::Status;

use crate::support::Summary::{SignedOut, Valid};
use crate::support::{
    Cluster, FailAt, OPS, RECOVERY_WAIT_MS, Summary, assert_advice, default_limits, refusal_reason, summarize, verdict,
};

/// The account `ann`, whose home region is west, with one companion.
struct Fixture {
    cluster: Cluster,
    client: Client,
    ops: Client,
    phone: LinkedDevice,
    laptop: LinkedDevice,
    new_phone: Device,
}

impl Fixture {
    async fn new() -> Self {
        Self::with_wait(default_limits().account_recovery_wait).await
    }

    async fn with_wait(account_recovery_wait: Option<Duration>) -> Self {
        let cluster = Cluster::start_with_limits(ServiceLimits { account_recovery_wait, ..default_limits() }).await;
        let mut phone = cluster.register("ann", "west").await;
        let (laptop, _) = cluster.link("north", &mut phone).await;
        let client = cluster.client(&["north"]);
        let ops = cluster.client(&[OPS]);
        let new_phone = cluster.device();
        Self { cluster, client, ops, phone, laptop, new_phone }
    }

    fn operator(&self) -> Operator<'_> {
        Operator { client: &self.ops, account: &self.phone.account, request: self.cluster.request() }
    }

    async fn sign_out(&self, by: &LinkedDevice, end_companions: bool) -> Result<SignOutPrimaryReply, Error> {
        self.client.sign_out_primary(by, end_companions, self.cluster.request()).await
    }

    /// An operator's request to end the primary, provided that it is `session`.
    fn naming(&self, session: &LinkedDevice) -> SignOutPrimaryRequest {
        SignOutPrimaryRequest {
            account: raw(session.account.as_bytes()),
            request_id: raw(self.cluster.request().as_bytes()),
            session: raw(session.session.as_bytes()),
            ..Default::default()
        }
    }

    async fn send(&self, request: SignOutPrimaryRequest) -> Result<SignOutPrimaryReply, Status> {
        Ok(LifecycleClient::new(self.cluster.channel(OPS)).sign_out_primary(request).await?.into_inner())
    }

    async fn start(&self, end_companions: bool) -> Result<PendingRecovery, Error> {
        let account = &self.phone.account;
        let request = self.cluster.request();
        self.client.start_recovery(&self.new_phone, account, &Default::default(), end_companions, request).await
    }

    async fn approve(&self, by: &LinkedDevice, pending: &PendingRecovery) -> Result<bool, Error> {
        self.client.approve_recovery(by, &recovery_id(pending), self.cluster.request()).await
    }

    /// The new primary; `None` if the recovery is not ready.
    async fn complete(&self) -> Result<Option<LinkedDevice>, Error> {
        Ok(match self.client.complete_recovery(&self.new_phone, &self.phone.account, self.cluster.request()).await? {
            AccountRecoveryProgress::Recovered(primary) => Some(*primary),
            _ => None,
        })
    }

    /// Replaces the primary `by` with a new key, and keeps the companions.
    async fn hand_over(&self, by: &LinkedDevice) -> LinkedDevice {
        let key = self.cluster.device();
        self.client.replace_primary(by, &key, &Default::default(), true, self.cluster.request()).await.unwrap().0
    }

    /// Reports `phone` as stolen, and returns the sessions that are still live.
    async fn report_stolen(&self, phone: &LinkedDevice) -> Vec<Vec<u8>> {
        self.operator().unlink(&phone.session, true).await.unwrap();
        let listed = self.ops.sessions(&phone.account, "").await.unwrap();
        listed.sessions.iter().map(|record| record.session.to_vec()).collect()
    }

    async fn verdicts(&self) -> [Summary; 2] {
        let phone = verdict(&self.client, &self.phone).await;
        let laptop = verdict(&self.client, &self.laptop).await;
        [phone, laptop].map(|verdict| summarize(Some(verdict)))
    }

    async fn open_incident(&self) -> u64 {
        let request_id = raw(self.cluster.request().as_bytes());
        let message = "slow".into();
        let request = OpenIncidentRequest { request_id, message, ..Default::default() };
        self.ops.open_incident(request).await.unwrap().incident.unwrap().id
    }
}

fn recovery_id(pending: &PendingRecovery) -> AccountRecoveryId {
    AccountRecoveryId::from_slice(&pending.id).unwrap()
}

#[tokio::test]
async fn primary_signs_out_and_the_next_login_does_not_wait() {
    let f = Fixture::new().await;
    let account = &f.phone.account;
    let info = Default::default();
    let register = async || f.client.register(&f.new_phone, account, &info, "", f.cluster.request()).await;
    assert_advice(register().await, Reason::AccountExists, "start an account recovery");
    let reply = f.sign_out(&f.phone, false).await.unwrap();
    assert_eq!((reply.tombstones.len(), reply.set_version, reply.auth_epoch), (1, 3, f.phone.auth_epoch + 1));
    assert_eq!(reply.position.unwrap().shard, f.cluster.groups.account_shard("west", account).0);
    assert_eq!(f.verdicts().await, [SignedOut(EndReason::SelfLogout), Valid]);
    assert_eq!(refusal_reason(f.sign_out(&f.phone, true).await), Reason::SignedOut);

    assert_advice(register().await, Reason::AccountExists, "completes without a wait");
    assert_eq!(f.start(false).await.unwrap().ready_in_ms, 0);
    let primary = f.complete().await.unwrap().unwrap();
    assert_eq!(f.verdicts().await[1], Valid);
    assert_eq!(f.sign_out(&primary, true).await.unwrap().tombstones.len(), 2);
    assert_eq!(f.verdicts().await[1], SignedOut(EndReason::LogoutOthers));
}

#[tokio::test]
async fn refusals_name_the_next_step() {
    let mut f = Fixture::new().await;
    for by in [&f.phone, &f.laptop] {
        let unlinked = f.client.unlink(by, &f.phone.session, f.cluster.request()).await;
        assert_advice(unlinked, Reason::CallerNotAllowed, "Lifecycle/SignOutPrimary");
    }
    for end_companions in [false, true] {
        assert_advice(f.sign_out(&f.laptop, end_companions).await, Reason::CallerNotAllowed, "Session/Unlink");
    }
    let pending = f.start(false).await.unwrap();
    assert_advice(f.approve(&f.laptop, &pending).await, Reason::CallerNotAllowed, "use the old phone");
    assert_eq!(f.verdicts().await, [Valid, Valid]);

    f.phone.auth_epoch = f.operator().lock().await.unwrap().auth_epoch;
    assert_advice(f.sign_out(&f.phone, true).await, Reason::AccountLocked, "support");
    f.sign_out(&f.phone, false).await.unwrap();
    assert_eq!(f.verdicts().await, [SignedOut(EndReason::SelfLogout), Summary::Suspended]);
}

#[tokio::test]
async fn lost_reply_is_repeated_even_during_an_incident() {
    let f = Fixture::new().await;
    let shard = f.cluster.groups.account_shard("west", &f.phone.account);
    let request = f.cluster.request();
    f.cluster.groups.fail_submits(shard, &[(FailAt::After, ShardError::OutcomeUnknown)]);
    let lost = f.cluster.no_retry("north").sign_out_primary(&f.phone, true, request).await;
    assert_eq!(refusal_reason(lost), Reason::OutcomeUnknown);
    f.open_incident().await;
    assert_eq!(f.client.sign_out_primary(&f.phone, true, request).await.unwrap().tombstones.len(), 2);
}

#[tokio::test]
async fn operator_who_names_the_primary_ends_no_other() {
    let f = Fixture::new().await;
    let conflict = Some(Reason::SetVersionConflict);
    assert_eq!(Reason::of(&f.send(f.naming(&f.laptop)).await.unwrap_err()), conflict);
    assert_eq!(f.verdicts().await, [Valid, Valid]);

    let request = SignOutPrimaryRequest { skip_recovery_wait: true, ..f.naming(&f.phone) };
    let reply = f.send(request.clone()).await.unwrap();
    assert_eq!(f.verdicts().await, [SignedOut(EndReason::AdminRevoked), Valid]);
    assert_eq!(Reason::of(&f.send(f.naming(&f.phone)).await.unwrap_err()), conflict, "there is no primary");
    f.start(false).await.unwrap();
    let primary = f.complete().await.unwrap().unwrap();
    assert_eq!(f.send(request).await.unwrap(), reply, "a retry");
    assert_eq!(Reason::of(&f.send(f.naming(&f.phone)).await.unwrap_err()), conflict);
    assert_eq!(summarize(Some(verdict(&f.client, &primary).await)), Valid);
}

#[tokio::test]
async fn session_field_is_checked_and_only_for_operators() {
    let f = Fixture::new().await;
    let hash = request_hash::sign_out_primary(&f.phone.account, false);
    let proof = Some(f.phone.sign(METHOD_SIGN_OUT_PRIMARY, f.cluster.request(), &hash));
    let short = SignOutPrimaryRequest { session: raw(&[1; 15]), ..f.naming(&f.phone) };
    for request in [short, SignOutPrimaryRequest { proof, ..f.naming(&f.phone) }] {
        assert_eq!(metadata(&f.send(request).await.unwrap_err())["field"], "session");
    }
    assert_eq!(f.verdicts().await, [Valid, Valid]);
}

#[tokio::test]
async fn incident_holds_back_every_sign_out_but_a_named_one() {
    let f = Fixture::new().await;
    f.open_incident().await;
    for end_companions in [false, true] {
        assert_eq!(refusal_reason(f.sign_out(&f.phone, end_companions).await), Reason::IncidentFrozen);
        assert_eq!(refusal_reason(f.operator().sign_out_primary(end_companions).await), Reason::IncidentFrozen);
    }
    let all = f.send(SignOutPrimaryRequest { end_companions: true, ..f.naming(&f.phone) }).await;
    assert_eq!((Reason::of(&all.unwrap_err()), f.verdicts().await), (Some(Reason::IncidentFrozen), [Valid, Valid]));
    f.send(f.naming(&f.phone)).await.unwrap();
}

#[tokio::test]
async fn during_an_incident_the_next_login_needs_confirmation_only_to_end_companions() {
    let f = Fixture::new().await;
    let confirmed = f.client.clone().with_confirmed_incident(f.open_incident().await);
    confirmed.sign_out_primary(&f.phone, false, f.cluster.request()).await.unwrap();
    f.start(true).await.unwrap();
    assert_eq!(refusal_reason(f.complete().await.map(drop)), Reason::IncidentFrozen);
    f.start(false).await.unwrap();
    assert!(f.complete().await.unwrap().is_some());
}

#[tokio::test]
async fn old_phone_or_an_operator_approves_the_new_phone() {
    for is_operator in [false, true] {
        let f = Fixture::new().await;
        let approve = async |pending: &PendingRecovery| match is_operator {
            true => f.operator().approve_recovery(&recovery_id(pending)).await.unwrap(),
            false => f.approve(&f.phone, pending).await.unwrap(),
        };
        let replaced = f.start(true).await.unwrap();
        let pending = f.start(false).await.unwrap();
        assert!(!approve(&replaced).await && f.complete().await.unwrap().is_none());
        assert!(approve(&pending).await && approve(&pending).await);
        assert_eq!(f.verdicts().await, [Valid, Valid]);
        assert!(f.complete().await.unwrap().is_some());
        assert_eq!(f.verdicts().await, [SignedOut(EndReason::PrimaryReplaced), Valid]);
    }
}

#[tokio::test]
async fn signed_out_primary_is_succeeded_even_where_recovery_is_off() {
    let advice = "account_recovery.wait";
    let f = Fixture::with_wait(None).await;
    assert_advice(f.start(false).await, Reason::CallerNotAllowed, advice);
    f.sign_out(&f.phone, false).await.unwrap();
    assert_eq!(f.start(false).await.unwrap().ready_in_ms, 0);
    assert!(f.complete().await.unwrap().is_some());
    let next = Fixture { new_phone: f.cluster.device(), ..f };
    assert_advice(next.start(false).await, Reason::CallerNotAllowed, advice);
}

#[tokio::test]
async fn unreadable_account_is_no_final_refusal_where_recovery_is_off() {
    let f = Fixture::with_wait(None).await;
    f.sign_out(&f.phone, false).await.unwrap();
    f.start(false).await.unwrap();
    f.cluster.groups.set_leaderless(f.cluster.groups.account_shard("west", &f.phone.account), Some(1));
    let f = Fixture { client: f.cluster.no_retry("north"), ..f };
    assert_eq!(refusal_reason(f.start(false).await), Reason::ShardUnavailable);
}

#[tokio::test]
async fn undated_login_waits_but_is_not_refused_where_recovery_is_off() {
    let f = Fixture::with_wait(None).await;
    f.operator().revoke_access(false).await.unwrap();
    f.sign_out(&f.phone, false).await.unwrap();
    assert_eq!(f.start(false).await.unwrap().ready_in_ms, ACCOUNT_RECOVERY_WAIT_MS_DEFAULT);
    f.cluster.advance(ACCOUNT_RECOVERY_WAIT_MS_DEFAULT);
    assert!(f.complete().await.unwrap().is_some());
}

#[tokio::test]
async fn trusted_login_replaces_the_primary_at_once() {
    let f = Fixture::with_wait(Some(Duration::ZERO)).await;
    assert_eq!(f.start(false).await.unwrap().ready_in_ms, 0);
    assert!(f.complete().await.unwrap().is_some());
    assert_eq!(f.verdicts().await, [SignedOut(EndReason::PrimaryReplaced), Valid]);
}

#[tokio::test]
async fn revocation_keeps_the_owners_protection_even_during_an_incident() {
    let mut f = Fixture::new().await;
    f.open_incident().await;
    f.start(false).await.unwrap();
    f.operator().revoke_access(true).await.unwrap();
    f.cluster.advance(RECOVERY_WAIT_MS);
    assert!(f.complete().await.unwrap().is_none());
    assert_eq!(f.verdicts().await, [Valid, SignedOut(EndReason::AdminRevoked)]);

    let pending = f.start(false).await.unwrap();
    assert_eq!(pending.ready_in_ms, RECOVERY_WAIT_MS);
    assert!(f.operator().reject_recovery(&recovery_id(&pending)).await.unwrap());
    assert!(f.ops.sessions(&f.phone.account, "").await.unwrap().recovery.is_none());
    f.client = f.client.with_login_age(Duration::from_millis(2 * RECOVERY_WAIT_MS));
    assert_advice(f.start(false).await, Reason::ProofInvalid, "sign in again");
}

#[tokio::test]
async fn stolen_phone_gains_nothing_by_logging_out_before_it_is_reported() {
    let f = Fixture::new().await;
    f.sign_out(&f.phone, false).await.unwrap();
    let reply = f.operator().unlink(&f.phone.session, true).await.unwrap();
    assert_eq!(Vec::from_iter(reply.approved.iter().map(|it| it.reason())), [EndReason::CredentialCompromised]);
    assert_eq!(f.start(false).await.unwrap().ready_in_ms, RECOVERY_WAIT_MS);
}

#[tokio::test]
async fn stolen_phone_gains_nothing_by_handing_over_before_it_is_reported() {
    let f = Fixture::new().await;
    f.cluster.advance_wall(QUARANTINE_MS);
    let pending = f.start(false).await.unwrap();
    assert!(f.approve(&f.phone, &pending).await.unwrap());
    let mut second = f.complete().await.unwrap().unwrap();
    f.cluster.link("north", &mut second).await;
    let third = f.hand_over(&second).await;
    f.hand_over(&third).await;
    assert_eq!(f.report_stolen(&f.phone).await, [f.laptop.session.as_bytes()]);
}

#[tokio::test]
async fn reporting_an_old_phone_spares_a_successor_that_it_has_not_just_approved() {
    let f = Fixture::new().await;
    f.cluster.advance_wall(QUARANTINE_MS);
    let second = f.hand_over(&f.phone).await;
    f.cluster.advance_wall(QUARANTINE_MS);
    assert_eq!(f.report_stolen(&f.phone).await, [f.laptop.session.as_bytes(), second.session.as_bytes()]);

    f.start(false).await.unwrap();
    f.cluster.advance_wall(RECOVERY_WAIT_MS);
    let recovered = f.complete().await.unwrap().unwrap();
    assert_eq!(f.report_stolen(&second).await, [f.laptop.session.as_bytes(), recovered.session.as_bytes()]);
}
