//! Which data directories a recovery accepts, and whose log it takes for each shard.

use kindred_core::cluster::assignment::Assignment;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{ClusterId, ShardId};
use kindred_store::engine::{Durability, Engine as _};
use kindred_store::keys::MetaKey;

use super::support::{CLUSTER, Disk, HOME, METADATA, disk, map, register_command};
use crate::disaster_recovery::{DataDirInfo, Incarnation, Incarnations, Space, inspect, plan};
use crate::error::Error;
use crate::identity::ClusterIdentity;
use crate::state::meta::put_meta;
use crate::state::stored::Verdict;

#[test]
fn each_shard_uses_the_most_up_to_date_log() {
    let survivor = disk(0, 6, 1);
    let other = disk(2, 3, 3);
    let planned = plan(&[survivor.inspect(), other.inspect()], &map()).unwrap();
    let from: Vec<_> = planned.shards.iter().map(|source| (source.shard, source.from, source.is_lossless)).collect();
    assert_eq!(from, [(METADATA, 0, true), (HOME, 1, true)], "two of three are a majority");
    let untouched = other.dump();
    let report = survivor.recover(&[&other]).unwrap();
    assert_eq!((report.accounts, report.missing), (3, 0));
    assert!(survivor.account("cleo").is_some());
    assert_eq!(other.dump(), untouched);

    // A later term beats a longer log.
    let longer =
        Disk::new(0).log(METADATA, 1, vec![]).log(HOME, 1, vec![register_command("ann"), register_command("bob")]);
    let later = Disk::new(1).log(METADATA, 1, vec![]).log(HOME, 2, vec![register_command("cleo")]);
    assert_eq!(plan(&[longer.inspect(), later.inspect()], &map()).unwrap().shards[1].from, 1);
}

/// Describes a disk of a cluster in which [`HOME`] has moved to nodes b and d, and is being copied to c.
fn with_assignment(disk: &Disk) -> DataDirInfo {
    let mut info = disk.inspect();
    let voters = ["b", "c", "d"].map(String::from).to_vec();
    info.registry.cluster_version = ClusterVersion::PREVIOUS;
    info.registry.assignments.insert(HOME, Assignment { voters, joining: vec!["c".into()], ..Assignment::default() });
    info
}

#[test]
fn half_copied_replica_does_not_count_and_a_former_one_is_marked() {
    let former = disk(0, 6, 1);
    let member = disk(1, 6, 3);
    let joining = disk(2, 6, 2);
    // No membership in its log has this id.
    joining.0.commit(vec![put_meta(HOME, MetaKey::Replica, &7_u64)], Durability::Synced).unwrap();
    let planned =
        |disks: &[&Disk]| plan(&disks.iter().map(|disk| with_assignment(disk)).collect::<Vec<_>>(), &map()).unwrap();
    let lost = planned(&[&joining]);
    let refusal = lost.check_abandoned(&[]).unwrap_err().to_string();
    assert!(refusal.contains("shard 100 (region north, slots 0-1023, last on b, d)"), "{refusal}");
    lost.check_abandoned(&[HOME]).unwrap();
    let source = |disks: &[&Disk]| planned(disks).shards.get(1).map(|source| (source.from, source.is_unassigned));
    assert_eq!(source(&[&former]), Some((0, true)));
    assert_eq!(source(&[&former, &joining]), Some((1, false)), "it has all that the former replica has");
    assert_eq!(source(&[&former, &joining, &member]), Some((2, false)));
}

#[test]
fn little_free_space_is_only_a_warning() {
    let survivor = disk(0, 6, 3);
    let planned = plan(&[survivor.inspect()], &map()).unwrap();
    let warning = |free_mib: u64| {
        survivor.0.set_free_bytes(Some(free_mib << 20));
        Space::measure(&[&*survivor.0], &planned).unwrap().warning()
    };
    assert_eq!(warning(64), None);
    assert!(warning(10).unwrap().contains("has 10 MiB free, and a copy of every shard needs up to 64 MiB"));
    assert_eq!(survivor.recover(&[]).unwrap().accounts, 3);
}

#[test]
fn diverged_replica_is_the_last_resort_and_no_part_of_a_majority() {
    let diverged = disk(0, 6, 3);
    let sound = disk(1, 6, 2);
    let source = |replica: u64, disks: &[&Disk]| {
        let verdict = Verdict { replica, cause: "checksum".into() };
        diverged.0.commit(vec![put_meta(HOME, MetaKey::Diverged, &verdict)], Durability::Synced).unwrap();
        let planned = plan(&disks.iter().map(|disk| disk.inspect()).collect::<Vec<_>>(), &map()).unwrap();
        (planned.shards[1].from, planned.shards[1].is_lossless)
    };
    assert_eq!(source(1_000, &[&diverged, &sound]), (1, false));
    assert_eq!(source(1_000, &[&diverged]), (0, false));
    assert_eq!(source(7, &[&diverged, &sound]), (0, true), "the verdict is on an earlier replica");
}

#[test]
fn configuration_that_lacks_a_stored_shard_is_refused() {
    let survivor = disk(0, 6, 3).log(ShardId(101), 1, vec![]);
    let untouched = survivor.dump();
    let refusal = survivor.recover(&[]).unwrap_err().to_string();
    assert!(refusal.contains("holds shard 101, which does not exist"), "{refusal}");
    assert_eq!(survivor.dump(), untouched);
}

#[test]
fn incompatible_directories_are_refused() {
    let refused = |found: &[DataDirInfo]| match plan(found, &map()) {
        Err(Error::Unrecoverable(reason)) => reason,
        other => panic!("{other:?}"),
    };
    let survivor = disk(0, 6, 3);
    let other = disk(1, 6, 3);
    assert!(
        refused(&[survivor.inspect(), disk(0, 1, 1).inspect()]).contains("two of the data directories belong to a")
    );
    other.set_identity(ClusterIdentity { cluster: Some(ClusterId([8; 16])), ..CLUSTER }, Incarnations::default());
    assert!(refused(&[survivor.inspect(), other.inspect()]).contains("different clusters"));
    let lacking = Disk::new(0).log(METADATA, 1, vec![]);
    assert!(lacking.recover(&[]).unwrap_err().to_string().contains("has shard 100 (region north, slots 0-1023"));
    assert!(refused(&[Disk::new(0).log(HOME, 1, vec![]).inspect()]).contains("has shard 1, which holds"));

    // After recovery, the survivor's incarnation differs from the others'.
    let remaining = disk(1, 6, 3);
    survivor.recover(&[]).unwrap();
    assert!(refused(&[survivor.inspect(), remaining.inspect()]).contains("recovered without the directory of b"));
    let later = Incarnation { number: 1, tag: 3 };
    remaining.set_identity(CLUSTER, Incarnations { latest: later, ..Incarnations::default() });
    assert!(refused(&[remaining.inspect()]).contains("recovered without the directory of b"));
    for unformed in
        [ClusterIdentity { cluster: None, bootstrapping: false }, ClusterIdentity { bootstrapping: true, ..CLUSTER }]
    {
        remaining.set_identity(unformed, Incarnations::default());
        assert!(matches!(inspect(remaining.0.as_ref(), &map()), Err(Error::Unrecoverable(_))));
    }
}
