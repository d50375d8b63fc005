//! Round-trip and golden tests for region keys and the records that reference them.

use std::fmt::Write as _;

use kindred_core::crypto::region_keys::{KeyStage, KeyStep, Purpose, RegionKey, RegionKeys};
use kindred_core::id::{RegionIndex, RegionKeyId, ShardId, hex};
use kindred_core::model::{Method, Ticket, TicketState};
use kindred_core::state_machine::command::{Answer, Command, CommitResult, Outcome, Principal, Query};
use kindred_core::state_machine::state::{Key, Record};
use kindred_store::{codec, keys};

use crate::samples;

const GOLDEN: &str = include_str!("golden_region_keys.txt");

fn region_keys(purpose: Purpose) -> RegionKeys {
    let stages = [
        KeyStage::Published { since_ms: 4, signs_from_ms: 5 },
        KeyStage::Published { since_ms: 0, signs_from_ms: 0 },
        KeyStage::Active,
        KeyStage::Passive { since_ms: 0 },
    ];
    let key = |(number, stage)| RegionKey {
        id: RegionKeyId([number; 32]),
        purpose,
        region: RegionIndex(u16::from(number)),
        encrypted: vec![number; 60],
        stage,
    };
    RegionKeys { version: 9, keys: (0..).zip(stages).map(key).collect() }
}

fn steps() -> [KeyStep; 6] {
    let id = RegionKeyId([1; 32]);
    let publish = |purpose| KeyStep::Publish { purpose, region: RegionIndex(2), id, encrypted: vec![3; 60] };
    [
        publish(Purpose::Token),
        KeyStep::Advance,
        KeyStep::Rotate { from: id, at_once: false },
        KeyStep::Rotate { from: id, at_once: true },
        KeyStep::Retire(id),
        publish(Purpose::Ticket),
    ]
}

fn ticket() -> Ticket {
    Ticket { key: Some(RegionKeyId([4; 32])), ..samples::ticket(TicketState::Open) }
}

fn commands() -> Vec<Command> {
    let Ticket { id, device_key, requester, key, .. } = ticket();
    let open = Command::Open { ticket: id, device_key, method: Method::Qr, requester, key };
    steps().map(Command::RegionKeys).into_iter().chain([open]).collect()
}

#[test]
fn round_trips() {
    for keys in Purpose::ALL.map(region_keys).into_iter().chain([RegionKeys::default()]) {
        let record = Record::RegionKeys(keys.clone());
        assert_eq!(codec::decode_record(&Key::RegionKeys, &codec::encode_record(&record)), Ok(record));
        let answer = Answer::RegionKeys(keys);
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer));
    }
    let record = Record::Ticket(ticket());
    assert_eq!(codec::decode_record(&Key::Ticket(ticket().id), &codec::encode_record(&record)), Ok(record));
    for command in commands() {
        let entry = samples::entry(vec![samples::envelope(Principal::Cluster, command)]);
        assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)), Ok(entry));
    }
    assert_eq!(codec::decode_query(&codec::encode_query(&Query::RegionKeys)), Ok(Query::RegionKeys));
    let bytes = keys::state(ShardId(1), 3, &Key::RegionKeys);
    assert_eq!(keys::parse_state(&bytes), Ok((ShardId(1), 3, Key::RegionKeys)));
    assert!(bytes > keys::state(ShardId(1), 3, &Key::Codes(samples::account_id())), "key order must match core");
}

#[test]
fn outcomes_with_set_version_round_trip() {
    let session = Box::new(samples::session(1));
    let outcomes = [
        Outcome::Locked { locked: true, auth_epoch: 1, set_version: 2 },
        Outcome::Changed { session: session.clone(), set_version: 3 },
        Outcome::Changed { session, set_version: 0 },
    ];
    for outcome in outcomes {
        let committed =
            CommitResult { reply: Ok(outcome), log_index: 1, shard_time_ms: 2, nonce: Vec::new(), shard: None };
        assert_eq!(codec::decode_committed(&codec::encode_committed(&committed)), Ok(committed));
    }
}

#[test]
fn matches_golden_file() {
    let mut actual = String::new();
    writeln!(actual, "key {}", hex(&keys::state(ShardId(1), 1, &Key::RegionKeys))).unwrap();
    let record = |purpose| hex(&codec::encode_record(&Record::RegionKeys(region_keys(purpose))));
    writeln!(actual, "record {}", record(Purpose::Token)).unwrap();
    for (n, command) in commands().into_iter().enumerate() {
        let entry = samples::entry(vec![samples::envelope(Principal::Cluster, command)]);
        writeln!(actual, "entry.{n} {}", hex(&codec::encode_entry(&entry))).unwrap();
    }
    writeln!(actual, "record.ticket {}", record(Purpose::Ticket)).unwrap();
    writeln!(actual, "ticket {}", hex(&codec::encode_record(&Record::Ticket(ticket())))).unwrap();
    assert_eq!(actual, GOLDEN, "the format has changed:\n{actual}");
}
