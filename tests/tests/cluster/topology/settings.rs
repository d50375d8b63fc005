//! Settings that nodes must share, and the cluster version.

use kindred_tests::cluster::Node;
use kindred_tests::{REGIONS, WAIT_TIMEOUT, kindred, run_test};
use kindred_wire::reason::Reason;
use serde_json::json;

use crate::support::{ctl, start, wait_logged, wait_ready, wait_unready};

/// Restarts the node with `from` replaced by `to` in its configuration.
fn restart_with(node: &mut Node, from: &str, to: &str) {
    node.kill();
    let text = std::fs::read_to_string(node.config()).unwrap();
    assert!(text.contains(from), "{text}");
    std::fs::write(node.config(), text.replace(from, to)).unwrap();
    node.spawn().unwrap();
}

#[tokio::test]
async fn new_cluster_is_finalized_and_refuses_other_fixed_settings() {
    run_test(async {
        let mut cluster = start().await;
        let status = ctl(&cluster, &["upgrade", "finalize"]).await.unwrap().unwrap();
        assert_eq!((&status["finalized"], &status["blockers"]), (&json!(true), &json!([])), "{status}");
        wait_logged(&cluster.nodes[0], "recorded the cluster version").await;
        let version = String::from_utf8(kindred().unwrap().arg("--version").output().unwrap().stdout).unwrap();
        let listed = ctl(&cluster, &["node", "list"]).await.unwrap().unwrap();
        for node in listed["nodes"].as_array().unwrap() {
            let number = node["version"].as_str().unwrap();
            let commit = node["commit"].as_str().unwrap_or("unknown");
            assert!(version.starts_with(&format!("kindred {number} (commit {commit}")), "{version}: {node}");
        }

        let reversed = [REGIONS[2], REGIONS[1], REGIONS[0]];
        let regions = [REGIONS, reversed].map(|regions| format!("regions = {regions:?}"));
        let both = |own, other| {
            format!("cluster.regions is `{}` {own} but `{}` {other}", reversed.join(", "), REGIONS.join(", "))
        };
        let node = &mut cluster.nodes[2];
        for (from, to, message) in [
            (&*regions[0], &*regions[1], both("in the configuration", "in the data directory")),
            ("[cluster]\n", "[cluster]\nshards_per_region = 2\n", "cluster.shards_per_region is `2`".to_owned()),
            ("[cluster]\n", "[cluster]\nid = \"00112233445566778899aabbccddeeff\"\n", "cluster.id is".to_owned()),
        ] {
            restart_with(node, from, to);
            assert_eq!(node.wait_exit(WAIT_TIMEOUT).await.unwrap().code(), Some(2), "{to}");
            wait_logged(node, &message).await;
            restart_with(node, to, from);
        }

        // An empty node has only its peers to compare with.
        node.kill();
        node.wipe().unwrap();
        restart_with(node, &regions[0], &regions[1]);
        wait_unready(&node.operations, &both("on this node", "on node")).await;
        restart_with(node, &regions[1], &regions[0]);
        wait_ready(&node.operations).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn issuer_and_key_file_must_match_the_cluster() {
    run_test(async {
        let mut cluster = start().await;
        let old = "https://tokens.example";
        let new = "https://login.example";
        restart_with(&mut cluster.nodes[2], old, new);
        let reason = format!("tokens.issuer is `{new}` on this node but `{old}` in the cluster");
        wait_unready(&cluster.nodes[2].operations, &reason).await;
        let refused = cluster.single_attempt_client(2).unwrap().cluster().await.unwrap_err();
        assert_eq!(refused.reason(), Some(Reason::ShardUnavailable), "it must not serve devices");

        let refused = ctl(&cluster, &["setting", "set", "tokens.issuer", "login.example"]).await.unwrap();
        assert!(refused.is_err(), "{refused:?}");
        let listed = ctl(&cluster, &["setting", "set", "tokens.issuer", new]).await.unwrap().unwrap();
        let issuer = listed["settings"].as_array().unwrap().iter().find(|row| row["key"] == "tokens.issuer").unwrap();
        let mut waiting = [0, 1].map(|node| cluster.nodes[node].name.clone());
        waiting.sort();
        assert_eq!((&issuer["value"], &issuer["differing"]), (&json!(new), &json!(waiting)));
        // The running nodes stay in service until their turn comes.
        wait_logged(&cluster.nodes[1], "restart this node with the new setting").await;
        cluster.wait_serving().await.unwrap();

        let keys = cluster.root().join("keys");
        let other = cluster.root().join("other-keys");
        let made =
            kindred().unwrap().args(["keys", "new", "--regions", &REGIONS.join(","), "--out"]).arg(&other).output();
        assert!(made.unwrap().status.success());
        restart_with(&mut cluster.nodes[2], &format!("{keys:?}"), &format!("{other:?}"));
        wait_unready(&cluster.nodes[2].operations, "cluster.key_encryption_key cannot decrypt").await;

        // `--check` sees both in the data directory, without contacting a node.
        restart_with(&mut cluster.nodes[2], new, old);
        cluster.nodes[2].kill();
        let checked = kindred().unwrap().args(["serve", "--check", "--config"]).arg(cluster.nodes[2].config()).output();
        let warnings = String::from_utf8(checked.unwrap().stderr).unwrap();
        assert!(warnings.contains("cannot decrypt") && warnings.contains("tokens.issuer is"), "{warnings}");
    })
    .await;
}
