//! Runs the balancer and the shards' membership planners against a model cluster.

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::cluster::assignment::ReplicaPolicy;
use kindred_core::cluster::balance::{Cluster, NodeHealth};
use kindred_core::cluster::membership::{Member, Plan, ShardView, Step};
use kindred_core::cluster::registry::{DesiredState, Node, Policy, Registry, RegistryStep, Site, Survival};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::limits::{LEARNERS_MAX, MOVES_MAX};
use kindred_core::model::Rejection;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const HOME: RegionIndex = RegionIndex(0);
const FIRST: ShardId = ShardId(100);

struct Group {
    members: Vec<Member>,
    leader: u64,
}

struct World {
    registry: Registry,
    map: ShardMap,
    health: NodeHealth,
    groups: BTreeMap<ShardId, Group>,
    /// Replicas that were added to a shard.
    copies: usize,
}

fn name(number: u64) -> String {
    format!("n{number:02}")
}

impl World {
    /// Three founders with every shard. Node `n` is in region `n % regions`.
    fn new(regions: u16, shards_per_region: u32) -> Self {
        let names: Vec<_> = (0..regions).map(|region| format!("r{region}")).collect();
        let registry = Registry { cluster_version: ClusterVersion::PREVIOUS, ..Registry::default() };
        let map = ShardMap::initial(&names, shards_per_region);
        let mut world = Self { registry, map, health: NodeHealth::default(), groups: BTreeMap::new(), copies: 0 };
        (0..3).for_each(|number| world.join(number, ""));
        for (shard, _) in world.map.shards().into_iter().filter(|(_, home)| home.is_some()) {
            let members = (0..3).map(|number| Member { is_voter: true, ..world.member(&name(number)) }).collect();
            world.groups.insert(shard, Group { members, leader: 0 });
        }
        world
    }

    fn member(&self, node: &str) -> Member {
        let Node { id, site, .. } = &self.registry.nodes[node].node;
        Member {
            replica: *id,
            node: node.into(),
            region: site.region,
            is_voter: false,
            is_reachable: true,
            is_dead: false,
            lag: 0,
            lacks_keys: false,
        }
    }

    fn join(&mut self, number: u64, zone: &str) {
        let region = RegionIndex(u16::try_from(number % self.map.regions.len() as u64).unwrap());
        let node = Node { id: number, address: "a:1".into(), site: Site { region, zone: zone.into() } };
        self.step(RegistryStep::Announce { name: name(number), node }).unwrap();
    }

    fn grow(&mut self, numbers: std::ops::Range<u64>) {
        numbers.for_each(|number| self.join(number, ""));
        self.settle();
    }

    fn step(&mut self, step: RegistryStep) -> Result<(), Rejection> {
        self.registry = self.registry.after(&step)?;
        Ok(())
    }

    fn set_state(&mut self, number: u64, desired: DesiredState) -> Result<(), Rejection> {
        self.step(RegistryStep::SetState { name: name(number), desired })
    }

    fn set_replicas(&mut self, learners: Option<u8>, is_confined: bool) -> Result<(), Rejection> {
        self.step(RegistryStep::ReplicaPolicy { region: HOME, policy: ReplicaPolicy { learners, is_confined } })
    }

    fn kill(&mut self, number: u64) {
        self.health.unreachable.insert(name(number));
        self.health.dead.insert(name(number));
    }

