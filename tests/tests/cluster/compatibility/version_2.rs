//! Data directories and a backup at cluster version 2, and their upgrade. The SDK's tests resume the stored handoff.

use kindred_tests::dev::DevCluster;
use kindred_tests::{REGIONS, kindred, run_long_test};
use serde_json::{Value, json};

use super::assert_content;
use super::fixtures::{Fixtures, assert_contains, copy_dir, start};
use crate::cli::stateful_set::StatefulSet;
use crate::support::{json_output, wait_for};

const RELEASE: &str = "0.2.0";

fn assert_content_of_version_2(fixtures: &Fixtures, dev: &DevCluster) {
    assert_eq!(fixtures.json(dev, "ctl upgrade status")["cluster_version"], 2);
    assert_eq!(fixtures.json(dev, "phone --keys devices/user5.json list")["sessions"][0]["key_type"], "p256");
    fixtures.json(dev, "token --keys devices/user5.json");
    assert_contains(&fixtures.json(dev, "ctl incident list"), &fixtures.answers("incidents")[0], &[]);
    assert_contains(&fixtures.json(dev, "ctl rollout status"), &fixtures.answers("rollout")[0], &["progress"]);
}

/// Commands that need cluster version 3.
const LATER_COMMANDS: [&str; 3] =
    ["ctl webhook list", "phone --keys devices/user1.json sign-out", "ctl account user2 sign-out-primary"];

/// The cluster says that it is not finalized, refuses what is new, and writes backups that the release can restore.
fn assert_upgrade_is_pending(fixtures: &Fixtures, dev: &DevCluster) {
    let status = fixtures.json(dev, "ctl upgrade status");
    assert!(status["finalized"] == false && status["target_version"] == 3, "{status}");
    let notices = fixtures.json(dev, "ctl status --wait")["notices"].take();
    assert!(notices.as_array().unwrap().iter().any(|notice| notice["kind"] == "upgrade_pending"), "{notices}");
    for command in LATER_COMMANDS {
        fixtures.assert_refused(dev, command, "only after an operator runs `kindred ctl upgrade finalize`");
    }
    fixtures.json(dev, "ctl backup save later --backup-key backup.key");
    assert_eq!(fixtures.json(dev, "ctl backup verify later --backup-key backup.key")["cluster_version"], 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn released_data_directories_open_and_finalize() {
    run_long_test(2, async {
        let fixtures = Fixtures::copy(RELEASE);
        let dev = start(&fixtures).await;
        assert_content(&fixtures, &dev);
        assert_content_of_version_2(&fixtures, &dev);
        fixtures.json(&dev, "phone --keys devices/user6.json object");
        fixtures.json(&dev, "ctl rollout rollback");
        assert_upgrade_is_pending(&fixtures, &dev);

        let status =
            wait_for("the upgrade to be finalized", async || match fixtures.run(&dev, "ctl upgrade finalize") {
                output if output.status.success() => Ok(json_output(&output)),
                output => Err(format!("{output:?}")),
            })
            .await;
        assert!(status["cluster_version"] == 3 && status["disabled_features"] == json!([]), "{status}");
        for command in LATER_COMMANDS {
            fixtures.json(&dev, command);
        }
        assert_eq!(fixtures.json(&dev, "phone --keys devices/user1.json recover user1")["status"], "recovered");
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn released_backup_is_restored() {
    run_long_test(2, async {
        let fixtures = Fixtures::copy(RELEASE);
        for region in REGIONS {
            std::fs::remove_dir_all(fixtures.path(&format!("cluster/{region}-0/data"))).unwrap();
        }
        kindred_tests::cluster::make_certificates(&fixtures.path("cluster/tls")).unwrap();
        let backup = |line: &str| {
            let mut command = kindred().unwrap();
            command.current_dir(&fixtures.dir).args(["ctl", "backup"]).args(line.split(' '));
            json_output(&command.args(["--backup-key", "backup.key", "--output", "json"]).output().unwrap())
        };
        let cluster = backup("verify backups")["cluster"].as_str().unwrap().to_owned();
        let restored =
            backup(&format!("restore backups --config cluster/boston-0/kindred.toml --accept-loss {cluster}"));
        assert!(restored["accounts"] == 10 && restored["cluster_version"] == 2, "{restored}");

        let dev = start(&fixtures).await;
        for expected in fixtures.answers("show") {
            let actual = fixtures.json(&dev, &format!("ctl account {} show", expected["account"].as_str().unwrap()));
            for key in ["home_region", "sessions", "companions", "companion_limit", "locked"] {
                assert_eq!(actual[key], expected[key], "{key} of {actual}");
            }
        }
        fixtures.json(&dev, "token --keys devices/user5.json");
        fixtures.assert_refused(&dev, "token --keys devices/alice-laptop.json", "USER_UNLINKED_FROM_PRIMARY");
        dev.stop().await.unwrap();
    })
    .await;
}

/// Each shard with its slots and the nodes that store it.
fn placement(shards: &[Value]) -> Vec<Value> {
    let summary = |shard: &Value| {
        let mut nodes: Vec<_> = shard["members"].as_array().unwrap().iter().map(|it| it["node"].as_str()).collect();
        nodes.sort_unstable();
        json!({ "shard": shard["shard"], "kind": shard["kind"], "slots": shard["slots"], "nodes": nodes })
    };
    shards.iter().map(summary).collect()
}

#[tokio::test]
async fn partially_placed_shards_open_where_they_were() {
    run_long_test(3, async {
        let fixtures = Fixtures::copy(RELEASE);
        let mut set = StatefulSet::new();
        copy_dir(&fixtures.path("partial"), set.root.path());
        set.start_nodes(0..5);
        assert_eq!(set.wait_healthy(5)["balance"]["partial"], true);
        let expected = placement(fixtures.answers("partial-shards")[0]["shards"].as_array().unwrap());
        assert_eq!(placement(&set.shards()), expected);
        for number in 1..=6 {
            let mut token = kindred().unwrap();
            token.args(["token", "--plaintext", "--address", &set.nodes[number % 5].gateway, "--output", "json"]);
            let renewed = token.arg("--keys").arg(fixtures.path(&format!("devices/partial{number}.json"))).output();
            let renewed = json_output(&renewed.unwrap());
            assert!(renewed.to_string().contains(&fixtures.session(&format!("partial{number}"))), "{renewed}");
        }
    })
    .await;
}
