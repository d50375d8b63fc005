//! Authorization and storage of registry steps.

use crate::support::*;
use kindred_core::cluster::registry::{BanReason, DesiredState, Node, Policy, RegistryStep, Site};
use kindred_core::state_machine::query::answer;

#[test]
fn nodes_announce_and_operators_set_state() {
    let mut shard = Shard::default();
    let announce = |name: &str, id| {
        let site = Site { region: RegionIndex(0), zone: String::new() };
        RegistryStep::Announce { name: name.into(), node: Node { id, address: format!("{name}:7401"), site } }
    };
    for (name, id) in [("a", 1), ("b", 2), ("c", 3)] {
        assert_eq!(shard.submit(Principal::Cluster, Command::Registry(announce(name, id))), Ok(Outcome::Done));
    }
    let steps = [
        (announce("d", 4), false),
        (RegistryStep::Policy { region: RegionIndex(1), policy: Policy::default() }, true),
        (RegistryStep::Place { shard: ShardId(100), voters: vec!["d".into()] }, true),
        (RegistryStep::SetState { name: "d".into(), desired: DesiredState::Decommission }, true),
        (RegistryStep::FinishDecommission { name: "d".into(), id: 4 }, false),
    ];
    for (step, is_operators) in steps {
        let (allowed, denied) =
            if is_operators { (operator(), Principal::Cluster) } else { (Principal::Cluster, operator()) };
        let before = shard.memory.clone();
        assert_eq!(shard.submit(denied, Command::Registry(step.clone())), Err(Rejection::CallerNotAllowed));
        let key = Key::Registry;
        assert_eq!(shard.memory.records.get(&key), before.records.get(&key), "{step:?}");
        assert_eq!(shard.submit(allowed, Command::Registry(step)), Ok(Outcome::Done));
    }
    let drain = Command::Registry(RegistryStep::SetState { name: "a".into(), desired: DesiredState::Drain });
    assert_eq!(shard.by_operator(drain), Err(Rejection::TooFewNodes { left: 2, needed: 3 }));
    let Answer::Registry(registry) = answer(&shard.memory, &TICKET_KEYS, 0, &Query::Registry).unwrap() else {
        panic!("no")
    };
    assert_eq!((registry.nodes.len(), registry.ban_reason("d", 4)), (4, Some(BanReason::Decommissioned)));
}
