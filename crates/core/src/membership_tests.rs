//! Runs the membership planner against a model shard whose nodes join, leave and fail.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use super::*;
use crate::registry::{Node, RegistryStep, Wish};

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
    asking: BTreeMap<String, u64>,
    replicas: u64,
}

impl World {
    /// Nodes n0, n1 and so on, of which the first three vote.
    fn new(count: u64) -> Self {
        let mut world = Self { leader: 1, ..Self::default() };
        (0..count).for_each(|number| world.comes(number));
        world.members = world.asking.iter().map(|(node, replica)| member(node, *replica)).collect();
        world.members.truncate(3);
        world.members.iter_mut().for_each(|member| member.votes = true);
        world
    }

    /// Marks every node's current replica reachable, except that of node `down`.
    fn is_away(&mut self, away: Option<u64>) {
        let away = away.map(|number| format!("n{number}"));
        for member in &mut self.members {
            member.is_heard = Some(&member.node) != away.as_ref() && self.asking[&member.node] == member.replica;
        }
    }

    /// Starts a node with an empty data directory. It keeps asking to join from then on.
    fn comes(&mut self, number: u64) {
        self.replicas += 1;
        let (name, id) = (format!("n{number}"), self.replicas);
        let site = Site { region: region(&name), zone: String::new() };
        self.step(RegistryStep::Announce { name: name.clone(), node: Node { id, address: "a:1".into(), site } });
        self.asking.insert(name, id);
    }

    fn step(&mut self, step: RegistryStep) {
        self.registry = self.registry.after(&step).unwrap();
    }

    fn wish(&mut self, number: u64, wish: Wish) {
        self.step(RegistryStep::Wish { name: format!("n{number}"), wish });
    }

    fn picture(&self) -> Picture<'_> {
        Picture {
            shard: ShardId(100),
            home: Some(RegionIndex(0)),
            registry: &self.registry,
            members: &self.members,
            leader: self.leader,
            has_keys: !self.lacks_keys && self.would_lead(self.leader),
            asking: &self.asking,
        }
    }

    fn of(&mut self, number: u64) -> impl Iterator<Item = &mut Member> {
        let name = format!("n{number}");
        self.members.iter_mut().filter(move |member| member.node == name)
    }

    fn would_lead(&self, replica: u64) -> bool {
        !self.members.iter().any(|member| member.replica == replica && self.keyless.contains(&member.node.as_str()))
    }

    /// Number of the leader's node.
    fn leads(&self) -> u64 {
        let leader = self.members.iter().find(|member| member.replica == self.leader).unwrap();
        leader.node[1..].parse().unwrap()
    }

    fn live_voters(&self) -> usize {
        self.members.iter().filter(|member| member.votes && member.is_heard).count()
    }

    fn act(&mut self, step: Step) {
        let (before, live) = (self.picture().voting(), self.live_voters());
        match step {
            Step::TakeIn { node, replica } => {
                self.members.push(Member { behind: 1_000, ..member(&node, replica) });
            }
            Step::Vote { voters, keeps } => {
                assert!(voters.contains(&self.leader), "the leader must remain a voter");
                let comes_max = if before.len() == 1 { 2 } else { 1 };
                assert!(voters.difference(&before).count() <= comes_max && before.difference(&voters).count() <= 1);
                self.members.retain(|member| keeps || voters.contains(&member.replica) || !member.votes);
                self.members.iter_mut().for_each(|member| member.votes = voters.contains(&member.replica));
            }
            Step::Remove(gone) => {
                assert!(gone.is_disjoint(&before), "only learners may be removed");
                self.members.retain(|member| !gone.contains(&member.replica));
            }
            Step::HandOver(to) => match to.into_iter().find(|replica| self.would_lead(*replica)) {
                Some(willing) => self.leader = willing,
                // The transfer is refused. Meanwhile the learners catch up.
                None => self.members.iter_mut().for_each(|member| member.behind = 0),
            },
        }
        assert!(self.live_voters() >= live.min(3), "{live} live voters, then {:?}", self.members);
    }

    /// Runs a fixed number of steps, for plans that never settle.
    fn tries(&mut self) {
        for _ in 0..20 {
            if let Next::Do(step) = self.picture().next() {
                self.act(step);
            }
        }
    }

    /// Runs steps, letting replicas catch up, until the plan is settled or blocked.
    fn settle(&mut self) -> Next {
        for _ in 0..300 {
            let lacks = |member: &Member| member.is_heard && member.behind > 0;
            match self.picture().next() {
                // A refused transfer is retried; meanwhile other replicas catch up.
                Next::Do(step) if !(matches!(step, Step::HandOver(_)) && self.members.iter().any(lacks)) => {
                    self.act(step)
                }
                _ if self.members.iter().any(lacks) => {
                    self.members.iter_mut().for_each(|member| member.behind = 0);
                }
                end => return end,
            }
        }
        panic!("the plan does not converge: {:?}", self.members);
    }

    fn voters(&self) -> Vec<String> {
        let mut names: Vec<_> = self.members.iter().filter(|m| m.votes).map(|m| m.node.clone()).collect();
        names.sort();
        names
    }

    #[track_caller]
    fn is_as_wanted(&self) {
        let mut wanted = self.picture().wanted();
        wanted.sort();
        assert_eq!(self.voters(), wanted);
        let nodes: BTreeSet<_> = self.members.iter().map(|member| &member.node).collect();
        assert_eq!(nodes.len(), self.members.len(), "expected one replica per node: {:?}", self.members);
        let leader = self.members.iter().find(|member| member.replica == self.leader).unwrap();
        let at_home = |member: &&Member| member.votes && member.region == RegionIndex(0);
        assert!(leader.region == RegionIndex(0) || !self.members.iter().any(|member| at_home(&member)));
    }
}

