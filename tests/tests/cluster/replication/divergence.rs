//! Replicas whose log or state differs from the rest of their shard.

use std::process::Command;

use kindred_core::id::ShardId;
use kindred_core::state::Key;
use kindred_rocks::RocksEngine;
use kindred_store::engine::{Column, Durability, Engine as _, Read as _, Write};
use kindred_store::keys;
use kindred_tests::failpoints::Replicas;
use kindred_tests::users::{Level, validate};
use kindred_tests::{Cluster, REGIONS, ValidationResult, run_test};

use crate::support::{TestAccount, start_with_users, wait_for, wait_logged, wait_unready};

/// Waits until the node's replica of `shard` has another id than in `before`, and is a voter again.
async fn wait_rebuilt(cluster: &mut Cluster, node: usize, shard: ShardId, before: &Replicas) {
    wait_for("a new replica id", async || match cluster.nodes[node].status().await?.get(&shard.0) {
        Some(now) if now.replica != before[&shard.0].replica => Ok(()),
        now => Err(format!("{now:?}")),
    })
    .await;
    cluster.wait_serving().await.unwrap();
    cluster.wait_converged(&[0, 1, 2]).await.unwrap();
}

#[tokio::test]
async fn node_from_an_older_copy_is_rebuilt_under_new_ids() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let mut account = TestAccount::new(users.register(&all, "ann", REGIONS[0]).await.unwrap());
        let data = cluster.nodes[2].dir.join("data");
        let copy = cluster.root().join("copy");
        cluster.nodes[2].kill();
        assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
        cluster.nodes[2].spawn().unwrap();
        // The node leads its region's shard again, so no other leader knows what it has acknowledged there.
        cluster.wait_home_leader(2).await.unwrap();
        account.link(&users, &cluster, &[0, 1, 2], &[0, 1, 2]).await;
        let led = TestAccount::new(users.register(&all, "bob", REGIONS[2]).await.unwrap());
        let before = cluster.wait_converged(&[0, 1, 2]).await.unwrap().remove(2);
        // Let the peers hear of these entries: every checksum arrives in a report.
        wait_comparison(&cluster, 0).await;

        // With another node down, the stale replicas must neither vote nor be discarded.
        cluster.nodes[1].kill();
        cluster.nodes[2].kill();
        cluster.nodes[2].wipe().unwrap();
        std::fs::rename(copy, data).unwrap();
        cluster.nodes[2].spawn().unwrap();
        wait_unready(&cluster.nodes[2].operations, "restored from an older copy").await;
        // Give the verdicts time to reach the disk. They then hold even if no peer remembers anything.
        wait_logged(&cluster.nodes[0], "quorum lost").await;
        cluster.kill_all();
        cluster.nodes[2].spawn().unwrap();
        wait_unready(&cluster.nodes[2].operations, "restored from an older copy").await;

        cluster.nodes[0].spawn().unwrap();
        cluster.nodes[1].spawn().unwrap();
        for region in [0, 2] {
            let shard = cluster.shard_map().regions[region].shards[0].0;
            wait_rebuilt(&mut cluster, 2, shard, &before).await;
        }
        wait_logged(&cluster.nodes[2], "rebuilding it from its peers under a new id").await;
        cluster.nodes[1].kill();
        account.link(&users, &cluster, &[2], &[2]).await;
        led.assert_valid(&cluster, &[0, 2]).await;
    })
    .await;
}

/// Waits until the node has compared as many more checksums as one round has, which is one per shard and peer.
async fn wait_comparison(cluster: &Cluster, node: usize) {
    let count = async || {
        let (_, text) = kindred_tests::http::get(&cluster.nodes[node].operations, "/metrics").await.unwrap();
        kindred_tests::http::metric(&text, "kindred_replica_checksum_comparisons_total", "").unwrap()
    };
    let wanted = count().await + 2.0 * cluster.shard_map().shards().len() as f64;
    wait_for("a round of checksums", async || (count().await >= wanted).then_some(()).ok_or_else(String::new)).await;
}

#[tokio::test]
async fn replica_that_lost_an_unlink_is_rebuilt() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let mut account = TestAccount::new(users.register(&all, "ann", REGIONS[2]).await.unwrap());
        account.link(&users, &cluster, &[0, 1, 2], &[0, 1, 2]).await;
        let id = account.phone.account.clone();
        let unlinked = account.sessions.remove(1);
        let shard = cluster.shard_map().regions[2].shards[0].0;
        let data = cluster.nodes[2].dir.join("data");
        let key = |key| keys::state(shard, 1, &key);
        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        let store = RocksEngine::open_read_only(&data).unwrap().unwrap();
        let with_session = store.get(Column::State, &key(Key::Account(id.clone()))).unwrap().unwrap();
        all.unlink(&account.phone, &unlinked, users.request_id()).await.unwrap();
        let before = cluster.wait_converged(&[0, 1, 2]).await.unwrap();

        // Undo the unlink on the node that leads the shard. Every record stays intact.
        cluster.nodes[2].kill();
        let undo = vec![
            Write::Put(Column::State, key(Key::Account(id.clone())), with_session),
            Write::Delete(Column::State, key(Key::Tombstone(id.clone(), unlinked))),
        ];
        RocksEngine::open(&data).unwrap().commit(undo, Durability::Synced).unwrap();
        cluster.nodes[2].spawn().unwrap();

        wait_rebuilt(&mut cluster, 2, shard, &before[2]).await;
        wait_logged(&cluster.nodes[2], "differs from that of a majority of the voters").await;
        let client = cluster.client(&[2]).unwrap();
        assert_eq!(validate(&client, &id, &unlinked, Level::Local).await, ValidationResult::SignedOut);
        account.assert_valid(&cluster, &[2]).await;
        let ids = |all: &[Replicas]| all.iter().flat_map(Replicas::values).map(|r| r.replica).collect::<Vec<_>>();
        let before = ids(&before);
        let after = ids(&cluster.wait_converged(&[0, 1, 2]).await.unwrap());
        assert_eq!(after.iter().filter(|id| !before.contains(id)).count(), 1, "only that replica is rebuilt");
    })
    .await;
}