    /// One step of each shard's leader, then one plan. Returns false if nothing changed.
    fn round(&mut self) -> bool {
        let mut statuses = BTreeMap::new();
        let mut is_changed = false;
        for shard in self.groups.keys().copied().collect::<Vec<_>>() {
            let mut group = self.groups.remove(&shard).unwrap();
            for member in &mut group.members {
                member.is_dead = self.health.dead.contains(&member.node);
                member.is_reachable = !self.health.unreachable.contains(&member.node);
                is_changed |= member.lag > 0 && member.is_reachable;
                member.lag = member.lag.saturating_sub(if member.is_reachable { 500 } else { 0 });
            }
            let alive: Vec<_> = group.members.iter().filter(|it| it.is_voter && it.is_reachable).collect();
            if alive.iter().all(|member| member.replica != group.leader) {
                group.leader = alive[0].replica;
            }
            let assigned = self.registry.assignments.get(&shard).into_iter().flat_map(|nodes| nodes.nodes());
            let asking = assigned.filter(|node| !self.health.unreachable.contains(*node));
            let join_requests = asking.map(|node| (node.clone(), self.member(node).replica)).collect();
            let home = self.map.home(shard);
            let registry = &self.registry;
            let leader = group.leader;
            let members = &group.members;
            let view =
                ShardView { shard, home, registry, members, leader, has_keys: true, join_requests: &join_requests };
            statuses.insert(shard, view.status());
            if let Plan::Do(step) = view.plan() {
                self.apply(&mut group, step);
                is_changed = true;
            }
            self.groups.insert(shard, group);
        }
        let changes =
            Cluster { registry: &self.registry, map: &self.map, statuses: &statuses, health: &self.health }.plan();
        is_changed |= !changes.is_empty();
        self.step(RegistryStep::Assign { version: self.registry.version, changes }).unwrap();
        assert!(self.registry.assignments.values().filter(|it| !it.joining.is_empty()).count() <= MOVES_MAX);
        is_changed
    }

    fn apply(&mut self, group: &mut Group, step: Step) {
        match step {
            Step::AddLearner { node, .. } => {
                group.members.push(Member { lag: 1_000, ..self.member(&node) });
                self.copies += 1;
            }
            Step::SetVoters { voters, .. } => {
                assert!(voters.len() >= 3, "{voters:?}");
                group.members.iter_mut().for_each(|member| member.is_voter = voters.contains(&member.replica));
            }
            Step::RemoveLearners(gone) => {
                assert!(group.members.iter().all(|member| !member.is_voter || !gone.contains(&member.replica)));
                group.members.retain(|member| !gone.contains(&member.replica));
            }
            Step::TransferLeadership(to) => group.leader = to[0],
        }
    }

    fn settle(&mut self) {
        assert!((0..500).any(|_| !self.round()), "no end of changes: {:#?}", self.registry.assignments);
        for (shard, assignment) in &self.registry.assignments {
            let alive = |nodes: BTreeSet<&String>| -> Vec<String> {
                nodes.into_iter().filter(|node| !self.health.dead.contains(*node)).cloned().collect()
            };
            let members = self.groups[shard].members.iter().map(|member| &member.node).collect();
            assert_eq!(alive(members), alive(assignment.nodes().collect()), "shard {shard}");
        }
    }

    fn replicas(&self, number: u64) -> usize {
        self.groups.values().filter(|group| group.members.iter().any(|member| member.replica == number)).count()
    }

    fn leaders(&self, number: u64) -> usize {
        self.registry.assignments.values().filter(|assignment| assignment.leader == Some(name(number))).count()
    }

    /// The regions of the first shard's voters or learners, sorted.
    fn regions(&self, is_voter: bool) -> Vec<u16> {
        let members = self.groups[&FIRST].members.iter().filter(|member| member.is_voter == is_voter);
        let mut regions: Vec<_> = members.map(|member| member.region.0).collect();
        regions.sort_unstable();
        regions
    }
}

#[test]
fn an_upgraded_cluster_keeps_every_replica_until_it_has_assignments() {
    let mut world = World::new(3, 2);
    world.registry.settings = world.registry.settings.clone().with(kindred_core::legacy::UPGRADED_FROM, 1);
    (3..6).for_each(|number| world.join(number, ""));
    assert!(!world.registry.is_partial() && !kindred_core::cluster::balance::is_needed(&world.registry, &world.map));
}

#[test]
fn three_nodes_and_unfinalized_clusters_get_no_assignments() {
    let mut world = World::new(3, 2);
    world.settle();
    assert!(!world.registry.is_partial() && world.registry.assignments.is_empty());
    world.registry.cluster_version = ClusterVersion::INITIAL;
    (3..9).for_each(|number| world.join(number, ""));
    let health = NodeHealth::default();
    let cluster = Cluster { registry: &world.registry, map: &world.map, statuses: &BTreeMap::new(), health: &health };
    assert!(!world.registry.is_partial() && cluster.plan().is_empty());
    assert!(world.step(RegistryStep::Assign { version: world.registry.version, changes: Vec::new() }).is_err());
}