fn region(name: &str) -> RegionIndex {
    let number: u16 = name[1..].parse().unwrap();
    RegionIndex(number % REGIONS)
}

fn member(node: &str, replica: u64) -> Member {
    let (votes, is_heard, is_lost, behind, lacks_keys) = (false, true, false, 0, false);
    Member { replica, node: node.into(), region: region(node), votes, is_heard, is_lost, behind, lacks_keys }
}

#[test]
fn a_cluster_of_three_is_left_as_it_is_and_led_from_home() {
    let mut world = World::new(3);
    assert_eq!(world.picture().next(), Next::Settled);
    world.leader = 2;
    assert_eq!(world.picture().next(), Next::Do(Step::HandOver(vec![1])));
    assert_eq!(world.picture().standing().may_lead, ["n0"]);
    // Before any node has registered.
    world.registry = Registry::default();
    assert_eq!(world.settle(), Next::Settled);
    assert_eq!(world.voters(), ["n0", "n1", "n2"]);
}

#[test]
fn a_leader_without_the_regions_keys_gives_way_to_anybody_and_to_one_at_home_first() {
    let mut world = World::new(3);
    world.lacks_keys = true;
    assert_eq!(world.picture().next(), Next::Do(Step::HandOver(vec![2, 3])));
    world.leader = 2;
    assert_eq!(world.picture().next(), Next::Do(Step::HandOver(vec![1, 3])));
}

/// n0 and n3 are in the home region and have the keys; n1 and n2 do not. Each region has one voter.
fn with_two_holders() -> World {
    let mut world = World::new(4);
    world.keyless = vec!["n1", "n2"];
    assert_eq!(world.settle(), Next::Settled);
    world.is_as_wanted();
    world
}

#[test]
fn a_leader_that_no_other_voter_can_relieve_goes_once_one_that_can_votes_too() {
    let mut world = with_two_holders();
    for _ in 0..2 {
        let drained = world.leads();
        world.wish(drained, Wish::Drain);
        assert_eq!(world.settle(), Next::Settled);
        world.is_as_wanted();
        assert_eq!((world.leads(), world.voters().len()), (3 - drained, 3));
        world.wish(drained, Wish::Stay);
        assert_eq!(world.settle(), Next::Settled);
        world.is_as_wanted();
    }
    // No other node has the keys: the leader stays and reports why.
    let last = world.leads();
    world.keyless.push(if last == 0 { "n3" } else { "n0" });
    world.wish(last, Wish::Drain);
    world.tries();
    assert_eq!((world.leads(), world.voters().len()), (last, 4));
    assert_eq!(world.picture().standing().waits, Wait::Leads(format!("n{last}")).to_string());
}

