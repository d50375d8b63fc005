use std::fmt::Debug;

use bytes::Bytes;
use kindred_core::limits::SESSIONS_PER_QUERY_MAX;
use kindred_core::model::Rejection;
use kindred_core::outcome::CommitResult;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::{Command, Decision};
use kindred_core::state_machine::query::Query;
use kindred_store::codec::{self, Kind, Malformed, QueryResult};

use crate::samples::{self, Random};
use crate::support::{commit_result, entry_of};

/// Checks that `value` round-trips, that truncations and mutations never panic, and that any mutation that decodes also
/// round-trips.
fn check_codec<T: PartialEq + Debug>(
    seed: u64,
    value: &T,
    encode: impl Fn(&T) -> Bytes,
    decode: impl Fn(&Bytes) -> Result<T, Malformed>,
) {
    let bytes = encode(value);
    assert_eq!(decode(&bytes).as_ref(), Ok(value));
    for end in 0..bytes.len() {
        let _ = decode(&bytes.slice(..end));
    }
    let mut random = Random(seed);
    for _ in 0..200 {
        let mut mutated = bytes.to_vec();
        for _ in 0..1 + random.below(3) {
            match (mutated.len(), random.below(3)) {
                (0, _) | (_, 0) => mutated.push(u8::try_from(random.below(256)).unwrap()),
                (len, 1) => mutated[random.below(len)] ^= 1 << random.below(8),
                (len, _) => drop(mutated.drain(..random.below(len))),
            }
        }
        if let Ok(read) = decode(&mutated.into()) {
            assert_eq!(decode(&encode(&read)), Ok(read));
        }
    }
}

#[test]
fn records_round_trip() {
    for (n, (key, record)) in (0..).zip(samples::records()) {
        check_codec(n, &record, codec::encode_record, |bytes| codec::decode_record(&key, bytes));
    }
}

#[test]
fn entries_round_trip() {
    for (n, entry) in (0..).zip(samples::entries()) {
        check_codec(n, &entry, codec::encode_entry, codec::decode_entry);
    }
}

#[test]
fn submissions_and_replies_round_trip() {
    for (n, submission) in (0..).zip(samples::submissions()) {
        check_codec(n, &submission, codec::encode_submission, codec::decode_submission);
    }
    for (n, reply) in (0..).zip(samples::replies().into_iter().chain(samples::later_replies())) {
        let committed = CommitResult { reply, log_index: n, shard_time_ms: 2, nonce: vec![3; 24], shard: None };
        check_codec(n, &committed, codec::encode_committed, codec::decode_committed);
    }
}

#[test]
fn queries_and_answers_round_trip() {
    for (n, query) in (0..).zip(samples::queries()) {
        check_codec(n, &query, codec::encode_query, codec::decode_query);
    }
    for (n, answer) in (0..).zip(samples::answers()) {
        check_codec(n, &answer, codec::encode_answer, codec::decode_answer);
        let observed = QueryResult { answer, age_ms: n, shard_time_ms: 2, applied_index: 3 };
        check_codec(n, &observed, codec::encode_query_result, codec::decode_query_result);
    }
}

#[test]
fn known_invalid_field_names_round_trip() {
    let fields = [
        "app_version",
        "code",
        "command",
        "display_name",
        "envelope",
        "home",
        "limit",
        "location",
        "node",
        "platform",
        "ref",
        "region",
        "shard",
        "ticket",
        "voters",
    ];
    for (field, read) in fields.into_iter().map(|field| (field, field)).chain([("of a later version", "request")]) {
        let reply = Err(Rejection::InvalidRequest(field));
        let committed = commit_result(reply);
        let bytes = codec::encode_committed(&committed);
        assert_eq!(codec::decode_committed(&bytes).unwrap().reply, Err(Rejection::InvalidRequest(read)));
    }
}

#[test]
fn checksum_detects_bit_flips_and_truncation() {
    let wrapped = codec::wrap_record(Kind::Vote, b"some payload");
    assert_eq!(codec::unwrap_record(Kind::Vote, &wrapped).unwrap(), &b"some payload"[..]);
    for bit in 0..wrapped.len() * 8 {
        let mut bytes = wrapped.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(codec::unwrap_record(Kind::Vote, &bytes.into()), Err(Malformed("checksum of a record")));
    }
    for end in 0..wrapped.len() {
        assert!(codec::unwrap_record(Kind::Vote, &wrapped.slice(..end)).is_err());
    }
}

