//! Runs the membership planner against a model shard whose nodes join, leave and fail.

use super::*;
use crate::cluster::registry::{DesiredState, Node, RegistryStep};

const REGIONS: u16 = 3;

/// A shard whose home is the first of three regions, and the cluster's nodes.
#[derive(Default)]
struct World {
    registry: Registry,
    members: Vec<Member>,
    leader: u64,
    lacks_keys: bool,
    /// Nodes without the region's keys. They refuse leadership.
    keyless: Vec<&'static str>,
    join_requests: BTreeMap<String, u64>,
    replicas: u64,
}

impl World {
    /// Nodes n0, n1 and so on, of which the first three vote.
    fn new(count: u64) -> Self {
        let mut world = Self { leader: 1, ..Self::default() };
        (0..count).for_each(|number| world.join(number));
        world.members = world.join_requests.iter().map(|(node, replica)| member(node, *replica)).collect();
        world.members.truncate(3);
        world.members.iter_mut().for_each(|member| member.is_voter = true);
        world
    }

    /// Marks every node's current replica reachable, except that of node `down`.
    fn set_unreachable(&mut self, down: Option<u64>) {
        let down = down.map(|number| format!("n{number}"));
        for member in &mut self.members {
            member.is_reachable =
                Some(&member.node) != down.as_ref() && self.join_requests[&member.node] == member.replica;
        }
    }

    /// Starts a node with an empty data directory. It keeps asking to join from then on.
    fn join(&mut self, number: u64) {
        self.replicas += 1;
        let name = format!("n{number}");
        let id = self.replicas;
        let site = Site { region: region(&name), zone: String::new() };
        self.step(RegistryStep::Announce { name: name.clone(), node: Node { id, address: "a:1".into(), site } });
        self.join_requests.insert(name, id);
    }

    fn step(&mut self, step: RegistryStep) {
        self.registry = self.registry.after(&step).unwrap();
    }

    fn set_state(&mut self, number: u64, desired: DesiredState) {
        self.step(RegistryStep::SetState { name: format!("n{number}"), desired });
    }

    fn view(&self) -> ShardView<'_> {
        ShardView {
            shard: ShardId(100),
            home: Some(RegionIndex(0)),
            registry: &self.registry,
            members: &self.members,
            leader: self.leader,
            has_keys: !self.lacks_keys && self.would_lead(self.leader),
            join_requests: &self.join_requests,
        }
    }

    fn replicas_on(&mut self, number: u64) -> impl Iterator<Item = &mut Member> {
        let name = format!("n{number}");
        self.members.iter_mut().filter(move |member| member.node == name)
    }

    fn would_lead(&self, replica: u64) -> bool {
        !self.members.iter().any(|member| member.replica == replica && self.keyless.contains(&member.node.as_str()))
    }

    /// Number of the leader's node.
    fn leader_number(&self) -> u64 {
        let leader = self.members.iter().find(|member| member.replica == self.leader).unwrap();
        leader.node[1..].parse().unwrap()
    }

    fn live_voters(&self) -> usize {
        self.members.iter().filter(|member| member.is_voter && member.is_reachable).count()
    }

    fn apply(&mut self, step: Step) {
        let before = self.view().current_voters();
        let live = self.live_voters();
        match step {
            Step::AddLearner { node, replica } => {
                self.members.push(Member { lag: 1_000, ..member(&node, replica) });
            }
            Step::SetVoters { voters, retain } => {
                assert!(voters.contains(&self.leader), "the leader must remain a voter");
                let added_max = if before.len() == 1 { 2 } else { 1 };
                assert!(voters.difference(&before).count() <= added_max && before.difference(&voters).count() <= 1);
                self.members.retain(|member| retain || voters.contains(&member.replica) || !member.is_voter);
                self.members.iter_mut().for_each(|member| member.is_voter = voters.contains(&member.replica));
            }
            Step::RemoveLearners(gone) => {
                assert!(gone.is_disjoint(&before), "only learners may be removed");
                self.members.retain(|member| !gone.contains(&member.replica));
            }
            Step::TransferLeadership(to) => match to.into_iter().find(|replica| self.would_lead(*replica)) {
                Some(willing) => self.leader = willing,
                // The transfer is refused. Meanwhile the learners catch up.
                None => self.members.iter_mut().for_each(|member| member.lag = 0),
            },
        }
        assert!(self.live_voters() >= live.min(3), "{live} live voters, then {:?}", self.members);
    }

    /// Runs a fixed number of steps, for plans that never settle.
    fn run_steps(&mut self) {
        for _ in 0..20 {
            if let Plan::Do(step) = self.view().plan() {
                self.apply(step);
            }
        }
    }

    /// Runs steps, letting replicas catch up, until the plan is settled or blocked.
    fn settle(&mut self) -> Plan {
        for _ in 0..300 {
            let lags = |member: &Member| member.is_reachable && member.lag > 0;
            match self.view().plan() {
                // A refused transfer is retried; meanwhile other replicas catch up.
                Plan::Do(step) if !(matches!(step, Step::TransferLeadership(_)) && self.members.iter().any(lags)) => {
                    self.apply(step)
                }
                _ if self.members.iter().any(lags) => {
                    self.members.iter_mut().for_each(|member| member.lag = 0);
                }
                end => return end,
            }
        }
        panic!("the plan does not converge: {:?}", self.members);
    }

    fn voters(&self) -> Vec<String> {
        let mut names: Vec<_> = self.members.iter().filter(|m| m.is_voter).map(|m| m.node.clone()).collect();
        names.sort();
        names
    }

    #[track_caller]
    fn assert_converged(&self) {
        let mut wanted = self.view().desired_voters();
        wanted.sort();
        assert_eq!(self.voters(), wanted);
        let nodes: BTreeSet<_> = self.members.iter().map(|member| &member.node).collect();
        assert_eq!(nodes.len(), self.members.len(), "expected one replica per node: {:?}", self.members);
        let leader = self.members.iter().find(|member| member.replica == self.leader).unwrap();
        let is_home_voter = |member: &&Member| member.is_voter && member.region == RegionIndex(0);
        assert!(leader.region == RegionIndex(0) || !self.members.iter().any(|member| is_home_voter(&member)));
    }
}