#[test]
fn who_has_said_that_it_lacks_the_keys_is_not_asked_to_lead_and_not_named() {
    let mut world = World::new(3);
    world.leader = 2;
    world.of(0).for_each(|member| member.lacks_keys = true);
    assert_eq!(world.picture().next(), Next::Settled, "n0 is in the home region but lacks the keys");
    let standing = world.picture().standing();
    assert_eq!((standing.may_lead, standing.waits), (vec!["n1".to_owned(), "n2".to_owned()], String::new()));
    // No node has the keys: the leader reports that.
    world.lacks_keys = true;
    world.members.iter_mut().for_each(|member| member.lacks_keys = true);
    assert_eq!(world.picture().next(), Next::Settled);
    let standing = world.picture().standing();
    assert_eq!((standing.may_lead.len(), standing.waits), (0, Wait::Leads("n1".into()).to_string()));

    // The last node with the keys is drained: it stays as a fourth voter and reports why.
    let mut world = with_two_holders();
    let last = world.leads();
    world.keyless.push(if last == 0 { "n3" } else { "n0" });
    let keyless = world.keyless.clone();
    world.members.iter_mut().for_each(|member| member.lacks_keys = keyless.contains(&member.node.as_str()));
    world.wish(last, Wish::Drain);
    assert_eq!(world.settle(), Next::Wait(Wait::Nobody(format!("n{last}"))));
    assert_eq!((world.leads(), world.voters().len()), (last, 4));
    assert_eq!(world.picture().standing().waits, Wait::Leads(format!("n{last}")).to_string());
}

#[test]
fn who_stands_in_without_the_keys_gives_the_vote_of_the_dead_to_another_at_once() {
    let mut world = with_two_holders();
    let dead = world.leads();
    world.is_away(Some(dead));
    let other = world.of(1).next().unwrap().replica;
    world.leader = other;
    world.tries();
    assert_eq!(world.leads(), 3 - dead);
}

#[test]
fn a_learner_that_leads_hands_over_before_it_is_removed() {
    let mut world = World::new(4);
    world.settle();
    let leaving = world.leads();
    world.wish(leaving, Wish::Leave);
    let leader = world.leader;
    world.members.iter_mut().for_each(|member| member.votes = member.replica != leader);
    assert!(matches!(world.picture().next(), Next::Do(Step::HandOver(_))));
    assert_eq!(world.settle(), Next::Settled);
    assert!(world.of(leaving).next().is_none());
}

#[test]
fn three_become_nine_and_three_others_again() {
    let mut world = World::new(3);
    for number in 3..9 {
        world.comes(number);
        assert_eq!(world.settle(), Next::Settled);
        world.is_as_wanted();
        assert_eq!((world.members.len() as u64, world.voters().len()), (number + 1, 3));
    }
    for number in 0..6 {
        world.wish(number, Wish::Leave);
        assert_eq!(world.settle(), Next::Settled);
        assert!(world.of(number).next().is_none());
    }
    world.is_as_wanted();
    assert_eq!(world.voters(), ["n6", "n7", "n8"]);
}

#[test]
fn a_wiped_node_gets_its_vote_back_and_nothing_of_it_stays_behind() {
    let mut world = World::new(3);
    // Wiped twice, the second time while catching up.
    for _ in 0..2 {
        world.of(1).for_each(|member| member.is_heard = false);
        world.comes(1);
        let Next::Do(step @ Step::TakeIn { .. }) = world.picture().next() else { panic!("expected a new learner") };
        world.act(step);
    }
    assert_eq!(world.of(1).count(), 3);
    world.of(1).for_each(|member| member.behind = 0);
    assert_eq!(world.settle(), Next::Settled);
    assert_eq!(world.of(1).map(|member| member.replica).collect::<Vec<_>>(), [5]);
    world.is_as_wanted();
}

