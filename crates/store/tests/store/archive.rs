//! The formats of cluster version 5 for the log archive.

use kindred_core::cluster::archive::{Archive, ArchiveKey, ArchiveStep};
use kindred_core::cluster::registry::{Registry, RegistryStep};
use kindred_core::id::ShardId;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_store::codec;

use crate::support::{Golden, check_entry, check_record, entry_of};

fn archive() -> Archive {
    Archive { location: "/backups".into(), id: 7, key: ArchiveKey(vec![1, 2]), backup: [(ShardId(100), 9)].into() }
}

pub fn commands() -> Vec<Command> {
    let saved = ArchiveStep::Saved { id: 7, backup: [(ShardId(1), 3)].into() };
    let steps = [ArchiveStep::Start(archive()), saved, ArchiveStep::Stop];
    steps.map(|step| Command::Registry(RegistryStep::Archive(step))).into()
}

#[test]
fn round_trips_and_matches_golden_file() {
    let record = Record::Registry(Registry { archive: Some(archive()), ..Registry::default() });
    let mut golden = Golden::default();
    golden.add_all("entry", commands().into_iter().map(entry_of), codec::encode_entry);
    golden.add("record", &codec::encode_record(&record));
    check_record(&Key::Registry, record);
    commands().into_iter().map(entry_of).for_each(check_entry);
    golden.check(include_str!("golden_archive.txt"));
}