fn region(name: &str) -> RegionIndex {
    let number: u16 = name[1..].parse().unwrap();
    RegionIndex(number % REGIONS)
}

fn member(node: &str, replica: u64) -> Member {
    let is_voter = false;
    let is_reachable = true;
    let is_dead = false;
    let lag = 0;
    let lacks_keys = false;
    Member { replica, node: node.into(), region: region(node), is_voter, is_reachable, is_dead, lag, lacks_keys }
}

#[test]
fn three_nodes_are_stable_and_led_from_home_region() {
    let mut world = World::new(3);
    assert_eq!(world.view().plan(), Plan::Settled);
    world.leader = 2;
    assert_eq!(world.view().plan(), Plan::Do(Step::TransferLeadership(vec![1])));
    assert_eq!(world.view().status().may_lead, ["n0"]);
    // Before any node has registered.
    world.registry = Registry::default();
    assert_eq!(world.settle(), Plan::Settled);
    assert_eq!(world.voters(), ["n0", "n1", "n2"]);
}

#[test]
fn keyless_leader_transfers_preferring_home_region() {
    let mut world = World::new(3);
    world.lacks_keys = true;
    assert_eq!(world.view().plan(), Plan::Do(Step::TransferLeadership(vec![2, 3])));
    world.leader = 2;
    assert_eq!(world.view().plan(), Plan::Do(Step::TransferLeadership(vec![1, 3])));
}

/// n0 and n3 are in the home region and have the keys; n1 and n2 do not. Each region has one voter.
fn with_two_key_holders() -> World {
    let mut world = World::new(4);
    world.keyless = vec!["n1", "n2"];
    assert_eq!(world.settle(), Plan::Settled);
    world.assert_converged();
    world
}

#[test]
fn drained_leader_waits_for_a_voter_with_keys() {
    let mut world = with_two_key_holders();
    for _ in 0..2 {
        let drained = world.leader_number();
        world.set_state(drained, DesiredState::Drain);
        assert_eq!(world.settle(), Plan::Settled);
        world.assert_converged();
        assert_eq!((world.leader_number(), world.voters().len()), (3 - drained, 3));
        world.set_state(drained, DesiredState::Active);
        assert_eq!(world.settle(), Plan::Settled);
        world.assert_converged();
    }
    // No other node has the keys: the leader stays and reports why.
    let last = world.leader_number();
    world.keyless.push(if last == 0 { "n3" } else { "n0" });
    world.set_state(last, DesiredState::Drain);
    world.run_steps();
    assert_eq!((world.leader_number(), world.voters().len()), (last, 4));
    assert_eq!(world.view().status().blocked_reason, Blocked::StillLeader(format!("n{last}")).to_string());
}