#[test]
fn a_node_that_is_lost_is_replaced_if_another_can_take_its_place() {
    let mut world = World::new(4);
    world.settle();
    let gone = world.members.iter().find(|member| member.votes && member.replica != world.leader).unwrap();
    let gone: u64 = gone.node[1..].parse().unwrap();
    world.of(gone).for_each(|member| member.is_heard = false);
    assert_eq!(world.settle(), Next::Settled, "a brief outage changes nothing");
    assert!(world.of(gone).all(|member| member.votes));
    world.of(gone).for_each(|member| member.is_lost = true);
    assert_eq!(world.settle(), Next::Settled);
    assert!(world.of(gone).all(|member| !member.votes) && world.voters().len() == 3);

    let mut three = World::new(3);
    three.of(2).for_each(|member| (member.is_heard, member.is_lost) = (false, true));
    assert_eq!(three.settle(), Next::Wait(Wait::Unheard("n2".into())));
    assert_eq!(three.voters(), ["n0", "n1", "n2"], "the voter count must not drop");
}

#[test]
fn a_node_that_is_drained_leads_nothing_even_while_nobody_can_take_its_vote() {
    let mut world = World::new(4);
    world.settle();
    let leader = world.members.iter().find(|member| member.replica == world.leader).unwrap().node.clone();
    let other = (0..4).find(|n| !world.voters().contains(&format!("n{n}"))).unwrap();
    world.of(other).for_each(|member| member.is_heard = false);
    world.wish(leader[1..].parse().unwrap(), Wish::Drain);
    assert_eq!(world.settle(), Next::Wait(Wait::Unheard(format!("n{other}"))));
    let now = world.members.iter().find(|member| member.replica == world.leader).unwrap();
    assert!(now.node != leader && world.voters().contains(&leader), "{now:?}");
}

/// Nodes fail, are wiped, drained and undrained in random order.
#[test]
fn whatever_happens_on_the_way_a_shard_gets_where_it_should_be() {
    for seed in 1..400_u64 {
        let mut chance = seed;
        let mut draw = |below: u64| {
            chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (chance >> 33) % below
        };
        let mut world = World::new(3 + draw(4));
        let count = world.registry.nodes.len() as u64;
        for _ in 0..60 {
            let number = draw(count);
            let leader = world.leader;
            let leads = world.of(number).any(|member| member.replica == leader);
            match draw(6) {
                // One at a time, to keep a quorum.
                0 if !leads => world.is_away(Some(number)),
                1 if !leads => {
                    world.comes(number);
                    world.is_away(None);
                }
                2 => {
                    let wish = [Wish::Stay, Wish::Drain, Wish::Leave][draw(3) as usize];
                    let step = RegistryStep::Wish { name: format!("n{number}"), wish };
                    world.registry = world.registry.after(&step).unwrap_or(world.registry);
                }
                3 => world.members.iter_mut().for_each(|member| member.behind = 0),
                _ => {
                    if let Next::Do(step) = world.picture().next() {
                        world.act(step);
                    }
                }
            }
        }
        (0..count).for_each(|number| world.wish(number, Wish::Stay));
        world.is_away(None);
        assert_eq!(world.settle(), Next::Settled, "seed {seed}: {:?}", world.members);
        world.is_as_wanted();
        assert_eq!(world.members.len() as u64, count, "seed {seed}");
    }
}

#[test]
fn a_lone_voter_is_joined_by_two_at_once() {
    let mut world = World::new(1);
    world.comes(1);
    world.comes(2);
    world.tries();
    world.of(1).for_each(|member| member.behind = 0);
    assert_eq!(world.picture().next(), Next::Wait(Wait::Filling { node: "n2".into(), behind: 1_000 }));
    world.of(2).for_each(|member| member.behind = 0);
    assert_eq!(world.picture().next(), Next::Do(Step::Vote { voters: [1, 2, 3].into(), keeps: true }));
}

#[test]
fn a_lone_voter_takes_a_single_one_if_there_is_no_third() {
    let mut world = World::new(1);
    world.comes(1);
    assert_eq!((world.settle(), world.voters().len()), (Next::Settled, 2));
}
