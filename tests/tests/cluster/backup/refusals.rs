//! Failed saves, bad backups and interrupted restores lose nothing.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use kindred_backup::Name;
use kindred_core::id::ClusterId;
use kindred_tests::cluster::Node;
use kindred_tests::http::{get, metric};
use kindred_tests::{Cluster, Options, REGIONS, run_test};

use super::{Backups, assert_refused, command, destroy, text};
use crate::support::{TestAccount, json_output, restart_all, start, start_with_users, temp_dir};

fn file_names(directory: impl AsRef<Path>) -> Vec<String> {
    std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
}

/// The names in the location, apart from the archive's directory and marker.
fn backup_files(backups: &Backups) -> Vec<String> {
    let is_archive = |name: &String| name.ends_with(".log") || name.contains(".archive-");
    file_names(&backups.location).into_iter().filter(|name| !is_archive(name)).collect()
}

/// Runs `command` as if the disk were full once a file has `bytes`.
fn with_file_size_limit(command: &Command, bytes: u64) -> Output {
    let mut limited = Command::new("bash");
    limited.args(["-c", &format!("trap '' XFSZ; ulimit -f {}; exec \"$@\"", bytes / 1_024), "bash"]);
    limited.arg(command.get_program()).args(command.get_args());
    for (name, _) in command.get_envs() {
        limited.env_remove(name);
    }
    limited.output().unwrap()
}

#[tokio::test]
async fn a_bad_backup_is_refused_before_anything_is_written() {
    run_test(async {
        let (mut cluster, client, users) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        users.register(&client, "ann", REGIONS[0]).await.unwrap();
        let name = text(&backups.save(&cluster, &[]).await["name"]);
        let config = cluster.nodes[0].config();
        let id = users.cluster().to_string();
        assert_refused(&backups.restore(&config, &["--accept-loss", &id]), 3, "belongs to a cluster");
        destroy(&mut cluster);
        let data = cluster.nodes[0].dir.join("data");
        let path = Path::new(&backups.location).join(&name);
        std::fs::create_dir(&data).unwrap();
        let check = |backups: &Backups, reason: &str| {
            assert_refused(&backups.command("verify").output().unwrap(), 3, reason);
            assert_refused(&backups.restore(&config, &["--accept-loss", &id]), 3, reason);
            assert_eq!((file_names(&data).len(), backup_files(backups).len()), (0, 1));
        };

        let other = temp_dir();
        check(&Backups { key: Backups::in_directory(other.path()).key, ..backups.clone() }, "another key");
        let intact = std::fs::read(&path).unwrap();
        for at in [0, 100, intact.len() - 500, intact.len() - 1] {
            std::fs::write(&path, &intact[..at]).unwrap();
            check(&backups, "truncated");
            let mut altered = intact.clone();
            altered[at] ^= 1;
            std::fs::write(&path, altered).unwrap();
            check(&backups, "altered");
        }
        std::fs::write(&path, intact).unwrap();
        let newer = path.with_file_name(format!("9{}", &name[1..]));
        std::fs::rename(&path, &newer).unwrap();
        check(&backups, "renamed");
        std::fs::rename(&newer, &path).unwrap();

        assert_refused(&backups.restore(&config, &["--accept-loss", &"0".repeat(32)]), 2, &id);
        assert!(file_names(&data).is_empty());
        assert_eq!(json_output(&backups.restore(&config, &["--accept-loss", &id]))["accounts"], 1);
    })
    .await;
}

#[tokio::test]
async fn a_failed_save_leaves_no_file_and_deletes_none() {
    run_test(async {
        let (mut cluster, _, _) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        let name = text(&backups.save(&cluster, &[]).await["name"]);
        let mut save = backups.save_command(&cluster);
        save.args(["--keep", "1"]);
        assert_refused(&with_file_size_limit(&save, 1_024), 1, "cannot write to");
        cluster.nodes[1].kill();
        cluster.nodes[2].kill();
        assert_refused(&save.args(["--timeout", "3s"]).output().unwrap(), 4, "");
        assert_eq!(backup_files(&backups), [name]);
    })
    .await;
}

#[tokio::test]
async fn a_backup_from_the_future_or_of_another_cluster_gets_a_warning() {
    run_test(async {
        let (cluster, _, _) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        let name = text(&backups.save(&cluster, &[]).await["name"]);
        let later = format!("9{}", &name[1..]);
        let directory = Path::new(&backups.location);
        std::fs::rename(directory.join(name), directory.join(&later)).unwrap();
        assert_refused(&backups.save_command(&cluster).output().unwrap(), 0, &format!("{later} has a later time"));

        let of_other = Name { time_ms: 1, cluster: ClusterId([7; 16]), incarnation: 0 }.to_string();
        std::fs::rename(directory.join(later), directory.join(&of_other)).unwrap();
        assert_refused(&backups.command("verify").output().unwrap(), 0, "another cluster");
    })
    .await;
}

#[tokio::test]
async fn a_new_cluster_neither_prunes_nor_hides_the_backups_of_a_lost_one() {
    run_test(async {
        let (cluster, _, _) = start_with_users().await;
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/backup-v1");
        let backups = Backups { key: fixture.join("backup.key"), ..Backups::in_directory(cluster.root()) };
        let old = file_names(&fixture).into_iter().find(|name| name.ends_with(".age")).unwrap();
        let lost = old.parse::<Name>().unwrap().cluster.to_string();
        std::fs::create_dir(&backups.location).unwrap();
        std::fs::copy(fixture.join(&old), Path::new(&backups.location).join(&old)).unwrap();

        let saved = backups.save_command(&cluster).args(["--keep", "1"]).output().unwrap();
        assert_refused(&saved, 0, &format!("pass --cluster {lost}"));
        let saved = json_output(&saved);
        let verify = |id: &str| backups.command("verify").args(["--cluster", id]).output().unwrap();
        for (id, name) in [(lost, old), (text(&saved["cluster"]), text(&saved["name"]))] {
            assert_eq!(text(&json_output(&verify(&id))["name"]), name);
        }
        assert_refused(&verify(&"0".repeat(32)), 3, "has no backup of cluster");
    })
    .await;
}

