//! Fuzzes every decoder of stored records and peer messages. Input must be rejected or round-trip, with memory use
//! proportional to its size.

use std::fmt::Debug;

use kindred_test_support::allocation::bounded;
use kindred_test_support::fuzz;
use bytes::Bytes;
use kindred_core::command::{Command, Committed, Proven};
use kindred_core::id::ShardId;
use kindred_core::state::{Key, Record};
use kindred_store::codec::{self, Kind, Malformed, Observed};
use kindred_store::keys;

use crate::{registry, samples, transfer};



const ROUNDS: usize = 3_000;

/// Fuzzes `decode`, using the encodings of `values` as seeds.
fn holds<T: PartialEq + Debug>(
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
fn mangled_records_of_every_kind_are_malformed_or_values() {
    let records = samples::records();
    let payloads: Vec<_> = records
        .iter()
        .map(|(_, record)| codec::encode_record(record))
        .map(|sealed| sealed[2..sealed.len() - 4].to_vec())
        .collect();
    let kinds: Vec<_> = records.iter().map(|(_, record)| codec::encode_record(record)[1]).collect();
    for ((seed, (key, _)), kind) in (0..).zip(&records).zip(kinds) {
        // Recompute the checksum, or no mutation would reach the decoder.
        fuzz::run(seed, payloads.clone(), ROUNDS / 10, |payload| {
            let sealed = resealed(kind, payload);
            if let Ok(read) = bounded(&sealed, || codec::decode_record(key, &sealed)) {
                assert_eq!(codec::decode_record(key, &codec::encode_record(&read)), Ok(read));
            }
        });
    }
}

/// Like [`codec::wrap_record`], for a numeric kind.
fn resealed(kind: u8, payload: &[u8]) -> Bytes {
    let mut body = [&[codec::FORMAT, kind], payload].concat();
    body.extend_from_slice(&crc32c::crc32c(&body).to_be_bytes());
    body.into()
}

#[test]
fn mangled_seals_do_not_open() {
    let sealed = codec::seal(Kind::Chunk, b"a chunk of a snapshot");
    fuzz::run(40, vec![sealed.to_vec()], ROUNDS, |bytes| {
        let shared = Bytes::copy_from_slice(bytes);
        assert_eq!(bounded(bytes, || codec::open(Kind::Chunk, &shared)).is_ok(), sealed == bytes);
    });
}

#[test]
fn mangled_entries_and_submissions_are_malformed_or_values() {
    holds(41, &samples::entries(), codec::encode_entry, codec::decode_entry);
    holds(42, &samples::submissions(), codec::encode_submission, codec::decode_submission);
    let committed = |reply| Committed { reply, log_index: 1, shard_time_ms: 2, nonce: vec![3; 24], shard: None };
    let committed: Vec<_> = samples::replies().into_iter().map(committed).collect();
    holds(43, &committed, codec::encode_committed, codec::decode_committed);
}

#[test]
fn mangled_queries_and_answers_are_malformed_or_values() {
    holds(44, &samples::queries(), codec::encode_query, codec::decode_query);
    holds(45, &samples::answers(), codec::encode_answer, codec::decode_answer);
    let observed = |answer| Observed { answer, age_ms: 1, shard_time_ms: 2, applied_index: 3 };
    let observed: Vec<_> = samples::answers().into_iter().map(observed).collect();
    holds(46, &observed, codec::encode_observed, codec::decode_observed);
}

#[test]
fn mangled_nodes_are_malformed_or_values() {
    let record = codec::encode_record(&Record::Registry(registry::registry()));
    fuzz::run(48, vec![record[2..record.len() - 4].to_vec()], ROUNDS, |payload| {
        let sealed = resealed(record[1], payload);
        if let Ok(read) = bounded(&sealed, || codec::decode_record(&Key::Registry, &sealed)) {
            assert_eq!(codec::decode_record(&Key::Registry, &codec::encode_record(&read)), Ok(read));
        }
    });
    let entry = |step| samples::entry(vec![samples::envelope(Proven::Cluster, Command::Registry(step))]);
    let entries: Vec<_> = registry::steps().into_iter().map(entry).collect();
    holds(49, &entries, codec::encode_entry, codec::decode_entry);
}

#[test]
fn mangled_maps_and_parcels_are_malformed_or_values() {
    holds(50, &transfer::entries(), codec::encode_entry, codec::decode_entry);
}

#[test]
fn mangled_keys_are_malformed_or_exactly_what_is_written() {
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
fn lists_of_nothing_take_memory_in_proportion() {
    // For each field number, 4,000 empty messages, in case it is a repeated field.
    for tag in 1..64_u8 {
        let list = [tag << 3 | 2, 0].repeat(4_000);
        let shared = Bytes::from(list.clone());
        let _ = bounded(&list, || codec::decode_entry(&shared));
        let _ = bounded(&list, || codec::decode_submission(&shared));
        let _ = bounded(&list, || codec::decode_answer(&shared));
        for (key, record) in samples::records() {
            let sealed = resealed(codec::encode_record(&record)[1], &list);
            let _ = bounded(&sealed, || codec::decode_record(&key, &sealed));
        }
    }
}

#[test]
#[should_panic(expected = "were taken to decode")]
fn memory_out_of_proportion_would_be_noticed() {
    bounded(&[0], || vec![0_u8; 1 << 20]);
}
