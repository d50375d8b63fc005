//! Round-trip and golden tests for session activity.

use std::fmt::Write as _;

use kindred_core::account::activity::Activity;
use kindred_core::id::{SessionId, hex};
use kindred_core::model::{Account, EndReason, Session, Tombstone};
use kindred_core::state_machine::command::{Command, CommitResult, Outcome, Principal, SweepResult};
use kindred_core::state_machine::state::{Key, Record, Shard};
use kindred_store::codec;

use crate::samples;

const GOLDEN: &str = include_str!("golden_presence.txt");

fn records() -> [(Key, Record); 3] {
    let account = samples::account();
    let activity = Activity { seen_ms: 1, seen_wall_ms: 2, warnings: 3, warned_ms: 4 };
    let idle = Session { activity, ..samples::session(2) };
    let ended = Tombstone { session: idle.clone(), reason: EndReason::CompanionIdle, ..samples::tombstone(2) };
    [
        (Key::Shard, Record::Shard(Shard { idle_ms: 5, last_activity_ms: 6, ..Shard::default() })),
        (Key::Account(account.id.clone()), Record::Account(Account { sessions: vec![idle], ..account.clone() })),
        (Key::Tombstone(account.id, ended.session.id), Record::Tombstone(ended)),
    ]
}

fn commands() -> [Command; 2] {
    let named = vec![(samples::account_id(), SessionId([1; 16])), (samples::account_id(), SessionId([2; 16]))];
    [Command::Touch { seen: named.clone() }, Command::Sweep { sessions: named }]
}

fn swept() -> Outcome {
    let ended = SweepResult::Ended(Box::new(samples::tombstone(2)));
    Outcome::Swept(vec![SweepResult::Nothing, SweepResult::Warned { ends_in_ms: 7 }, ended])
}

#[test]
fn round_trips() {
    for (key, record) in records() {
        assert_eq!(codec::decode_record(&key, &codec::encode_record(&record)), Ok(record));
    }
    for command in commands() {
        let entry = samples::entry(vec![samples::envelope(Principal::Cluster, command)]);
        assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)), Ok(entry));
    }
    let committed = CommitResult { reply: Ok(swept()), log_index: 8, shard_time_ms: 9, nonce: Vec::new(), shard: None };
    assert_eq!(codec::decode_committed(&codec::encode_committed(&committed)), Ok(committed));
}

#[test]
fn matches_golden_file() {
    let mut actual = String::new();
    for (n, (_, record)) in records().iter().enumerate() {
        writeln!(actual, "record.{n} {}", hex(&codec::encode_record(record))).unwrap();
    }
    for (n, command) in commands().into_iter().enumerate() {
        let entry = samples::entry(vec![samples::envelope(Principal::Cluster, command)]);
        writeln!(actual, "entry.{n} {}", hex(&codec::encode_entry(&entry))).unwrap();
    }
    assert_eq!(actual, GOLDEN, "the format has changed:\n{actual}");
}
