//! Round-trip and golden tests for the node registry.

use std::collections::BTreeMap;

use kindred_core::cluster::assignment::{Assignment, ReplicaPolicy};
use kindred_core::cluster::registry::{
    DesiredState, Node, NodeRecord, NodeState, Policy, Registry, RegistryStep, Site, Survival,
};
use kindred_core::cluster::settings::{ISSUER, REGIONS, Settings};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::model::Rejection;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::{codec, keys};

use crate::support::{
    Golden, check_answer, check_committed, check_entry, check_query, check_record, commit_result, entry_of,
};

const GOLDEN: &str = include_str!("golden_registry.txt");

fn node(id: u64) -> Node {
    let site = Site { region: RegionIndex(2), zone: if id == 1 { String::new() } else { "b".into() } };
    Node { id, address: format!("eu-{id}:7401"), site }
}

pub fn registry() -> Registry {
    let states = [NodeState::Active, NodeState::Draining, NodeState::Leaving, NodeState::Gone];
    let nodes = (1..).zip(states);
    let nodes = nodes.map(|(id, state)| (format!("eu-{id}"), NodeRecord { node: node(id), state, former: Vec::new() }));
    let policies = [(1, Survival::Region, 5), (2, Survival::Zone, 3)];
    let policies = policies.map(|(region, survives, voters)| (RegionIndex(region), Policy { survives, voters }));
    Registry {
        version: 9,
        nodes: nodes.collect(),
        policies: BTreeMap::from(policies),
        placed: BTreeMap::from([(ShardId(100), vec!["eu-1".into(), "eu-2".into()])]),
        ..Registry::default()
    }
}

pub fn steps() -> Vec<RegistryStep> {
    let policy = Policy { survives: Survival::Zone, voters: 5 };
    let mut steps = vec![
        RegistryStep::Announce { name: "eu-2".into(), node: node(2) },
        RegistryStep::FinishDecommission { name: "eu-2".into(), id: 2 },
        RegistryStep::Policy { region: RegionIndex(1), policy },
        RegistryStep::Place { shard: ShardId(100), voters: vec!["eu-1".into()] },
        RegistryStep::Place { shard: ShardId(100), voters: vec![] },
    ];
    steps.extend(
        [DesiredState::Active, DesiredState::Drain, DesiredState::Decommission]
            .map(|desired| RegistryStep::SetState { name: "eu-1".into(), desired }),
    );
    steps
}

#[test]
fn round_trips() {
    let mut replaced = registry();
    replaced.nodes.values_mut().for_each(|known| known.former = vec![7, u64::MAX]);
    for registry in [registry(), replaced, Registry::default()] {
        check_record(&Key::Registry, Record::Registry(registry.clone()));
        check_answer(Answer::Registry(registry));
    }
    for step in steps() {
        check_entry(entry_of(Command::Registry(step)));
    }
    check_query(Query::Registry);
    check_committed(commit_result(Err(Rejection::TooFewNodes { left: 2, needed: 3 })));
    let bytes = keys::state(ShardId(1), 3, &Key::Registry);
    assert_eq!(keys::parse_state(&bytes), Ok((ShardId(1), 3, Key::Registry)));
    assert!(bytes > keys::state(ShardId(1), 3, &Key::Revoked(u64::MAX)), "key order must match core");
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    golden.add("key", &keys::state(ShardId(1), 1, &Key::Registry));
    golden.add("record", &codec::encode_record(&Record::Registry(registry())));
    golden.add_all("entry", steps().into_iter().map(Command::Registry).map(entry_of), codec::encode_entry);
    golden.check(GOLDEN);
}

#[test]
fn cluster_version_2_matches_golden_file() {
    let version = ClusterVersion(2);
    let settings = Settings::default().with(REGIONS, "eu, us").with(ISSUER, "");
    let record = Record::Registry(Registry { cluster_version: version, settings: settings.clone(), ..registry() });
    let steps = [
        RegistryStep::Finalize { version, settings },
        RegistryStep::SetSetting { key: ISSUER.into(), value: "https://a".into() },
    ];
    let entries = steps.map(Command::Registry).map(entry_of);
    check_record(&Key::Registry, record.clone());
    entries.iter().cloned().for_each(check_entry);
    let mut golden = Golden::default();
    golden.add("record", &codec::encode_record(&record));
    golden.add_all("entry", entries, codec::encode_entry);
    golden.add("key.meta.Diverged", &keys::meta(ShardId(1), keys::MetaKey::Diverged));
    golden.add("kind.Diverged", &[keys::MetaKey::Diverged.kind() as u8]);
    golden.check(include_str!("golden_cluster_version.txt"));
}

#[test]
fn assignments_match_golden_file() {
    let assignment = Assignment {
        voters: vec!["eu-1".into(), "eu-2".into()],
        learners: vec!["us-1".into()],
        leader: Some("eu-2".into()),
        is_leader_pinned: true,
        joining: vec!["us-1".into()],
    };
    let policy = ReplicaPolicy { learners: Some(0), is_confined: true };
    let record = Record::Registry(Registry {
        assignments: BTreeMap::from([(ShardId(100), assignment.clone())]),
        replica_policies: BTreeMap::from([(RegionIndex(1), policy)]),
        ..Registry::default()
    });
    let steps = [
        RegistryStep::Assign { version: 9, changes: vec![(ShardId(100), Some(assignment)), (ShardId(101), None)] },
        RegistryStep::ReplicaPolicy { region: RegionIndex(1), policy },
        RegistryStep::ReplicaPolicy { region: RegionIndex(2), policy: ReplicaPolicy::default() },
        RegistryStep::PinLeader { shard: ShardId(100), node: "eu-1".into() },
    ];
    let entries = steps.map(Command::Registry).map(entry_of);
    check_record(&Key::Registry, record.clone());
    entries.iter().cloned().for_each(check_entry);
    let mut golden = Golden::default();
    golden.add("record", &codec::encode_record(&record));
    golden.add_all("entry", entries, codec::encode_entry);
    golden.check(include_str!("golden_assignments.txt"));
}
