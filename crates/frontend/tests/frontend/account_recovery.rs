//! Account recovery, through the real client.

use std::time::Duration;

use kindred_client::watch::AccountWatch;
use kindred_client::{AccountRecoveryProgress, Client, Device, LinkedDevice, Operator};
use kindred_core::id::{AccountRecoveryId, KeyType};
use kindred_core::model::Device as DeviceInfo;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::pb::session::v1::{EndReason, PendingRecovery, RecoveryChange};
use kindred_wire::pb::status::v1::{Step, StepCount};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;

use crate::support::{CLUSTER, Cluster, FailAt, OPS, RECOVERY_WAIT_MS, Summary, refusal_reason, summarize, verdict};

struct Fixture {
    cluster: Cluster,
    client: Client,
    phone: LinkedDevice,
    laptop: LinkedDevice,
    new_phone: Device,
}

impl Fixture {
    async fn new() -> Self {
        let (cluster, mut phone) = Cluster::with_account("west").await;
        let (laptop, _) = cluster.link("north", &mut phone).await;
        let new_phone = Device::with_key_type(KeyType::P256, &[9; 32], CLUSTER);
        Self { client: cluster.client(&["north"]), cluster, phone, laptop, new_phone }
    }

    async fn start(&self, end_companions: bool) -> PendingRecovery {
        let info = DeviceInfo { platform: "ios".into(), ..Default::default() };
        let request = self.cluster.request();
        self.client.start_recovery(&self.new_phone, &self.phone.account, &info, end_companions, request).await.unwrap()
    }

    async fn complete(&self) -> AccountRecoveryProgress {
        self.client.complete_recovery(&self.new_phone, &self.phone.account, self.cluster.request()).await.unwrap()
    }

    async fn object(&self, by: &LinkedDevice, pending: &PendingRecovery) -> Result<bool, kindred_client::Error> {
        self.client
            .cancel_recovery(by, &AccountRecoveryId::from_slice(&pending.id).unwrap(), self.cluster.request())
            .await
    }

    async fn listed(&self) -> Option<PendingRecovery> {
        self.client.sessions(&self.phone.account, "").await.unwrap().recovery
    }

    async fn verdicts(&self) -> [Summary; 2] {
        let phone = verdict(&self.client, &self.phone).await;
        let laptop = verdict(&self.client, &self.laptop).await;
        [phone, laptop].map(|verdict| summarize(Some(verdict)))
    }

    async fn audit_trail(&self) -> Vec<RecoveryChange> {
        let past = self.client.account(&self.phone.account, "").await.unwrap().past;
        past.iter().map(|event| event.recovery()).collect()
    }

    fn watch(&self) -> AccountWatch {
        self.client.watch_account(&self.phone.account, 0, "")
    }
}

