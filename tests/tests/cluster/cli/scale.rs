//! `kindred ctl node scale`.

use std::process::Stdio;

use kindred_client::{Client, LinkedDevice};
use kindred_tests::users::wait_verdict;
use kindred_tests::{ValidationResult, run_long_test};
use serde_json::{Value, json};

use super::stateful_set::{REGION, StatefulSet};
use crate::support::{KillOnDrop, exit_and_json, wait_for};

fn scale_line(replicas: u32) -> String {
    format!("node scale --prefix kindred --replicas {replicas}")
}

#[track_caller]
fn assert_scales(set: &StatefulSet, replicas: u32, decommissioned: &[&str], undrained: &[&str]) {
    assert_eq!(set.json(&scale_line(replicas)), json!({ "decommissioned": decommissioned, "undrained": undrained }));
}

/// Asserts that the command is refused for this cause, and that no node's state has changed.
#[track_caller]
fn assert_refused(set: &StatefulSet, replicas: u32, cause: &str) {
    let before = states(set);
    let (code, error) = exit_and_json(&set.ctl(&scale_line(replicas)));
    assert!(code == 3 && error.to_string().contains(cause), "{error}");
    assert_eq!(states(set), before);
}

/// Each node's state, in the order of the names.
fn states(set: &StatefulSet) -> String {
    let list = set.json("node list");
    let states: Vec<_> = list["nodes"].as_array().unwrap().iter().map(|node| node["state"].as_str().unwrap()).collect();
    states.join(" ")
}

fn start_five() -> StatefulSet {
    let mut set = StatefulSet::start();
    set.start_nodes(3..5);
    set.wait_healthy(5);
    set
}

/// Gives a shard these voters, and waits until the whole cluster has settled.
fn place(set: &StatefulSet, shard: u32, voters: &str) {
    set.json(&format!("shard move {shard} --to {voters}"));
    set.json("status --wait");
}

fn place_all(set: &StatefulSet, voters: &str) {
    for shard in set.shards() {
        set.json(&format!("shard move {} --to {voters} --no-wait", shard["shard"]));
    }
    set.json("status --wait");
}

async fn wait_unreachable(set: &StatefulSet, nodes: &[&str]) {
    wait_for("the nodes to be unreachable", async || {
        let (_, report) = exit_and_json(&set.ctl("status"));
        let is_found = |problem: &Value| problem["kind"] == "node_unreachable" && problem["nodes"] == json!(nodes);
        let problems = report["problems"].as_array().cloned().unwrap_or_default();
        if problems.iter().any(is_found) { Ok(()) } else { Err(report.to_string()) }
    })
    .await;
}

async fn register(set: &StatefulSet) -> (Client, Vec<LinkedDevice>) {
    let (client, users) = set.users().await;
    let mut phones = Vec::new();
    for number in 0..12 {
        phones.push(users.register(&client, &format!("a{number}"), REGION).await.unwrap());
    }
    (client, phones)
}

async fn assert_valid((client, phones): &(Client, Vec<LinkedDevice>)) {
    for phone in phones {
        assert_eq!(wait_verdict(client, &phone.account, &phone.session).await.unwrap(), ValidationResult::Valid);
    }
}

#[tokio::test]
async fn three_to_five_to_three_to_five_with_old_and_empty_volumes() {
    run_long_test(2, async {
        let mut set = StatefulSet::start();
        let accounts = register(&set).await;
        assert_scales(&set, 3, &[], &[]);
        assert_refused(&set, 2, "shards need 3 voters");
        assert_scales(&set, 5, &[], &[]);
        set.start_nodes(3..5);
        set.wait_healthy(5);
        place(&set, 100, "kindred-2,kindred-3,kindred-4");
        assert_refused(&set, 0, "shards need 3 voters");

        assert_scales(&set, 3, &["kindred-3", "kindred-4"], &[]);
        assert_eq!(states(&set), "active active active gone gone");
        set.nodes[3..5].iter_mut().for_each(|node| node.kill());
        assert_eq!(set.wait_healthy(3)["problems"], json!([]), "a node that is gone is no problem");
        assert_scales(&set, 3, &[], &[]);
        assert_valid(&accounts).await;

        assert_scales(&set, 5, &[], &["kindred-3", "kindred-4"]);
        assert_scales(&set, 5, &[], &[]);
        std::fs::remove_dir_all(set.nodes[4].dir.join("data")).unwrap();
        set.start_nodes(3..5);
        set.wait_healthy(5);
        // With the third voter down, every read needs both returned nodes.
        place_all(&set, "kindred-2,kindred-3,kindred-4");
        set.nodes[2].kill();
        assert_valid(&accounts).await;
    })
    .await;
}

