//! Round-trip and golden tests for the repair after a disaster recovery.

use kindred_core::disaster_recovery::repair::{LostSession, Repair};
use kindred_core::id::{PublicKey, SessionId, ShardId};
use kindred_core::model::{DirectoryState, EndReason, Stub};
use kindred_core::state::{Key, Record, Timer};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::{codec, keys};

use crate::samples;
use crate::support::{Golden, check_answer, check_entry, check_query, check_record, entry_of};

const GOLDEN: &str = include_str!("golden_recall.txt");

fn stub() -> Stub {
    Stub { session: SessionId([3; 16]), seq: 4, reason: EndReason::SelfLogout, log_index: 5, status_index: 0 }
}

fn repairs() -> [Repair; 4] {
    let lost = LostSession {
        account: samples::account_id(),
        session: SessionId([3; 16]),
        device_key: PublicKey::ed25519([4; 32]),
        key_generation: 5,
        platform: "web".into(),
        set_version: 6,
    };
    let session = stub().session;
    [
        Repair::Record(vec![stub()]),
        Repair::Revoke { gateway: "edge".into(), sessions: vec![(samples::account_id(), session)] },
        Repair::Publish(vec![session]),
        Repair::Readmit(Box::new(lost)),
    ]
}

#[test]
fn round_trips() {
    for repair in repairs() {
        check_entry(entry_of(Command::Repair(repair)));
    }
    let some = Some(samples::account_id());
    let sessions = vec![SessionId([1; 16]), SessionId([2; 16])];
    for after in [None, some.clone()] {
        check_query(Query::FindSessions(after, sessions.clone()));
    }
    let found = vec![(samples::account_id(), sessions[0])];
    for answer in [Answer::FindSessions { found, last: some }, Answer::FindSessions { found: Vec::new(), last: None }] {
        check_answer(answer);
    }
}

#[test]
fn matches_golden_file() {
    let key = Key::Replayed(stub().session);
    let timer = Key::Timer(1, Timer::ForgottenRemoval(stub().session));
    let record = codec::encode_record(&Record::Stub(stub()));
    assert_eq!(codec::decode_record(&key, &record), Ok(Record::Stub(stub())));
    let shard = Record::Shard(kindred_core::state::Shard { recovered_ms: 7, ..Default::default() });
    check_record(&Key::Shard, shard.clone());
    let mut golden = Golden::default();
    for (name, key) in [("key", &key), ("timer", &timer)] {
        let bytes = keys::state(ShardId(1), 1, key);
        assert_eq!(keys::parse_state(&bytes), Ok((ShardId(1), 1, key.clone())));
        golden.add(name, &bytes);
    }
    golden.add("shard", &codec::encode_record(&shard));
    for repair in repairs() {
        let entry = entry_of(Command::Repair(repair));
        golden.add("entry", &codec::encode_entry(&entry));
    }
    golden.check(GOLDEN);
}

#[test]
fn lost_account_matches_golden_file() {
    let record = Record::Directory(samples::directory_entry(DirectoryState::Lost));
    let mut golden = Golden::default();
    golden.add("entry", &codec::encode_record(&record));
    golden.check(include_str!("golden_lost_account.txt"));
    check_record(&Key::Directory(samples::account_id()), record);
}
