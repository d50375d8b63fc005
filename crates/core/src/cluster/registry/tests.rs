use super::*;

fn node(id: u64) -> Node {
    Node { id, address: format!("10.0.0.{id}:7401"), site: Site { region: RegionIndex(0), zone: "a".into() } }
}

fn announce(name: &str, id: u64) -> RegistryStep {
    RegistryStep::Announce { name: name.into(), node: node(id) }
}

fn set_state(name: &str, desired: DesiredState) -> RegistryStep {
    RegistryStep::SetState { name: name.into(), desired }
}

/// A registry of nodes n1, n2, ...
fn with_nodes(count: u64) -> Registry {
    (1..=count).fold(Registry::default(), |all, id| all.after(&announce(&format!("n{id}"), id)).unwrap())
}

fn too_few(left: u32, needed: u32) -> Result<Registry, Rejection> {
    Err(Rejection::TooFewNodes { left, needed })
}

#[test]
fn repeated_announcement_changes_nothing() {
    let three = with_nodes(3);
    assert_eq!((three.version, three.state("n2")), (3, Some(NodeState::Active)));
    assert_eq!(three.after(&announce("n2", 2)), Ok(three.clone()));
    let moved = three.after(&announce("n2", 9)).unwrap();
    assert_eq!((moved.version, moved.nodes["n2"].node.id), (4, 9));
}

#[test]
fn displaced_node_cannot_reclaim_its_name() {
    let taken = with_nodes(3).after(&announce("n2", 9)).unwrap();
    assert!(taken.is_name_taken("n2", 2) && !taken.is_name_taken("n2", 9) && !taken.is_name_taken("n9", 2));
    assert_eq!((taken.ban_reason("n2", 2), taken.ban_reason("n2", 9)), (Some(BanReason::Displaced), None));
    assert_eq!(taken.after(&announce("n2", 2)), Err(Rejection::CallerNotAllowed));
    // A repeatedly wiped node is readmitted each time, and its list of former ids stays bounded.
    let rewiped = (10..30).fold(taken, |all, id| all.after(&announce("n2", id)).unwrap());
    assert_eq!(rewiped.nodes["n2"].former, [25, 26, 27, 28]);
}

#[test]
fn drain_needs_enough_remaining_nodes() {
    assert_eq!(with_nodes(3).after(&set_state("n1", DesiredState::Drain)), too_few(2, 3));
    assert_eq!(with_nodes(3).after(&set_state("n1", DesiredState::Decommission)), too_few(2, 3));
    let four = with_nodes(4).after(&set_state("n1", DesiredState::Drain)).unwrap();
    assert_eq!(four.after(&set_state("n2", DesiredState::Drain)), too_few(2, 3));
    assert_eq!(four.after(&set_state("n1", DesiredState::Active)).unwrap().state("n1"), Some(NodeState::Active));
    let leaving = four.after(&set_state("n1", DesiredState::Decommission)).unwrap();
    assert_eq!(leaving.state("n1"), Some(NodeState::Leaving));
    assert_eq!(leaving.after(&set_state("n1", DesiredState::Drain)), Ok(leaving.clone()), "already leaving");
    assert_eq!(leaving.after(&set_state("n9", DesiredState::Drain)), Err(Rejection::InvalidRequest("node")));
}

#[test]
fn decommissioned_name_is_refused_until_freed() {
    let close = |id| RegistryStep::FinishDecommission { name: "n4".into(), id };
    let four = with_nodes(4);
    assert_eq!(four.after(&close(4)), Ok(four.clone()), "not leaving");
    let leaving = four.after(&set_state("n4", DesiredState::Decommission)).unwrap();
    assert!(!leaving.may_have_replicas("n4") && leaving.ban_reason("n4", 4).is_none());
    assert_eq!(leaving.after(&close(9)), Ok(leaving.clone()), "different data directory");
    let gone = leaving.after(&close(4)).unwrap();
    for id in [4, 5] {
        assert_eq!(gone.ban_reason("n4", id), Some(BanReason::Decommissioned));
        assert_eq!(gone.after(&announce("n4", id)), Err(Rejection::CallerNotAllowed));
    }
    assert_eq!(gone.after(&set_state("n4", DesiredState::Drain)), Err(Rejection::InvalidRequest("node")));
    let free = gone.after(&set_state("n4", DesiredState::Active)).unwrap();
    assert_eq!((free.version, free.state("n4")), (gone.version + 1, None));
    assert_eq!(free.after(&announce("n4", 5)).unwrap().state("n4"), Some(NodeState::Active));
}

#[test]
fn wiped_node_keeps_leaving() {
    let leaving = with_nodes(4).after(&set_state("n4", DesiredState::Decommission)).unwrap();
    let wiped = leaving.after(&announce("n4", 5)).unwrap();
    assert_eq!((wiped.state("n4"), wiped.may_have_replicas("n4")), (Some(NodeState::Leaving), false));
    let close = |id| RegistryStep::FinishDecommission { name: "n4".into(), id };
    assert_eq!(wiped.after(&close(4)), Ok(wiped.clone()), "returned with a new data directory");
    assert_eq!(wiped.after(&close(5)).unwrap().state("n4"), Some(NodeState::Gone));
    assert_eq!(wiped.after(&set_state("n4", DesiredState::Active)).unwrap().state("n4"), Some(NodeState::Active));
}