#[test]
fn wrong_kind_or_version_is_refused() {
    let wrapped = codec::wrap_record(Kind::Vote, b"");
    assert_eq!(codec::unwrap_record(Kind::Purged, &wrapped), Err(Malformed("kind of a record")));
    let mut later = wrapped[..2].to_vec();
    later[0] += 1;
    let sum = crc32c::crc32c(&later);
    later.extend_from_slice(&sum.to_be_bytes());
    assert_eq!(codec::unwrap_record(Kind::Vote, &later.into()), Err(Malformed("format version of a record")));
}

#[test]
fn unwrapping_does_not_copy() {
    let wrapped = codec::wrap_record(Kind::Entry, b"payload");
    let payload = codec::unwrap_record(Kind::Entry, &wrapped).unwrap();
    assert_eq!(payload.as_ptr(), wrapped[2..].as_ptr());
}

#[test]
fn record_under_wrong_key_is_refused() {
    let all = samples::records();
    for (_, record) in &all {
        let wrapped = codec::encode_record(record);
        for (key, other) in &all {
            let fits = std::mem::discriminant(other) == std::mem::discriminant(record);
            assert_eq!(codec::decode_record(key, &wrapped).is_ok(), fits, "{record:?} under {key:?}");
        }
    }
}

/// Replaces the only occurrence of `from`.
fn patched(bytes: &[u8], from: &[u8], to: &[u8]) -> Bytes {
    let hits: Vec<_> = bytes.windows(from.len()).enumerate().filter(|(_, w)| *w == from).map(|(at, _)| at).collect();
    let [at] = hits[..] else { panic!("{from:?} occurs {} times", hits.len()) };
    [&bytes[..at], to, &bytes[at + from.len()..]].concat().into()
}

#[test]
fn unknown_enum_value_is_malformed() {
    let key = Key::Account(samples::account_id());
    let account = kindred_core::model::Account { sessions: vec![samples::primary().into()], ..samples::account() };
    let wrapped = codec::encode_record(&Record::Account(account.into()));
    let payload = codec::unwrap_record(Kind::Account, &wrapped).unwrap();
    for role in [0, 7] {
        // The session's role: varint field 4, followed by the tag of field 5.
        let changed = codec::wrap_record(Kind::Account, &patched(&payload, &[0x20, 1, 0x2A], &[0x20, role, 0x2A]));
        assert_eq!(codec::decode_record(&key, &changed), Err(Malformed("role of a session")));
    }
    let decide = Command::DecideTicket {
        account: samples::account_id(),
        ticket: kindred_core::id::TicketId([0xEE; 16]),
        decision: Decision::Expired,
    };
    let bytes = codec::encode_entry(&entry_of(decide));
    let changed = patched(&bytes, &[0xEE, 0x18, 2], &[0xEE, 0x18, 3]);
    assert_eq!(codec::decode_entry(&changed), Err(Malformed("decision of a DecideTicket")));
}

#[test]
fn unknown_command_is_malformed() {
    let bytes = codec::encode_entry(&entry_of(Command::Tick));
    // Tick is field 16; 39 is unassigned.
    let changed = patched(&bytes, &[0x82, 0x01, 0], &[0xBA, 0x02, 0]);
    assert_eq!(codec::decode_entry(&changed), Err(Malformed("variant of a command")));
}

#[test]
fn query_with_too_many_sessions_is_malformed() {
    let refused = Some(Malformed("number of sessions in a query"));
    for (count, error) in [(SESSIONS_PER_QUERY_MAX, None), (SESSIONS_PER_QUERY_MAX + 1, refused)] {
        let account = samples::account_id();
        let session = samples::primary().id;
        for query in [Query::Sessions(vec![(account, session); count]), Query::FindSessions(None, vec![session; count])]
        {
            assert_eq!(codec::decode_query(&codec::encode_query(&query)).err(), error);
        }
    }
}

#[test]
fn random_bytes_never_panic() {
    let mut random = Random(6);
    for _ in 0..20_000 {
        let noise: Bytes = (0..random.below(64)).map(|_| u8::try_from(random.below(256)).unwrap()).collect();
        let _ = codec::decode_entry(&noise);
        let _ = codec::decode_submission(&noise);
        let _ = codec::decode_committed(&noise);
        let _ = codec::decode_query(&noise);
        let _ = codec::decode_answer(&noise);
        let _ = codec::decode_query_result(&noise);
        assert!(codec::unwrap_record(Kind::Entry, &noise).is_err());
    }
}
