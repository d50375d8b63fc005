//! A pairing through the gateway signs each call once, and devices share the nonces that the gateway fetches.

use std::collections::BTreeSet;

use kindred_client::{Device, Qr, env};
use kindred_core::model::Requester;
use kindred_tests::http::get;
use kindred_tests::run_test;
use kindred_wire::caller::TICKET_VERSION_METADATA;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::GetNonceRequest;
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::pb::session::v1::nonces_client::NoncesClient;

use super::browser::refusal;
use super::site::Site;

#[tokio::test]
async fn open_watch_and_scan_are_each_signed_once() {
    run_test(async {
        let site = Site::start().await;
        let gateway = site.gateway("--open-registration").await;
        let mut phone = site.register("ann").await;
        let client = gateway.browser().client();
        let laptop = Device::new(&env::real().random(), phone.device.cluster());
        let opened = client.open(&laptop, &Requester::default(), site.users.request_id()).await.unwrap();
        let ticket = Qr::parse(&opened.qr_payload).unwrap().ticket().unwrap();
        let mut watch = client.watch_ticket_as(&laptop, &ticket, site.users.request_id()).after_open();
        assert_eq!(watch.next().await.unwrap().unwrap().ticket_version, 1);
        client.scan_payload(&mut phone, &opened.qr_payload, site.users.request_id()).await.unwrap();
        assert_eq!(watch.next().await.unwrap().unwrap().ticket_version, 2);
        for method in ["Nonces/GetNonce", "Pairing/OpenTicket", "Pairing/WatchTicket", "Pairing/ScanTicket"] {
            gateway
                .wait_metric("kindred_gateway_calls_total", &format!("method=\"{method}\",outcome=\"OK\""), 1.0)
                .await;
        }
        let (_, metrics) = get(&gateway.operations, "/metrics").await.unwrap();
        assert!(!metrics.contains("NONCE_STALE"), "{metrics}");

        let confused = gateway.browser().with(TICKET_VERSION_METADATA, "latest").client();
        let refused = confused.watch_ticket_as(&laptop, &ticket, site.users.request_id()).next().await;
        assert_eq!(refusal(refused), "INVALID_REQUEST kindred-ticket-version");
    })
    .await;
}

#[tokio::test]
async fn accounts_of_one_shard_share_a_nonce() {
    run_test(async {
        let site = Site::start().await;
        let gateway = site.gateway("--open-registration").await;
        let ask = async |account: &[u8]| {
            let request = GetNonceRequest { subject: Some(Subject::Account(raw(account))), ..Default::default() };
            NoncesClient::new(gateway.browser().service()).get_nonce(request).await
        };
        let cluster = site.register("ann").await.device.cluster();
        let mut nonces = BTreeSet::new();
        for number in 0..60 {
            let reply = ask(&[number]).await.unwrap().into_inner();
            assert_eq!(reply.cluster, raw(cluster.as_bytes()));
            nonces.insert(reply.nonce);
            // A node's nonce changes every millisecond.
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
        assert!(nonces.len() < 30 && nonces.iter().any(|nonce| !nonce.is_empty()), "{nonces:?}");
        assert_eq!(refusal(ask(b"").await), "INVALID_REQUEST account");
    })
    .await;
}