#[test]
fn five_voters_need_five_nodes() {
    let five =
        |voters| RegistryStep::Policy { region: RegionIndex(1), policy: Policy { survives: Survival::Zone, voters } };
    assert_eq!(with_nodes(4).after(&five(5)), too_few(4, 5));
    assert_eq!(with_nodes(9).after(&five(4)), Err(Rejection::InvalidRequest("voters")));
    let set = with_nodes(5).after(&five(5)).unwrap();
    assert_eq!(set.policy(Some(RegionIndex(1))), Policy { survives: Survival::Zone, voters: 5 });
    assert_eq!(set.policy(Some(RegionIndex(0))), Policy::default());
    assert_eq!(set.policy(None), Policy { survives: Survival::Region, voters: 5 });
    assert_eq!(set.after(&set_state("n1", DesiredState::Drain)), too_few(4, 5));
    let usual = RegistryStep::Policy { region: RegionIndex(1), policy: Policy::default() };
    assert!(set.after(&usual).unwrap().policies.is_empty());
}

#[test]
fn placement_needs_distinct_active_nodes() {
    let place = |voters: &[&str]| RegistryStep::Place {
        shard: ShardId(100),
        voters: voters.iter().map(|name| (*name).to_owned()).collect(),
    };
    let four = with_nodes(4);
    for wrong in [&["n1", "n1"][..], &["n9"], &["n1", "n2", "n3", "n4", "n1", "n2"]] {
        assert_eq!(four.after(&place(wrong)), Err(Rejection::InvalidRequest("voters")), "{wrong:?}");
    }
    let placed = four.after(&place(&["n4", "n1"])).unwrap();
    let left = placed.after(&set_state("n4", DesiredState::Decommission)).unwrap();
    let gone = left.after(&RegistryStep::FinishDecommission { name: "n4".into(), id: 4 }).unwrap();
    assert_eq!(gone.placed[&ShardId(100)], ["n1"]);
    assert!(placed.after(&place(&[])).unwrap().placed.is_empty());
}

#[test]
fn full_registry_evicts_a_decommissioned_node() {
    let full = with_nodes(NODES_MAX as u64);
    assert_eq!(full.after(&announce("one more", 999)), Err(Rejection::InvalidRequest("node")));
    let left = full.after(&set_state("n7", DesiredState::Decommission)).unwrap();
    let left = left.after(&RegistryStep::FinishDecommission { name: "n7".into(), id: 7 }).unwrap();
    let next = left.after(&announce("one more", 999)).unwrap();
    assert_eq!((next.nodes.len(), next.state("n7")), (NODES_MAX, None));
    let long = RegistryStep::Announce { name: "n".repeat(NODE_NAME_BYTES_MAX + 1), node: node(1) };
    assert_eq!(with_nodes(1).after(&long), Err(Rejection::InvalidRequest("node")));
}

fn place(shard: u32, voters: std::ops::RangeInclusive<u8>) -> RegistryStep {
    RegistryStep::Place { shard: ShardId(shard), voters: voters.map(|n| format!("n{n}")).collect() }
}

#[test]
fn policies_and_placements_are_bounded() {
    let taken = |step: fn(u16) -> RegistryStep| {
        (0..1_000).scan(with_nodes(6), |all, n| all.after(&step(n)).ok().map(|next| *all = next)).count()
    };
    const ZONE: Policy = Policy { survives: Survival::Zone, voters: VOTERS_DEFAULT };
    assert_eq!(taken(|n| RegistryStep::Policy { region: RegionIndex(n), policy: ZONE }), POLICIES_MAX);
    assert_eq!(taken(|n| place(n.into(), 1..=1)), PLACED_MAX);
    assert_eq!([0, 1].map(|more| with_nodes(6).after(&place(1, 1..=VOTERS_MAX + more)).is_ok()), [true, false]);
}

fn finalize(version: u32, issuer: &str) -> RegistryStep {
    let settings = Settings::default().with(settings::REGIONS, "eu").with(settings::ISSUER, issuer);
    RegistryStep::Finalize { version: ClusterVersion(version), settings }
}

#[test]
fn cluster_version_never_falls() {
    let finalized = with_nodes(3).after(&finalize(2, "https://a")).unwrap();
    assert_eq!((finalized.cluster_version, finalized.version), (ClusterVersion(2), 4));
    for repeat in [finalize(1, "https://b"), finalize(2, "https://b")] {
        assert_eq!(finalized.after(&repeat), Ok(finalized.clone()));
    }
    let later = finalized.after(&finalize(3, "https://b")).unwrap();
    assert_eq!((later.cluster_version, &later.settings), (ClusterVersion(3), &finalized.settings));
}

#[test]
fn only_changeable_settings_change() {
    let set = |key: &str, bytes| RegistryStep::SetSetting { key: key.into(), value: "v".repeat(bytes) };
    assert_eq!(with_nodes(3).after(&set(settings::ISSUER, 1)), Err(Rejection::InvalidRequest("key")));
    let finalized = with_nodes(3).after(&finalize(2, "")).unwrap();
    assert_eq!(finalized.after(&set(settings::ISSUER, 1)).unwrap().settings.0[settings::ISSUER], "v");
    assert_eq!(finalized.after(&set(settings::REGIONS, 1)), Err(Rejection::InvalidRequest("key")));
    let too_long = set(settings::ISSUER, SETTING_BYTES_MAX + 1);
    assert_eq!(finalized.after(&too_long), Err(Rejection::InvalidRequest("value")));
}
