//! The partitioned account directory: its shard map, and one entry per id while slots migrate (I39).

use kindred_core::cluster::shard_map::{ReshardError, ShardMap, Stage};
use kindred_core::cluster::slots::Slots;
use kindred_core::limits::SHARDS_PER_REGION_MAX;
use kindred_core::migration::account::MoveStep;
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};

use crate::support::*;

const METADATA: ShardId = ShardId(1);
const FIRST: ShardId = ShardId(10_000);
const SECOND: ShardId = ShardId(10_001);
const DONE: Reply = Ok(Outcome::Done);
const WRONG_SHARD: Reply = Err(Rejection::WrongShard);

fn initial_map() -> ShardMap {
    ShardMap::initial(&["north".to_owned()], 1)
}

fn run_step(shard: &mut Shard, step: SlotMigrationStep) -> Reply {
    shard.skip_checks();
    shard.by_cluster(Command::Transfer(step))
}

fn map_of(shard: &Shard) -> ShardMap {
    ShardMap::of(&shard.memory).unwrap().unwrap()
}

fn claim_of(n: u8, by: u8) -> Command {
    Command::Claim { account: account(n), claim: claim(by), home: REGION }
}

/// The map after the migration that `started` begins, as its source shard commits it.
fn completed(started: &ShardMap) -> ShardMap {
    let map = started.with_stage(Stage::Moving);
    let mut source = Shard::default();
    let epoch = map.epoch;
    let transfer = map.transfer.unwrap();
    for step in [
        SlotMigrationStep::Learn { shard: transfer.from, map: Box::new(map) },
        SlotMigrationStep::Freeze { epoch, slots: transfer.slots },
        SlotMigrationStep::Fence { epoch },
        SlotMigrationStep::Finish { epoch: epoch + 1 },
    ] {
        assert_eq!(run_step(&mut source, step), DONE);
    }
    map_of(&source)
}

/// The map after every split that is due with this many nodes.
fn grown(nodes: usize) -> ShardMap {
    let mut map = initial_map();
    while let Some(shard) = map.due_directory_split(nodes) {
        let started = map.split(shard).unwrap();
        assert_eq!(started.due_directory_split(nodes), None, "one migration at a time");
        map = completed(&started);
    }
    map
}

fn slot_counts(map: &ShardMap) -> Vec<u32> {
    map.directory_shards().map(|(_, slots)| slots.count()).collect()
}

#[test]
fn directory_grows_to_one_shard_per_three_nodes() {
    let expected: [(usize, &[u32]); 6] = [
        (0, &[1_024]),
        (3, &[1_024]),
        (4, &[0, 512, 512]),
        (6, &[0, 512, 512]),
        (7, &[0, 256, 512, 256]),
        (12, &[0, 256, 256, 256, 256]),
    ];
    for (nodes, counts) in expected {
        assert_eq!(slot_counts(&grown(nodes)), counts, "{nodes} nodes");
    }
    let largest = grown(1_000);
    assert_eq!(largest.directory.len(), SHARDS_PER_REGION_MAX as usize);
    assert_eq!(largest.split(FIRST), Err(ReshardError::TooMany));
    assert_eq!(largest.regions, initial_map().regions);
}

#[test]
fn routes_stay_within_the_directory_or_the_region() {
    let map = grown(6);
    for id in (0..40).map(account) {
        let owner = Some(if id.slot().0 < 512 { FIRST } else { SECOND });
        assert_eq!(map.directory(&id), owner);
        assert_eq!([METADATA, FIRST, SECOND].map(|wrong| map.redirect(wrong, id.slot())), [owner; 3]);
        assert_eq!(map.redirect(ShardId(100), id.slot()), Some(ShardId(100)));
        assert_eq!(map.redirect(ShardId(7), id.slot()), None);
    }
    assert_eq!(map.shards(), [(METADATA, None), (ShardId(100), Some(REGION)), (FIRST, None), (SECOND, None)]);
    assert_eq!((map.overlapping(FIRST), map.overlapping(ShardId(100))), (vec![], vec![ShardId(100)]));
}

#[test]
fn directory_shards_merge_only_with_each_other() {
    let map = grown(6);
    for (from, to, error) in [
        (FIRST, METADATA, ReshardError::MetadataShard),
        (METADATA, FIRST, ReshardError::MetadataShard),
        (FIRST, ShardId(100), ReshardError::InvalidTarget),
        (ShardId(100), FIRST, ReshardError::InvalidTarget),
    ] {
        assert_eq!(map.merge(from, to), Err(error));
    }
    assert_eq!(map.split(METADATA), Err(ReshardError::Empty(METADATA)));
    let merged = completed(&map.merge(FIRST, SECOND).unwrap());
    assert_eq!([merged.without(METADATA), merged.without(SECOND)], [None, None]);
    let removed = merged.without(FIRST).unwrap();
    assert_eq!((slot_counts(&removed), removed.directory), (vec![0, 1_024], vec![METADATA, SECOND]));
    let cancelled = initial_map().split(METADATA).unwrap().merge(FIRST, METADATA).unwrap();
    assert!(!cancelled.is_directory_partitioned());
}