async fn next_notice(watch: &mut AccountWatch) -> Option<PendingRecovery> {
    loop {
        let event = tokio::time::timeout(Duration::from_secs(30), watch.next()).await.unwrap().unwrap();
        if let Event::Records(records) = event {
            return records.recovery;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pairing_health_counts_the_ended_primary_under_the_new_phones_app() {
    let fixture = Fixture::new().await;
    fixture.start(false).await;
    (0..=RECOVERY_WAIT_MS / 1_000).for_each(|_| fixture.cluster.advance(1_000));
    fixture.complete().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let groups = fixture.cluster.client(&[OPS]).health(3_600).await.unwrap().groups;
    let is_sign_out = |count: &StepCount| count.step() == Step::SignOut;
    let actors: Vec<_> = groups.iter().filter(|group| group.steps.iter().any(is_sign_out)).collect();
    assert!(matches!(actors[..], [only] if only.labels.lines().any(|it| it == "platform=ios")), "{actors:?}");
}

#[tokio::test]
async fn devices_are_notified_and_polling_writes_nothing() {
    let f = Fixture::new().await;
    let mut early = f.watch();
    early.next().await.unwrap();
    let pending = f.start(false).await;
    assert_eq!((pending.ready_in_ms, &pending.device.as_ref().unwrap().platform[..]), (RECOVERY_WAIT_MS, "ios"));
    assert_eq!(next_notice(&mut early).await.as_ref(), Some(&pending));

    f.cluster.advance(RECOVERY_WAIT_MS - 1);
    let later = next_notice(&mut f.watch()).await.unwrap();
    assert_eq!((&later.id, later.ready_in_ms), (&pending.id, 1));
    let before = f.client.account(&f.phone.account, "").await.unwrap();
    assert_eq!((f.listed().await.as_ref(), before.recovery.as_ref()), (Some(&later), Some(&later)));
    assert!(matches!(f.complete().await, AccountRecoveryProgress::Waiting(waiting) if waiting == later));
    assert_eq!(f.client.account(&f.phone.account, "").await.unwrap().applied_index, before.applied_index);

    f.cluster.advance(1);
    let AccountRecoveryProgress::Recovered(primary) = f.complete().await else { panic!("not recovered") };
    assert_eq!(next_notice(&mut early).await, None);
    assert_eq!(f.verdicts().await, [Summary::SignedOut(EndReason::PrimaryReplaced), Summary::Valid]);
    f.client.set_limit(&primary, 3, f.cluster.request()).await.unwrap();
    assert_eq!(f.audit_trail().await[..2], [RecoveryChange::Started, RecoveryChange::Completed]);
    assert!(!f.object(&f.laptop, &pending).await.unwrap());
    assert_eq!(refusal_reason(f.object(&f.phone, &pending).await), Reason::SignedOut);
}

#[tokio::test]
async fn objection_ends_the_recovery() {
    let f = Fixture::new().await;
    assert!(matches!(f.complete().await, AccountRecoveryProgress::Absent));
    let pending = f.start(true).await;
    let mut watch = f.watch();
    assert!(next_notice(&mut watch).await.unwrap().end_companions);
    assert!(f.object(&f.laptop, &pending).await.unwrap());
    assert_eq!((next_notice(&mut watch).await, f.listed().await), (None, None));
    f.cluster.advance(RECOVERY_WAIT_MS);
    assert!(matches!(f.complete().await, AccountRecoveryProgress::Objected));
    assert_eq!(f.verdicts().await, [Summary::Valid, Summary::Valid]);
    assert_eq!(f.audit_trail().await, [RecoveryChange::Started, RecoveryChange::Objected]);
}

#[tokio::test]
async fn lost_reply_after_a_move_creates_one_session() {
    let f = Fixture::new().await;
    f.start(true).await;
    f.cluster.advance(RECOVERY_WAIT_MS / 2);
    let client = &f.cluster.client(&[OPS]);
    let account = &f.phone.account;
    Operator { client, account, request: f.cluster.request() }.move_to("east").await.unwrap();
    // In these shards, the MoveHome command itself takes 1 ms.
    assert_eq!(f.listed().await.unwrap().ready_in_ms, RECOVERY_WAIT_MS / 2 - 1);
    f.cluster.advance(RECOVERY_WAIT_MS / 2);
    let shard = f.cluster.groups.account_shard("east", account);
    f.cluster.groups.fail_submits(shard, &[(FailAt::After, ShardError::OutcomeUnknown)]);
    let AccountRecoveryProgress::Recovered(primary) = f.complete().await else { panic!("not recovered") };
    assert!(
        matches!(f.complete().await, AccountRecoveryProgress::Recovered(again) if again.session == primary.session)
    );
    let listed = f.client.sessions(account, "").await.unwrap();
    assert_eq!((listed.set_version, listed.sessions.len(), &primary.home_region[..]), (3, 1, "east"));
}

/// The node [`OPS`] has `account_recovery.wait = "off"`.
#[tokio::test]
async fn disabled_node_neither_starts_nor_completes_but_takes_objections() {
    let f = Fixture::new().await;
    let disabled = f.cluster.client(&[OPS]);
    let account = &f.phone.account;
    let info = DeviceInfo::default();
    let error = disabled.start_recovery(&f.new_phone, account, &info, false, f.cluster.request()).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::CallerNotAllowed));
    assert!(error.to_string().contains("account_recovery.wait"), "{error}");

    let id = AccountRecoveryId::from_slice(&f.start(false).await.id).unwrap();
    f.cluster.advance(RECOVERY_WAIT_MS);
    let completed = disabled.complete_recovery(&f.new_phone, account, f.cluster.request()).await;
    assert_eq!(refusal_reason(completed.map(drop)), Reason::CallerNotAllowed);
    assert!(disabled.cancel_recovery(&f.phone, &id, f.cluster.request()).await.unwrap());
}
