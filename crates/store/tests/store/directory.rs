//! Round-trip and golden tests for the partitioned account directory.

use kindred_core::cluster::shard_map::{ShardMap, Stage};
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{AccountId, ClaimId, RegionIndex, ShardId, hex};
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::model::{DirectoryEntry, DirectoryState};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::Answer;
use kindred_store::codec;

use crate::support::{check_answer, entry_of};

const GOLDEN: &str = include_str!("golden_directory.txt");

/// A map in which a part of the directory has left the metadata shard.
fn map() -> Box<ShardMap> {
    let moving = ShardMap::initial(&["eu".to_owned()], 1).split(ShardId(1)).unwrap().with_stage(Stage::Moving);
    Box::new(ShardMap { directory_slots: vec![Slots::range(128..1_024), Slots::range(0..128)], ..moving })
}

#[test]
fn round_trips_and_matches_golden_file() {
    let bytes = codec::encode_record(&Record::Map(map()));
    assert_eq!(codec::decode_record(&Key::Map, &bytes), Ok(Record::Map(map())));
    let mut actual = format!("record {}\n", hex(&bytes));
    let account = AccountId::new(b"ann").unwrap();
    let state = DirectoryState::Home { home_epoch: 2 };
    let entry = DirectoryEntry {
        account: account.clone(),
        claim: ClaimId([7; 16]),
        home: RegionIndex(1),
        state,
        logins_revoked_wall_ms: 0,
    };
    let records = vec![(Key::Directory(account), Record::Directory(entry))];
    let stage = SlotMigrationStep::Stage(Box::new(SlotBatch { epoch: 4, time_ms: 5, idle_ms: 6, records }));
    for step in [SlotMigrationStep::Decide(map()), stage] {
        let entry = entry_of(Command::Transfer(step));
        let bytes = codec::encode_entry(&entry);
        assert_eq!(codec::decode_entry(&bytes), Ok(entry));
        actual += &format!("entry {}\n", hex(&bytes));
    }
    check_answer(Answer::Map(Some(map())));
    assert_eq!(actual, GOLDEN, "the format has changed:\n{actual}");
}

#[test]
fn map_without_one_slot_set_per_directory_shard_is_refused() {
    for (shards, sets) in [(0, 0), (2, 0), (2, 1), (2, 3)] {
        let directory = (1..=shards).map(ShardId).collect();
        let directory_slots = vec![Slots::default(); sets];
        let bytes = codec::encode_record(&Record::Map(Box::new(ShardMap { directory, directory_slots, ..*map() })));
        let error = codec::decode_record(&Key::Map, &bytes).unwrap_err();
        assert!(error.to_string().contains("slots of the directory shards"), "{error}");
    }
}