#[test]
fn only_a_directory_split_changes_the_metadata_shards_header() {
    for from in [ShardId(100), METADATA] {
        let mut metadata = Shard::default();
        let split = initial_map().split(from).unwrap();
        for map in [split.clone(), split.with_stage(Stage::Moving)] {
            let step = SlotMigrationStep::Decide(Box::new(map));
            assert_eq!(run_step(&mut metadata, step), DONE);
        }
        assert_eq!(metadata.clock().ownership.is_some(), from == METADATA);
    }
}

/// Asserts that the shard refuses every command on the entry of `account(1)`, and a claim on a new id.
fn assert_refuses_writes(shard: &mut Shard) {
    let commands = [
        claim_of(1, 2),
        claim_of(2, 2),
        Command::ConfirmClaim { account: account(1), claim: claim(1), home_epoch: 1 },
        Command::MarkDeleted { account: account(1), claim: claim(1) },
        Command::Move(MoveStep::Commit { account: account(1), from: REGION, to: OTHER_REGION, home_epoch: 2 }),
    ];
    for command in commands {
        assert_eq!(shard.by_cluster(command.clone()), WRONG_SHARD, "{command:?}");
    }
}

#[test]
fn stale_route_neither_misses_an_entry_nor_claims_twice() {
    let mut source = Shard::default();
    let mut destination = Shard::default();
    let Ok(Outcome::Claimed(entry)) = source.by_cluster(claim_of(1, 1)) else { panic!("not claimed") };
    source.sleep(HOUR_MS);
    let found = Answer::Directory(Some(entry));
    let read = |shard: &Shard| shard.query(&Query::Directory(account(1)));
    let learn = |source: &Shard| SlotMigrationStep::Learn { shard: FIRST, map: Box::new(map_of(source)) };
    let split = initial_map().split(METADATA).unwrap();
    for map in [split.clone(), split.with_stage(Stage::Moving)] {
        assert_eq!(run_step(&mut source, SlotMigrationStep::Decide(Box::new(map))), DONE);
    }
    assert_eq!(run_step(&mut destination, learn(&source)), DONE);

    let epoch = map_of(&source).epoch;
    assert_eq!(run_step(&mut source, SlotMigrationStep::Freeze { epoch, slots: Slots::range(0..Slot::COUNT) }), DONE);
    let records = source.memory.records.clone().into_iter().filter(|(key, _)| key.slot().is_some()).collect();
    let batch = SlotBatch { epoch, time_ms: source.now(), idle_ms: 0, records };
    assert_eq!(run_step(&mut destination, SlotMigrationStep::Stage(Box::new(batch))), DONE);
    assert_eq!(destination.now(), 0, "entries have no timestamps, so the clock must not jump");
    assert_eq!([read(&source), read(&destination)], [found.clone(), Answer::WrongShard]);
    [&mut source, &mut destination].into_iter().for_each(assert_refuses_writes);

    assert_eq!(run_step(&mut source, SlotMigrationStep::Fence { epoch }), DONE);
    assert_eq!([read(&source), read(&destination)], [Answer::WrongShard, Answer::WrongShard]);
    assert_eq!(run_step(&mut destination, learn(&source)), DONE);
    let epoch = epoch + 1;
    let keys = source.memory.records.keys().cloned().collect();
    assert_eq!(run_step(&mut source, SlotMigrationStep::Clear { epoch, keys }), DONE);
    assert_eq!(run_step(&mut source, SlotMigrationStep::Finish { epoch }), DONE);

    assert_eq!(source.memory.records.keys().collect::<Vec<_>>(), [&Key::Shard, &Key::Map]);
    assert_eq!([read(&source), read(&destination)], [Answer::WrongShard, found]);
    assert_refuses_writes(&mut source);
    assert_eq!(destination.by_cluster(claim_of(1, 2)), Err(Rejection::AccountExists));
    destination.by_cluster(claim_of(2, 2)).unwrap();

    // The emptied metadata shard still decides the map, and still owns no slot afterwards.
    let next = map_of(&source).split(FIRST).unwrap();
    assert_eq!(run_step(&mut source, SlotMigrationStep::Decide(Box::new(next))), DONE);
    assert_refuses_writes(&mut source);
}
