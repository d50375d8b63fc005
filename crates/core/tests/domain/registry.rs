//! Authorization and storage of registry steps.

use crate::support::{Shard, TICKET_KEYS};
use kindred_core::command::{Answer, Command, Outcome, Proven, Query};
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::model::Rejection;
use kindred_core::query::answer;
use kindred_core::registry::{Barred, Node, Policy, RegistryStep, Site, Wish};

#[test]
fn nodes_announce_themselves_and_operators_decide_about_them() {
    let mut shard = Shard::default();
    let announce = |name: &str, id| {
        let site = Site { region: RegionIndex(0), zone: String::new() };
        RegistryStep::Announce { name: name.into(), node: Node { id, address: format!("{name}:7401"), site } }
    };
    for (name, id) in [("a", 1), ("b", 2), ("c", 3)] {
        assert_eq!(shard.ask(Proven::Cluster, Command::Registry(announce(name, id))), Ok(Outcome::Done));
    }
    let operator = || Proven::Operator("root".into());
    let steps = [
        (announce("d", 4), false),
        (RegistryStep::Policy { region: RegionIndex(1), policy: Policy::default() }, true),
        (RegistryStep::Place { shard: ShardId(100), voters: vec!["d".into()] }, true),
        (RegistryStep::Wish { name: "d".into(), wish: Wish::Leave }, true),
        (RegistryStep::Close { name: "d".into(), id: 4 }, false),
    ];
    for (step, is_operators) in steps {
        let (may, may_not) = if is_operators { (operator(), Proven::Cluster) } else { (Proven::Cluster, operator()) };
        let before = shard.memory.clone();
        assert_eq!(shard.ask(may_not, Command::Registry(step.clone())), Err(Rejection::CallerNotAllowed));
        let key = kindred_core::state::Key::Registry;
        assert_eq!(shard.memory.records.get(&key), before.records.get(&key), "{step:?}");
        assert_eq!(shard.ask(may, Command::Registry(step)), Ok(Outcome::Done));
    }
    let drain = Command::Registry(RegistryStep::Wish { name: "a".into(), wish: Wish::Drain });
    assert_eq!(shard.ask(operator(), drain), Err(Rejection::TooFewNodes { left: 2, needed: 3 }));
    let Answer::Registry(registry) = answer(&shard.memory, &TICKET_KEYS, 0, &Query::Registry).unwrap() else {
        panic!("no")
    };
    assert_eq!((registry.nodes.len(), registry.barred("d", 4)), (4, Some(Barred::Left)));
}
