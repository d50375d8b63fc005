//! Round-trip and golden tests for account migration.

use kindred_core::id::{AccountId, RegionIndex, SessionId, ShardId};
use kindred_core::migration::account::MoveStep;
use kindred_core::model::{
    Account, CompletedMove, FormerStatusIndex, ForwardingRecord, MigrationState, OutboundMove, Redirect, Rejection,
    RevocationBatch,
};
use kindred_core::outcome::{CommitResult, Effect, OutboxItem};
use kindred_core::state::{AccountPayload, Change, Key, Record, View as _};
use kindred_core::state_machine::command::{Command, Entry, Principal};
use kindred_core::state_machine::memory::Memory;
use kindred_core::state_machine::query::Answer;
use kindred_store::engine::{Durability, Engine as _};
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};
use kindred_store::{codec, keys};

use crate::samples;
use crate::support::{Golden, check_answer, check_committed, check_entry, check_key, check_record, commit_result};

const GOLDEN: &str = include_str!("golden_moving.txt");
const SHARD: ShardId = ShardId(300);

pub fn migrating_account() -> Account {
    let outbound =
        OutboundMove { to: RegionIndex(1), home_epoch: 4, since_ms: 5, is_fenced: true, operator: "ops".into() };
    let last_move = CompletedMove { from: RegionIndex(6), set_version: 7, wall_ms: 8, operator: "root".into() };
    let former = FormerStatusIndex {
        shard: None,
        home: RegionIndex(5),
        session: SessionId([1; 16]),
        status_index: 300,
        until_ms: 9,
    };
    Account {
        migration: MigrationState {
            outbound: Some(outbound),
            last_move: Some(last_move),
            former_indexes: vec![former],
        },
        ..samples::account()
    }
}

/// One record of each kind that migrates with an account.
fn payload() -> AccountPayload {
    let mut records: Vec<(Key, Record)> = Vec::new();
    for (key, record) in samples::records()
        .into_iter()
        .chain([(Key::Account(samples::account_id()), Record::Account(migrating_account().into()))])
    {
        let is_new = records.iter().all(|(known, _)| *known != key);
        if is_new && key.belongs_to() == Some(&samples::account_id()) {
            records.push((key, record));
        }
    }
    let account = samples::account_id();
    AccountPayload {
        shard: None,
        account,
        from: RegionIndex(2),
        home_epoch: 4,
        time_ms: 9,
        idle_ms: 10,
        records,
        pieces: None,
    }
}

fn records() -> Vec<(Key, Record)> {
    let account = samples::account_id();
    let home_epoch = 4;
    let effect = Effect::MoveHome { account: account.clone(), home_epoch };
    let ended = Effect::RevokeStatusIndexes {
        shard: None,
        account: account.clone(),
        home: RegionIndex(5),
        status_indexes: vec![300, 7],
    };
    vec![
        (Key::Account(account.clone()), Record::Account(migrating_account().into())),
        (Key::Moved(account.clone()), Record::Moved(ForwardingRecord { home: RegionIndex(1), home_epoch })),
        (Key::Outbox(7), Record::Outbox(OutboxItem { id: 7, due_ms: 8, effect })),
        (Key::Outbox(8), Record::Outbox(OutboxItem { id: 8, due_ms: 8, effect: ended })),
        (Key::Revoked(9), Record::Revoked(RevocationBatch { status_indexes: vec![300, 7], ..samples::revoked() })),
        (Key::StagedPayload(account), Record::StagedPayload(Box::new(payload()))),
    ]
}

fn entries() -> Vec<Entry> {
    let account = samples::account_id();
    let home_epoch = 4;
    let of = || account.clone();
    let steps = [
        MoveStep::Stage(Box::new(AccountPayload {
            records: payload().records.into_iter().take(2).collect(),
            ..payload()
        })),
        MoveStep::Fence { account: of(), home_epoch },
        MoveStep::Abort { account: of(), home_epoch },
        MoveStep::Commit { account: of(), from: RegionIndex(2), to: RegionIndex(1), home_epoch },
        MoveStep::Activate { account: of(), home_epoch },
        MoveStep::Release { account: of(), home_epoch },
        MoveStep::DiscardStaged { account: of(), home_epoch },
        MoveStep::RevokeStatusIndexes { account: of(), status_indexes: vec![300, 7] },
    ];
    let begin = Command::MoveHome { account: of(), to: RegionIndex(1) };
    let commands = [begin].into_iter().chain(steps.into_iter().map(Command::Move));
    commands
        .map(|command| samples::entry(vec![samples::invocation(Principal::Operator("ops".into()), command)]))
        .collect()
}

