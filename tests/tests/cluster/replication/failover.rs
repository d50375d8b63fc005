//! A killed leader is replaced without waiting for its lease, and does not lead again if it keeps crashing.

use std::process::Stdio;
use std::time::Duration;

use kindred_tests::http::{get, metric};
use kindred_tests::{REGIONS, kindred, run_test};
use tokio::process::{Child, Command};

use crate::support::{TestAccount, ctl, start_with_stable_leaders, start_with_users, wait_for, wait_ready};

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

#[tokio::test]
async fn node_that_keeps_crashing_is_named_and_gets_no_leadership() {
    run_test(async {
        let mut cluster = start_with_stable_leaders().await;
        cluster.nodes[0].kill();
        let home = cluster.shard_map().regions[0].shards[0].0.0;
        let name = &cluster.nodes[0].name;
        let another_leads = async || {
            let leader = cluster.nodes[1].status().await?.get(&home).map(|it| it.leader.clone()).unwrap_or_default();
            if leader.is_empty() || leader == *name { Err(format!("`{leader}` leads")) } else { Ok(()) }
        };
        let mut running: Option<Child> = None;
        for _ in 0..4 {
            if let Some(mut node) = running.take() {
                node.kill().await.unwrap();
            }
            wait_for("another node to lead", another_leads).await;
            // As a service manager starts it.
            let mut serve = Command::from(kindred().unwrap());
            serve.arg("serve").arg("--config").arg(cluster.nodes[0].config()).stderr(Stdio::null());
            running = Some(serve.kill_on_drop(true).spawn().unwrap());
            wait_ready(&cluster.nodes[0].operations).await.unwrap();
        }
        wait_for("the status to name the node", async || {
            let status = ctl(&cluster, &["status"]).await.unwrap()?;
            let mut notices = status["notices"].as_array().into_iter().flatten();
            notices.any(|it| it["kind"] == "node_crash_looping").then_some(()).ok_or_else(|| status.to_string())
        })
        .await;
        // Several rounds of the leader's planner.
        tokio::time::sleep(Duration::from_secs(3)).await;
        another_leads().await.unwrap();
    })
    .await;
}
