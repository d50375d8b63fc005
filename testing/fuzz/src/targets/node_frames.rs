//! Frames between nodes, with the Raft messages, log entries and forwarded requests in them.

use std::fmt::Debug;

use bytes::Bytes;
use kindred_replica::payloads::{Frame, Frames, Kind, reencode};
use kindred_replica::raft::codec::Compact as _;
use kindred_replica::raft::types::{Data, LogEntry, Types, Vote, log_id};
use kindred_store::codec;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use prost::Message as _;

use super::samples;

pub fn seeds() -> Vec<Vec<u8>> {
    let vote = Vote::new_committed(4, 7);
    let appends = samples::entries().into_iter().map(|entry| {
        let entry = LogEntry { log_id: log_id(4, 3), payload: EntryPayload::Normal(Data(codec::encode_entry(&entry))) };
        let append =
            AppendEntriesRequest::<Types> { vote, prev_log_id: None, entries: vec![entry], leader_commit: None };
        // An append starts with the leader's age.
        (Kind::Append, [kindred_replica::raft::codec::Compact::encode(&9_u32), append.encode()].concat().into())
    });
    let submissions = samples::submissions().into_iter().map(|item| (Kind::Submit, codec::encode_submission(&item)));
    let queries = samples::queries().into_iter().map(|query| (Kind::Query, codec::encode_query(&query)));
    let votes = [(Kind::Vote, VoteRequest::<Types>::new(vote, Some(log_id(1, 2))).encode())];
    let message = |(kind, payload)| {
        Frames { frames: vec![Frame::request(100, 1, kind, payload)], clock_ms: Some(1) }.encode_to_vec()
    };
    appends.chain(submissions).chain(queries).chain(votes).map(message).collect()
}

pub fn check(input: &[u8]) -> bool {
    let Ok(message) = Frames::decode(input) else { return false };
    message.frames.iter().filter(|frame| check_frame(frame)).count() > 0
}

fn check_frame(frame: &Frame) -> bool {
    let payload = &frame.payload;
    match frame.kind() {
        Kind::Submit => {
            round_trips(payload, codec::decode_submission, codec::encode_submission)
                | round_trips(payload, codec::decode_committed, codec::encode_committed)
        }
        Kind::Query => {
            round_trips(payload, codec::decode_query, codec::encode_query)
                | round_trips(payload, codec::decode_query_result, codec::encode_query_result)
        }
        kind => {
            let Some(encoded) = reencode(kind, payload.clone()) else { return false };
            assert_eq!(reencode(kind, encoded.clone()), Some(encoded));
            if kind == Kind::Append {
                check_entries(payload.slice(size_of::<u32>()..));
            }
            true
        }
    }
}

fn check_entries(append: Bytes) {
    for entry in AppendEntriesRequest::<Types>::decode(append).unwrap().entries {
        if let EntryPayload::Normal(data) = entry.payload {
            round_trips(&data.0, codec::decode_entry, codec::encode_entry);
        }
    }
}

/// Whether the bytes decode. If so, the value's encoding must decode and encode to itself.
fn round_trips<T, E: Debug>(bytes: &Bytes, decode: fn(&Bytes) -> Result<T, E>, encode: fn(&T) -> Bytes) -> bool {
    let Ok(value) = decode(bytes) else { return false };
    let encoded = encode(&value);
    assert_eq!(encode(&decode(&encoded).unwrap()), encoded);
    true
}
