//! The formats that carry a long history in pieces, and the additions to an export page.

use kindred_core::id::{ClaimId, Digest, RegionIndex, ShardId};
use kindred_core::migration::account::MoveStep;
use kindred_core::migration::bundle::Bundle;
use kindred_core::migration::export::{ExportFilter, ExportPage};
use kindred_core::model::Account;
use kindred_core::state::{AccountPayload, HistoryPiece, Key, PieceSet, Record, Timer};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::{codec, keys};

use crate::samples::{self, account_id};
use crate::support::{Golden, check_answer, check_entry, check_query, check_record, entry_of};

const SET: PieceSet = PieceSet { id: Digest([1; 32]), count: 3 };

fn stub_key() -> Key {
    Key::Stub(account_id(), samples::stub().session)
}

fn piece() -> Box<HistoryPiece> {
    let records = vec![(stub_key(), Record::Stub(samples::stub()))];
    Box::new(HistoryPiece { account: account_id(), set: SET.id, number: 2, time_ms: 4, idle_ms: 5, records })
}

pub fn commands() -> Vec<Command> {
    let payload = AccountPayload {
        account: account_id(),
        from: RegionIndex(1),
        shard: None,
        home_epoch: 2,
        time_ms: 3,
        idle_ms: 4,
        records: Vec::new(),
        pieces: Some(SET),
    };
    let bundle = Bundle {
        account: Account { sessions: Vec::new(), ..samples::account() },
        tombstones: Vec::new(),
        stubs: Vec::new(),
        key_hashes: Vec::new(),
        linked: Vec::new(),
        time_ms: 1,
        idle_ms: 2,
        pieces: Some(SET),
    };
    vec![
        Command::Move(MoveStep::StagePiece(piece())),
        Command::Move(MoveStep::Stage(Box::new(payload))),
        Command::Install { bundle: Box::new(bundle), claim: ClaimId([2; 16]), home: RegionIndex(1) },
    ]
}

#[test]
fn round_trips_and_matches_golden_file() {
    let entries: Vec<_> = commands().into_iter().map(entry_of).collect();
    let key = Key::StagedPiece(account_id(), SET.id, 2);
    let timer = Key::Timer(6, Timer::PieceRemoval(account_id(), SET.id, 2));
    let record = Record::StagedPiece(piece());
    let [idle, ended] = [ExportFilter::Idle, ExportFilter::EndedSince(8)].map(|it| Query::Export(None, Some(it)));
    let queries = [Query::ExportHead(account_id()), Query::History(account_id(), Some(stub_key())), idle, ended];
    let page = ExportPage { moved: vec![account_id()], revoked: vec![(account_id(), 7)], ..ExportPage::default() };
    let filtered = ExportPage { passed: vec![account_id()], ..ExportPage::default() };
    let answers = [Answer::History(piece()), Answer::Export(Box::new(page)), Answer::Export(Box::new(filtered))];
    let mut golden = Golden::default();
    golden.add("key.piece", &keys::state(ShardId(7), 3, &key));
    golden.add("key.timer", &keys::state(ShardId(7), 3, &timer));
    golden.add("record", &codec::encode_record(&record));
    golden.add_all("entry", entries.clone(), codec::encode_entry);
    golden.add_all("query", queries.clone(), codec::encode_query);
    golden.add_all("answer", answers.clone(), codec::encode_answer);
    golden.check(include_str!("golden_history.txt"));
    check_record(&key, record);
    entries.into_iter().for_each(check_entry);
    queries.into_iter().for_each(check_query);
    answers.into_iter().for_each(check_answer);
}

#[test]
fn piece_holds_only_the_records_of_its_account() {
    let key = Key::StagedPiece(account_id(), SET.id, 2);
    let nested = HistoryPiece { records: vec![(key.clone(), Record::StagedPiece(piece()))], ..*piece() };
    assert!(codec::decode_record(&key, &codec::encode_record(&Record::StagedPiece(Box::new(nested)))).is_err());
}
