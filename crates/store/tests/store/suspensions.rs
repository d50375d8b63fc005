//! Round-trip, ordering and golden tests for suspensions.

use kindred_core::account::suspension::{SignedUnlink, Suspension};
use kindred_core::id::{AccountId, PublicKey, RequestId, SessionId, ShardId, Signature};
use kindred_core::model::{RevocationBatch, SuspensionNotice};
use kindred_core::outcome::{CommitResult, Outcome};
use kindred_core::state::{Change, Key, Record, Shard, Timer, View};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::memory::Memory;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::engine::{Durability, Engine as _};
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};
use kindred_store::{codec, keys};

use crate::samples;
use crate::support::{Golden, check_answer, check_committed, check_entry, check_query, check_record, entry_of};

const GOLDEN: &str = include_str!("golden_suspensions.txt");

fn account(name: &str) -> AccountId {
    AccountId::new(name.as_bytes()).unwrap()
}

fn unlink() -> SignedUnlink {
    let signer = SessionId([1; 16]);
    let request = RequestId([2; 16]);
    SignedUnlink { signer, request, auth_epoch: 3, nonce: vec![4; 24], signature: Signature([5; 64]) }
}

fn suspensions() -> Vec<Suspension> {
    let one = |n: u8, unlink| Suspension { session: SessionId([n; 16]), since_ms: 7, due_ms: 8, unlink };
    vec![one(6, Some(unlink())), one(9, None)]
}

fn commands() -> [Command; 2] {
    let account = account("ann");
    let session = SessionId([6; 16]);
    [
        Command::Suspend { account: account.clone(), session, key: PublicKey::ed25519([7; 32]), unlink: unlink() },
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
        check_entry(entry_of(command));
    }
    let committed = CommitResult {
        reply: Ok(Outcome::Suspended { since_ms: 0 }),
        log_index: 1,
        shard_time_ms: 2,
        nonce: vec![4; 24],
        shard: None,
    };
    check_committed(committed);
    check_query(Query::Suspensions(account("ann")));
    for all in [suspensions(), Vec::new()] {
        check_answer(Answer::Suspensions(all));
    }
    for (key, record) in [
        (Key::Suspensions(account("ann")), Record::Suspensions(suspensions())),
        (Key::Revoked(4), Record::Revoked(revoked())),
        (Key::Shard, Record::Shard(Shard { suspended_accounts: 3, ..Shard::default() })),
    ] {
        check_record(&key, record);
    }
}

#[test]
fn suspensions_are_paged_in_account_order() {
    let engine = SimEngine::new();
    let mut memory = Memory::default();
    let record = |name| (Key::Suspensions(account(name)), Some(Record::Suspensions(suspensions())));
    let changes: Vec<Change> = ["a", "a\0", "ab", "b"].map(record).into();
    for (shard, generation) in [(6, 0), (7, 0), (7, 1), (8, 0)] {
        engine.commit(writes(ShardId(shard), generation, &changes), Durability::Buffered).unwrap();
    }
    memory.write(&changes);
    let view = StateView::new(&*engine, ShardId(7), 0);
    for after in [None, Some("a"), Some("a\0"), Some("aa"), Some("b"), Some("c")].map(|name| name.map(account)) {
        for limit in [0, 1, 100] {
            let read = |view: &dyn View| view.suspensions(after.as_ref(), limit).unwrap();
            assert_eq!(read(&view), read(&memory), "{after:?} {limit}");
        }
    }
    assert_eq!(view.suspensions(None, 9).unwrap().len(), 4);
}

#[test]
fn matches_golden_file() {
    let key = Key::Suspensions(account("ann"));
    let session = SessionId([6; 16]);
    let timer = Key::Timer(1, Timer::Suspension(account("ann"), session));
    let [suspend, lift] = commands().map(entry_of);
    let mut golden = Golden::default();
    golden.add("key", &keys::state(ShardId(1), 1, &key));
    golden.add("timer", &keys::state(ShardId(1), 1, &timer));
    golden.add("record", &codec::encode_record(&Record::Suspensions(suspensions())));
    golden.add("revoked", &codec::encode_record(&Record::Revoked(revoked())));
    golden.add("suspend", &codec::encode_entry(&suspend));
    golden.add("lift", &codec::encode_entry(&lift));
    golden.check(GOLDEN);
}
