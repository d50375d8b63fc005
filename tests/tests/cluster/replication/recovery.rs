//! `kindred recover` after two of three nodes are permanently lost.

use std::path::PathBuf;
use std::process::Output;

use kindred_tests::{Cluster, REGIONS, kindred, run_test};
use kindred_wire::pb::admin::v1::{MemberStanding, NodeState};
use serde_json::Value;

use crate::support::{TestAccount, client_as, json_output, start_with_users, wait_for, wait_unready};

const SURVIVOR: usize = 1;

fn recover(cluster: &Cluster, args: &[&str]) -> Output {
    let config = cluster.nodes[SURVIVOR].config();
    kindred().unwrap().args(["recover", "--output", "json", "--config"]).arg(config).args(args).output().unwrap()
}

#[track_caller]
fn assert_refused(output: &Output, code: i32, reason: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(reason), "{output:?}");
}

fn data_dir(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.nodes[node].config().with_file_name("data")
}

#[tokio::test]
async fn recovery_from_one_node_keeps_all_sessions() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let phone = users.register(&all, "ann", REGIONS[0]).await.unwrap();
        let mut account = TestAccount::new(phone);
        account.link(&users, &cluster, &[2, 0, 1], &[2, 0, 1]).await;
        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        assert_refused(&recover(&cluster, &[]), 1, "is the node stopped?");

        // Two nodes are lost. One's data directory is set aside and returns after the recovery.
        cluster.kill_all();
        let old_data = data_dir(&cluster, 2).with_file_name("kept");
        std::fs::rename(data_dir(&cluster, 2), &old_data).unwrap();
        cluster.nodes[0].wipe().unwrap();

        let peer_cache = data_dir(&cluster, SURVIVOR).join("peers.json");
        std::fs::write(&peer_cache, format!(r#"{{"addresses":{{"amsterdam-0":"{}"}}}}"#, cluster.nodes[0].peer))
            .unwrap();

        let dry_run = json_output(&recover(&cluster, &[]));
        let name = users.cluster().to_string();
        assert_eq!((&dry_run["cluster"], &dry_run["whole"]), (&Value::from(&*name), &Value::from(false)));
        assert_eq!(dry_run["shards"].as_array().unwrap().len(), cluster.shard_map().shards().len());
        let report = kindred().unwrap().args(["recover", "--config"]).arg(cluster.nodes[SURVIVOR].config()).output();
        let report = String::from_utf8(report.unwrap().stdout).unwrap();
        assert!(report.lines().any(|row| row.split_whitespace().take(2).eq(["1", "metadata"])), "{report}");
        assert_refused(&recover(&cluster, &["--accept-loss", "another"]), 2, &name);
        let with_another = json_output(&recover(&cluster, &["--also", old_data.to_str().unwrap()]));
        assert_eq!(with_another["whole"], true, "two of three would have been enough");

        assert!(peer_cache.exists());
        let done = json_output(&recover(&cluster, &["--accept-loss", &name]));
        assert!(!peer_cache.exists(), "a recovered copy would dial the original nodes");
        assert_eq!((&done["incarnation"], &done["accounts"], &done["missing"]), (&1.into(), &1.into(), &0.into()));
        cluster.nodes[SURVIVOR].spawn().unwrap();
        account.assert_valid(&cluster, &[SURVIVOR]).await;
        account.link(&users, &cluster, &[SURVIVOR], &[SURVIVOR]).await;

        // Empty replacement nodes join under the old names.
        for node in [0, 2] {
            cluster.nodes[node].spawn().unwrap();
        }
        cluster.wait_serving().await.unwrap();
        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        account.link(&users, &cluster, &[2, 1], &[2, 1]).await;
        account.assert_valid(&cluster, &[0, 1, 2]).await;

        // The old data directory is fenced, and the node reports why.
        cluster.nodes[2].kill();
        cluster.nodes[2].wipe().unwrap();
        std::fs::rename(&old_data, data_dir(&cluster, 2)).unwrap();
        cluster.nodes[2].spawn().unwrap();
        wait_unready(&cluster.nodes[2].operations, "recovered without this data directory").await;
        account.link(&users, &cluster, &[0, 1], &[0, 1]).await;
        account.assert_valid(&cluster, &[0, 1]).await;
    })
    .await;
}

#[tokio::test]
async fn empty_nodes_find_a_survivor_that_they_do_not_list() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let mut account = TestAccount::new(users.register(&all, "ann", REGIONS[0]).await.unwrap());
        cluster.add(REGIONS[0], 1).unwrap();
        cluster.wait_serving().await.unwrap();
        account.assert_valid(&cluster, &[3]).await;
        // With three active nodes, the new one gets every shard.
        let operator = client_as(&cluster, "operator");
        operator.set_node_state(&cluster.nodes[0].name, NodeState::Draining).await.unwrap();
        wait_for("the new node to have every shard", async || {
            let topology = operator.topology().await.map_err(|error| error.to_string())?;
            let is_voter = |member: &MemberStanding| member.node == cluster.nodes[3].name && member.votes;
            let has_all = topology.shards.iter().all(|shard| shard.members.iter().any(is_voter));
            if has_all && topology.transfer.is_none() { Ok(()) } else { Err(format!("{topology:?}")) }
        })
        .await;
        cluster.kill_all();
        cluster.nodes[..3].iter_mut().for_each(|node| node.wipe().unwrap());

        // Like the pod of the runbook, which has neither certificates nor an address.
        let config = std::fs::read_to_string(cluster.nodes[3].config()).unwrap();
        let is_kept = |line: &&str| !["address =", "certificate =", "key ="].iter().any(|key| line.starts_with(key));
        let offline = cluster.root().join("offline.toml");
        std::fs::write(&offline, config.lines().filter(is_kept).collect::<Vec<_>>().join("\n")).unwrap();
        let mut command = kindred().unwrap();
        command.args(["recover", "--output", "json", "--accept-loss", &users.cluster().to_string(), "--config"]);
        assert_eq!(json_output(&command.arg(offline).output().unwrap())["accounts"], 1);

        // The survivor lists only node 1. The others find it through that node.
        for node in [3, 1] {
            cluster.nodes[node].spawn().unwrap();
            cluster.wait_serving().await.unwrap();
        }
        for node in [0, 2] {
            cluster.nodes[node].spawn().unwrap();
        }
        cluster.wait_serving().await.unwrap();
        account.link(&users, &cluster, &[0], &[2]).await;
        account.assert_valid(&cluster, &[0, 1, 2, 3]).await;
    })
    .await;
}
