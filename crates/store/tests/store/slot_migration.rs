//! Round-trip and golden tests for the shard map and slot migration.

use kindred_core::cluster::new_region::{self, NewRegion};
use kindred_core::cluster::shard_map::{ShardMap, Stage};
use kindred_core::cluster::slot_abort::Leftovers;
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{AccountId, RegionIndex, ShardId, hex};
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::model::ForwardingRecord;
use kindred_core::state::{Key, Record, Shard, SlotOwnership};
use kindred_core::state_machine::command::{Command, Entry};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::{codec, keys};

use crate::support::{check_answer, check_query, entry_of};

const GOLDEN: &str = include_str!("golden_transfer.txt");
const GOLDEN_ABORT: &str = include_str!("golden_transfer_abort.txt");
const SHARD: ShardId = ShardId(101);

fn map(stage: Stage) -> Box<ShardMap> {
    Box::new(ShardMap::initial(&["eu".to_owned()], 2).split(SHARD).unwrap().with_stage(stage))
}

fn entry(step: SlotMigrationStep) -> Entry {
    entry_of(Command::Transfer(step))
}

fn copy_step(record: (Key, Record)) -> SlotMigrationStep {
    SlotMigrationStep::Stage(Box::new(SlotBatch { epoch: 4, time_ms: 5, idle_ms: 6, records: vec![record] }))
}

pub fn entries() -> Vec<Entry> {
    let key = Key::Moved(AccountId::new(b"ann").unwrap());
    let steps = [
        SlotMigrationStep::Decide(map(Stage::Requested)),
        SlotMigrationStep::Learn { shard: SHARD, map: map(Stage::Bootstrapping(7)) },
        SlotMigrationStep::Freeze { epoch: 4, slots: Slots::range(0..3).with(&Slots::range(1_000..1_024)) },
        copy_step((key.clone(), Record::Moved(ForwardingRecord { home: RegionIndex(1), home_epoch: 2 }))),
        SlotMigrationStep::Fence { epoch: 4 },
        SlotMigrationStep::Clear { epoch: 5, keys: vec![key] },
        SlotMigrationStep::Finish { epoch: 5 },
    ];
    steps.map(entry).into()
}

#[test]
fn round_trips_and_matches_golden_file() {
    let ownership = Some(SlotOwnership {
        shard: SHARD,
        owned: Slots::range(512..1_024),
        frozen: Slots::range(768..770),
        since_ms: 9,
    });
    let mut actual = String::new();
    for (key, record) in [
        (Key::Map, Record::Map(map(Stage::Moving))),
        (Key::Shard, Record::Shard(Shard { ownership, ..Shard::default() })),
    ] {
        let at = keys::state(SHARD, 1, &key);
        let bytes = codec::encode_record(&record);
        assert_eq!(codec::decode_record(&key, &bytes), Ok(record));
        assert_eq!(keys::parse_state(&at), Ok((SHARD, 1, key)));
        actual += &format!("record {} {}\n", hex(&at), hex(&bytes));
    }
    for entry in entries() {
        let bytes = codec::encode_entry(&entry);
        assert_eq!(codec::decode_entry(&bytes), Ok(entry));
        actual += &format!("entry {}\n", hex(&bytes));
    }
    [Answer::Map(None), Answer::Map(Some(map(Stage::Moving))), Answer::WrongShard].into_iter().for_each(check_answer);
    check_query(Query::Map);
    assert_eq!(actual, GOLDEN, "the format has changed:\n{actual}");
}

#[test]
fn batch_with_shard_level_record_is_refused() {
    let entry = entry(copy_step((Key::Shard, Record::Shard(Shard::default()))));
    assert!(codec::decode_entry(&codec::encode_entry(&entry)).is_err());
}

#[test]
fn abort_round_trips_and_matches_golden_file() {
    let kept = Leftovers { shard: SHARD, slots: Slots::range(512..640), start_epoch: 2, kept_for: Some(ShardId(100)) };
    let staged = Leftovers { shard: ShardId(100), slots: Slots::default(), kept_for: None, ..kept };
    let map = ShardMap { leftovers: vec![kept, staged], ..ShardMap::initial(&["eu".to_owned()], 2) };
    let record = Record::Map(Box::new(map));
    let entry = entry(SlotMigrationStep::Abort { start_epoch: 2 });
    let record_bytes = codec::encode_record(&record);
    let entry_bytes = codec::encode_entry(&entry);
    assert_eq!(codec::decode_record(&Key::Map, &record_bytes), Ok(record));
    assert_eq!(codec::decode_entry(&entry_bytes), Ok(entry));
    let actual = format!("record {}\nentry {}\n", hex(&record_bytes), hex(&entry_bytes));
    assert_eq!(actual, GOLDEN_ABORT, "the format has changed:\n{actual}");
}

#[test]
fn added_regions_round_trip_and_match_golden_file() {
    let serving = new_region::complete(&new_region::start(&ShardMap::initial(&["eu".to_owned()], 1), "us"));
    let new = NewRegion { name: "ap".into(), first_shard: SHARD, bootstrap_replicas: vec![7], is_announced: true };
    let record = Record::Map(Box::new(new_region::advance(&serving, new)));
    let entry = entry(SlotMigrationStep::InheritClock { time_ms: 9, recovered_ms: 8 });
    let record_bytes = codec::encode_record(&record);
    let entry_bytes = codec::encode_entry(&entry);
    assert_eq!(codec::decode_record(&Key::Map, &record_bytes), Ok(record));
    assert_eq!(codec::decode_entry(&entry_bytes), Ok(entry));
    let actual = format!("record {}\nentry {}\n", hex(&record_bytes), hex(&entry_bytes));
    assert_eq!(actual, include_str!("golden_added_regions.txt"), "the format has changed:\n{actual}");
}
