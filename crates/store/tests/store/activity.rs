//! Round-trip and golden tests for session activity.

use kindred_core::id::SessionId;
use kindred_core::model::{Account, Activity, EndReason, Session, Tombstone};
use kindred_core::outcome::{CommitResult, Outcome, SweepResult};
use kindred_core::state::{Key, Record, Shard};
use kindred_core::state_machine::command::Command;
use kindred_store::codec;

use crate::samples;
use crate::support::{Golden, check_committed, check_entry, check_record, entry_of};

const GOLDEN: &str = include_str!("golden_presence.txt");

fn records() -> [(Key, Record); 3] {
    let account = samples::account();
    let activity = Activity { seen_ms: 1, seen_wall_ms: 2, warnings: 3, warned_ms: 4 };
    let idle = Session { activity, ..samples::session(2) };
    let ended = Tombstone { session: idle.clone(), reason: EndReason::CompanionIdle, ..samples::tombstone(2) };
    [
        (Key::Shard, Record::Shard(Shard { idle_ms: 5, last_activity_ms: 6, ..Shard::default() })),
        (
            Key::Account(account.id.clone()),
            Record::Account(Account { sessions: vec![idle.into()], ..account.clone() }.into()),
        ),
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
        check_record(&key, record);
    }
    for command in commands() {
        check_entry(entry_of(command));
    }
    check_committed(CommitResult {
        reply: Ok(swept()),
        log_index: 8,
        shard_time_ms: 9,
        nonce: Vec::new(),
        shard: None,
    });
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    golden.add_all("record", records().map(|(_, record)| record), codec::encode_record);
    golden.add_all("entry", commands().into_iter().map(entry_of), codec::encode_entry);
    golden.check(GOLDEN);
}
