//! Fuzzes the messages that a restore verifies. Checksums are repaired, or no mutation would reach a record.

use std::convert::Infallible;

use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::ShardId;
use kindred_core::state::{Key, Record};
use kindred_replica::restore::verify_backup;
use kindred_store::{codec, keys};
use kindred_test_support::fuzz;
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use kindred_wire::pb::admin::v1::{self as pb, TakeBackupReply};
use prost::Message as _;

#[path = "../../../store/tests/store/samples.rs"]
#[allow(dead_code)]
mod samples;

const SHARD: ShardId = ShardId(100);

#[test]
fn an_accepted_backup_needs_each_of_its_messages() {
    // The sample shard map belongs to another cluster.
    let records = samples::records().into_iter().filter(|(_, record)| !matches!(record, Record::Map(_)));
    let backups: Vec<_> = records.map(|(key, record)| messages(&key, &record)).collect();
    assert!(backups.iter().all(|backup| check_messages(backup)));
    fuzz::run(1, backups, 300, |bytes| _ = check_messages(bytes));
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

/// Returns whether the backup is accepted.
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
