//! Golden tests of the on-disk format. A changed line is a format change, and existing data must stay readable. New
//! variants only add lines.

use std::fmt::Write as _;

use kindred_core::id::{ShardId, hex};
use kindred_store::codec::{self, Kind};
use kindred_store::keys::{self, MetaKey};

use crate::samples;

const GOLDEN: &str = include_str!("golden.txt");

#[test]
fn matches_golden_file() {
    let mut actual = String::new();
    let shard = ShardId(258);
    let mut line = |name: String, bytes: &[u8]| writeln!(actual, "{name} {}", hex(bytes)).unwrap();
    for (n, (key, record)) in samples::records().into_iter().enumerate() {
        line(format!("key.{n}.{}", variant_name(&key)), &keys::state(shard, 1, &key));
        line(format!("record.{n}.{}", variant_name(&key)), &codec::encode_record(&record));
    }
    for (n, entry) in samples::entries().into_iter().take(samples::commands().len()).enumerate() {
        line(format!("entry.{n}.{}", variant_name(&entry.commands[0].command)), &codec::encode_entry(&entry));
    }
    // Later cluster versions have golden files of their own.
    for key in MetaKey::ALL.into_iter().filter(|key| *key != MetaKey::Diverged) {
        line(format!("key.meta.{key:?}"), &keys::meta(shard, key));
        line(format!("sealed.{key:?}"), &codec::wrap_record(key.kind(), b"payload"));
    }
    for kind in [Kind::Entry, Kind::NodeIdentity, Kind::Chunk, Kind::KeyIndex] {
        line(format!("sealed.{kind:?}"), &codec::wrap_record(kind, b"payload"));
    }
    line("key.node_identity".into(), &keys::node_identity());
    for (actual, golden) in actual.lines().zip(GOLDEN.lines()) {
        assert_eq!(actual, golden, "the format has changed");
    }
    assert_eq!(actual.lines().count(), GOLDEN.lines().count(), "golden.txt has a different number of lines:\n{actual}");
}

/// The variant name, taken from the `Debug` output.
fn variant_name(value: &(impl std::fmt::Debug + ?Sized)) -> String {
    let text = format!("{value:?}");
    text.split(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default().to_owned()
}

#[test]
fn golden_records_can_still_be_read() {
    let lines: std::collections::BTreeMap<_, _> = GOLDEN.lines().filter_map(|line| line.split_once(' ')).collect();
    for (n, (key, record)) in samples::records().into_iter().enumerate() {
        let stored = lines[format!("record.{n}.{}", variant_name(&key)).as_str()];
        let bytes = kindred_core::id::unhex(stored).unwrap().into();
        assert_eq!(codec::decode_record(&key, &bytes), Ok(record));
    }
}
