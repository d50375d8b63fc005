//! Accounts on which the shards disagree: lost claims, deletions, reused ids and migrations.

use kindred_core::account::event_log::EventKind;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{ClaimId, PublicKey, RegionIndex, ShardId};
use kindred_core::limits::INCARNATION_NUMBERS;
use kindred_core::migration::account::MoveStep;
use kindred_core::model::{Device, DirectoryEntry, DirectoryState, ForwardingRecord};
use kindred_core::state::{AccountPayload, Key, Record};
use kindred_core::state_machine::apply::apply;
use kindred_core::state_machine::command::{Command, Invocation, Principal};
use kindred_core::state_machine::memory::Memory;

use super::support::{
    CLUSTER, Disk, HOME, METADATA, claim, claim_command, disk, entry, env, id, invocation, map, register_command,
};
use crate::disaster_recovery::{Incarnations, recover, recover_without};
use crate::identity::DataFormat;

#[test]
fn directory_entries_and_deletions_are_restored() {
    // The metadata shard has the nodes and ann, but has lost bob's claim.
    let survivor = disk(0, 4, 2);
    assert_eq!(survivor.recover(&[]).unwrap().entries_restored, 1);
    let home = Some(DirectoryState::Home { home_epoch: INCARNATION_NUMBERS + 1 });
    assert_eq!([survivor.directory("ann"), survivor.directory("bob")], [home, home]);

    // Ann was deleted, but her home shard has lost the deletion.
    let deleted = invocation(Command::MarkDeleted { account: id("ann"), claim: claim("ann") }, Principal::Cluster);
    let survivor =
        Disk::new(0).log(METADATA, 1, vec![claim_command("ann"), deleted]).log(HOME, 1, vec![register_command("ann")]);
    let report = survivor.recover(&[]).unwrap();
    assert_eq!((report.deleted_again, report.accounts), (1, 0));
    assert_eq!((survivor.account("ann"), survivor.directory("ann")), (None, Some(DirectoryState::Deleted)));
    assert!(survivor.get(HOME, &Key::Deleted(id("ann"))).is_some());

    // The metadata shard has lost the deletion.
    let delete = Command::Delete { account: id("ann"), set_version: 1 };
    let entries = vec![register_command("ann"), invocation(delete, Principal::Operator("ops".into()))];
    let survivor = Disk::new(0).log(METADATA, 1, vec![claim_command("ann")]).log(HOME, 1, entries);
    survivor.recover(&[]).unwrap();
    assert_eq!(survivor.directory("ann"), Some(DirectoryState::Deleted));
}

/// The logs of the directory shard and of the home region for three accounts in a row with the id ann. The commands at
/// even positions claim or register an account, and those at odd positions delete it.
fn succession() -> (Vec<Invocation>, Vec<Invocation>) {
    let mut directory = Vec::new();
    let mut home = Vec::new();
    for (claim, set_version) in [(claim("ann"), 1), (ClaimId::after_deletion(2), 3), (ClaimId::after_deletion(4), 5)] {
        let account = || id("ann");
        let region = RegionIndex(0);
        let device_key = PublicKey::ed25519([1; 32]);
        directory.push(invocation(Command::Claim { account: account(), claim, home: region }, Principal::Cluster));
        directory.push(invocation(Command::MarkDeleted { account: account(), claim }, Principal::Cluster));
        let register = Command::Register {
            account: account(),
            claim,
            home: region,
            device_key,
            device: Device::default(),
            login: Default::default(),
        };
        home.push(invocation(register, Principal::Key(device_key)));
        home.push(invocation(Command::Delete { account: account(), set_version }, Principal::Operator("ops".into())));
    }
    (directory, home)
}

