//! A migration of old data directories that is refused or interrupted. `kindred chaos upgrade --began-with` adds the
//! cases that need a running node of an earlier release.

use std::process::Command;

use kindred_core::cluster::version::ClusterVersion;
use kindred_replica::legacy::version_to_migrate;
use kindred_rocks::RocksEngine;
use kindred_store::codec::{Kind, VERSIONED_IDENTITY_FORMAT, unwrap_record_as, wrap_record_as};
use kindred_store::engine::{Column, Durability, Engine as _, Read as _, Write};
use kindred_store::keys;
use kindred_tests::cluster::make_certificates;
use kindred_tests::{kindred, run_long_test};

use super::assert_content;
use super::fixtures::{Fixtures, hold_stored_addresses, start};
use crate::support::wait_for;

const FIRST_NODE: &str = "cluster/amsterdam-0/data";

/// `kindred serve` for the first node, on free ports.
fn serve(fixtures: &Fixtures) -> Command {
    make_certificates(&fixtures.path("cluster/tls")).unwrap();
    let mut command = kindred().unwrap();
    command.current_dir(&fixtures.dir).args(["serve", "--config", "cluster/amsterdam-0/kindred.toml"]);
    let ports = kindred_launcher::free_ports(4).unwrap();
    for (listener, port) in ["GATEWAY", "NODE", "OPERATIONS", "WEB"].into_iter().zip(ports) {
        command.env(format!("KINDRED_LISTEN__{listener}"), format!("127.0.0.1:{port}"));
    }
    command
}

fn stored_version(fixtures: &Fixtures) -> Option<ClusterVersion> {
    let engine = RocksEngine::open_read_only(&fixtures.path(FIRST_NODE)).unwrap().unwrap();
    version_to_migrate(&*engine).unwrap()
}

fn identity(fixtures: &Fixtures) -> bytes::Bytes {
    let engine = RocksEngine::open_read_only(&fixtures.path(FIRST_NODE)).unwrap().unwrap();
    engine.get(Column::Meta, &keys::node_identity()).unwrap().unwrap()
}

#[test]
fn check_announces_the_migration_and_changes_nothing() {
    for (release, version) in [("0.1.0", Some(1)), ("0.2.0", Some(2)), ("0.3.0", Some(3)), ("0.4.0", None)] {
        let fixtures = Fixtures::copy(release);
        let output = serve(&fixtures).arg("--check").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(format!("{output:?}").contains("would migrate it"), version.is_some(), "{output:?}");
        assert_eq!(stored_version(&fixtures), version.map(ClusterVersion));
    }
}

#[test]
fn wrong_order_of_regions_is_not_recorded() {
    let fixtures = Fixtures::copy("0.1.0");
    let config = "cluster/amsterdam-0/kindred.toml";
    let swapped = fixtures.text(config).replace(r#""boston", "chennai""#, r#""chennai", "boston""#);
    std::fs::write(fixtures.path(config), swapped).unwrap();
    let output = serve(&fixtures).output().unwrap();
    assert!(output.status.code() == Some(2) && format!("{output:?}").contains("was not migrated"), "{output:?}");
    assert_eq!(stored_version(&fixtures), Some(ClusterVersion(1)));
}

#[test]
fn too_many_shards_are_not_recorded() {
    let fixtures = Fixtures::copy("0.1.0");
    let before = identity(&fixtures);
    let output = serve(&fixtures).env("KINDRED_CLUSTER__SHARDS_PER_REGION", "4").arg("--check").output().unwrap();
    assert!(output.status.code() == Some(2) && format!("{output:?}").contains("lacks shard"), "{output:?}");
    let output = serve(&fixtures).env("KINDRED_CLUSTER__SHARDS_PER_REGION", "4").output().unwrap();
    assert_eq!((output.status.code(), identity(&fixtures)), (Some(2), before), "{output:?}");
}

/// The node stopped before it heard of the finalization, and found no peer at its next start.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn node_that_migrated_needlessly_rejoins_its_finalized_cluster() {
    run_long_test(2, async {
        let fixtures = Fixtures::copy("0.4.0");
        let original = identity(&fixtures);
        // The record ends with two incarnations, which are left out before the first recovery.
        let incarnation = [[0; 8], *b"mig4\0\0\0\0"].concat();
        let payload = unwrap_record_as(VERSIONED_IDENTITY_FORMAT, Kind::NodeIdentity, &original).unwrap();
        let payload = [&payload[..], &incarnation, &incarnation].concat();
        let migrated = wrap_record_as(VERSIONED_IDENTITY_FORMAT, Kind::NodeIdentity, &payload);
        let engine = RocksEngine::open(&fixtures.path(FIRST_NODE)).unwrap();
        engine.commit(vec![Write::Put(Column::Meta, keys::node_identity(), migrated)], Durability::Synced).unwrap();
        drop(engine);

        let dev = start(&fixtures).await;
        assert_content(&fixtures, &dev);
        dev.stop().await.unwrap();
        assert_eq!(identity(&fixtures), original);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn migration_resumes_after_the_first_node_is_killed() {
    run_long_test(2, async {
        let fixtures = Fixtures::copy("0.1.0");
        hold_stored_addresses(&fixtures).await;
        let log = std::fs::File::create(fixtures.path("first.log")).unwrap();
        let mut first = tokio::process::Command::from(serve(&fixtures)).stderr(log).kill_on_drop(true).spawn().unwrap();
        wait_for("the node to migrate", async || match fixtures.text("first.log") {
            log if log.contains("migrated the data directory") => Ok(()),
            log => Err(log),
        })
        .await;
        first.kill().await.unwrap();
        assert_eq!(stored_version(&fixtures), None);

        // The cluster needs the first node's data for a majority.
        std::fs::remove_dir_all(fixtures.path("cluster/chennai-0/data")).unwrap();
        let dev = start(&fixtures).await;
        assert_content(&fixtures, &dev);
        dev.stop().await.unwrap();
    })
    .await;
}
