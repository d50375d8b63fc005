//! Recoveries in the middle of adding a region.

use kindred_core::cluster::new_region::{self, NewRegion};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::state::Key;
use kindred_core::state_machine::apply::apply;
use kindred_core::state_machine::command::{Command, Principal};
use kindred_core::state_machine::memory::Memory;

use super::support::{Disk, METADATA, entry, env, invocation, register_command};
use crate::disaster_recovery::{latest_map, recover};
use crate::error::Error;

const NEW: [ShardId; 2] = [ShardId(10_000), ShardId(10_001)];

fn initial() -> ShardMap {
    ShardMap::initial(&["north".to_owned()], 2)
}

/// A disk that has logged, but not applied, the announcement of a region, and has these shards of it.
fn survivor(shards: &[ShardId]) -> Disk {
    let requested = new_region::start(&initial(), "east");
    let announced =
        new_region::advance(&requested, NewRegion { is_announced: true, ..requested.new_region.clone().unwrap() });
    let decide = |map| invocation(Command::Transfer(SlotMigrationStep::Decide(Box::new(map))), Principal::Cluster);
    let disk = Disk::new(0).upgraded().log(METADATA, 1, [requested, announced].map(decide).into());
    [ShardId(100), ShardId(101)].iter().chain(shards).fold(disk, |disk, shard| disk.log(*shard, 1, vec![]))
}

fn recovered_map(disk: &Disk) -> Result<ShardMap, Error> {
    recover(&[&*disk.0], &latest_map(&[&*disk.0], &initial())?, &env(), &mut |_| {})?;
    latest_map(&[&*disk.0], &initial())
}

#[test]
fn addition_completes_with_all_its_shards_and_otherwise_starts_over() {
    let complete = recovered_map(&survivor(&NEW)).unwrap();
    assert_eq!((NEW.map(|shard| complete.slots(shard).count()), complete.new_region), ([512; 2], None));
    let again = recovered_map(&survivor(&NEW[..1])).unwrap().new_region.unwrap();
    assert!(again.name == "east" && again.first_shard > NEW[1] && !again.is_announced, "{again:?}");
}

#[test]
fn region_that_has_accounts_never_starts_over() {
    let applied = apply(&Memory::default(), &entry(1, register_command("ann")), 1, RegionIndex(0)).unwrap();
    let (key, account) = applied.changes.into_iter().find(|(key, _)| matches!(key, Key::Account(_))).unwrap();
    let refusal = recovered_map(&survivor(&NEW[..1]).with_record(NEW[0], key, account.unwrap())).unwrap_err();
    assert!(refusal.to_string().contains("has shard 10001 (region east"), "{refusal}");
}
