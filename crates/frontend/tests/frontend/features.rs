//! A cluster that began at cluster version 1 behaves as it did, until an operator enables each feature.

use kindred_client::{Device, Error};
use kindred_core::cluster::features::Feature;
use kindred_core::id::{AccountId, KeyType, TicketId};
use kindred_core::limits::{QR_TICKET_TTL_MS, UNSCANNED_TICKET_KEPT_MS};
use kindred_core::model::Requester;
use kindred_wire::reason::Reason;

use crate::support::{CLUSTER, Cluster, OPS, Summary, refusal_reason, summarize, verdict};

#[track_caller]
fn assert_names_key<T>(result: Result<T, Error>, feature: Feature) {
    let error = result.map(drop).unwrap_err().to_string();
    assert!(error.contains(feature.key()), "{error}");
}

#[tokio::test]
async fn no_new_p256_key_is_accepted_but_existing_ones_work() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["west"]);
    let info = kindred_core::model::Device::default();
    let device = || Device::with_key_type(KeyType::P256, &cluster.env.random(), CLUSTER);
    let register = async |name: &[u8]| {
        client.register(&device(), &AccountId::new(name).unwrap(), &info, "west", cluster.request()).await
    };
    let (mut phone, _) = register(b"ann").await.unwrap();
    cluster.groups.enable_only(&[Feature::AccountRecovery]);

    assert_names_key(register(b"bob").await, Feature::P256Keys);
    assert_names_key(client.open(&device(), &Requester::default(), cluster.request()).await, Feature::P256Keys);
    let recovery = client.start_recovery(&device(), &phone.account, &info, false, cluster.request()).await;
    assert_names_key(recovery, Feature::P256Keys);
    let (laptop, _) = cluster.link("north", &mut phone).await;
    for device in [&phone, &laptop] {
        assert_eq!(summarize(Some(verdict(&client, device).await)), Summary::Valid);
    }
}

#[tokio::test]
async fn a_registration_that_one_node_accepted_can_be_repeated_at_another() {
    let cluster = Cluster::start().await;
    let device = Device::with_key_type(KeyType::P256, &[7; 32], CLUSTER);
    let request = cluster.request();
    let client = cluster.client(&["west"]);
    let account = AccountId::new(b"ann").unwrap();
    let info = Default::default();
    let register = async || client.register(&device, &account, &info, "west", request).await.unwrap().0.session;
    let session = register().await;
    cluster.groups.enable_only(&[]);
    assert_eq!(register().await, session);
}

#[tokio::test]
async fn no_account_recovery_starts() {
    let (cluster, phone) = Cluster::with_account("west").await;
    cluster.groups.enable_only(&[]);
    let client = cluster.client(&["west"]);
    let device = cluster.device();
    let info = Default::default();
    let start = async || client.start_recovery(&device, &phone.account, &info, false, cluster.request()).await;
    assert_names_key(start().await, Feature::AccountRecovery);
    cluster.groups.enable_only(&[Feature::AccountRecovery]);
    start().await.unwrap();
}

#[tokio::test]
async fn no_rate_limit_applies() {
    let cluster = Cluster::start_with(kindred_admission::Config { device_per_minute: 1, ..Default::default() }).await;
    let client = cluster.no_retry("west");
    let device = cluster.device();
    let open = async || client.open(&device, &Requester::default(), cluster.request()).await;
    cluster.groups.enable_only(&[]);
    for _ in 0..3 {
        open().await.unwrap();
    }
    cluster.groups.enable_only(&[Feature::RateLimits]);
    open().await.unwrap();
    assert_eq!(refusal_reason(open().await), Reason::RateLimited);
}

#[tokio::test]
async fn an_unscanned_ticket_is_kept_as_long_as_before() {
    for (features, is_kept) in [(&[][..], true), (&[Feature::LinkingPolicies], false)] {
        let cluster = Cluster::start().await;
        cluster.groups.enable_only(features);
        let opened = cluster.client(&["west"]).open(&cluster.device(), &Requester::default(), cluster.request()).await;
        let ticket = TicketId::from_slice(&opened.unwrap().ticket).unwrap();
        (0..(QR_TICKET_TTL_MS + UNSCANNED_TICKET_KEPT_MS) / 5_000 + 2).for_each(|_| cluster.advance(5_000));
        assert_eq!(cluster.client(&[OPS]).ticket_status(&ticket).await.is_ok(), is_kept);
    }
}
