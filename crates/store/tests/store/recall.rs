//! Round-trip and golden tests for post-recovery repair.

use std::fmt::Write as _;

use kindred_core::command::{Answer, Command, Proven, Query};
use kindred_core::id::{DeviceKey, SessionId, ShardId, hex};
use kindred_core::model::{EndReason, Stub};
use kindred_core::recall::{Forgotten, Recall};
use kindred_core::state::{Key, Record, Timer};
use kindred_store::{codec, keys};

use crate::samples;

const GOLDEN: &str = include_str!("golden_recall.txt");

fn stub() -> Stub {
    Stub { session: SessionId([3; 16]), seq: 4, reason: EndReason::SelfLogout, log_index: 5, status_index: 0 }
}

fn recalls() -> [Recall; 4] {
    let forgotten = Forgotten {
        account: samples::account_id(),
        session: SessionId([3; 16]),
        device_key: DeviceKey([4; 32]),
        key_generation: 5,
        platform: "web".into(),
        set_version: 6,
    };
    let session = stub().session;
    [
        Recall::Note(vec![stub()]),
        Recall::End { gateway: "edge".into(), sessions: vec![(samples::account_id(), session)] },
        Recall::Tell(vec![session]),
        Recall::Readmit(Box::new(forgotten)),
    ]
}

#[test]
fn what_was_forgotten_and_who_holds_sessions_comes_back() {
    for recall in recalls() {
        let entry = samples::entry(vec![samples::envelope(Proven::Cluster, Command::Recall(recall))]);
        assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)), Ok(entry));
    }
    let (some, sessions) = (Some(samples::account_id()), vec![SessionId([1; 16]), SessionId([2; 16])]);
    for after in [None, some.clone()] {
        let query = Query::Holders(after, sessions.clone());
        assert_eq!(codec::decode_query(&codec::encode_query(&query)), Ok(query));
    }
    let held = vec![(samples::account_id(), sessions[0])];
    for answer in [Answer::Holders { held, last: some }, Answer::Holders { held: Vec::new(), last: None }] {
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer));
    }
}

#[test]
fn bytes_of_what_was_forgotten_are_what_they_always_were() {
    let (key, timer) = (Key::Forgotten(stub().session), Key::Timer(1, Timer::ForgottenRemoval(stub().session)));
    let record = codec::encode_record(&Record::Stub(stub()));
    assert_eq!(codec::decode_record(&key, &record), Ok(Record::Stub(stub())));
    let shard = Record::Shard(kindred_core::state::Shard { recovered_ms: 7, ..Default::default() });
    assert_eq!(codec::decode_record(&Key::Shard, &codec::encode_record(&shard)), Ok(shard.clone()));
    let mut now = String::new();
    let mut line = |name: &str, bytes: &[u8]| writeln!(now, "{name} {}", hex(bytes)).unwrap();
    for (name, key) in [("key", &key), ("timer", &timer)] {
        let bytes = keys::state(ShardId(1), 1, key);
        assert_eq!(keys::parse_state(&bytes), Ok((ShardId(1), 1, key.clone())));
        line(name, &bytes);
    }
    line("shard", &codec::encode_record(&shard));
    for recall in recalls() {
        let entry = samples::entry(vec![samples::envelope(Proven::Cluster, Command::Recall(recall))]);
        line("entry", &codec::encode_entry(&entry));
    }
    assert_eq!(now, GOLDEN, "the format has changed:\n{now}");
}
