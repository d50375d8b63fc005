//! `kindred recover` after two of three nodes are permanently lost.

use std::path::PathBuf;
use std::process::Output;

use kindred_client::LinkedDevice;
use kindred_core::id::SessionId;
use kindred_tests::http::get;
use kindred_tests::users::{Level, validate};
use kindred_tests::{
    Cluster, Options, REGIONS, TestUsers, ValidationResult, WAIT_TIMEOUT, eventually, kindred, run_test,
};
use serde_json::Value;

const SURVIVOR: usize = 1;

fn recover(cluster: &Cluster, args: &[&str]) -> Output {
    let config = cluster.nodes[SURVIVOR].config();
    kindred().unwrap().args(["recover", "--output", "json", "--config"]).arg(config).args(args).output().unwrap()
}

#[track_caller]
fn json_output(output: &Output) -> Value {
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[track_caller]
fn assert_refused(output: &Output, code: i32, reason: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(reason), "{output:?}");
}

fn data_dir(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.nodes[node].config().with_file_name("data")
}

struct TestAccount {
    phone: LinkedDevice,
    sessions: Vec<SessionId>,
}

impl TestAccount {
    async fn link(&mut self, users: &TestUsers, cluster: &Cluster, through: &[usize]) {
        let client = cluster.client(through).unwrap();
        let receipt = users.link(&mut self.phone, &client, &client).await.unwrap().receipt;
        assert_eq!(receipt.sessions_before, self.sessions, "a sibling is lost");
        self.sessions.push(receipt.session);
    }

    async fn assert_valid(&self, cluster: &Cluster, nodes: &[usize]) {
        for node in nodes {
            let client = cluster.single_attempt_client(*node).unwrap();
            for session in &self.sessions {
                eventually(&format!("a verdict through {}", cluster.nodes[*node].name), WAIT_TIMEOUT, async || {
                    match validate(&client, &self.phone.account, session, Level::Linearizable).await {
                        ValidationResult::Valid => Ok(()),
                        ValidationResult::SignedOut => panic!("{session} was reported as signed out"),
                        other => Err(format!("{other:?}")),
                    }
                })
                .await
                .unwrap();
            }
        }
    }
}

#[tokio::test]
async fn recovery_from_one_node_keeps_all_sessions() {
    run_test(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let all = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&all).await.unwrap();
        let phone = users.register(&all, "ann", REGIONS[0]).await.unwrap();
        let mut test_account = TestAccount { sessions: vec![phone.session], phone };
        test_account.link(&users, &cluster, &[2, 0, 1]).await;
        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        assert_refused(&recover(&cluster, &[]), 1, "is the node stopped?");

        // Two nodes are lost. One's data directory is set aside and returns after the recovery.
        cluster.kill_all();
        let old_data = data_dir(&cluster, 2).with_file_name("kept");
        std::fs::rename(data_dir(&cluster, 2), &old_data).unwrap();
        cluster.nodes[0].wipe().unwrap();

        let dry_run = json_output(&recover(&cluster, &[]));
        let name = users.cluster().to_string();
        assert_eq!((&dry_run["cluster"], &dry_run["whole"]), (&Value::from(&*name), &Value::from(false)));
        assert_eq!(dry_run["shards"].as_array().unwrap().len(), cluster.shard_map().shards().len());
        assert_refused(&recover(&cluster, &["--accept-loss", "another"]), 2, &name);
        let with_another = json_output(&recover(&cluster, &["--also", old_data.to_str().unwrap()]));
        assert_eq!(with_another["whole"], true, "two of three would have been enough");

        let done = json_output(&recover(&cluster, &["--accept-loss", &name]));
        assert_eq!((&done["incarnation"], &done["accounts"], &done["missing"]), (&1.into(), &1.into(), &0.into()));
        cluster.nodes[SURVIVOR].spawn().unwrap();
        test_account.assert_valid(&cluster, &[SURVIVOR]).await;
        test_account.link(&users, &cluster, &[SURVIVOR]).await;

        // Empty replacement nodes join under the old names.
        for node in [0, 2] {
            cluster.nodes[node].spawn().unwrap();
        }
        cluster.wait_serving().await.unwrap();
        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        test_account.link(&users, &cluster, &[2, 1]).await;
        test_account.assert_valid(&cluster, &[0, 1, 2]).await;

        // The old data directory is fenced, and the node reports why.
        cluster.nodes[2].kill();
        cluster.nodes[2].wipe().unwrap();
        std::fs::rename(&old_data, data_dir(&cluster, 2)).unwrap();
        cluster.nodes[2].spawn().unwrap();
        let port = cluster.nodes[2].operations.clone();
        eventually("the old data directory to be fenced", WAIT_TIMEOUT, async || match get(&port, "/readyz").await? {
            (503, body) if body.contains("recovered without this data directory") => Ok(()),
            (code, body) => Err(format!("{code} {body}")),
        })
        .await
        .unwrap();
        test_account.link(&users, &cluster, &[0, 1]).await;
        test_account.assert_valid(&cluster, &[0, 1]).await;
    })
    .await;
}