#[test]
fn latest_account_of_an_id_survives_only_if_no_shard_knows_of_its_deletion() {
    let (claims, registers) = succession();
    for (directory, home) in (0..=6).flat_map(|directory| (1..=6).map(move |home| (directory, home))) {
        let disk = Disk::new(0).log(METADATA, 1, claims[..directory].to_vec()).log(HOME, 1, registers[..home].to_vec());
        let report = disk.recover(&[]).unwrap();
        let context = format!("{directory} and {home} entries");
        let entry = disk.directory_entry("ann").unwrap();
        let was_live = home % 2 == 1;
        let is_live = was_live && directory <= home;
        let counts = (report.accounts, report.deleted_again, report.missing);
        assert_eq!(counts, (is_live.into(), (was_live && !is_live).into(), 0), "{context}");
        match (disk.account("ann"), disk.get(HOME, &Key::Deleted(id("ann")))) {
            (Some(ann), None) if is_live => {
                assert_eq!(entry.claim, ann.claim, "{context}");
                assert!(matches!(entry.state, DirectoryState::Home { .. }), "{context}");
            }
            (None, Some(Record::Deleted(deletion))) if !is_live => {
                assert_eq!(entry.state, DirectoryState::Deleted, "{context}");
                let is_free = entry.claim.deleted_version() < Some(deletion.set_version);
                assert!(is_free, "{context}: the directory shard would refuse the next registration");
            }
            other => panic!("{context}: {other:?}"),
        }
    }
}

#[test]
fn claim_that_follows_a_lost_deletion_is_replaced_by_one_that_can_be_used() {
    let claims = || succession().0[..3].to_vec();
    let emptied = Disk::new(0).log(METADATA, 1, claims()).log(HOME, 1, vec![]);
    assert_eq!(emptied.recover(&[]).unwrap().missing, 1);
    let abandoned = Disk::new(0).upgraded().log(METADATA, 1, claims());
    assert_eq!(recover_without(&[&*abandoned.0], &map(), &[HOME], &env(), &mut |_| {}).unwrap().abandoned, 1);
    for (disk, state) in [(emptied, DirectoryState::Claimed), (abandoned, DirectoryState::Lost)] {
        let entry = disk.directory_entry("ann").unwrap();
        assert_eq!((entry.state, entry.claim.deleted_version()), (state, None));
    }
}

#[test]
fn repeated_deletion_has_its_events_also_in_data_that_the_recovery_migrates() {
    let (claims, registers) = succession();
    for version in [2, ClusterVersion::PREVIOUS.0] {
        let disk = Disk::new(0).log(METADATA, 1, claims[..3].to_vec()).log(HOME, 1, registers[..1].to_vec());
        let format = DataFormat { version: ClusterVersion(version), ..DataFormat::default() };
        disk.store_identity(format, CLUSTER, Incarnations::default());
        assert_eq!(disk.recover(&[]).unwrap().deleted_again, 1);
        let events = match disk.get(HOME, &Key::Events(INCARNATION_NUMBERS + 1)) {
            Some(Record::Events(batch)) => batch.events,
            _ => Vec::new(),
        };
        assert_eq!(events.len(), 2);
        assert!(events.last().is_none_or(|event| matches!(event.kind, EventKind::AccountDeleted(_))));
    }
}

#[test]
fn later_account_in_another_region_beats_what_is_left_of_the_deleted_one() {
    const AWAY: ShardId = ShardId(200);
    let map = ShardMap::initial(&["north".to_owned(), "east".to_owned()], 1);
    let east = RegionIndex(1);
    let (claims, mut registers) = succession();
    registers.truncate(3);
    registers.push(invocation(Command::MoveHome { account: id("ann"), to: east }, Principal::Operator("ops".into())));
    let mut north = Memory::default();
    for (index, command) in (1..).zip(registers.clone()) {
        let applied = apply(&north, &entry(index, command), index, RegionIndex(0)).unwrap();
        north.write(&applied.changes);
    }
    let payload = AccountPayload::collect(&north, &id("ann")).unwrap().unwrap();
    let activate = MoveStep::Activate { account: id("ann"), home_epoch: payload.home_epoch };
    let steps =
        [MoveStep::Stage(Box::new(payload)), activate].map(|it| invocation(Command::Move(it), Principal::Cluster));

    // The former home region has the first account or its deletion, and the new one has activated or only staged ann.
    for (kept, arrived) in [(1, 2), (2, 2), (1, 1), (2, 1)] {
        let disk = Disk::new(0).log(METADATA, 1, claims[..kept].to_vec()).log(HOME, 1, registers[..kept].to_vec());
        let disk = disk.log(AWAY, 1, steps[..arrived].to_vec());
        let context = format!("{kept} and {arrived} entries");
        assert_eq!(recover(&[&*disk.0], &map, &env(), &mut |_| {}).unwrap().accounts, 1, "{context}");
        let Some(Record::Account(ann)) = disk.get(AWAY, &Key::Account(id("ann"))) else { panic!("{context}: lost") };
        let claim = ClaimId::after_deletion(2);
        let home_epoch = ann.home_epoch;
        let entry = DirectoryEntry {
            account: id("ann"),
            claim,
            home: east,
            state: DirectoryState::Home { home_epoch },
            logins_revoked_wall_ms: 0,
        };
        assert_eq!(disk.directory_entry("ann"), Some(entry), "{context}");
        let left = [Key::Account, Key::Deleted, Key::Moved].map(|key| disk.get(HOME, &key(id("ann"))));
        assert_eq!(left, [None, None, Some(Record::Moved(ForwardingRecord { home: east, home_epoch }))], "{context}");
    }
}

