//! Chooses one shard's voters and learners, one node at a time: first for the policy and the failure domains, then for
//! the least copying, and last for the lowest load.

use super::{Cluster, Counts, Home};
use crate::cluster::assignment::Assignment;
use crate::cluster::registry::{NodeState, Site, Survival};
use crate::id::ShardId;

pub(super) struct Choice<'a> {
    pub(super) cluster: Cluster<'a>,
    pub(super) shard: ShardId,
    pub(super) home: Home,
    pub(super) current: &'a Assignment,
    pub(super) counts: &'a Counts,
    /// Whether nodes other than the shard's members may be chosen.
    pub(super) may_copy: bool,
}

/// A node's fitness for a replica, best first. Only a node that has the role already is kept although it is unfit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Fit,
    /// Drained, leaving, or outside a confined region.
    Unwanted,
    Dead,
}

/// What a node has of the shard, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    ThisRole,
    OtherRole,
    /// A member that is about to be removed.
    Copy,
    Nothing,
}

/// Sort key of a candidate; the lowest is chosen.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    fitness: Fitness,
    /// The node is not among the voters that an operator chose.
    is_unlisted: bool,
    /// The node's region gets votes only if the home region has too few nodes.
    is_last_resort: bool,
    is_region_taken: bool,
    /// Nodes already chosen in its zone.
    in_zone: usize,
    in_region: usize,
    is_remote: bool,
    presence: Presence,
    load: (i64, i64),
    /// The node does not vote in the shard now.
    is_new_voter: bool,
}

type Candidate<'a> = (&'a String, &'a Site);

impl<'a> Choice<'a> {
    pub(super) fn choose(&self) -> Assignment {
        let registry = self.cluster.registry;
        let mut chosen = Vec::new();
        for _ in 0..registry.policy(self.home).voters {
            chosen.extend(self.best(&chosen, true, |_, _| true));
        }
        let voters = chosen.len();
        let learners = registry.replica_policy(self.home).learners;
        // A dead learner may return with its data, so it stays unless another node can replace it.
        let is_needed = |name: &str, rank: &Rank| {
            self.cluster.is_wanted(self.home, name) && (learners.is_some() || !rank.is_region_taken)
        };
        while learners.is_none_or(|count| chosen.len() < voters + usize::from(count))
            && let Some(learner) = self.best(&chosen, false, is_needed)
        {
            chosen.push(learner);
        }
        let names = |nodes: &[Candidate<'_>]| {
            let mut names: Vec<_> = nodes.iter().map(|(name, _)| (*name).clone()).collect();
            names.sort_unstable();
            names
        };
        let (voters, learners) = chosen.split_at(voters);
        Assignment { voters: names(voters), learners: names(learners), ..Assignment::default() }
    }

    fn best(
        &self,
        chosen: &[Candidate<'a>],
        is_voter: bool,
        accepts: impl Fn(&str, &Rank) -> bool,
    ) -> Option<Candidate<'a>> {
        let nodes = self.cluster.registry.nodes.iter().filter(|(_, record)| record.state != NodeState::Gone);
        let others = nodes.map(|(name, record)| (name, &record.node.site)).filter(|node| !chosen.contains(node));
        let ranked = others.filter_map(|node| Some((self.rank(node, chosen, is_voter)?, node)));
        ranked.filter(|(rank, (name, _))| accepts(name, rank)).min().map(|(_, node)| node)
    }

    /// Such a leader verifies no proofs, so unreachable voters are replaced without delay.
    fn leader_lacks_keys(&self) -> bool {
        let status = self.cluster.statuses.get(&self.shard);
        status.is_some_and(|status| status.members.iter().any(|it| it.node == status.leader && it.lacks_keys))
    }

    /// `None` if the node cannot have the role.
    fn rank(&self, (name, site): Candidate<'_>, chosen: &[Candidate<'_>], is_voter: bool) -> Option<Rank> {
        let cluster = self.cluster;
        let registry = self.cluster.registry;
        let member = cluster.members(self.shard).iter().find(|member| member.node == *name);
        let role = if is_voter { &self.current.voters } else { &self.current.learners };
        let presence = match member {
            _ if role.contains(name) => Presence::ThisRole,
            _ if self.current.has(name) => Presence::OtherRole,
            Some(_) if cluster.can_receive(name) => Presence::Copy,
            None if cluster.can_receive(name) && self.may_copy => Presence::Nothing,
            _ => return None,
        };
        let is_unreachable = cluster.health.unreachable.contains(name);
        let is_dead = cluster.health.dead.contains(name) || (is_unreachable && self.leader_lacks_keys());
        let cannot_finish = self.current.joining.contains(name) && (is_dead || cluster.health.full.contains(name));
        // A new balancer has found no node dead yet, and must not give such a node its vote back.
        if cannot_finish || (is_voter && is_unreachable && presence == Presence::OtherRole) {
            return None;
        }
        let fitness = match (is_dead, cluster.is_wanted(self.home, name)) {
            (true, _) => Fitness::Dead,
            (false, false) => Fitness::Unwanted,
            (false, true) => Fitness::Fit,
        };
        // A voter in a lost region stays as that region's learner.
        let may_be_unfit = presence == Presence::ThisRole || (presence == Presence::OtherRole && !is_voter);
        if fitness != Fitness::Fit && !may_be_unfit {
            return None;
        }
        let is_remote = self.home != Some(site.region);
        let in_region = chosen.iter().filter(|(_, other)| other.region == site.region).count();
        // Load and votes change as shards move, and must not change the choice among assigned nodes.
        let is_assigned = presence <= Presence::OtherRole;
        Some(Rank {
            fitness,
            is_unlisted: is_voter && !registry.placed.get(&self.shard).is_some_and(|placed| placed.contains(name)),
            is_last_resort: is_voter && is_remote && registry.policy(self.home).survives == Survival::Zone,
            is_region_taken: in_region > 0,
            in_zone: chosen.iter().filter(|(_, other)| *other == site).count(),
            in_region,
            is_remote,
            presence,
            load: if is_assigned { (0, 0) } else { self.counts.of(self.home, name) },
            is_new_voter: !is_assigned && !member.is_some_and(|member| member.is_voter),
        })
    }
}
