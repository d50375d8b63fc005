//! Data directories and a backup at cluster version 2, and their upgrade. The SDK's tests resume the stored handoff.

use kindred_core::cluster::version::ClusterVersion;
use kindred_tests::dev::DevCluster;
use kindred_tests::run_long_test;

use super::assert_content;
use super::fixtures::{Fixtures, assert_contains, start};
use super::restore::start_restored;

const RELEASE: &str = "0.2.0";

/// Checks what the fixtures have from cluster version 2 on.
pub fn assert_added_content(fixtures: &Fixtures, dev: &DevCluster) {
    assert_eq!(fixtures.json(dev, "phone --keys devices/user5.json list")["sessions"][0]["key_type"], "p256");
    fixtures.json(dev, "token --keys devices/user5.json");
    assert_contains(&fixtures.json(dev, "ctl incident list"), &fixtures.answers("incidents")[0], &[]);
    assert_contains(&fixtures.json(dev, "ctl rollout status"), &fixtures.answers("rollout")[0], &["progress"]);
}

/// Commands that the release lacked.
const LATER_COMMANDS: [&str; 3] =
    ["ctl webhook list", "phone --keys devices/user1.json sign-out", "ctl account user2 sign-out-primary"];

/// The cluster says that it is not finalized, and writes backups that the last release can restore.
fn assert_upgrade_is_pending(fixtures: &Fixtures, dev: &DevCluster) {
    let status = fixtures.json(dev, "ctl upgrade status");
    assert!(
        status["cluster_version"] == 4
            && status["finalized"] == false
            && status["target_version"] == ClusterVersion::LATEST.0,
        "{status}"
    );
    let notices = fixtures.json(dev, "ctl status --wait")["notices"].take();
    assert!(notices.as_array().unwrap().iter().any(|notice| notice["kind"] == "upgrade_pending"), "{notices}");
    fixtures.json(dev, "ctl backup save later --backup-key backup.key");
    assert_eq!(fixtures.json(dev, "ctl backup verify later --backup-key backup.key")["cluster_version"], 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn released_data_directories_open_and_finalize() {
    run_long_test(2, async {
        let fixtures = Fixtures::copy(RELEASE);
        let dev = start(&fixtures).await;
        assert_content(&fixtures, &dev);
        assert_added_content(&fixtures, &dev);
        fixtures.json(&dev, "phone --keys devices/user6.json object");
        fixtures.json(&dev, "ctl rollout rollback");
        assert_upgrade_is_pending(&fixtures, &dev);

        for command in LATER_COMMANDS {
            fixtures.json(&dev, command);
        }
        assert_eq!(fixtures.json(&dev, "phone --keys devices/user1.json recover user1")["status"], "recovered");
        assert_eq!(fixtures.finalize(&dev).await["cluster_version"], ClusterVersion::LATEST.0);
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn released_backup_is_restored() {
    run_long_test(2, async {
        let fixtures = Fixtures::copy(RELEASE);
        start_restored(&fixtures, "backups", 2).await.stop().await.unwrap();
    })
    .await;
}
