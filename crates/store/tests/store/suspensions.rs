//! Round-trip, ordering and golden tests for suspensions.

use std::fmt::Write as _;

use kindred_core::account::suspension::{SignedUnlink, Suspension, SuspensionNotice};
use kindred_core::id::{AccountId, DeviceKey, RequestId, SessionId, ShardId, Signature, hex};
use kindred_core::model::RevocationBatch;
use kindred_core::state_machine::command::{Answer, Command, CommitResult, Outcome, Principal, Query};
use kindred_core::state_machine::memory::Memory;
use kindred_core::state_machine::state::{Change, Key, Record, Shard, Timer, View as _};
use kindred_store::engine::{Durability, Engine as _};
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};
use kindred_store::{codec, keys};

use crate::samples;

const GOLDEN: &str = include_str!("golden_suspensions.txt");

fn account(name: &str) -> AccountId {
    AccountId::new(name.as_bytes()).unwrap()
}

fn unlink() -> SignedUnlink {
    let (signer, request) = (SessionId([1; 16]), RequestId([2; 16]));
    SignedUnlink { signer, request, auth_epoch: 3, nonce: vec![4; 24], signature: Signature([5; 64]) }
}

fn suspensions() -> Vec<Suspension> {
    let one = |n: u8, unlink| Suspension { session: SessionId([n; 16]), since_ms: 7, due_ms: 8, unlink };
    vec![one(6, Some(unlink())), one(9, None)]
}

fn commands() -> [Command; 2] {
    let (account, session) = (account("ann"), SessionId([6; 16]));
    [
        Command::Suspend { account: account.clone(), session, key: DeviceKey([7; 32]), unlink: unlink() },
        Command::Lift { account, session, request: RequestId([2; 16]), has_ended: true },
    ]
}

fn revoked() -> RevocationBatch {
    let notice = |until_ms| SuspensionNotice { session: SessionId([6; 16]), since_ms: 7, until_ms };
    RevocationBatch { sessions: vec![], notices: vec![notice(9), notice(0)], ..samples::revoked() }
}

#[test]
fn round_trips() {
    for command in commands() {
        let entry = samples::entry(vec![samples::envelope(Principal::Cluster, command)]);
        assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)), Ok(entry));
    }
    let committed = CommitResult {
        reply: Ok(Outcome::Suspended { since_ms: 0 }),
        log_index: 1,
        shard_time_ms: 2,
        nonce: vec![4; 24],
        shard: None,
    };
    assert_eq!(codec::decode_committed(&codec::encode_committed(&committed)), Ok(committed));
    let query = Query::Suspensions(account("ann"));
    assert_eq!(codec::decode_query(&codec::encode_query(&query)), Ok(query));
    for all in [suspensions(), Vec::new()] {
        let answer = Answer::Suspensions(all);
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer));
    }
    for (key, record) in [
        (Key::Suspensions(account("ann")), Record::Suspensions(suspensions())),
        (Key::Revoked(4), Record::Revoked(revoked())),
        (Key::Shard, Record::Shard(Shard { suspended_accounts: 3, ..Shard::default() })),
    ] {
        assert_eq!(codec::decode_record(&key, &codec::encode_record(&record)), Ok(record));
    }
}

#[test]
fn suspensions_are_paged_in_account_order() {
    let (engine, mut memory) = (SimEngine::new(), Memory::default());
    let record = |name| (Key::Suspensions(account(name)), Some(Record::Suspensions(suspensions())));
    let changes: Vec<Change> = ["a", "a\0", "ab", "b"].map(record).into();
    for (shard, generation) in [(6, 0), (7, 0), (7, 1), (8, 0)] {
        engine.commit(writes(ShardId(shard), generation, &changes), Durability::Buffered).unwrap();
    }
    memory.write(&changes);
    let view = StateView::new(&*engine, ShardId(7), 0);
    for after in [None, Some("a"), Some("a\0"), Some("aa"), Some("b"), Some("c")].map(|name| name.map(account)) {
        for limit in [0, 1, 100] {
            let read =
                |view: &dyn kindred_core::state_machine::state::View| view.suspensions(after.as_ref(), limit).unwrap();
            assert_eq!(read(&view), read(&memory), "{after:?} {limit}");
        }
    }
    assert_eq!(view.suspensions(None, 9).unwrap().len(), 4);
}

#[test]
fn matches_golden_file() {
    let (key, session) = (Key::Suspensions(account("ann")), SessionId([6; 16]));
    let timer = Key::Timer(1, Timer::Suspension(account("ann"), session));
    let [suspend, lift] = commands().map(|command| {
        codec::encode_entry(&samples::entry(vec![samples::envelope(Principal::Cluster, command)])).to_vec()
    });
    let lines = [
        ("key", keys::state(ShardId(1), 1, &key)),
        ("timer", keys::state(ShardId(1), 1, &timer)),
        ("record", codec::encode_record(&Record::Suspensions(suspensions())).to_vec()),
        ("revoked", codec::encode_record(&Record::Revoked(revoked())).to_vec()),
        ("suspend", suspend),
        ("lift", lift),
    ];
    let mut actual = String::new();
    for (name, bytes) in lines {
        writeln!(actual, "{name} {}", hex(&bytes)).unwrap();
    }
    assert_eq!(actual, GOLDEN, "the format has changed:\n{actual}");
}