#[tokio::test]
async fn old_volume_returns_although_it_lists_the_leader_as_gone() {
    run_long_test(2, async {
        let mut set = start_five();
        assert_scales(&set, 4, &["kindred-4"], &[]);
        set.nodes[4].kill();
        set.wait_healthy(4);
        assert_scales(&set, 3, &["kindred-3"], &[]);
        set.nodes[3].kill();
        assert_scales(&set, 5, &[], &["kindred-3", "kindred-4"]);
        set.start_nodes([4]);
        set.wait_healthy(4);
        place(&set, 1, "kindred-0,kindred-1,kindred-4");
        set.json("shard transfer-leader 1 --to kindred-4");
        let rejections = |set: &StatefulSet| {
            std::fs::read_to_string(set.nodes[4].log()).unwrap().matches("the cluster rejects this node").count()
        };
        let before = rejections(&set);
        set.start_nodes([3]);
        set.wait_healthy(5);
        assert_eq!(rejections(&set), before, "the returning node shut the leader out");
    })
    .await;
}

#[tokio::test]
async fn dead_nodes_can_be_removed_but_must_not_remain() {
    run_long_test(2, async {
        let mut set = start_five();
        let accounts = register(&set).await;
        place(&set, 100, "kindred-0,kindred-2,kindred-4");
        set.nodes[2].kill();
        wait_unreachable(&set, &["kindred-2"]).await;
        assert_refused(&set, 3, "would have only 2 reachable; start node kindred-2");
        assert_refused(&set, 4, "while another of its voters is unreachable");
        assert_scales(&set, 5, &[], &[]);

        set.start_nodes([2]);
        set.wait_healthy(5);
        set.nodes[4].kill();
        wait_unreachable(&set, &["kindred-4"]).await;
        assert_scales(&set, 3, &["kindred-3", "kindred-4"], &[]);
        set.wait_healthy(3);
        assert_valid(&accounts).await;

        // One of them never stopped, and the other still believes that it votes.
        assert_scales(&set, 5, &[], &["kindred-3", "kindred-4"]);
        set.start_nodes([4]);
        set.wait_healthy(5);
        assert_valid(&accounts).await;
    })
    .await;
}

#[tokio::test]
async fn without_a_quorum_only_the_no_op_succeeds() {
    run_long_test(2, async {
        let mut set = start_five();
        place(&set, 100, "kindred-0,kindred-3,kindred-4");
        place(&set, 1, "kindred-0,kindred-3,kindred-4");
        set.nodes[3..5].iter_mut().for_each(|node| node.kill());
        wait_unreachable(&set, &["kindred-3", "kindred-4"]).await;
        assert_refused(&set, 3, "there is no quorum in shards 1, 100");
        assert_scales(&set, 5, &[], &[]);
    })
    .await;
}

#[tokio::test]
async fn interrupted_run_can_be_repeated_or_reverted() {
    run_long_test(2, async {
        let set = start_five();
        for replicas in [5, 3] {
            let mut command = set.command(&[0], &scale_line(3));
            let mut running = KillOnDrop(command.stderr(Stdio::piped()).spawn().unwrap());
            // The first line of progress follows the requests.
            let mut progress = std::io::BufReader::new(running.0.stderr.take().unwrap());
            std::io::BufRead::read_line(&mut progress, &mut String::new()).unwrap();
            drop(running);
            assert_ne!(states(&set), "active active active active active");
            set.json(&scale_line(replicas));
            set.wait_healthy(replicas as usize);
        }
        assert_eq!(states(&set), "active active active gone gone");
    })
    .await;
}

#[tokio::test]
async fn other_names_and_drained_nodes_are_left_alone() {
    run_long_test(2, async {
        let mut set = StatefulSet::start();
        set.start_nodes([3, 5, 6]);
        set.wait_healthy(6);
        set.json("node drain kindred-1");
        set.json("node decommission kindred-08");
        assert_scales(&set, 9, &[], &[]);
        assert_refused(&set, 2, "the number of active nodes would be 2");
        assert_scales(&set, 3, &["kindred-3"], &[]);
        // kindred-0, -08, -1, -2, -3 and -b-7.
        assert_eq!(states(&set), "active gone draining active gone active");

        let typo = set.ctl("node scale --prefix kindre --replicas 0");
        assert!(
            typo.status.success() && String::from_utf8_lossy(&typo.stderr).contains("no node is named"),
            "{typo:?}"
        );
        for line in ["--prefix a/b --replicas 3", "--prefix kindred --replicas 257", "--prefix kindred"] {
            assert_eq!(set.ctl(&format!("node scale {line}")).status.code(), Some(2), "{line}");
        }
    })
    .await;
}
