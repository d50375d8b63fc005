//! Fuzzes every decoder of stored records and peer messages. Input must be rejected or round-trip, with memory use
//! proportional to its size.

use std::fmt::Debug;

use bytes::Bytes;
use kindred_core::id::ShardId;
use kindred_core::outcome::CommitResult;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_store::codec::{self, Kind, Malformed, QueryResult};
use kindred_store::keys;
use kindred_test_support::allocation::bounded;
use kindred_test_support::fuzz;

use crate::support::entry_of;
use crate::{compact_tickets, registry, samples, slot_migration};

const ROUNDS: usize = 3_000;

/// Fuzzes `decode`, using the encodings of `values` as seeds.
fn fuzz_codec<T: PartialEq + Debug>(
    seed: u64,
    values: &[T],
    encode: impl Fn(&T) -> Bytes,
    decode: impl Fn(&Bytes) -> Result<T, Malformed>,
) {
    let samples = values.iter().map(|value| encode(value).to_vec()).collect();
    fuzz::run(seed, samples, ROUNDS, |bytes| {
        let shared = Bytes::copy_from_slice(bytes);
        if let Ok(read) = bounded(bytes, || decode(&shared)) {
            assert_eq!(decode(&encode(&read)), Ok(read));
        }
    });
}

#[test]
fn records() {
    let records = [samples::records(), compact_tickets::records()].concat();
    let payloads: Vec<_> = records
        .iter()
        .map(|(_, record)| codec::encode_record(record))
        .map(|wrapped| wrapped[2..wrapped.len() - 4].to_vec())
        .collect();
    let kinds: Vec<_> = records.iter().map(|(_, record)| codec::encode_record(record)[1]).collect();
    for ((seed, (key, _)), kind) in (0..).zip(&records).zip(kinds) {
        // Recompute the checksum, or no mutation would reach the decoder.
        fuzz::run(seed, payloads.clone(), ROUNDS / 10, |payload| {
            let wrapped = wrap_raw(kind, payload);
            if let Ok(read) = bounded(&wrapped, || codec::decode_record(key, &wrapped)) {
                assert_eq!(codec::decode_record(key, &codec::encode_record(&read)), Ok(read));
            }
        });
    }
}

/// Like [`codec::wrap_record`], for a numeric kind.
fn wrap_raw(kind: u8, payload: &[u8]) -> Bytes {
    let mut body = [&[codec::FORMAT, kind], payload].concat();
    body.extend_from_slice(&crc32c::crc32c(&body).to_be_bytes());
    body.into()
}

#[test]
fn mutated_records_fail_the_checksum() {
    let wrapped = codec::wrap_record(Kind::Chunk, b"a chunk of a snapshot");
    fuzz::run(40, vec![wrapped.to_vec()], ROUNDS, |bytes| {
        let shared = Bytes::copy_from_slice(bytes);
        assert_eq!(bounded(bytes, || codec::unwrap_record(Kind::Chunk, &shared)).is_ok(), wrapped == bytes);
    });
}

#[test]
fn entries_and_submissions() {
    fuzz_codec(41, &samples::entries(), codec::encode_entry, codec::decode_entry);
    fuzz_codec(42, &samples::submissions(), codec::encode_submission, codec::decode_submission);
    let committed = |reply| CommitResult { reply, log_index: 1, shard_time_ms: 2, nonce: vec![3; 24], shard: None };
    let committed: Vec<_> = samples::replies().into_iter().map(committed).collect();
    fuzz_codec(43, &committed, codec::encode_committed, codec::decode_committed);
}

#[test]
fn queries_and_answers() {
    fuzz_codec(44, &samples::queries(), codec::encode_query, codec::decode_query);
    fuzz_codec(45, &samples::answers(), codec::encode_answer, codec::decode_answer);
    let observed = |answer| QueryResult { answer, age_ms: 1, shard_time_ms: 2, applied_index: 3 };
    let observed: Vec<_> = samples::answers().into_iter().map(observed).collect();
    fuzz_codec(46, &observed, codec::encode_query_result, codec::decode_query_result);
}

#[test]
fn node_registry() {
    let record = codec::encode_record(&Record::Registry(registry::registry()));
    fuzz::run(48, vec![record[2..record.len() - 4].to_vec()], ROUNDS, |payload| {
        let wrapped = wrap_raw(record[1], payload);
        if let Ok(read) = bounded(&wrapped, || codec::decode_record(&Key::Registry, &wrapped)) {
            assert_eq!(codec::decode_record(&Key::Registry, &codec::encode_record(&read)), Ok(read));
        }
    });
    let entry = |step| entry_of(Command::Registry(step));
    let entries: Vec<_> = registry::steps().into_iter().map(entry).collect();
    fuzz_codec(49, &entries, codec::encode_entry, codec::decode_entry);
}

#[test]
fn slot_migration_steps() {
    fuzz_codec(50, &slot_migration::entries(), codec::encode_entry, codec::decode_entry);
}

#[test]
fn keys_are_canonical() {
    let shard = ShardId(258);
    let mut samples: Vec<_> = samples::records().iter().map(|(key, _)| keys::state(shard, 1, key)).collect();
    samples.push(keys::log(shard, 7));
    fuzz::run(47, samples, 3 * ROUNDS, |bytes| {
        if let Ok((shard, generation, key)) = bounded(bytes, || keys::parse_state(bytes)) {
            assert_eq!(keys::state(shard, generation, &key), bytes);
        }
        if let Ok((shard, index)) = keys::parse_log(bytes) {
            assert_eq!(keys::log(shard, index), bytes);
        }
    });
}

#[test]
fn lists_of_empty_messages_use_bounded_memory() {
    // For each field number, 4,000 empty messages, in case it is a repeated field.
    for tag in 1..64_u8 {
        let list = [tag << 3 | 2, 0].repeat(4_000);
        let shared = Bytes::from(list.clone());
        let _ = bounded(&list, || codec::decode_entry(&shared));
        let _ = bounded(&list, || codec::decode_submission(&shared));
        let _ = bounded(&list, || codec::decode_answer(&shared));
        for (key, record) in samples::records() {
            let wrapped = wrap_raw(codec::encode_record(&record)[1], &list);
            let _ = bounded(&wrapped, || codec::decode_record(&key, &wrapped));
        }
    }
}

#[test]
#[should_panic(expected = "peak allocation")]
fn excess_allocation_is_detected() {
    bounded(&[0], || vec![0_u8; 1 << 20]);
}
