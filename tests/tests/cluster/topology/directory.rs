//! The account directory is split and merged while accounts register, and is rebuilt after its shard is lost (I39).

use kindred_client::LinkedDevice;
use kindred_core::id::AccountId;
use kindred_rocks::RocksEngine;
use kindred_store::engine::{Column, Durability, Engine as _, Write};
use kindred_tests::users::{device_info, wait_verdict};
use kindred_tests::{Cluster, REGIONS, TestUsers, ValidationResult, kindred, run_long_test};
use kindred_wire::reason::Reason;

use crate::support::{ctl, json_output, restart_all, start_with_users, wait_for};

const ACCOUNTS: usize = 16;
/// Most registrations during one migration.
const REGISTRATIONS_MAX: usize = 40;
/// The shard that the first split creates.
const FIRST: u32 = 10_000;

async fn register(cluster: &Cluster, users: &TestUsers, phones: &mut Vec<LinkedDevice>) {
    let client = cluster.client(&[phones.len() % 3]).unwrap();
    phones.push(users.register(&client, &format!("a{}", phones.len()), REGIONS[0]).await.unwrap());
}

/// The shards without a home region, and the number of slots of each.
async fn directory_slots(cluster: &Cluster) -> Vec<(u64, u64)> {
    let list = ctl(cluster, &["shard", "list"]).await.unwrap().unwrap();
    let shards = list["shards"].as_array().unwrap().iter();
    let pairs = shards.map(|shard| (shard["shard"].as_u64().unwrap(), shard["slots"].as_u64().unwrap()));
    pairs.filter(|(shard, _)| *shard == 1 || *shard >= FIRST.into()).collect()
}

/// Asserts that a node finds each account, and that no other region lets a second device register its id.
async fn assert_entries(cluster: &Cluster, users: &TestUsers, phones: &[LinkedDevice], node: usize) {
    let client = cluster.client(&[node]).unwrap();
    for LinkedDevice { account, session, .. } in phones {
        assert_eq!(wait_verdict(&client, account, session).await.unwrap(), ValidationResult::Valid, "{account}");
        let device = users.new_device();
        let info = device_info("phone");
        let refused = client.register(&device, account, &info, REGIONS[1], users.request_id()).await.map(drop);
        assert_eq!(refused.unwrap_err().reason(), Some(Reason::AccountExists), "{account}");
    }
    let unknown = client.sessions(&AccountId::new(b"nobody").unwrap(), "").await;
    assert_eq!(unknown.unwrap_err().reason(), Some(Reason::AccountNotFound));
}

#[tokio::test]
async fn directory_splits_and_merges_while_accounts_register() {
    run_long_test(2, async {
        let (mut cluster, _, users) = start_with_users().await;
        let mut phones = Vec::new();
        for _ in 0..ACCOUNTS {
            register(&cluster, &users, &mut phones).await;
        }
        assert_eq!(directory_slots(&cluster).await, [(1, 1024)]);
        let steps: [(&[&str], &[_]); 3] = [
            (&["shard", "split", "1"], &[(1, 0), (10_000, 1_024)]),
            (&["shard", "split", "10000"], &[(1, 0), (10_000, 512), (10_001, 512)]),
            (&["shard", "merge", "10000", "--into", "10001"], &[(1, 0), (10_000, 0), (10_001, 1_024)]),
        ];
        for (args, slots) in steps {
            let command = ctl(&cluster, args);
            for _ in (0..REGISTRATIONS_MAX).take_while(|_| !command.is_finished()) {
                register(&cluster, &users, &mut phones).await;
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
            command.await.unwrap().unwrap();
            assert_eq!(directory_slots(&cluster).await, slots);
        }
        for (into, cause) in [("1", "the metadata shard cannot be merged"), ("100", "a directory shard into another")] {
            let refused = ctl(&cluster, &["shard", "merge", "10001", "--into", into]).await.unwrap().unwrap_err();
            assert!(refused.contains(cause), "{refused}");
        }
        cluster.kill_all();
        restart_all(&mut cluster).await;
        assert_entries(&cluster, &users, &phones, 2).await;
    })
    .await;
}

#[tokio::test]
async fn fourth_node_partitions_the_directory() {
    run_long_test(3, async {
        let (mut cluster, _, users) = start_with_users().await;
        let mut phones = Vec::new();
        for _ in 0..ACCOUNTS {
            register(&cluster, &users, &mut phones).await;
        }
        cluster.add(REGIONS[0], 1).unwrap();
        cluster.wait_serving().await.unwrap();
        for shards in [2, 3] {
            wait_for("the next directory shard to have its slots", async || {
                let slots = directory_slots(&cluster).await;
                let is_done = slots.len() >= shards && slots[0].1 == 0 && slots[shards - 1].1 >= 512;
                if is_done { Ok(()) } else { Err(format!("{slots:?}")) }
            })
            .await;
            register(&cluster, &users, &mut phones).await;
        }
        assert_eq!(directory_slots(&cluster).await, [(1, 0), (10_000, 512), (10_001, 512)]);
        // Some of these two nodes' lookups go to a shard that they do not store.
        for node in [0, 3] {
            assert_entries(&cluster, &users, &phones, node).await;
        }
    })
    .await;
}

#[tokio::test]
async fn recovery_rebuilds_a_directory_shard_that_has_no_replica() {
    run_long_test(2, async {
        let (mut cluster, _, users) = start_with_users().await;
        let mut phones = Vec::new();
        for _ in 0..ACCOUNTS {
            register(&cluster, &users, &mut phones).await;
        }
        for shard in ["1", "10000"] {
            ctl(&cluster, &["shard", "split", shard]).await.unwrap().unwrap();
        }
        cluster.kill_all();
        let config = cluster.nodes[2].config();
        let from = FIRST.to_be_bytes();
        let to = (FIRST + 1).to_be_bytes();
        let replica = Column::ALL.map(|column| Write::DeleteRange(column, from.to_vec(), to.to_vec()));
        RocksEngine::open(&config.with_file_name("data")).unwrap().commit(replica.into(), Durability::Synced).unwrap();

        let mut command = kindred().unwrap();
        command.args(["recover", "--output", "json", "--accept-loss", &users.cluster().to_string(), "--config"]);
        let refused = command.arg(config).output().unwrap();
        assert_eq!(refused.status.code(), Some(3), "{refused:?}");
        assert!(String::from_utf8_lossy(&refused.stderr).contains("shard 10000 (account directory"), "{refused:?}");
        command.args(["--abandon-shards", "10000"]);
        assert_eq!(json_output(&command.output().unwrap())["accounts"], ACCOUNTS);
        cluster.nodes[..2].iter_mut().for_each(|node| node.wipe().unwrap());
        restart_all(&mut cluster).await;
        assert_eq!(directory_slots(&cluster).await, [(1, 512), (10_001, 512)]);
        assert_entries(&cluster, &users, &phones, 2).await;
    })
    .await;
}