#[test]
fn migrating_account_ends_up_in_one_region() {
    const AWAY: ShardId = ShardId(200);
    let map = ShardMap::initial(&["north".to_owned(), "east".to_owned()], 1);
    let moves = || {
        let command = Command::MoveHome { account: id("ann"), to: RegionIndex(1) };
        vec![register_command("ann"), invocation(command, Principal::Operator("ops".into()))]
    };
    let mut north = Memory::default();
    for (index, command) in (1..).zip(moves()) {
        let applied = apply(&north, &entry(index, command), index, RegionIndex(0)).unwrap();
        north.write(&applied.changes);
    }
    let payload = AccountPayload::collect(&north, &id("ann")).unwrap().unwrap();
    let stage = invocation(Command::Move(MoveStep::Stage(Box::new(payload))), Principal::Cluster);
    let recovered_home = |disk: &Disk| {
        recover(&[&*disk.0], &map, &env(), &mut |_| {}).unwrap();
        let Some(Record::Directory(entry)) = disk.get(METADATA, &Key::Directory(id("ann"))) else { panic!("unknown") };
        let there = if entry.home == RegionIndex(0) { HOME } else { AWAY };
        let Some(Record::Account(ann)) = disk.get(there, &Key::Account(id("ann"))) else {
            panic!("the account is not in its home region")
        };
        assert_eq!((ann.home, ann.sessions.len(), ann.migration.outbound.clone()), (entry.home, 1, None));
        assert!(ann.home_epoch > INCARNATION_NUMBERS && ann.set_version == INCARNATION_NUMBERS + 1);
        entry.home
    };

    // The destination has staged her, whether or not the source remembers starting the migration.
    for kept in 1..=2 {
        let remaining = moves().into_iter().take(kept).collect();
        let disk = Disk::new(0).log(METADATA, 1, vec![claim_command("ann")]).log(HOME, 1, remaining);
        let disk = disk.log(AWAY, 1, vec![stage.clone()]);
        assert_eq!(recovered_home(&disk), RegionIndex(1));
        assert_eq!(disk.get(HOME, &Key::Account(id("ann"))), None);
        let forwarding = disk.get(HOME, &Key::Moved(id("ann")));
        assert!(matches!(forwarding, Some(Record::Moved(moved)) if moved.home == RegionIndex(1)), "{forwarding:?}");
        assert_eq!(disk.get(AWAY, &Key::StagedPayload(id("ann"))), None);
    }

    // The metadata shard committed the migration, but the destination has lost the staged copy.
    let commit = MoveStep::Commit { account: id("ann"), from: RegionIndex(0), to: RegionIndex(1), home_epoch: 2 };
    let commit = invocation(Command::Move(commit), Principal::Cluster);
    let disk =
        Disk::new(0).log(METADATA, 1, vec![claim_command("ann"), commit]).log(HOME, 1, moves()).log(AWAY, 1, vec![]);
    assert_eq!(recovered_home(&disk), RegionIndex(0));
}
