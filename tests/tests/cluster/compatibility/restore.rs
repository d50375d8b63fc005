//! Restores a backup of the fixtures' cluster.

use kindred_core::cluster::version::ClusterVersion;
use kindred_tests::cluster::make_certificates;
use kindred_tests::dev::DevCluster;
use kindred_tests::{REGIONS, kindred};

use super::fixtures::{Fixtures, start};
use crate::support::json_output;

/// Deletes the data of all nodes, and restores the backup in `location` onto one of them.
pub fn restore(fixtures: &Fixtures, location: &str, cluster_version: u32) {
    for region in REGIONS {
        std::fs::remove_dir_all(fixtures.path(&format!("cluster/{region}-0/data"))).unwrap();
    }
    make_certificates(&fixtures.path("cluster/tls")).unwrap();
    let backup = |line: &str| {
        let mut command = kindred().unwrap();
        command.current_dir(&fixtures.dir).args(["ctl", "backup"]).args(line.split(' '));
        json_output(&command.args([location, "--backup-key", "backup.key", "--output", "json"]).output().unwrap())
    };
    let cluster = backup("verify")["cluster"].as_str().unwrap().to_owned();
    let restored = backup(&format!("restore --config cluster/boston-0/kindred.toml --accept-loss {cluster}"));
    assert_eq!(restored["accounts"], fixtures.answers("show").len());
    assert_eq!(restored["cluster_version"], cluster_version);
}

/// Like [`restore`], and then starts the cluster and checks its accounts.
pub async fn start_restored(fixtures: &Fixtures, location: &str, cluster_version: u32) -> DevCluster {
    restore(fixtures, location, cluster_version);
    let dev = start(fixtures).await;
    let status = fixtures.json(&dev, "ctl upgrade status");
    assert_eq!(status["cluster_version"], ClusterVersion::PREVIOUS.0, "the last release can still take over");
    fixtures.assert_accounts(&dev, "locked");
    for device in ["alice-tablet", "user5"] {
        fixtures.json(&dev, &format!("token --keys devices/{device}.json"));
    }
    fixtures.assert_refused(&dev, "token --keys devices/alice-laptop.json", "USER_UNLINKED_FROM_PRIMARY");
    fixtures.assert_refused(&dev, "phone --keys devices/another.json register carol", "ACCOUNT_EXISTS");
    dev
}
