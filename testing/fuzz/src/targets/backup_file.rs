//! Backups. Encryption, tags, compression and checksums would stop every mutation, so the input is tried at each layer
//! below them: as a file name, as the decrypted frames, and as the messages that a restore verifies.

use std::convert::Infallible;
use std::io::Write as _;

use flate2::Compression;
use flate2::write::DeflateEncoder;
use kindred_backup::Name;
use kindred_backup::framing::parse_unauthenticated;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{ClusterId, ShardId};
use kindred_core::state_machine::state::{Key, Record};
use kindred_replica::restore::verify_backup;
use kindred_store::{codec, keys};
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use kindred_wire::pb::admin::v1::{self as pb, TakeBackupReply};
use prost::Message as _;

const SHARD: ShardId = ShardId(100);

pub fn seeds() -> Vec<Vec<u8>> {
    let name = Name { time_ms: 1_700_000_000_000, cluster: ClusterId([7; 16]), incarnation: 1 }.to_string();
    let mut message = DeflateEncoder::new(Vec::new(), Compression::fast());
    message.write_all(b"message message message").unwrap();
    let frames = [frame(1, name.as_bytes()), frame(2, &message.finish().unwrap()), frame(3, &[])].concat();
    let plaintext = [b"kindred-backup\n\0\0\0\x01".as_slice(), &frames].concat();
    // The sample shard map belongs to another cluster.
    let records = super::samples::records().into_iter().filter(|(_, record)| !matches!(record, Record::Map(_)));
    [name.into_bytes(), plaintext].into_iter().chain(records.map(|(key, record)| messages(&key, &record))).collect()
}

fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind], &u32::try_from(payload.len()).unwrap().to_be_bytes()[..], payload, &[0; 32]].concat()
}

/// The length-delimited messages of a backup with one record.
fn messages(key: &Key, record: &Record) -> Vec<u8> {
    let header = pb::BackupHeader {
        format: 1,
        cluster: vec![7; 16].into(),
        cluster_version: 2,
        settings: Settings::of_map(&ShardMap::initial(&["eu".to_owned()], 1)).0.into_iter().collect(),
        shards: [1, SHARD.0].map(|shard| pb::BackupShard { shard, term: 1, index: 9 }).into(),
        ..Default::default()
    };
    let key = keys::state(SHARD, 0, key)[keys::state_range(SHARD, 0).0.len()..].to_vec();
    let record = pb::BackupRecord { key: key.into(), value: codec::encode_record(record) };
    let trailer = pb::BackupTrailer { records: 1, bytes: (record.key.len() + record.value.len()) as u64 };
    let chunk = pb::BackupChunk { shard: SHARD.0, records: vec![record] };
    let parts = [Part::Header(header), Part::Chunk(chunk), Part::Trailer(trailer)];
    parts.into_iter().flat_map(|part| TakeBackupReply { part: Some(part) }.encode_length_delimited_to_vec()).collect()
}

pub fn check(input: &[u8]) -> bool {
    check_name(input) | check_frames(input) | check_messages(input)
}

fn check_name(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    text.parse::<Name>().inspect(|name| assert_eq!(name.to_string(), text)).is_ok()
}

fn check_frames(input: &[u8]) -> bool {
    let is_intact = |bytes| parse_unauthenticated(bytes).is_ok_and(|(_, mut all)| all.all(|message| message.is_ok()));
    let is_accepted = is_intact(input);
    assert!(!is_accepted || !is_intact(&input[..input.len() - 1]), "a truncated file is accepted");
    is_accepted
}

fn check_messages(mut input: &[u8]) -> bool {
    let mut messages = Vec::new();
    while !input.is_empty() {
        let Ok(mut message) = TakeBackupReply::decode_length_delimited(&mut input) else { return false };
        if let Some(Part::Chunk(chunk)) = &mut message.part {
            chunk.records.iter_mut().for_each(repair_checksum);
        }
        messages.push(message);
    }
    let is_intact =
        |messages: &[TakeBackupReply]| verify_backup(messages.iter().cloned().map(Ok::<_, Infallible>)).is_ok();
    if !is_intact(&messages) {
        return false;
    }
    for lost in 0..messages.len() {
        let rest = [&messages[..lost], &messages[lost + 1..]].concat();
        assert!(!is_intact(&rest), "a backup without message {lost} is accepted");
    }
    true
}

fn repair_checksum(record: &mut pb::BackupRecord) {
    if let Some((body, _)) = record.value.split_last_chunk::<4>() {
        record.value = [body, &crc32c::crc32c(body).to_be_bytes()].concat().into();
    }
}
