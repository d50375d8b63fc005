//! Adding a region (I56), and the policy of one voter that it inherits.

use std::collections::BTreeMap;

use kindred_core::cluster::membership::{Member, Plan, ShardView};
use kindred_core::cluster::new_region::{self, NewRegion};
use kindred_core::cluster::registry::{DesiredState, Node, Policy, Registry, RegistryStep, Site};
use kindred_core::cluster::settings::{RESTORED_SINGLE_NODE, Settings};
use kindred_core::cluster::shard_map::{ReshardError, ShardMap};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::limits::REGIONS_MAX;
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::state::recovered;

use crate::support::*;

const ADDED: RegionIndex = RegionIndex(2);
const NEW_SHARDS: [ShardId; 2] = [ShardId(10_000), ShardId(10_001)];

fn initial() -> ShardMap {
    ShardMap::initial(&["eu".to_owned(), "us".to_owned()], 2)
}

fn set_voters(region: u16, voters: u8) -> RegistryStep {
    RegistryStep::Policy { region: RegionIndex(region), policy: Policy { voters, ..Policy::default() } }
}

/// The registry of [`initial`] with these nodes, in which the first `single` regions have one voter.
fn registry(nodes: &[&str], single: u16) -> Registry {
    let finalize = RegistryStep::Finalize { version: ClusterVersion::LATEST, settings: Settings::of_map(&initial()) };
    let announce = |(id, name): (u16, &&str)| {
        let site = Site { region: RegionIndex(id % 2), zone: String::new() };
        RegistryStep::Announce { name: (*name).into(), node: Node { id: id.into(), address: "host:1".into(), site } }
    };
    let steps = (0..).zip(nodes).map(announce).chain([finalize]).chain((0..single).map(|region| set_voters(region, 1)));
    steps.fold(Registry::default(), |registry, step| registry.after(&step).unwrap())
}

fn run_step(shard: &mut Shard, step: SlotMigrationStep) -> Reply {
    shard.skip_checks();
    shard.by_cluster(Command::Transfer(step))
}

fn decide(shard: &mut Shard, map: &ShardMap) -> Reply {
    run_step(shard, SlotMigrationStep::Decide(Box::new(map.clone())))
}

#[test]
fn shards_are_hosted_then_followed_and_only_then_own_accounts() {
    let requested = new_region::request(&initial(), "ap").unwrap();
    let announced =
        new_region::advance(&requested, NewRegion { is_announced: true, ..requested.new_region.clone().unwrap() });
    let serving = new_region::complete(&announced);
    let counts = [&requested, &announced, &serving]
        .map(|map| (map.hosted().len(), new_region::feed_shards(map).count(), map.region("ap")));
    assert_eq!(counts, [(7, 4, None), (7, 6, None), (7, 6, Some(ADDED))]);
    assert_eq!(serving.unsplit().regions, serving.regions);
    assert_eq!(Settings::of_map(&serving), Settings::of_map(&initial()));
    assert_eq!(serving.merge(NEW_SHARDS[0], NEW_SHARDS[1]), Err(ReshardError::FirstShard));
    for id in (0..20).map(account) {
        assert_eq!(serving.account(ADDED, &id), serving.initial_account_owner(ADDED, &id));
    }
    assert!(new_region::start(&announced, "ap").new_region_shards().all(|shard| shard > NEW_SHARDS[1]));
}

#[test]
fn map_has_one_change_at_a_time_and_a_bounded_number_of_regions() {
    let requested = new_region::request(&initial(), "ap").unwrap();
    assert_eq!(new_region::request(&requested, "sa"), Err(ReshardError::AddingRegion));
    assert_eq!(requested.split(ShardId(100)), Err(ReshardError::AddingRegion));
    assert!(matches!(new_region::request(&initial().split(ShardId(100)).unwrap(), "ap"), Err(ReshardError::Busy(..))));
    let full = (2..REGIONS_MAX)
        .fold(initial(), |map, n| new_region::complete(&new_region::request(&map, &n.to_string()).unwrap()));
    assert_eq!(new_region::request(&full, "ap"), Err(ReshardError::TooManyRegions));
}

#[test]
fn inherited_repair_window_allows_an_addition_but_no_split() {
    let mut shard = Shard::default();
    run_step(&mut shard, SlotMigrationStep::InheritClock { time_ms: 1 << 35, recovered_ms: (1 << 35) - 9 }).unwrap();
    assert_eq!(decide(&mut shard, &initial().split(ShardId(100)).unwrap()), Err(Rejection::InvalidRequest("recovery")));
    let requested = new_region::request(&initial(), "ap").unwrap();
    decide(&mut shard, &requested).unwrap();
    decide(&mut shard, &new_region::complete(&requested)).unwrap();
}

#[test]
fn metadata_and_new_regions_have_one_voter_only_if_every_region_has() {
    for (single, expected) in [(0, 3), (1, 3), (2, 1)] {
        let mut shard = Shard::default();
        shard.memory.write(&[(Key::Registry, Some(Record::Registry(registry(&["a"], single))))]);
        decide(&mut shard, &new_region::request(&initial(), "ap").unwrap()).unwrap();
        let Some(Record::Registry(after)) = shard.memory.records.get(&Key::Registry) else { panic!("no registry") };
        assert_eq!([None, Some(ADDED)].map(|home| after.policy(home).voters), [expected; 2]);
    }
}

#[test]
fn second_node_gets_no_sole_vote_and_can_leave() {
    let registry = registry(&["a", "b"], 2);
    assert_eq!(registry.after(&set_voters(0, 3)), Err(Rejection::TooFewNodes { left: 2, needed: 3 }));
    registry.after(&RegistryStep::SetState { name: "b".into(), desired: DesiredState::Decommission }).unwrap();
    let members = [(1, "a"), (2, "b")].map(|(replica, node)| Member {
        replica,
        node: node.into(),
        region: REGION,
        is_voter: replica == 1,
        is_reachable: true,
        is_dead: false,
        lag: 0,
        lacks_keys: false,
    });
    let join_requests = &BTreeMap::new();
    for (shard, home) in initial().shards() {
        let view =
            ShardView { shard, home, registry: &registry, members: &members, leader: 1, has_keys: true, join_requests };
        assert_eq!(view.plan(), Plan::Settled, "shard {shard}");
    }
}

#[test]
fn survivor_of_a_larger_cluster_never_counts_as_a_single_node() {
    for nodes in [&["a"][..], &["a", "b", "c"]] {
        let mut registry = registry(nodes, 0);
        for _ in 0..2 {
            registry.record_size_before_recovery();
            registry = recovered::registry(registry, "a");
            assert_eq!(registry.settings.0.contains_key(RESTORED_SINGLE_NODE), nodes.len() == 1);
        }
    }
}