fn redirects() -> [Redirect; 2] {
    [Redirect::Moving, Redirect::Moved(ForwardingRecord { home: RegionIndex(1), home_epoch: 4 })]
}

fn refusals() -> Vec<CommitResult> {
    let refused = |redirect| Err(Rejection::AccountElsewhere(redirect));
    redirects().map(|redirect| commit_result(refused(redirect))).into()
}

#[test]
fn round_trips() {
    for (key, record) in records() {
        check_record(&key, record);
        check_key(SHARD, key);
    }
    entries().into_iter().for_each(check_entry);
    refusals().into_iter().for_each(check_committed);
    for redirect in redirects() {
        check_answer(Answer::Redirect(redirect));
    }
}

#[test]
fn payload_with_foreign_records_is_refused() {
    let bert = AccountId::new(b"bert").unwrap();
    let foreign_records = [
        (Key::Account(bert.clone()), Record::Account(samples::account().into())),
        (Key::Stub(bert, SessionId([1; 16])), Record::Stub(samples::stub())),
        (Key::Deleted(samples::account_id()), Record::Deleted(samples::deletion())),
        (Key::StagedPayload(samples::account_id()), Record::StagedPayload(Box::new(payload()))),
        (Key::Shard, Record::Shard(Default::default())),
    ];
    for foreign in foreign_records {
        let key = Key::StagedPayload(samples::account_id());
        let mixed = AccountPayload { records: vec![foreign], ..payload() };
        let bytes = codec::encode_record(&Record::StagedPayload(Box::new(mixed)));
        assert!(codec::decode_record(&key, &bytes).is_err());
    }
}

#[test]
fn account_records_are_complete_and_exclusive() {
    let engine = SimEngine::new();
    let mut memory = Memory::default();
    let changes: Vec<Change> = samples::records().into_iter().chain(records()).map(|(k, r)| (k, Some(r))).collect();
    engine.commit(writes(SHARD, 0, &changes), Durability::Buffered).unwrap();
    for neighbour in [299, 301] {
        engine.commit(writes(ShardId(neighbour), 0, &changes), Durability::Buffered).unwrap();
    }
    memory.write(&changes);
    let view = StateView::new(&*engine, SHARD, 0);
    for name in ["anna", "ann", "anna\0", "bert"] {
        let account = AccountId::new(name.as_bytes()).unwrap();
        let mut stored = view.account_records(&account, usize::MAX).unwrap();
        stored.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(stored, memory.account_records(&account, usize::MAX).unwrap(), "{name}");
        assert_eq!(stored.is_empty(), name != "anna");
        assert_eq!(view.account_records(&account, 3).unwrap().len(), stored.len().min(3));
        // A record kind missing from the scan would be left behind by a migration.
        let expected = memory.records.keys().filter(|key| key.belongs_to() == Some(&account));
        let of_sessions = stored.iter().map(|(key, _)| key).filter(|key| !matches!(key, Key::KeyIndex(..)));
        assert!(of_sessions.eq(expected), "{name}");
    }
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    for (n, (key, record)) in records().into_iter().enumerate() {
        golden.add(&format!("key.{n}"), &keys::state(SHARD, 1, &key));
        // The payload's records are already covered by golden.txt.
        if n < 5 {
            golden.add(&format!("record.{n}"), &codec::encode_record(&record));
        }
    }
    golden.add_all("entry", entries(), codec::encode_entry);
    golden.add_all("committed", refusals(), codec::encode_committed);
    golden.add_all("answer", redirects().map(Answer::Redirect), codec::encode_answer);
    golden.check(GOLDEN);
}