#[test]
fn keyless_member_is_not_a_leader_candidate() {
    let mut world = World::new(3);
    world.leader = 2;
    world.replicas_on(0).for_each(|member| member.lacks_keys = true);
    assert_eq!(world.view().plan(), Plan::Settled, "n0 is in the home region but lacks the keys");
    let status = world.view().status();
    assert_eq!((status.may_lead, status.blocked_reason), (vec!["n1".to_owned(), "n2".to_owned()], String::new()));
    // No node has the keys: the leader reports that.
    world.lacks_keys = true;
    world.members.iter_mut().for_each(|member| member.lacks_keys = true);
    assert_eq!(world.view().plan(), Plan::Settled);
    let status = world.view().status();
    assert_eq!((status.may_lead.len(), status.blocked_reason), (0, Blocked::StillLeader("n1".into()).to_string()));

    // The last node with the keys is drained: it stays as a fourth voter and reports why.
    let mut world = with_two_key_holders();
    let last = world.leader_number();
    world.keyless.push(if last == 0 { "n3" } else { "n0" });
    let keyless = world.keyless.clone();
    world.members.iter_mut().for_each(|member| member.lacks_keys = keyless.contains(&member.node.as_str()));
    world.set_state(last, DesiredState::Drain);
    assert_eq!(world.settle(), Plan::Blocked(Blocked::NoCandidate(format!("n{last}"))));
    assert_eq!((world.leader_number(), world.voters().len()), (last, 4));
    assert_eq!(world.view().status().blocked_reason, Blocked::StillLeader(format!("n{last}")).to_string());
}

#[test]
fn keyless_leader_replaces_unreachable_voter_immediately() {
    let mut world = with_two_key_holders();
    let dead = world.leader_number();
    world.set_unreachable(Some(dead));
    let other = world.replicas_on(1).next().unwrap().replica;
    world.leader = other;
    world.run_steps();
    assert_eq!(world.leader_number(), 3 - dead);
}

#[test]
fn demoted_leader_transfers_before_removal() {
    let mut world = World::new(4);
    world.settle();
    let leaving = world.leader_number();
    world.set_state(leaving, DesiredState::Decommission);
    let leader = world.leader;
    world.members.iter_mut().for_each(|member| member.is_voter = member.replica != leader);
    assert!(matches!(world.view().plan(), Plan::Do(Step::TransferLeadership(_))));
    assert_eq!(world.settle(), Plan::Settled);
    assert!(world.replicas_on(leaving).next().is_none());
}

#[test]
fn cluster_grows_to_nine_and_shrinks_to_three() {
    let mut world = World::new(3);
    for number in 3..9 {
        world.join(number);
        assert_eq!(world.settle(), Plan::Settled);
        world.assert_converged();
        assert_eq!((world.members.len() as u64, world.voters().len()), (number + 1, 3));
    }
    for number in 0..6 {
        world.set_state(number, DesiredState::Decommission);
        assert_eq!(world.settle(), Plan::Settled);
        assert!(world.replicas_on(number).next().is_none());
    }
    world.assert_converged();
    assert_eq!(world.voters(), ["n6", "n7", "n8"]);
}

#[test]
fn wiped_node_replaces_its_old_replicas() {
    let mut world = World::new(3);
    // Wiped twice, the second time while catching up.
    for _ in 0..2 {
        world.replicas_on(1).for_each(|member| member.is_reachable = false);
        world.join(1);
        let Plan::Do(step @ Step::AddLearner { .. }) = world.view().plan() else { panic!("expected a new learner") };
        world.apply(step);
    }
    assert_eq!(world.replicas_on(1).count(), 3);
    world.replicas_on(1).for_each(|member| member.lag = 0);
    assert_eq!(world.settle(), Plan::Settled);
    assert_eq!(world.replicas_on(1).map(|member| member.replica).collect::<Vec<_>>(), [5]);
    world.assert_converged();
}

