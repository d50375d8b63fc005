//! Round-trip and golden tests for region keys and the records that reference them.

use kindred_core::crypto::region_keys::{KeyStage, KeyStep, Purpose, RegionKey, RegionKeys};
use kindred_core::id::{RegionIndex, RegionKeyId, ShardId};
use kindred_core::model::{Method, Ticket, TicketState};
use kindred_core::outcome::Outcome;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::{codec, keys};

use crate::samples;
use crate::support::{
    Golden, check_answer, check_committed, check_entry, check_query, check_record, commit_result, entry_of,
};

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
    let open = Command::Open {
        ticket: id,
        device_key,
        method: Method::Qr,
        requester,
        key,
        terms: None,
        code_digest: None,
        context: None,
        session_lifetime_ms: 0,
    };
    steps().map(Command::RegionKeys).into_iter().chain([open]).collect()
}

#[test]
fn round_trips() {
    for keys in Purpose::ALL.map(region_keys).into_iter().chain([RegionKeys::default()]) {
        check_record(&Key::RegionKeys, Record::RegionKeys(keys.clone()));
        check_answer(Answer::RegionKeys(keys));
    }
    check_record(&Key::Ticket(ticket().id), Record::Ticket(ticket().into()));
    for command in commands() {
        check_entry(entry_of(command));
    }
    check_query(Query::RegionKeys);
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
        check_committed(commit_result(Ok(outcome)));
    }
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    golden.add("key", &keys::state(ShardId(1), 1, &Key::RegionKeys));
    let record = |purpose| codec::encode_record(&Record::RegionKeys(region_keys(purpose)));
    golden.add("record", &record(Purpose::Token));
    golden.add_all("entry", commands().into_iter().map(entry_of), codec::encode_entry);
    golden.add("record.ticket", &record(Purpose::Ticket));
    golden.add("ticket", &codec::encode_record(&Record::Ticket(ticket().into())));
    golden.check(GOLDEN);
}
