//! Adding and decommissioning nodes with `kindred ctl` while devices link, and duplicate node names.

use kindred_tests::cluster::EXTRA_NODE;
use kindred_tests::users::wait_verdict;
use kindred_tests::{Cluster, REGIONS, ValidationResult, run_test};
use serde_json::Value;

use crate::support::{TestAccount, ctl_command, json_output, start, start_with_users, wait_for, wait_unready};

/// Maximum links during the decommission, to stay within the companion limit.
const COMPANIONS: usize = 60;

fn states(cluster: &Cluster) -> Vec<(String, String)> {
    let list = json_output(&ctl_command(cluster, &["node", "list"]).output().unwrap());
    let text = |node: &Value, key: &str| node[key].as_str().unwrap().to_owned();
    list["nodes"].as_array().unwrap().iter().map(|node| (text(node, "name"), text(node, "state"))).collect()
}

async fn wait_registered(cluster: &Cluster) {
    wait_for("three nodes to be registered", async || {
        let nodes = states(cluster);
        if nodes.len() == 3 { Ok(()) } else { Err(format!("{nodes:?}")) }
    })
    .await;
}

/// Waits until this one node is serving. A node that has lost its name never serves again.
async fn wait_serving(cluster: &mut Cluster, node: usize) {
    wait_for("the node to serve", async || cluster.nodes[node].check_health().await).await;
}

#[tokio::test]
async fn duplicate_node_name_does_not_flap() {
    run_test(async {
        let mut cluster = start().await;
        wait_registered(&cluster).await;
        cluster.add_duplicate(2, 1).unwrap();
        wait_unready(&cluster.nodes[3].operations, "another process runs under this node's name").await;
        wait_serving(&mut cluster, 2).await;

        // The duplicate takes over once the original is down, and keeps the name when the original restarts.
        cluster.nodes[2].kill();
        wait_serving(&mut cluster, 3).await;
        cluster.nodes[2].spawn().unwrap();
        wait_unready(&cluster.nodes[2].operations, "another process has taken this node's name").await;
        wait_serving(&mut cluster, 3).await;
        assert_eq!(states(&cluster).len(), 3);
    })
    .await;
}

#[tokio::test]
async fn adding_and_decommissioning_nodes_keeps_all_sessions() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let phone = users.register(&all, "ann", REGIONS[2]).await.unwrap();
        all.set_limit(&phone, 64, users.request_id()).await.unwrap();
        let mut account = TestAccount::new(phone);
        account.link(&users, &cluster, &[1, 0], &[0, 1]).await;

        // A cluster of three cannot lose a node.
        wait_registered(&cluster).await;
        let refused = ctl_command(&cluster, &["node", "decommission", "chennai-0"]).output().unwrap();
        let result = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(3) && result.contains("TOO_FEW_NODES (left 2, needed 3)"), "{refused:?}");

        // No existing configuration mentions the new node, and its own lists only one peer.
        cluster.add(REGIONS[0], 1).unwrap();
        cluster.wait_serving().await.unwrap();
        account.link(&users, &cluster, &[1, 0], &[0, 1]).await;

        let mut decommission = ctl_command(&cluster, &["node", "decommission", "chennai-0"]);
        let task = tokio::task::spawn_blocking(move || decommission.output().unwrap());
        while !task.is_finished() && account.sessions.len() < COMPANIONS {
            account.link(&users, &cluster, &[1, 0], &[0, 1]).await;
        }
        assert_eq!(json_output(&task.await.unwrap())["state"], "gone");
        let mut gone = cluster.nodes.remove(2);
        gone.kill();

        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        account.link(&users, &cluster, &[1, 0], &[0, 1]).await;
        for node in 0..3 {
            let client = cluster.single_attempt_client(node).unwrap();
            for session in &account.sessions {
                let result = wait_verdict(&client, &account.phone.account, session).await.unwrap();
                assert_eq!(result, ValidationResult::Valid, "{session} through {}", cluster.nodes[node].name);
            }
        }
        let active = |name: &str| (name.to_owned(), "active".to_owned());
        let expected =
            [active("amsterdam-0"), active(EXTRA_NODE), active("boston-0"), ("chennai-0".into(), "gone".into())];
        assert_eq!(states(&cluster), expected);
        // A decommissioned name stays blocked until an operator releases it.
        let freed = json_output(&ctl_command(&cluster, &["node", "undrain", "chennai-0"]).output().unwrap());
        assert_eq!((&freed["state"], states(&cluster)), (&"forgotten".into(), expected[..3].to_vec()));
    })
    .await;
}
