//! Admission control with the default configuration.

use futures::future::join_all;
use kindred_client::{Device, request_id};
use kindred_core::model::Requester;
use kindred_tests::http::{get, metric};
use kindred_tests::{REGIONS, run_test};
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;

use crate::support::{TestAccount, start_with_users};

#[tokio::test]
async fn one_device_key_cannot_flood_a_node_with_tickets() {
    run_test(async {
        let (cluster, client, users) = start_with_users().await;
        let mut account = TestAccount::new(users.register(&client, "ann", REGIONS[0]).await.unwrap());
        let env = kindred_client::env::real();
        let flooder = cluster.single_attempt_client(0).unwrap();
        let device = Device::new(&env.random(), account.phone.device.cluster());
        let requester = Requester::default();
        let flood = join_all((0..400).map(|_| flooder.open(&device, &requester, request_id(&env)))).await;

        let refusals = flood.iter().filter_map(|opened| opened.as_ref().err());
        let limited: Vec<_> = refusals.filter(|error| error.reason() == Some(Reason::RateLimited)).collect();
        let opened = flood.iter().filter(|opened| opened.is_ok()).count();
        assert!(opened > 0 && opened < 200 && !limited.is_empty(), "{opened} opened, {} limited", limited.len());
        for error in &limited {
            assert_eq!(metadata(error.status().unwrap())["scope"], "device");
            assert!(error.retry_after().is_some());
        }
        let (_, page) = get(&cluster.nodes[0].operations, "/metrics").await.unwrap();
        let labels = r#"scope="device",priority="new_pairing""#;
        assert_eq!(metric(&page, "kindred_frontend_admission_refusals_total", labels), Some(limited.len() as f64));

        account.link(&users, &cluster, &[0], &[0]).await;
        account.assert_valid(&cluster, &[0, 1, 2]).await;
    })
    .await;
}
