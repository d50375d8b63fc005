//! Shards and slots that no surviving directory holds, and splits that were under way.

use kindred_core::cluster::shard_map::{ShardMap, Stage};
use kindred_core::cluster::slots::Slots;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::model::{DirectoryState, ForwardingRecord};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::apply::apply;
use kindred_core::state_machine::command::{Command, Principal};
use kindred_core::state_machine::memory::Memory;
use kindred_store::engine::{Durability, Engine as _};
use kindred_store::keys::MetaKey;

use super::support::{Disk, HOME, METADATA, claim_command, disk, entry, env, id, invocation, map, register_command};
use crate::base::types::log_id;
use crate::disaster_recovery::{inspect, latest_map, plan, recover_without};
use crate::state::meta::put_meta;
use crate::state::{AppliedMeta, FIRST_GENERATION};

#[test]
fn slots_that_a_new_shard_never_received_must_be_named() {
    const NEW: ShardId = ShardId(10_000);
    let step = |step| invocation(Command::Transfer(step), Principal::Cluster);
    let learn = |shard, map: &ShardMap| step(SlotMigrationStep::Learn { shard, map: Box::new(map.clone()) });
    let moving = map().split(HOME).unwrap().with_stage(Stage::Moving);
    let moved_below = |end: u16, epoch: u64| {
        let mut next = ShardMap { epoch, ..moving.clone() };
        let moved = Slots::range(512..end);
        next.regions[0].shards = vec![(HOME, Slots::range(0..1_024).without(&moved)), (NEW, moved)];
        next
    };
    let half = moved_below(768, 4);
    let done = ShardMap { transfer: None, ..moved_below(1_024, 6) };
    let name_in = |first: char, slots: Slots| {
        (0..10_000).map(|n| format!("{first}{n}")).find(|name| slots.contains(id(name).slot())).unwrap()
    };
    let kept = name_in('k', Slots::range(512..768));
    let lost = name_in('l', Slots::range(768..1_024));
    let stage = |name: &str, epoch: u64| {
        let applied = apply(&Memory::default(), &entry(1, register_command(name)), 1, RegionIndex(0)).unwrap();
        let accounts = applied.changes.into_iter().filter(|(key, _)| matches!(key, Key::Account(_)));
        let records = accounts.map(|(key, record)| (key, record.unwrap())).collect();
        step(SlotMigrationStep::Stage(Box::new(SlotBatch { epoch, time_ms: 10, idle_ms: 10, records })))
    };
    let received = vec![learn(NEW, &moving), stage(&kept, moving.epoch), learn(NEW, &half), stage(&lost, half.epoch)];
    let survivor = Disk::new(0).upgraded().log(METADATA, 1, vec![claim_command(&kept), claim_command(&lost)]);
    let survivor = survivor.log(HOME, 1, vec![learn(HOME, &done)]).log(NEW, 1, received);

    let run = |abandoned: &[ShardId]| recover_without(&[&*survivor.0], &done, abandoned, &env(), &mut |_| {});
    let untouched = survivor.dump();
    let refusal = run(&[]).unwrap_err().to_string();
    assert!(refusal.contains("has part of shard 10000 (region north, slots 768-1023,"), "{refusal}");
    assert!(run(&[HOME, NEW]).unwrap_err().to_string().contains("shard 100 cannot be abandoned"));
    assert_eq!(survivor.dump(), untouched);
    let report = run(&[NEW]).unwrap();
    assert_eq!((report.accounts, report.abandoned, report.missing), (1, 1, 0));
    assert_eq!([&kept, &lost].map(|name| survivor.get(NEW, &Key::Account(id(name))).is_some()), [true, false]);
    assert_eq!(survivor.directory(&lost), Some(DirectoryState::Lost));

    // A source that has fenced every slot gets them back, but may have deleted their accounts.
    let fenced = moved_below(1_024, 5);
    let clearing = Disk::new(0).upgraded().log(METADATA, 1, vec![claim_command(&lost)]);
    let clearing = clearing.log(HOME, 1, vec![learn(HOME, &fenced)]).log(NEW, 1, vec![learn(NEW, &half)]);
    let report = recover_without(&[&*clearing.0], &fenced, &[], &env(), &mut |_| {}).unwrap();
    assert_eq!((report.abandoned, report.missing, clearing.directory(&lost)), (1, 0, Some(DirectoryState::Lost)));

    // Abandoning the source does not cover them.
    let without_source = Disk::new(0).upgraded().log(METADATA, 1, vec![]).log(NEW, 1, vec![learn(NEW, &half)]);
    let planned = plan(&[inspect(&*without_source.0, &done).unwrap()], &done).unwrap();
    assert!(planned.check_abandoned(&[HOME]).unwrap_err().to_string().contains("part of shard 10000"));
    planned.check_abandoned(&[HOME, NEW]).unwrap();
}

#[test]
fn recovery_from_the_initial_map_skips_the_shard_ids_of_lost_splits() {
    let lost = map().split(HOME).unwrap();
    let survivor = disk(0, 6, 3).log(map().next_shard, 1, vec![]);
    survivor.recover(&[]).unwrap();
    let recovered = latest_map(&[&*survivor.0], &map()).unwrap();
    assert_eq!((recovered.shards(), recovered.slots(HOME)), (map().shards(), map().slots(HOME)));
    assert!(recovered.epoch > lost.epoch && recovered.next_shard > lost.next_shard, "{recovered:?}");
}

#[test]
fn shard_that_only_its_own_map_lists_is_recovered_unless_an_earlier_recovery_left_it_behind() {
    let new = map().next_shard;
    let split = map().split(HOME).unwrap().with_stage(Stage::Moving);
    let survivor = disk(0, 6, 3).log(new, 1, vec![]).with_record(new, Key::Map, Record::Map(Box::new(split.clone())));
    assert_eq!(latest_map(&[&*survivor.0], &map()).unwrap(), split);

    // Earlier releases kept the initial map and ignored the new shard.
    let applied = Some(log_id(1, incarnation::with_incarnation(1, 1)));
    let recovered = AppliedMeta { generation: FIRST_GENERATION, applied, membership: Default::default() };
    survivor.0.commit(vec![put_meta(METADATA, MetaKey::Applied, &recovered)], Durability::Synced).unwrap();
    assert_eq!(latest_map(&[&*survivor.0], &map()).unwrap(), map());
}

#[test]
fn id_that_moved_into_an_abandoned_shard_stays_reserved() {
    let map = ShardMap::initial(&["north".to_owned(), "east".to_owned()], 1);
    let moved = Record::Moved(ForwardingRecord { home: RegionIndex(1), home_epoch: 2 });
    for claims in [vec![claim_command("ann")], vec![]] {
        let disk = Disk::new(0).upgraded().with_record(HOME, Key::Moved(id("ann")), moved.clone());
        let disk = disk.log(METADATA, 1, claims).log(HOME, 1, vec![]);
        let report = recover_without(&[&*disk.0], &map, &[ShardId(200)], &env(), &mut |_| {}).unwrap();
        assert_eq!((report.abandoned, report.missing), (1, 0));
        let Some(Record::Directory(entry)) = disk.get(METADATA, &Key::Directory(id("ann"))) else {
            panic!("no directory entry")
        };
        assert_eq!((entry.home, entry.state), (RegionIndex(1), DirectoryState::Lost));
    }
}
