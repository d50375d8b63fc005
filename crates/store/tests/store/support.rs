//! Round-trip checks and golden file comparison.

use kindred_core::id::{ShardId, hex};
use kindred_core::outcome::{CommitResult, Reply};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::{Command, Entry, Principal};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::{codec, keys};

use crate::samples;

/// An entry with one internal command.
pub fn entry_of(command: Command) -> Entry {
    samples::entry(vec![samples::invocation(Principal::Cluster, command)])
}

pub fn commit_result(reply: Reply) -> CommitResult {
    CommitResult { reply, log_index: 1, shard_time_ms: 2, nonce: Vec::new(), shard: None }
}

pub fn check_record(key: &Key, record: Record) {
    assert_eq!(codec::decode_record(key, &codec::encode_record(&record)), Ok(record));
}

pub fn check_key(shard: ShardId, key: Key) {
    assert_eq!(keys::parse_state(&keys::state(shard, 3, &key)), Ok((shard, 3, key)));
}

pub fn check_entry(entry: Entry) {
    assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)), Ok(entry));
}

pub fn check_committed(result: CommitResult) {
    assert_eq!(codec::decode_committed(&codec::encode_committed(&result)), Ok(result));
}

pub fn check_query(query: Query) {
    assert_eq!(codec::decode_query(&codec::encode_query(&query)), Ok(query));
}

pub fn check_answer(answer: Answer) {
    assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer));
}

/// The lines of a golden file: a name and bytes in hex.
#[derive(Default)]
pub struct Golden(String);

impl Golden {
    pub fn add(&mut self, name: &str, bytes: &[u8]) {
        self.0 += &format!("{name} {}\n", hex(bytes));
    }

    /// Adds one line per value, named `name.0`, `name.1` and so on.
    pub fn add_all<T>(&mut self, name: &str, values: impl IntoIterator<Item = T>, encode: fn(&T) -> bytes::Bytes) {
        for (n, value) in values.into_iter().enumerate() {
            self.add(&format!("{name}.{n}"), &encode(&value));
        }
    }

    #[track_caller]
    pub fn check(&self, expected: &str) {
        assert_eq!(self.0, expected, "the format has changed:\n{}", self.0);
    }
}
