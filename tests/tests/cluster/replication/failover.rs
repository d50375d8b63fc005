//! A killed leader is replaced without waiting for its lease.

use kindred_tests::http::{get, metric};
use kindred_tests::{REGIONS, run_test};

use crate::support::{TestAccount, start_with_users};

/// The lease and the election timeout together exceed the time for which the test's clients retry.
const SLOW_ELECTIONS: &str = "[raft]\nheartbeat_ms = 75\nelection_min_ms = 59000\nelection_max_ms = 60000\n";

#[tokio::test]
async fn killed_leader_is_replaced_although_its_lease_lasts_a_minute() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let mut account = TestAccount::new(users.register(&all, "ann", REGIONS[0]).await.unwrap());
        for node in [1, 2] {
            cluster.nodes[node].kill();
            let config = cluster.nodes[node].config();
            let text = std::fs::read_to_string(&config).unwrap();
            assert!(text.contains("[raft]\n"), "{text}");
            std::fs::write(&config, text.replace("[raft]\n", SLOW_ELECTIONS)).unwrap();
            cluster.nodes[node].spawn().unwrap();
            cluster.wait_serving().await.unwrap();
            cluster.wait_home_leader(node).await.unwrap();
        }
        cluster.wait_home_leader(0).await.unwrap();
        let early_elections = async |operations: &str| {
            let (_, text) = get(operations, "/metrics").await.unwrap();
            metric(&text, "kindred_replica_early_elections_total", "").unwrap()
        };
        let [first, second] = [1, 2].map(|node| cluster.nodes[node].operations.clone());
        let before = early_elections(&first).await + early_elections(&second).await;

        cluster.nodes[0].kill();
        account.link(&users, &cluster, &[1], &[2]).await;
        account.assert_valid(&cluster, &[1, 2]).await;
        assert!(early_elections(&first).await + early_elections(&second).await > before);
    })
    .await;
}
