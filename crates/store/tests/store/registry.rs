//! Round-trip and golden tests for the node registry.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use kindred_core::cluster::registry::{
    DesiredState, Node, NodeRecord, NodeState, Policy, Registry, RegistryStep, Site, Survival,
};
use kindred_core::id::{RegionIndex, ShardId, hex};
use kindred_core::model::Rejection;
use kindred_core::state_machine::command::{Answer, Command, Principal, Query};
use kindred_core::state_machine::state::{Key, Record};
use kindred_store::{codec, keys};

use crate::samples;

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
        let record = Record::Registry(registry.clone());
        assert_eq!(codec::decode_record(&Key::Registry, &codec::encode_record(&record)), Ok(record));
        let answer = Answer::Registry(registry);
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer));
    }
    for step in steps() {
        let entry = samples::entry(vec![samples::envelope(Principal::Cluster, Command::Registry(step))]);
        assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)), Ok(entry));
    }
    assert_eq!(codec::decode_query(&codec::encode_query(&Query::Registry)), Ok(Query::Registry));
    let refused = kindred_core::state_machine::command::CommitResult {
        reply: Err(Rejection::TooFewNodes { left: 2, needed: 3 }),
        log_index: 1,
        shard_time_ms: 2,
        nonce: Vec::new(),
        shard: None,
    };
    assert_eq!(codec::decode_committed(&codec::encode_committed(&refused)), Ok(refused));
    let bytes = keys::state(ShardId(1), 3, &Key::Registry);
    assert_eq!(keys::parse_state(&bytes), Ok((ShardId(1), 3, Key::Registry)));
    assert!(bytes > keys::state(ShardId(1), 3, &Key::Revoked(u64::MAX)), "key order must match core");
}

#[test]
fn matches_golden_file() {
    let mut actual = String::new();
    writeln!(actual, "key {}", hex(&keys::state(ShardId(1), 1, &Key::Registry))).unwrap();
    writeln!(actual, "record {}", hex(&codec::encode_record(&Record::Registry(registry())))).unwrap();
    for (n, step) in steps().into_iter().enumerate() {
        let entry = samples::entry(vec![samples::envelope(Principal::Cluster, Command::Registry(step))]);
        writeln!(actual, "entry.{n} {}", hex(&codec::encode_entry(&entry))).unwrap();
    }
    assert_eq!(actual, GOLDEN, "the format has changed:\n{actual}");
}
