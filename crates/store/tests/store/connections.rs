//! Round-trip and golden tests for connections and status-list indexes.

use kindred_core::id::SessionId;
use kindred_core::model::{Account, Connection, Rejection, Session, Stub};
use kindred_core::outcome::CommitResult;
use kindred_core::state::{Key, Record, Shard};
use kindred_core::state_machine::command::{Command, Entry, Principal};
use kindred_store::codec;

use crate::samples;
use crate::support::{Golden, check_committed, check_entry, check_record};

const GOLDEN: &str = include_str!("golden_connections.txt");

fn connection() -> Connection {
    Connection { number: 3, continues: 2, gateway: "east".into(), since_wall_ms: 4 }
}

fn records() -> [(Key, Record); 3] {
    let account = samples::account();
    let stub = Stub { status_index: 6, ..samples::stub() };
    let connected = Session { status_index: 5, connection: Some(connection()), ..samples::session(2) };
    [
        (Key::Shard, Record::Shard(Shard { last_status_index: 7, ..Shard::default() })),
        (
            Key::Account(account.id.clone()),
            Record::Account(Account { sessions: vec![connected.into()], ..account.clone() }.into()),
        ),
        (Key::Stub(account.id, stub.session), Record::Stub(stub)),
    ]
}

fn entry() -> Entry {
    let account = samples::account_id();
    let session = SessionId([1; 16]);
    let command = Command::Connect { account, session, gateway: "east".into(), continues: 2 };
    Entry {
        assigns_status_indexes: true,
        is_compact: false,
        event_retention_ms: 0,
        ..samples::entry(vec![samples::invocation(Principal::Token(session), command)])
    }
}

#[test]
fn round_trips() {
    for (key, record) in records() {
        check_record(&key, record);
    }
    check_entry(entry());
    let reply = Err(Rejection::ConnectionReplaced(Box::new(connection())));
    check_committed(CommitResult { reply, log_index: 8, shard_time_ms: 9, nonce: Vec::new(), shard: None });
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    golden.add_all("record", records().map(|(_, record)| record), codec::encode_record);
    golden.add("entry", &codec::encode_entry(&entry()));
    golden.check(GOLDEN);
}
