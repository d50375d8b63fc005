//! Replica policies, balance and aborted transfers, through `kindred ctl`.

use std::collections::BTreeSet;

use kindred_tests::users::{Level, validate, wait_verdict};
use kindred_tests::{ValidationResult, run_long_test};
use serde_json::{Value, json};

use super::stateful_set::{REGION, REMOTE_NODE, StatefulSet};
use crate::support::{exit_and_json, wait_for};

/// The nodes that have a replica of each of the region's shards.
fn holders(set: &StatefulSet) -> Vec<BTreeSet<String>> {
    let shards = set.shards().into_iter().filter(|shard| shard["region"] == REGION);
    let node = |member: &Value| member["node"].as_str().unwrap().to_owned();
    shards.map(|shard| shard["members"].as_array().unwrap().iter().map(node).collect()).collect()
}

fn replica_counts(set: &StatefulSet) -> Vec<usize> {
    holders(set).iter().map(BTreeSet::len).collect()
}

#[track_caller]
fn assert_fails(set: &StatefulSet, line: &str, code: i32, cause: &str) {
    let (exit_code, error) = exit_and_json(&set.ctl(line));
    assert!(exit_code == code && error.to_string().contains(cause), "{line}: {exit_code} {error}");
}

#[tokio::test]
async fn learner_count_follows_the_policy_and_a_drained_node_keeps_only_the_metadata() {
    run_long_test(3, async {
        let mut set = StatefulSet::start();
        assert_eq!(set.wait_healthy(3)["balance"]["partial"], false);
        set.start_nodes(3..5);
        let report = set.wait_healthy(5);
        assert_eq!(report["balance"], json!({ "partial": true, "balanced": true, "moves": [], "planned": [] }));
        assert_eq!(replica_counts(&set), [3, 3, 3]);
        let screen = String::from_utf8(set.command(&[0], "status --wait").output().unwrap().stdout).unwrap();
        assert!(screen.contains("\nbalance    balanced\n") && screen.contains("kindred-4"), "{screen}");

        for (flags, learners, replicas) in
            [("--learners 1", json!(1), 4), ("--survives zone", json!(1), 4), ("--learners 8", json!(8), 5)]
        {
            assert_eq!(set.json(&format!("region set {REGION} {flags}"))["regions"][0]["learners"], learners);
            assert_eq!(replica_counts(&set), [replicas; 3], "{flags}");
        }
        set.json(&format!("region set {REGION} --learners default"));
        assert_eq!(replica_counts(&set), [3, 3, 3]);
        for count in ["9", "257", "many"] {
            assert_fails(&set, &format!("region set {REGION} --learners {count}"), 2, "0 to 8");
        }

        let drained = set.json("node drain kindred-1");
        assert_eq!((&drained["replicas"], &drained["votes"]), (&json!(1), &json!(0)));
        assert_eq!(replica_counts(&set), [3, 3, 3]);
    })
    .await;
}

#[tokio::test]
async fn confined_region_keeps_its_replicas_and_is_still_served_from_another() {
    run_long_test(3, async {
        let mut set = StatefulSet::with_remote_region();
        set.start_nodes([0, 1, 2]);
        set.wait_healthy(3);
        let (client, users) = set.users().await;
        let phone = users.register(&client, "ann", REGION).await.unwrap();
        set.start_nodes([REMOTE_NODE]);
        set.wait_healthy(4);
        let remote = set.nodes[REMOTE_NODE].name.clone();
        assert!(holders(&set).iter().all(|nodes| nodes.contains(&remote)));
        assert_fails(&set, "region set us --confined true", 3, "TOO_FEW_NODES");

        assert_eq!(set.json(&format!("region set {REGION} --confined true"))["regions"][0]["confined"], true);
        assert!(holders(&set).iter().all(|nodes| nodes.len() == 3 && !nodes.contains(&remote)));
        let through_remote = set.client(&[REMOTE_NODE]);
        assert_eq!(
            wait_verdict(&through_remote, &phone.account, &phone.session).await.unwrap(),
            ValidationResult::Valid
        );
        let local = validate(&through_remote, &phone.account, &phone.session, Level::Local).await;
        assert_eq!(local, ValidationResult::Valid);
        assert_fails(&set, "node drain kindred-2", 3, "TOO_FEW_NODES");
        assert_fails(&set, "node scale --prefix kindred --replicas 2", 3, "region eu is confined");

        set.json(&format!("region set {REGION} --confined false"));
        assert!(holders(&set).iter().all(|nodes| nodes.contains(&remote)));
    })
    .await;
}

#[tokio::test]
async fn split_that_cannot_finish_is_aborted() {
    run_long_test(2, async {
        let mut set = StatefulSet::start();
        assert_fails(&set, "shard abort", 3, "no split or merge is in progress");
        let (client, users) = set.users().await;
        let phone = users.register(&client, "ann", REGION).await.unwrap();
        // The new shard waits for a third voter.
        set.nodes[2].kill();
        wait_for("the split to start", async || match exit_and_json(&set.ctl("shard split 100 --no-wait")) {
            (0, _) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        let (_, report) = exit_and_json(&set.ctl("status"));
        assert_eq!((&report["transfer"]["from"], &report["balance"]["balanced"]), (&json!(100), &json!(false)));

        assert_eq!(set.json("shard abort")["transfer"], Value::Null);
        let slots: u64 = set
            .shards()
            .iter()
            .filter(|shard| shard["kind"] == "accounts")
            .map(|shard| shard["slots"].as_u64().unwrap())
            .sum();
        assert_eq!(slots, 1_024);
        assert_eq!(wait_verdict(&client, &phone.account, &phone.session).await.unwrap(), ValidationResult::Valid);
        set.start_nodes([2]);
        set.wait_healthy(3);
    })
    .await;
}