#[test]
fn dead_voter_is_replaced_if_a_candidate_exists() {
    let mut world = World::new(4);
    world.settle();
    let gone = world.members.iter().find(|member| member.is_voter && member.replica != world.leader).unwrap();
    let gone: u64 = gone.node[1..].parse().unwrap();
    world.replicas_on(gone).for_each(|member| member.is_reachable = false);
    assert_eq!(world.settle(), Plan::Settled, "a brief outage changes nothing");
    assert!(world.replicas_on(gone).all(|member| member.is_voter));
    world.replicas_on(gone).for_each(|member| member.is_dead = true);
    assert_eq!(world.settle(), Plan::Settled);
    assert!(world.replicas_on(gone).all(|member| !member.is_voter) && world.voters().len() == 3);

    let mut three = World::new(3);
    three.replicas_on(2).for_each(|member| (member.is_reachable, member.is_dead) = (false, true));
    assert_eq!(three.settle(), Plan::Blocked(Blocked::Unreachable("n2".into())));
    assert_eq!(three.voters(), ["n0", "n1", "n2"], "the voter count must not drop");
}

#[test]
fn drained_node_gives_up_leadership_before_its_vote() {
    let mut world = World::new(4);
    world.settle();
    let leader = world.members.iter().find(|member| member.replica == world.leader).unwrap().node.clone();
    let other = (0..4).find(|n| !world.voters().contains(&format!("n{n}"))).unwrap();
    world.replicas_on(other).for_each(|member| member.is_reachable = false);
    world.set_state(leader[1..].parse().unwrap(), DesiredState::Drain);
    assert_eq!(world.settle(), Plan::Blocked(Blocked::Unreachable(format!("n{other}"))));
    let now = world.members.iter().find(|member| member.replica == world.leader).unwrap();
    assert!(now.node != leader && world.voters().contains(&leader), "{now:?}");
}

/// Nodes fail, are wiped, drained and undrained in random order.
#[test]
fn membership_converges_after_random_events() {
    for seed in 1..400_u64 {
        let mut rng_state = seed;
        let mut draw = |below: u64| {
            rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (rng_state >> 33) % below
        };
        let mut world = World::new(3 + draw(4));
        let count = world.registry.nodes.len() as u64;
        for _ in 0..60 {
            let number = draw(count);
            let leader = world.leader;
            let leads = world.replicas_on(number).any(|member| member.replica == leader);
            match draw(6) {
                // One at a time, to keep a quorum.
                0 if !leads => world.set_unreachable(Some(number)),
                1 if !leads => {
                    world.join(number);
                    world.set_unreachable(None);
                }
                2 => {
                    let desired =
                        [DesiredState::Active, DesiredState::Drain, DesiredState::Decommission][draw(3) as usize];
                    let step = RegistryStep::SetState { name: format!("n{number}"), desired };
                    world.registry = world.registry.after(&step).unwrap_or(world.registry);
                }
                3 => world.members.iter_mut().for_each(|member| member.lag = 0),
                _ => {
                    if let Plan::Do(step) = world.view().plan() {
                        world.apply(step);
                    }
                }
            }
        }
        (0..count).for_each(|number| world.set_state(number, DesiredState::Active));
        world.set_unreachable(None);
        assert_eq!(world.settle(), Plan::Settled, "seed {seed}: {:?}", world.members);
        world.assert_converged();
        assert_eq!(world.members.len() as u64, count, "seed {seed}");
    }
}

#[test]
fn single_voter_adds_two_voters_together() {
    let mut world = World::new(1);
    world.join(1);
    world.join(2);
    world.run_steps();
    world.replicas_on(1).for_each(|member| member.lag = 0);
    assert_eq!(world.view().plan(), Plan::Blocked(Blocked::CatchingUp { node: "n2".into(), lag: 1_000 }));
    world.replicas_on(2).for_each(|member| member.lag = 0);
    assert_eq!(world.view().plan(), Plan::Do(Step::SetVoters { voters: [1, 2, 3].into(), retain: true }));
}

#[test]
fn single_voter_adds_one_if_there_is_no_third() {
    let mut world = World::new(1);
    world.join(1);
    assert_eq!((world.settle(), world.voters().len()), (Plan::Settled, 2));
}
