//! The log archive brings every change since a backup through the loss of all nodes, without a gateway.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kindred_backup::segment::parse_name;
use kindred_client::{Client, LinkedDevice, Operator};
use kindred_core::cluster::archive::Segment;
use kindred_tests::users::{Level, validate};
use kindred_tests::{Cluster, REGIONS, TestUsers, ValidationResult, kindred, run_long_test};
use serde_json::{Value, json};

use super::{Backups, assert_refused, destroy, text};
use crate::support::{
    TestAccount, client_as, ctl, json_output, restart_all, start_with_users, temp_dir, wait_for, wait_ready,
};

const STOLEN: &str = "spiffe://kindred/dev/gateway/stolen";

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// In the order of their last entries.
fn segments(backups: &Backups) -> Vec<Segment> {
    let files = files_in(Path::new(&backups.location));
    let mut segments: Vec<_> = files.iter().filter_map(|path| parse_name(path.to_str()?)).collect();
    segments.sort_by_key(|segment| segment.last);
    segments
}

/// The last archived index of each shard.
fn archived(backups: &Backups) -> BTreeMap<u32, u64> {
    segments(backups).into_iter().map(|segment| (segment.shard.0, segment.last)).collect()
}

/// Waits until the archive has all that has been applied. Ticks alone are not uploaded, so each shard gets a change.
async fn wait_archived(backups: &Backups, cluster: &mut Cluster, client: &Client, users: &TestUsers) {
    let mut applied = BTreeMap::<u32, u64>::new();
    for node in &mut cluster.nodes {
        let replicas = if node.is_running() { node.status().await.unwrap() } else { BTreeMap::new() };
        for (shard, replica) in replicas {
            let highest = applied.entry(shard).or_default();
            *highest = replica.applied_index.max(*highest);
        }
    }
    for region in REGIONS {
        let account = format!("marker-{}", users.request_id());
        wait_for("a registration", async || {
            users.register(client, &account, region).await.map_err(|it| it.to_string())
        })
        .await;
    }
    wait_for("the archive to catch up", async || {
        let archived = archived(backups);
        let is_done = applied.iter().all(|(shard, index)| archived.get(shard) >= Some(index));
        if is_done { Ok(()) } else { Err(format!("{archived:?} of {applied:?}")) }
    })
    .await;
}

/// Registers an account with a laptop.
async fn with_laptop(users: &TestUsers, client: &Client, name: &str, region: &str) -> (LinkedDevice, LinkedDevice) {
    let mut phone = users.register(client, name, region).await.unwrap();
    let laptop = users.link(&mut phone, client, client).await.unwrap().companion;
    (phone, laptop)
}

