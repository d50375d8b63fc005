//! Round-trip and golden tests for the shard map and slot migration.

use kindred_core::command::{Answer, Command, Entry, Proven, Query};
use kindred_core::id::{AccountId, RegionIndex, ShardId, hex};
use kindred_core::map::ShardMap;
use kindred_core::moving::Moved;
use kindred_core::slots::Slots;
use kindred_core::state::{Key, Record, Shard};
use kindred_core::transfer::{Holding, Parcel, Stage, TransferStep};
use kindred_store::{codec, keys};

use crate::samples;

const GOLDEN: &str = include_str!("golden_transfer.txt");
const SHARD: ShardId = ShardId(101);

fn map(stage: Stage) -> Box<ShardMap> {
    Box::new(ShardMap::fixed(&["eu".to_owned()], 2).split(SHARD).unwrap().at(stage))
}

fn entry(step: TransferStep) -> Entry {
    samples::entry(vec![samples::envelope(Proven::Cluster, Command::Transfer(step))])
}

fn bring(record: (Key, Record)) -> TransferStep {
    TransferStep::Bring(Box::new(Parcel { epoch: 4, time_ms: 5, idle_ms: 6, records: vec![record] }))
}

pub fn entries() -> Vec<Entry> {
    let key = Key::Moved(AccountId::new(b"ann").unwrap());
    let steps = [
        TransferStep::Decide(map(Stage::Wanted)),
        TransferStep::Learn { shard: SHARD, map: map(Stage::Founding(7)) },
        TransferStep::Freeze { epoch: 4, slots: Slots::range(0..3).with(&Slots::range(1_000..1_024)) },
        bring((key.clone(), Record::Moved(Moved { home: RegionIndex(1), home_epoch: 2 }))),
        TransferStep::Fence { epoch: 4 },
        TransferStep::Clear { epoch: 5, keys: vec![key] },
        TransferStep::Finish { epoch: 5 },
    ];
    steps.map(entry).into()
}

#[test]
fn all_of_it_comes_back_from_the_bytes_that_it_always_had() {
    let holding =
        Some(Holding { shard: SHARD, owned: Slots::range(512..1_024), frozen: Slots::range(768..770), since_ms: 9 });
    let mut now = String::new();
    for (key, record) in [
        (Key::Map, Record::Map(map(Stage::Moving))),
        (Key::Shard, Record::Shard(Shard { holding, ..Shard::default() })),
    ] {
        let (at, bytes) = (keys::state(SHARD, 1, &key), codec::encode_record(&record));
        assert_eq!(codec::decode_record(&key, &bytes), Ok(record));
        assert_eq!(keys::parse_state(&at), Ok((SHARD, 1, key)));
        now += &format!("record {} {}\n", hex(&at), hex(&bytes));
    }
    for entry in entries() {
        let bytes = codec::encode_entry(&entry);
        assert_eq!(codec::decode_entry(&bytes), Ok(entry));
        now += &format!("entry {}\n", hex(&bytes));
    }
    for answer in [Answer::Map(None), Answer::Map(Some(map(Stage::Moving))), Answer::WrongShard] {
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer));
    }
    assert_eq!(codec::decode_query(&codec::encode_query(&Query::Map)), Ok(Query::Map));
    assert_eq!(now, GOLDEN, "the format has changed:\n{now}");
}

#[test]
fn a_parcel_holds_nothing_that_is_a_shards_own() {
    let entry = entry(bring((Key::Shard, Record::Shard(Shard::default()))));
    assert!(codec::decode_entry(&codec::encode_entry(&entry)).is_err());
}