#[test]
fn growing_and_shrinking_copies_no_more_than_needed() {
    let mut world = World::new(1, 18);
    world.grow(3..9);
    assert!((0..9).all(|number| (world.replicas(number), world.leaders(number)) == (6, 2)));
    assert_eq!(world.copies, 36);
    (3..9).for_each(|number| world.set_state(number, DesiredState::Decommission).unwrap());
    world.settle();
    assert!((0..3).all(|number| (world.replicas(number), world.leaders(number)) == (18, 6)));
    assert_eq!(world.copies, 72);
}

#[test]
fn upgraded_cluster_sheds_replicas_without_copying() {
    let mut world = World::new(1, 6);
    (3..6).for_each(|number| world.join(number, ""));
    let learners: Vec<_> = (3..6).map(|number| world.member(&name(number))).collect();
    world.groups.values_mut().for_each(|group| group.members.extend(learners.clone()));
    world.settle();
    assert!((0..6).all(|number| (world.replicas(number), world.leaders(number)) == (3, 1)));
    assert_eq!(world.copies, 0);
}

#[test]
fn unreachable_node_pauses_balancing_and_a_dead_one_is_replaced() {
    let mut world = World::new(1, 4);
    world.grow(3..4);
    world.health.unreachable.insert(name(1));
    world.grow(4..5);
    assert_eq!((world.replicas(1), world.replicas(4)), (3, 0));
    world.kill(1);
    world.settle();
    assert_eq!([0, 1, 2, 3, 4].map(|number| world.replicas(number)), [3, 0, 3, 3, 3]);
}

#[test]
fn shards_that_lost_a_voter_are_repaired_first() {
    let mut world = World::new(1, 18);
    world.grow(3..9);
    world.set_state(0, DesiredState::Decommission).unwrap();
    world.kill(8);
    let before = world.registry.assignments.clone();
    world.round();
    let copied = world.registry.assignments.iter().filter(|(_, assignment)| !assignment.joining.is_empty());
    let had_dead_voter: Vec<_> = copied.map(|(shard, _)| before[shard].voters.contains(&name(8))).collect();
    assert_eq!(had_dead_voter, [true; MOVES_MAX]);
}

#[test]
fn new_balancer_does_not_undo_a_repair() {
    let mut world = World::new(3, 1);
    world.grow(3..5);
    world.kill(2);
    world.settle();
    let repaired = world.registry.assignments.clone();
    assert!(repaired.values().all(|assignment| !assignment.voters.contains(&name(2))));
    world.health.dead.clear();
    world.round();
    assert_eq!(world.registry.assignments, repaired);
}

#[test]
fn copy_to_a_dead_or_full_node_is_cancelled() {
    for is_full in [false, true] {
        let mut world = World::new(1, 8);
        world.settle();
        world.join(3, "");
        world.round();
        assert!(world.registry.assignments.values().any(|assignment| assignment.joining == [name(3)]));
        if is_full {
            _ = world.health.full.insert(name(3))
        } else {
            world.kill(3)
        }
        world.settle();
        assert_eq!([0, 1, 2, 3].map(|number| world.replicas(number)), [8, 8, 8, 0]);
    }
}

#[test]
fn learners_follow_the_replica_policy() {
    let mut world = World::new(3, 1);
    world.grow(3..12);
    assert_eq!((world.regions(true), world.regions(false)), (vec![0, 1, 2], vec![]));
    world.step(RegistryStep::Policy { region: HOME, policy: Policy { survives: Survival::Zone, voters: 3 } }).unwrap();
    for (learners, is_confined, expected) in [
        (None, false, vec![1, 2]),
        (Some(0), false, vec![]),
        (Some(2), false, vec![1, 2]),
        (None, true, vec![]),
        (Some(2), true, vec![0]),
    ] {
        world.set_replicas(learners, is_confined).unwrap();
        world.settle();
        assert_eq!((world.regions(true), world.regions(false)), (vec![0, 0, 0], expected), "{learners:?}");
    }
    assert_eq!(world.set_replicas(Some(LEARNERS_MAX + 1), false), Err(Rejection::InvalidRequest("learners")));
}