async fn assert_signed_out(client: &Client, device: &LinkedDevice) {
    wait_for("a verdict", async || {
        match validate(client, &device.account, &device.session, Level::Linearizable).await {
            ValidationResult::SignedOut => Ok(()),
            ValidationResult::Valid => panic!("{} is live again", device.session),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

async fn restore(backups: &Backups, cluster: &mut Cluster, users: &TestUsers) -> Value {
    destroy(cluster);
    let config = cluster.nodes[1].config();
    let restored = json_output(&backups.restore(&config, &["--accept-loss", &users.cluster().to_string()]));
    restart_all(cluster).await;
    restored
}

#[tokio::test]
async fn every_removal_survives_two_restores_in_a_row() {
    run_long_test(2, async {
        let (mut cluster, client, users) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        let (ann, stolen) = with_laptop(&users, &client, "ann", REGIONS[0]).await;
        let (bob, _) = with_laptop(&users, &client, "bob", REGIONS[1]).await;
        let (cat, _) = with_laptop(&users, &client, "cat", REGIONS[2]).await;
        assert_eq!(backups.save(&cluster, &[]).await["archive"], "working");

        let operator_client = client_as(&cluster, "operator");
        client.unlink(&ann, &stolen.session, users.request_id()).await.unwrap();
        Operator { client: &operator_client, account: &bob.account, request: users.request_id() }.lock().await.unwrap();
        let deletion = Operator { client: &operator_client, account: &cat.account, request: users.request_id() };
        deletion.delete_account().await.unwrap();
        let retired = operator_client.region_keys().await.unwrap().remove(0).name;
        operator_client.retire_region_key(&retired).await.unwrap();
        operator_client.refuse_certificate(STOLEN, "").await.unwrap();
        let (dan, laptop) = with_laptop(&users, &client, "dan", REGIONS[1]).await;
        ctl(&cluster, &["account", "ann", "move", "--to", REGIONS[1]]).await.unwrap().unwrap();
        wait_archived(&backups, &mut cluster, &client, &users).await;

        let restored = restore(&backups, &mut cluster, &users).await;
        assert!(restored["log"]["entries"].as_u64() > Some(0) && restored["log"]["behind"] == json!({}), "{restored}");
        assert_signed_out(&client, &stolen).await;
        assert_signed_out(&client, &cat).await;
        TestAccount { sessions: vec![dan.session, laptop.session], phone: dan.clone() }
            .assert_valid(&cluster, &[0])
            .await;
        TestAccount::new(ann).assert_valid(&cluster, &[0]).await;
        assert_eq!(ctl(&cluster, &["account", "bob", "show"]).await.unwrap().unwrap()["locked"], true);
        assert!(operator_client.region_keys().await.unwrap().iter().all(|key| key.name != retired));
        assert_eq!(operator_client.trust().await.unwrap().refused[0].id, STOLEN);

        // Nobody saves a backup of the restored cluster. It saves another if a node joins while it saves its first.
        let sign_out = Operator { client: &operator_client, account: &dan.account, request: users.request_id() };
        sign_out.unlink(&laptop.session, false).await.unwrap();
        let has_two = async || if backups.names().len() >= 2 { Ok(()) } else { Err(format!("{:?}", backups.names())) };
        wait_for("the cluster's own backup", has_two).await;
        wait_archived(&backups, &mut cluster, &client, &users).await;
        restore(&backups, &mut cluster, &users).await;
        assert_signed_out(&client, &laptop).await;
        assert_signed_out(&client, &stolen).await;
    })
    .await;
}

#[tokio::test]
async fn a_leader_that_began_with_a_snapshot_leaves_no_gap() {
    run_long_test(2, async {
        let (mut cluster, client, users) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        backups.save(&cluster, &[]).await;
        // A restored log has no beginning, so an empty node needs snapshots.
        restore(&backups, &mut cluster, &users).await;
        let has_two = async || if backups.names().len() >= 2 { Ok(()) } else { Err(format!("{:?}", backups.names())) };
        wait_for("the cluster's own backup", has_two).await;
        wait_archived(&backups, &mut cluster, &client, &users).await;
        let before = archived(&backups);

        // A restored shard grows from one voter, and can lose none until it has three.
        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        cluster.nodes[0].kill();
        cluster.nodes[0].wipe().unwrap();
        cluster.nodes[0].spawn().unwrap();
        cluster.wait_home_leader(0).await.unwrap();
        wait_archived(&backups, &mut cluster, &client, &users).await;
        let segments = segments(&backups);
        for segment in segments.iter().filter(|segment| segment.first > before[&segment.shard.0]) {
            let mut others = segments.iter().filter(|other| other.shard == segment.shard);
            assert!(others.any(|other| (other.first..=other.last).contains(&(segment.first - 1))), "{segments:?}");
        }
    })
    .await;
}

#[tokio::test]
async fn a_recovery_applies_what_only_the_archive_has() {
    run_long_test(2, async {
        let (mut cluster, _, users) = start_with_users().await;
        let client = cluster.client(&[1, 2]).unwrap();
        let backups = Backups::in_directory(cluster.root());
        let (ann, stolen) = with_laptop(&users, &client, "ann", REGIONS[1]).await;
        backups.save(&cluster, &[]).await;
        // The survivor must know of the archive.
        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        cluster.nodes[0].kill();
        client.unlink(&ann, &stolen.session, users.request_id()).await.unwrap();
        wait_archived(&backups, &mut cluster, &client, &users).await;
        let config = cluster.nodes[0].config();
        let recover = |flags: &[&str]| {
            let mut command = kindred().unwrap();
            command.args(["recover", "--output", "json", "--accept-loss", &users.cluster().to_string(), "--config"]);
            command.arg(&config).args(flags).output().unwrap()
        };
        assert_refused(&recover(&[]), 3, "is running, and has a quorum");

        cluster.kill_all();
        cluster.nodes[1..].iter_mut().for_each(|node| node.wipe().unwrap());
        let unmounted = cluster.root().join("unmounted");
        std::fs::rename(&backups.location, &unmounted).unwrap();
        assert_refused(&recover(&[]), 3, "--without-archive");
        assert_refused(&recover(&["--archive", &cluster.tls_dir().display().to_string()]), 3, "has none of this");
        // As in a copy of a bucket.
        let is_marker = |path: &PathBuf| path.to_str().unwrap().contains(".archive-");
        std::fs::remove_file(files_in(&unmounted).into_iter().find(is_marker).unwrap()).unwrap();
        json_output(&recover(&[
            "--archive",
            unmounted.to_str().unwrap(),
            "--backup-key",
            backups.key.to_str().unwrap(),
        ]));
        restart_all(&mut cluster).await;
        assert_signed_out(&client, &stolen).await;
    })
    .await;
}

#[tokio::test]
async fn a_running_cluster_refuses_a_restore_and_does_not_notice_a_drill() {
    run_long_test(2, async {
        let (mut cluster, client, users) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        let mut ann = TestAccount::new(users.register(&client, "ann", REGIONS[1]).await.unwrap());
        backups.save(&cluster, &[]).await;
        cluster.nodes[0].kill();
        cluster.nodes[0].wipe().unwrap();
        let config = cluster.nodes[0].config();
        let id = users.cluster().to_string();
        let restore = |flags: &[&str]| backups.restore(&config, &[&["--accept-loss", &id], flags].concat());
        assert_refused(&restore(&[]), 3, "is running, and has a quorum");
        assert_eq!(json_output(&restore(&["--if-empty"]))["skipped"], "cluster_is_running");

        assert_eq!(json_output(&restore(&["--drill"]))["restored"], true);
        cluster.nodes[0].spawn().unwrap();
        wait_ready(&cluster.nodes[0].operations).await.unwrap();
        ann.assert_valid(&cluster, &[0]).await;
        let mut save = backups.command("save");
        save.args(["--address", &cluster.nodes[0].gateway, "--tls"]).arg(cluster.tls_dir());
        assert_refused(&save.output().unwrap(), 3, "is a drill");
        ann.link(&users, &cluster, &[1], &[2]).await;
        ann.assert_valid(&cluster, &[1, 2]).await;
        let listing = json_output(&backups.command("list").output().unwrap());
        assert_eq!((listing["backups"].as_array().unwrap().len(), &listing["restores"]), (1, &json!([])));
    })
    .await;
}

#[tokio::test]
async fn a_missing_volume_is_reported_blocks_no_sign_out_and_catches_up() {
    run_long_test(2, async {
        let (mut cluster, client, users) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        let (ann, stolen) = with_laptop(&users, &client, "ann", REGIONS[0]).await;
        backups.save(&cluster, &[]).await;
        let unmounted = cluster.root().join("unmounted");
        std::fs::rename(&backups.location, &unmounted).unwrap();
        std::fs::create_dir_all(&backups.location).unwrap();
        client.unlink(&ann, &stolen.session, users.request_id()).await.unwrap();
        let notice = wait_for("the status to report the archive", async || {
            let status = ctl(&cluster, &["status"]).await.unwrap()?;
            let notice = status["notices"].as_array().unwrap().iter().find(|it| it["kind"] == "archive_lagging");
            notice.map(|notice| text(&notice["message"])).ok_or(status["archive"].to_string())
        })
        .await;
        assert!(notice.contains("mount their volume"), "{notice}");

        std::fs::remove_dir(&backups.location).unwrap();
        std::fs::rename(&unmounted, &backups.location).unwrap();
        wait_archived(&backups, &mut cluster, &client, &users).await;
        restore(&backups, &mut cluster, &users).await;
        assert_signed_out(&client, &stolen).await;
    })
    .await;
}

#[tokio::test]
async fn a_save_refuses_the_mount_point_of_a_missing_volume() {
    run_long_test(2, async {
        let (cluster, _, _) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        let point = Path::new(&backups.location);
        let assert_unmounted = || {
            for flags in [&[][..], &["--move-archive", "--keep", "1"]] {
                assert_refused(&backups.save_command(&cluster).args(flags).output().unwrap(), 3, "mount their volume");
            }
        };
        backups.save(&cluster, &[]).await;
        let first_volume = cluster.root().join("unmounted");
        std::fs::rename(point, &first_volume).unwrap();
        assert_unmounted();
        assert!(!point.exists());
        std::fs::create_dir(point).unwrap();
        assert_unmounted();
        assert!(files_in(point).is_empty());

        backups.save(&cluster, &["--new-directory"]).await;
        backups.save(&cluster, &[]).await;

        // The mount point has backups of its own.
        std::fs::rename(point, cluster.root().join("second")).unwrap();
        std::fs::rename(first_volume, point).unwrap();
        let earlier = backups.names().remove(0);
        assert_unmounted();
        assert!(backups.names().contains(&earlier));
    })
    .await;
}

#[tokio::test]
async fn the_archive_stays_with_the_regular_backups_and_is_pruned_with_them() {
    run_long_test(2, async {
        let (mut cluster, client, users) = start_with_users().await;
        let regular = Backups::in_directory(cluster.root());
        let root = temp_dir();
        let once = Backups { location: root.path().display().to_string(), ..regular.clone() };
        let attachment = root.path().join("provider");
        std::fs::write(&attachment, "state").unwrap();
        let (ann, stolen) = with_laptop(&users, &client, "ann", REGIONS[0]).await;
        regular.save(&cluster, &[]).await;
        wait_archived(&regular, &mut cluster, &client, &users).await;
        let is_segment = |path: &PathBuf| parse_name(path.to_str().unwrap()).is_some();
        let early: Vec<_> = files_in(Path::new(&regular.location)).into_iter().filter(is_segment).collect();
        regular.save(&cluster, &["--keep", "2", "--attach", attachment.to_str().unwrap()]).await;
        assert!(early.iter().all(|path| path.exists()));
        regular.save(&cluster, &["--keep", "2"]).await;
        assert!(early.iter().all(|path| !path.exists()));
        let extracted = root.path().join("extracted");
        json_output(&regular.command("extract").arg("--out").arg(&extracted).output().unwrap());
        assert_eq!(std::fs::read_to_string(extracted).unwrap(), "state");

        // A missing attachment fails the command, which still saves the backup, and deletes none.
        let mut save = tokio::process::Command::from(regular.save_command(&cluster));
        save.args(["--keep", "1", "--attach"]).arg(root.path().join("missing"));
        assert_eq!(save.output().await.unwrap().status.code(), Some(2));
        assert_eq!(regular.names().len(), 3);

        assert_eq!(once.save(&cluster, &[]).await["archive"], "elsewhere");
        client.unlink(&ann, &stolen.session, users.request_id()).await.unwrap();
        wait_archived(&regular, &mut cluster, &client, &users).await;
        destroy(&mut cluster);
        let config = cluster.nodes[0].config();
        let id = users.cluster().to_string();
        assert!(json_output(&once.restore(&config, &[]))["log"]["entries"].as_u64() > Some(0));
        let moved = format!("{}-moved", regular.location);
        std::fs::rename(&regular.location, &moved).unwrap();
        assert_refused(&once.restore(&config, &["--accept-loss", &id]), 3, &regular.location);
        json_output(&once.restore(&config, &["--accept-loss", &id, "--archive", &moved]));
        restart_all(&mut cluster).await;
        assert_signed_out(&client, &stolen).await;
    })
    .await;
}

#[tokio::test]
async fn a_damaged_segment_spares_the_backup_and_its_gap_sets_the_time_of_the_loss() {
    run_long_test(2, async {
        let (mut cluster, client, users) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        let saved = backups.save(&cluster, &[]).await;
        for _ in 0..4 {
            wait_archived(&backups, &mut cluster, &client, &users).await;
        }
        destroy(&mut cluster);
        let files = files_in(Path::new(&backups.location));
        let segments = files.iter().filter_map(|path| Some((parse_name(path.to_str()?)?, path)));
        let (first, _) = segments.clone().filter(|(at, _)| at.shard.0 == 100).min().unwrap();
        let lost: Vec<_> = segments.filter(|(at, _)| at.shard == first.shard && at.first == first.first).collect();
        lost.iter().for_each(|(_, path)| std::fs::write(path, "damaged").unwrap());
        assert_refused(&backups.command("verify").output().unwrap(), 3, "does not decrypt");
        json_output(&backups.command("verify").arg("--without-archive").output().unwrap());

        lost.iter().for_each(|(_, path)| std::fs::remove_file(path).unwrap());
        assert_refused(&backups.command("verify").output().unwrap(), 3, "lacks some files");
        let log = &json_output(&backups.restore(&cluster.nodes[0].config(), &[]))["log"];
        assert_eq!((&log["behind"], &log["wall_ms"]), (&json!({ "100": saved["wall_ms"] }), &saved["wall_ms"]));
    })
    .await;
}

#[tokio::test]
async fn a_deleted_log_is_followed_by_a_new_backup() {
    run_long_test(2, async {
        let (mut cluster, client, users) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        let (ann, stolen) = with_laptop(&users, &client, "ann", REGIONS[0]).await;
        backups.save(&cluster, &[]).await;
        client.unlink(&ann, &stolen.session, users.request_id()).await.unwrap();
        // The nodes list the location meanwhile, and so have seen the files that are then deleted.
        tokio::time::sleep(std::time::Duration::from_secs(18)).await;
        let log = Path::new(&backups.location).join(format!("{}.log", users.cluster()));
        std::fs::rename(log, cluster.root().join("deleted")).unwrap();
        let has_two = async || if backups.names().len() >= 2 { Ok(()) } else { Err(format!("{:?}", backups.names())) };
        wait_for("the cluster's own backup", has_two).await;
        restore(&backups, &mut cluster, &users).await;
        assert_signed_out(&client, &stolen).await;
    })
    .await;
}

#[tokio::test]
async fn a_restore_refuses_a_location_that_lacks_the_later_log() {
    run_long_test(2, async {
        let (mut cluster, client, users) = start_with_users().await;
        let old = Backups::in_directory(cluster.root());
        let new = Backups { location: format!("{}-new", old.location), ..old.clone() };
        old.save(&cluster, &[]).await;
        new.save(&cluster, &["--move-archive"]).await;
        new.save(&cluster, &[]).await;
        wait_archived(&new, &mut cluster, &client, &users).await;
        destroy(&mut cluster);
        let config = cluster.nodes[0].config();
        assert_refused(&old.restore(&config, &[]), 3, &format!("archived in {};", new.location));
        json_output(&old.restore(&config, &["--archive", &old.location]));
        json_output(&new.restore(&config, &["--name", &new.names()[0]]));

        let copy = Backups { location: format!("{}-copy", old.location), ..old.clone() };
        std::fs::rename(&new.location, &copy.location).unwrap();
        std::fs::remove_dir_all(Path::new(&copy.location).join(format!("{}.log", users.cluster()))).unwrap();
        assert_refused(&copy.restore(&config, &[]), 3, "--without-archive");
    })
    .await;
}

fn copy_of(backups: &Backups, name: &str) -> Backups {
    let copy = Backups { location: format!("{}-{name}", backups.location), ..backups.clone() };
    // A file that is being uploaded can vanish.
    for file in files_in(Path::new(&backups.location)) {
        let target = Path::new(&copy.location).join(file.strip_prefix(&backups.location).unwrap());
        std::fs::create_dir_all(target.parent().unwrap()).unwrap();
        _ = std::fs::copy(file, target);
    }
    copy
}

#[tokio::test]
async fn a_stale_copy_is_restored_only_if_its_loss_is_accepted() {
    run_long_test(2, async {
        let (mut cluster, client, users) = start_with_users().await;
        let original = Backups::in_directory(cluster.root());
        let (ann, stolen) = with_laptop(&users, &client, "ann", REGIONS[0]).await;
        // Only the second backup names the location.
        let mut copies = Vec::new();
        for name in ["first", "second"] {
            original.save(&cluster, &[]).await;
            wait_archived(&original, &mut cluster, &client, &users).await;
            let bare = copy_of(&original, &format!("{name}-bare"));
            std::fs::remove_dir_all(Path::new(&bare.location).join(format!("{}.log", users.cluster()))).unwrap();
            copies.push((copy_of(&original, name), bare));
        }
        client.unlink(&ann, &stolen.session, users.request_id()).await.unwrap();
        wait_archived(&original, &mut cluster, &client, &users).await;
        // This deletes the log that continues the copies.
        original.save(&cluster, &["--keep", "1"]).await;
        wait_archived(&original, &mut cluster, &client, &users).await;
        destroy(&mut cluster);

        let config = cluster.nodes[0].config();
        let id = users.cluster().to_string();
        let restore =
            |from: &Backups, flags: &[&str]| from.restore(&config, &[&["--accept-loss", &id], flags].concat());
        for (copy, _) in &copies {
            assert_refused(&restore(copy, &[]), 3, &format!("archived in {};", original.location));
            assert_refused(&restore(copy, &["--archive", &original.location]), 3, "has the newer backup");
        }
        assert_refused(&restore(&copies[0].1, &[]), 3, "--without-archive");
        assert_refused(&restore(&copies[1].1, &[]), 3, "has the newer backup");
        let link = cluster.root().join("link");
        std::os::unix::fs::symlink(&original.location, &link).unwrap();
        for location in [format!("{}/", original.location), link.display().to_string()] {
            json_output(&Backups { location, ..original.clone() }.restore(&config, &[]));
        }

        std::fs::remove_dir_all(&original.location).unwrap();
        let copy = &copies[1].0;
        assert_refused(&restore(copy, &[]), 3, &format!("--archive {}", copy.location));
        assert_eq!(json_output(&restore(copy, &["--archive", &copy.location]))["restored"], true);
    })
    .await;
}

#[tokio::test]
async fn a_refusal_tells_two_directories_with_one_path_apart() {
    run_long_test(2, async {
        let (mut cluster, client, users) = start_with_users().await;
        let backups = Backups::in_directory(cluster.root());
        backups.save(&cluster, &[]).await;
        let first = cluster.root().join("first");
        std::fs::rename(&backups.location, &first).unwrap();
        backups.save(&cluster, &["--new-directory"]).await;
        wait_archived(&backups, &mut cluster, &client, &users).await;
        let name = text(&backups.save(&cluster, &[]).await["name"]);
        destroy(&mut cluster);
        // The first directory, with a backup that names the second.
        std::fs::copy(Path::new(&backups.location).join(&name), first.join(&name)).unwrap();
        std::fs::remove_dir_all(&backups.location).unwrap();
        std::fs::rename(first, &backups.location).unwrap();
        let refused = backups.restore(&cluster.nodes[0].config(), &[]);
        assert_refused(&refused, 3, "another directory with the same path");
        assert_eq!(String::from_utf8_lossy(&refused.stderr).matches(&backups.location).count(), 1, "{refused:?}");
    })
    .await;
}
