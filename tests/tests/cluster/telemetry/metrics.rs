//! The gauges and counters follow what happens to a cluster.

use kindred_tests::{REGIONS, run_test};

use super::server::wait_sum;
use crate::support::{client_as, start_with_users, wait_logged};

#[tokio::test]
async fn metrics_follow_tickets_backups_and_failing_nodes() {
    run_test(async {
        let (mut cluster, client, users) = start_with_users().await;
        let ports: Vec<_> = cluster.nodes.iter().map(|node| node.operations.clone()).collect();
        let all = [&*ports[0], &*ports[1], &*ports[2]];
        let named = |name: &'static str| (name, "");
        let tickets = "kindred_replica_open_tickets";
        let without_quorum = "kindred_replica_shards_without_quorum";

        let mut phone = users.register(&client, "annika", REGIONS[0]).await.unwrap();
        let first = users.open(&client).await.unwrap();
        let _second = users.open(&client).await.unwrap();
        wait_sum(&all, named(tickets), |sum| sum == 2.0).await;
        client.scan(&mut phone, &first.qr.reference, users.request_id()).await.unwrap();
        client.approve(&phone, &first.approve().unwrap(), users.request_id()).await.unwrap();
        wait_sum(&all, named(tickets), |sum| sum == 1.0).await;
        wait_sum(&all, named(without_quorum), |sum| sum == 0.0).await;
        wait_sum(&all, named("kindred_replica_degraded_shards"), |sum| sum == 0.0).await;

        let backup = named("kindred_frontend_backup_timestamp_seconds");
        wait_sum(&all, backup, |sum| sum == 0.0).await;
        let mut stream = client_as(&cluster, "operator").take_backup().await.unwrap();
        while stream.next().await.unwrap().is_some() {}
        wait_sum(&all, backup, |sum| (1.7e9..1e10).contains(&sum)).await;

        let changes = "kindred_replica_leader_changes_total";
        let page = kindred_tests::http::get(all[0], "/metrics").await.unwrap().1;
        let before = kindred_tests::http::metric(&page, changes, "").unwrap();
        cluster.nodes[2].kill();
        wait_sum(&all[..1], named(changes), |sum| sum > before).await;
        wait_sum(&all[..2], named("kindred_replica_degraded_shards"), |sum| sum == 4.0).await;
        wait_sum(&all[..2], named("kindred_replica_lag_entries"), |sum| sum > 4.0).await;
        wait_sum(&all[..2], named(tickets), |sum| sum == 1.0).await;

        let watched = |state: &'static str| ("kindred_frontend_watched_shards", state);
        let confirmed = watched("state=\"confirmed\"");
        let unavailable = watched("state=\"unavailable\"");
        let mut watch = cluster.client(&[0]).unwrap().watch_account(&phone.account, 0, "");
        watch.next().await.unwrap();
        wait_sum(&all[..1], confirmed, |sum| sum == 1.0).await;

        cluster.nodes[1].kill();
        wait_sum(&all[..1], unavailable, |sum| sum == 1.0).await;
        wait_sum(&all[..1], confirmed, |sum| sum == 0.0).await;
        wait_logged(&cluster.nodes[0], "this node's watches will fail").await;
        drop(watch);
        wait_sum(&all[..1], unavailable, |sum| sum == 0.0).await;
        wait_sum(&all[..1], named(without_quorum), |sum| sum == 4.0).await;
        wait_sum(&all[..1], named("kindred_replica_lag_seconds"), |sum| sum >= 5.0).await;
    })
    .await;
}
