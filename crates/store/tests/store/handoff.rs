//! Handoff records, commands and queries.

use kindred_core::handoff::{Handoff, HandoffStep, Manifest, Report, Side, Stall, State, Timeouts};
use kindred_core::id::{SessionId, ShardId};
use kindred_core::state::{Change, Key, Record, Timer, View};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::memory::Memory;
use kindred_core::state_machine::query::handoffs::{HandoffsAnswer, Selector};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::engine::{Durability, Engine as _};
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};
use kindred_store::{codec, keys};

use crate::samples::{self, account_id};
use crate::support::{Golden, check_answer, check_entry, check_key, check_query, check_record, entry_of};

const COMPANION: SessionId = SessionId([6; 16]);
const TIMEOUTS: Timeouts = Timeouts { first_heartbeat_ms: 1_000, stall_ms: 0, total_ms: 3_000 };

fn manifest() -> Manifest {
    Manifest { chunks: 9, total_bytes: 1 << 40, references: vec![b"a".to_vec(), Vec::new()] }
}

fn report() -> Report {
    let account = account_id();
    let source_seen_ms = Some(0);
    let companion_seen_ms = None;
    Report {
        account,
        companion: COMPANION,
        attempt: 2,
        chunks_sent: 5,
        chunks_acked: 3,
        source_seen_ms,
        companion_seen_ms,
    }
}

fn handoffs() -> Vec<Handoff> {
    let mut open = Handoff::begin((Some(SessionId([5; 16])), COMPANION), 2, (manifest(), TIMEOUTS), 70);
    open.record(&report(), 80);
    let states = [
        State::Transferring,
        State::Completed,
        State::Failed { by: Side::Companion, failure: "no space".into() },
        State::Expired(None),
        State::Expired(Some(Stall { owner: Side::Source, silent_ms: 4 })),
    ];
    let skipped = Handoff { state: State::Skipped, ..Handoff::begin((None, COMPANION), 0, Default::default(), 0) };
    states.into_iter().map(|state| Handoff { state, ..open.clone() }).chain([skipped]).collect()
}

fn commands() -> Vec<Command> {
    let steps = [
        HandoffStep::Begin { manifest: manifest(), timeouts: TIMEOUTS },
        HandoffStep::Skip,
        HandoffStep::Fail { attempt: 2, failure: "no space".into() },
    ];
    let steps = steps.into_iter().map(|step| Command::Handoff { account: account_id(), companion: COMPANION, step });
    steps.chain([vec![report()], Vec::new()].map(Command::ReportHandoffs)).collect()
}

fn queries() -> [Query; 2] {
    [Selector::To(COMPANION), Selector::OpenFor(COMPANION)].map(|selector| Query::Handoffs(account_id(), selector))
}

fn state_keys() -> [Key; 2] {
    [Key::Handoff(account_id(), COMPANION), Key::Timer(7, Timer::Handoff(account_id(), COMPANION))]
}

#[test]
fn round_trips() {
    commands().into_iter().map(entry_of).for_each(check_entry);
    queries().into_iter().for_each(check_query);
    state_keys().into_iter().for_each(|key| check_key(ShardId(1), key));
    handoffs().into_iter().for_each(|handoff| check_record(&state_keys()[0], Record::Handoff(handoff)));
    let answer = HandoffsAnswer {
        account: samples::account().into(),
        handoffs: handoffs(),
        is_read_only: true,
        committed_ms: 8,
    };
    check_answer(Answer::Handoffs(Box::new(answer)));
}

#[test]
fn handoffs_are_among_the_records_that_migrate_with_an_account() {
    let engine = SimEngine::new();
    let mut memory = Memory::default();
    let changes: Vec<Change> = vec![
        (Key::Account(account_id()), Some(Record::Account(samples::account().into()))),
        (Key::Handoff(account_id(), COMPANION), Some(Record::Handoff(handoffs().remove(0)))),
    ];
    engine.commit(writes(ShardId(7), 0, &changes), Durability::Buffered).unwrap();
    memory.write(&changes);
    let stored = StateView::new(&*engine, ShardId(7), 0).account_records(&account_id(), 9).unwrap();
    assert_eq!((stored.len(), stored), (2, memory.account_records(&account_id(), 9).unwrap()));
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    golden.add_all("key", state_keys(), |key| keys::state(ShardId(1), 1, key).into());
    golden.add_all("record", handoffs().into_iter().map(Record::Handoff), codec::encode_record);
    golden.add_all("entry", commands().into_iter().map(entry_of), codec::encode_entry);
    golden.add_all("query", queries(), codec::encode_query);
    golden.check(include_str!("golden_handoff.txt"));
}