#[test]
fn confined_region_keeps_its_shards_and_enough_nodes() {
    let mut world = World::new(3, 1);
    assert_eq!(world.set_replicas(None, true), Err(Rejection::TooFewNodes { left: 1, needed: 3 }));
    world.grow(3..9);
    world.set_replicas(None, true).unwrap();
    world.settle();
    assert_eq!(world.set_state(3, DesiredState::Drain), Err(Rejection::TooFewNodes { left: 2, needed: 3 }));
    world.kill(3);
    world.settle();
    assert_eq!((world.regions(true), world.regions(false)), (vec![0, 0, 0], vec![]));
}

#[test]
fn replica_that_cannot_enter_its_confined_region_is_not_copied_elsewhere() {
    let mut world = World::new(3, 6);
    world.grow(3..4);
    world.health.full.insert(name(6));
    world.join(6, "");
    world.set_replicas(None, true).unwrap();
    world.settle();
    assert_ne!(world.regions(true), [0, 0, 0]);
    let confined = |world: &World| {
        let assignments = world.registry.assignments.iter().filter(|(shard, _)| world.map.home(**shard) == Some(HOME));
        assignments.map(|(_, assignment)| assignment.voters.clone()).collect::<Vec<_>>()
    };
    let before = confined(&world);
    world.grow(4..6);
    assert_eq!(confined(&world), before);
}

#[test]
fn shard_that_was_recovered_outside_its_confined_region_returns() {
    let mut world = World::new(3, 1);
    world.grow(3..9);
    world.set_replicas(None, true).unwrap();
    world.settle();
    world.registry.assignments.remove(&FIRST);
    let survivor = Member { is_voter: true, ..world.member(&name(1)) };
    world.groups.insert(FIRST, Group { members: vec![survivor], leader: 1 });
    world.settle();
    assert_eq!((world.regions(true), world.regions(false)), (vec![0, 0, 0], vec![]));
}

#[test]
fn operators_choices_are_kept() {
    let mut world = World::new(1, 6);
    world.grow(3..6);
    let voters = vec![name(0), name(4), name(5)];
    world.step(RegistryStep::Place { shard: FIRST, voters: voters.clone() }).unwrap();
    world.settle();
    world.step(RegistryStep::PinLeader { shard: FIRST, node: name(4) }).unwrap();
    world.grow(6..9);
    let assignment = &world.registry.assignments[&FIRST];
    assert_eq!((&assignment.voters, &assignment.leader), (&voters, &Some(name(4))));
    let stale = RegistryStep::Assign { version: world.registry.version - 1, changes: vec![(FIRST, None)] };
    assert_eq!(world.step(stale), Err(Rejection::InvalidRequest("command")));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(24), ..ProptestConfig::default() })]

    #[test]
    fn any_series_of_changes_settles_evenly(
        regions in 1..=3u16,
        shards in 1..5u32,
        events in prop::collection::vec((0..7u8, 0..9u64, 0..4usize), 1..12),
    ) {
        let mut world = World::new(regions, shards);
        for (event, number, rounds) in events {
            let survives = if number % 2 == 0 { Survival::Zone } else { Survival::Region };
            let policy = Policy { survives, voters: if number < 6 { 3 } else { 5 } };
            match event {
                0..=2 => world.join(world.registry.nodes.len() as u64, ["a", "b", "c"][usize::from(event)]),
                3 => _ = world.set_state(number, DesiredState::Drain),
                4 => _ = world.step(RegistryStep::Policy { region: HOME, policy }),
                5 => _ = world.set_replicas((number < 3).then_some(1), number % 3 == 0),
                _ => _ = world.set_state(number, DesiredState::Active),
            }
            (0..rounds).for_each(|_| _ = world.round());
        }
        world.settle();
        let mut by_zone = BTreeMap::<_, Vec<_>>::new();
        for record in world.registry.nodes.values() {
            by_zone.entry((&record.node.site, record.state as u8)).or_default().push(world.replicas(record.node.id));
        }
        for counts in by_zone.values().filter(|_| world.registry.is_partial()) {
            prop_assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{by_zone:?}");
        }
    }
}
