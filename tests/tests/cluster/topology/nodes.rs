//! Adding and decommissioning nodes with `kindred ctl` while devices link, and duplicate node names.

use std::process::{Command, Output};

use kindred_client::LinkedDevice;
use kindred_core::id::SessionId;
use kindred_tests::cluster::EXTRA_NODE;
use kindred_tests::http::get;
use kindred_tests::users::wait_verdict;
use kindred_tests::{
    Cluster, Options, REGIONS, TestUsers, ValidationResult, WAIT_TIMEOUT, eventually, kindred, run_test,
};
use serde_json::Value;

/// Maximum links during the decommission, to stay within the companion limit.
const COMPANIONS: usize = 60;

fn ctl(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = kindred().unwrap();
    command.arg("ctl").args(args).arg("--tls").arg(cluster.tls_dir());
    command.args(["--output", "json", "--address", &cluster.nodes[0].gateway]);
    command
}

#[track_caller]
fn json_output(output: &Output) -> Value {
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns the name and state of every node.
fn states(cluster: &Cluster) -> Vec<(String, String)> {
    let list = json_output(&ctl(cluster, &["node", "list"]).output().unwrap());
    let text = |node: &Value, key: &str| node[key].as_str().unwrap().to_owned();
    list["nodes"].as_array().unwrap().iter().map(|node| (text(node, "name"), text(node, "state"))).collect()
}

struct TestAccount {
    phone: LinkedDevice,
    sessions: Vec<SessionId>,
}

impl TestAccount {
    async fn link(&mut self, users: &TestUsers, cluster: &Cluster) {
        let (companion, phone) = (cluster.client(&[1, 0]).unwrap(), cluster.client(&[0, 1]).unwrap());
        let receipt = users.link(&mut self.phone, &companion, &phone).await.unwrap().receipt;
        assert_eq!(receipt.sessions_before, self.sessions, "a sibling is lost");
        self.sessions.push(receipt.session);
    }
}

async fn wait_registered(cluster: &Cluster) {
    eventually("three nodes to be registered", WAIT_TIMEOUT, async || {
        let nodes = states(cluster);
        if nodes.len() == 3 { Ok(()) } else { Err(format!("{nodes:?}")) }
    })
    .await
    .unwrap();
}

/// Waits until this one node is serving. A node that has lost its name never serves again.
async fn wait_serving(cluster: &mut Cluster, node: usize) {
    eventually("the node to serve", WAIT_TIMEOUT, async || cluster.nodes[node].check_health().await).await.unwrap();
}

/// Waits until `/readyz` fails with this reason.
async fn wait_unready(cluster: &Cluster, node: usize, reason: &str) {
    let address = &cluster.nodes[node].operations;
    eventually(reason, WAIT_TIMEOUT, async || match get(address, "/readyz").await? {
        (503, body) if body.contains(reason) => Ok(()),
        (code, body) => Err(format!("{code} {body}")),
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn duplicate_node_name_does_not_flap() {
    run_test(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        wait_registered(&cluster).await;
        cluster.add_duplicate(2, 1).unwrap();
        wait_unready(&cluster, 3, "another process runs under this node's name").await;
        wait_serving(&mut cluster, 2).await;

        // The duplicate takes over once the original is down, and keeps the name when the original restarts.
        cluster.nodes[2].kill();
        wait_serving(&mut cluster, 3).await;
        cluster.nodes[2].spawn().unwrap();
        wait_unready(&cluster, 2, "another process has taken this node's name").await;
        wait_serving(&mut cluster, 3).await;
        assert_eq!(states(&cluster).len(), 3);
    })
    .await;
}

#[tokio::test]
async fn adding_and_decommissioning_nodes_keeps_all_sessions() {
    run_test(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let all = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&all).await.unwrap();
        let phone = users.register(&all, "ann", REGIONS[2]).await.unwrap();
        all.set_limit(&phone, 64, users.request_id()).await.unwrap();
        let mut test_account = TestAccount { sessions: vec![phone.session], phone };
        test_account.link(&users, &cluster).await;

        // A cluster of three cannot lose a node.
        wait_registered(&cluster).await;
        let refused = ctl(&cluster, &["node", "decommission", "chennai-0"]).output().unwrap();
        let result = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(3) && result.contains("TOO_FEW_NODES (left 2, needed 3)"), "{refused:?}");

        // No existing configuration mentions the new node, and its own lists only one peer.
        cluster.add(REGIONS[0], 1).unwrap();
        cluster.wait_serving().await.unwrap();
        test_account.link(&users, &cluster).await;

        let mut decommission = ctl(&cluster, &["node", "decommission", "chennai-0"]);
        let task = tokio::task::spawn_blocking(move || decommission.output().unwrap());
        while !task.is_finished() && test_account.sessions.len() < COMPANIONS {
            test_account.link(&users, &cluster).await;
        }
        assert_eq!(json_output(&task.await.unwrap())["state"], "gone");
        let mut gone = cluster.nodes.remove(2);
        gone.kill();

        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        test_account.link(&users, &cluster).await;
        for node in 0..3 {
            let client = cluster.single_attempt_client(node).unwrap();
            for session in &test_account.sessions {
                let result = wait_verdict(&client, &test_account.phone.account, session).await.unwrap();
                assert_eq!(result, ValidationResult::Valid, "{session} through {}", cluster.nodes[node].name);
            }
        }
        let active = |name: &str| (name.to_owned(), "active".to_owned());
        let expected =
            [active("amsterdam-0"), active(EXTRA_NODE), active("boston-0"), ("chennai-0".into(), "gone".into())];
        assert_eq!(states(&cluster), expected);
        // A decommissioned name stays blocked until an operator releases it.
        let freed = json_output(&ctl(&cluster, &["node", "undrain", "chennai-0"]).output().unwrap());
        assert_eq!((&freed["state"], states(&cluster)), (&"forgotten".into(), expected[..3].to_vec()));
    })
    .await;
}