/// The latest time in any node's backup metric.
async fn backup_timestamp(cluster: &Cluster) -> f64 {
    let mut latest = 0.0_f64;
    for node in &cluster.nodes {
        let (_, page) = get(&node.operations, "/metrics").await.unwrap();
        latest = latest.max(metric(&page, "kindred_frontend_backup_timestamp_seconds", "").unwrap());
    }
    latest
}

#[tokio::test]
async fn only_a_stored_backup_moves_the_metric() {
    run_test(async {
        let (cluster, _, _) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        // A small backup is first written after the node has sent all of it.
        let failed = with_file_size_limit(&backups.save_command(&cluster), 1_024);
        assert_refused(&failed, 1, "file size limit");
        assert_refused(&failed, 1, "created the directory");
        assert!(backup_timestamp(&cluster).await < 1.0);
        backups.save(&cluster, &[]).await;
        assert!(backup_timestamp(&cluster).await > 1.7e9);
    })
    .await;
}

#[tokio::test]
async fn a_fallback_saves_only_without_a_recent_backup_and_leaves_the_metric() {
    run_test(async {
        let with_id = |node: &mut Node| node.set_env("KINDRED_CLUSTER__ID", "00112233445566778899aabbccddeeff");
        for cluster in [start().await, Cluster::start_with(Options::default(), with_id).await.unwrap()] {
            let backups = Backups::in_directory(cluster.root());
            let saved = backups.save(&cluster, &["--fallback-after", "1s"]).await;
            assert!(backup_timestamp(&cluster).await < 1.0);
            assert_eq!(backups.save(&cluster, &["--fallback-after", "1h"]).await["other_backup"], saved["name"]);
            assert_eq!(backups.names(), [text(&saved["name"])]);
        }
    })
    .await;
}

#[tokio::test]
async fn a_restore_that_is_killed_or_runs_out_of_space_can_be_repeated() {
    run_test(async {
        let (mut cluster, client, users) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        let ann = TestAccount::new(users.register(&client, "ann", REGIONS[0]).await.unwrap());
        let bytes = backups.save(&cluster, &[]).await["bytes"].as_u64().unwrap();
        destroy(&mut cluster);
        let data = cluster.nodes[0].dir.join("data");
        let mut restore = backups.command("restore");
        restore.arg("--config").arg(cluster.nodes[0].config());
        restore.args(["--if-empty", "--accept-loss", &users.cluster().to_string()]);

        // The backup's copy fits, but the store does not.
        assert_eq!(with_file_size_limit(&restore, bytes + 1_024).status.code(), Some(1));
        assert_eq!(backup_files(&backups).len(), 2, "the backup and a reserved incarnation");
        let has_writes = || {
            let logs = file_names(&data).into_iter().filter(|name| name.ends_with(".log"));
            logs.filter_map(|name| data.join(name).metadata().ok()).any(|log| log.len() > 0)
        };
        let mut child = restore.stdout(Stdio::piped()).spawn().unwrap();
        while !has_writes() && child.try_wait().unwrap().is_none() {
            tokio::task::yield_now().await;
        }
        child.kill().unwrap();
        child.wait().unwrap();

        json_output(&restore.output().unwrap());
        assert!(!data.join("RESTORE").exists());
        let files = backup_files(&backups);
        assert!(files.len() == 3 && files.iter().any(|name| name.ends_with(".restored-16")), "{files:?}");
        restart_all(&mut cluster).await;
        ann.assert_valid(&cluster, &[0, 1, 2]).await;
    })
    .await;
}

#[test]
fn a_key_is_private_and_never_overwritten() {
    let root = temp_dir();
    let backups = Backups::in_directory(root.path());
    let before = std::fs::read(&backups.key).unwrap();
    assert_eq!(backups.key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_refused(&command("key").arg("--out").arg(&backups.key).output().unwrap(), 2, "already exists");
    assert_eq!(std::fs::read(&backups.key).unwrap(), before);
}

/// The files are a version 1 backup of a three-node cluster, with its keys. Every later release must restore it.
#[test]
fn the_golden_backup_is_restored() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/backup-v1");
    let root = temp_dir();
    let backups =
        Backups { location: fixture.display().to_string(), key: fixture.join("backup.key"), variables: Vec::new() };
    // Git does not keep the file's mode.
    let keys = root.path().join("keys");
    std::fs::copy(fixture.join("key-encryption-key"), &keys).unwrap();
    std::fs::set_permissions(&keys, std::fs::Permissions::from_mode(0o600)).unwrap();
    let config = format!(
        "[node]\nname = \"new\"\nregion = \"boston\"\ndata_dir = {:?}\n\
         [cluster]\nregions = {REGIONS:?}\nkey_encryption_key = {:?}\npeers = {{ new = \"127.0.0.1:7401\" }}\n\
         [tls]\nmode = \"plaintext\"\n",
        root.path().join("data"),
        keys,
    );
    let path = root.path().join("kindred.toml");
    std::fs::write(&path, config).unwrap();
    let id = text(&json_output(&backups.command("verify").output().unwrap())["cluster"]);
    let restored = backups.restore(&path, &["--accept-loss", &id, "--no-marker", "--after-incarnation", "0"]);
    let restored = json_output(&restored);
    assert_eq!((&restored["accounts"], &restored["missing"], &restored["shards"]), (&3.into(), &0.into(), &4.into()));
}
