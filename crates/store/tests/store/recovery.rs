//! Round-trip and golden tests for post-recovery repair.

use std::fmt::Write as _;

use kindred_core::id::{DeviceKey, SessionId, ShardId, hex};
use kindred_core::model::{EndReason, Stub};
use kindred_core::recovery::repair::{LostSession, Repair};
use kindred_core::state_machine::command::{Answer, Command, Principal, Query};
use kindred_core::state_machine::state::{Key, Record, Timer};
use kindred_store::{codec, keys};

use crate::samples;

const GOLDEN: &str = include_str!("golden_recall.txt");

fn stub() -> Stub {
    Stub { session: SessionId([3; 16]), seq: 4, reason: EndReason::SelfLogout, log_index: 5, status_index: 0 }
}

fn repairs() -> [Repair; 4] {
    let lost = LostSession {
        account: samples::account_id(),
        session: SessionId([3; 16]),
        device_key: DeviceKey([4; 32]),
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
        let entry = samples::entry(vec![samples::envelope(Principal::Cluster, Command::Recall(repair))]);
        assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)), Ok(entry));
    }
    let (some, sessions) = (Some(samples::account_id()), vec![SessionId([1; 16]), SessionId([2; 16])]);
    for after in [None, some.clone()] {
        let query = Query::FindSessions(after, sessions.clone());
        assert_eq!(codec::decode_query(&codec::encode_query(&query)), Ok(query));
    }
    let found = vec![(samples::account_id(), sessions[0])];
    for answer in [Answer::FindSessions { found, last: some }, Answer::FindSessions { found: Vec::new(), last: None }] {
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer));
    }
}

#[test]
fn matches_golden_file() {
    let (key, timer) = (Key::Forgotten(stub().session), Key::Timer(1, Timer::ForgottenRemoval(stub().session)));
    let record = codec::encode_record(&Record::Stub(stub()));
    assert_eq!(codec::decode_record(&key, &record), Ok(Record::Stub(stub())));
    let shard = Record::Shard(kindred_core::state_machine::state::Shard { recovered_ms: 7, ..Default::default() });
    assert_eq!(codec::decode_record(&Key::Shard, &codec::encode_record(&shard)), Ok(shard.clone()));
    let mut actual = String::new();
    let mut line = |name: &str, bytes: &[u8]| writeln!(actual, "{name} {}", hex(bytes)).unwrap();
    for (name, key) in [("key", &key), ("timer", &timer)] {
        let bytes = keys::state(ShardId(1), 1, key);
        assert_eq!(keys::parse_state(&bytes), Ok((ShardId(1), 1, key.clone())));
        line(name, &bytes);
    }
    line("shard", &codec::encode_record(&shard));
    for repair in repairs() {
        let entry = samples::entry(vec![samples::envelope(Principal::Cluster, Command::Recall(repair))]);
        line("entry", &codec::encode_entry(&entry));
    }
    assert_eq!(actual, GOLDEN, "the format has changed:\n{actual}");
}
