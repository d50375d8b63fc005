//! Plans a shard's Raft membership changes, one safe step at a time. The next step depends only on the current members
//! and the registry, so a new leader continues where the last one stopped.
//!
//! ```text
//!   a replica asks to join ─► learner ─ caught up ─► replaces its node's previous replica
//!   a learner that should vote, caught up ─► swaps with a voter that should not, which becomes a learner
//!   a single voter (after a disaster recovery) ─ two learners caught up ─► three voters
//!   a decommissioned node loses its vote, then its replica
//!   a learner that the assignment does not list ─ every listed node has caught up ─► removed
//! ```
//!
//! **Invariant:** a reachable voter is demoted only if a reachable, caught-up replica replaces it, or if there are more
//! voters than the policy requires.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::placement::voters;
use crate::cluster::registry::{NodeState, Policy, Registry, Site};
use crate::id::{RegionIndex, ShardId};
use crate::mutant;

/// Largest lag, in entries, at which a learner may be promoted.
pub const VOTER_LAG_MAX: u64 = 64;
/// Largest lag, in entries, at which a voter may receive leadership.
pub const LEADER_LAG_MAX: u64 = 16;

/// A replica of a shard, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub replica: u64,
    pub node: String,
    /// The node's region when it joined. The registry takes precedence.
    pub region: RegionIndex,
    pub is_voter: bool,
    /// Whether the replica responded recently.
    pub is_reachable: bool,
    /// Whether the replica has been unreachable for so long that another should vote in its place.
    pub is_dead: bool,
    /// Replication lag, in entries.
    pub lag: u64,
    /// Whether the node reported that it lacks the region's keys. If so, it cannot check device proofs and should not
    /// lead.
    pub lacks_keys: bool,
}

/// Input of the planner: a shard as its leader sees it.
#[derive(Clone, Debug)]
pub struct ShardView<'a> {
    pub shard: ShardId,
    /// The shard's home region; `None` for a directory shard.
    pub home: Option<RegionIndex>,
    pub registry: &'a Registry,
    pub members: &'a [Member],
    /// Replica id of the leader.
    pub leader: u64,
    /// Whether the leader has the region's keys. If not, any voter that has them is a better leader.
    pub has_keys: bool,
    /// Replicas that have asked to join, by node name.
    pub join_requests: &'a BTreeMap<String, u64>,
}

/// An action for the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    AddLearner {
        node: String,
        replica: u64,
    },
    SetVoters {
        /// Replica ids of all voters after the change.
        voters: BTreeSet<u64>,
        /// Whether demoted voters stay as learners instead of being removed.
        retain: bool,
    },
    RemoveLearners(BTreeSet<u64>),
    /// Transfers leadership to the first of these voters that accepts.
    TransferLeadership(Vec<u64>),
}

/// Why a needed membership change cannot proceed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocked {
    Unreachable(String),
    CatchingUp {
        node: String,
        lag: u64,
    },
    /// No other node can take over this node's vote.
    NoCandidate(String),
    /// This node should not lead, but no voter has taken over yet.
    StillLeader(String),
}

/// The planner's decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Membership and leadership are as desired.
    Settled,
    Do(Step),
    Blocked(Blocked),
}

/// A shard's membership status, as reported by its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardStatus {
    /// The version of the node registry that this status is based on.
    pub version: u64,
    /// Name of the leader's node.
    pub leader: String,
    /// The shard's replicas, sorted by node name.
    pub members: Vec<Member>,
    /// Names of the nodes that should vote.
    pub desired_voters: Vec<String>,
    /// Names of the best eligible leaders: caught-up voters that have the region's keys.
    pub may_lead: Vec<String>,
    /// One-line reason why the next change is blocked; empty if it is not.
    pub blocked_reason: String,
}

impl std::fmt::Display for Blocked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unreachable(node) => write!(f, "{node} is unreachable"),
            Self::CatchingUp { node, lag } => write!(f, "{node} is catching up and lags by {lag} entries"),
            Self::NoCandidate(node) => write!(f, "no other node can take over the vote of {node}"),
            Self::StillLeader(node) => write!(f, "{node} leads until a voter that has the region's keys takes over"),
        }
    }
}

impl ShardView<'_> {
    pub fn status(&self) -> ShardStatus {
        let leader = self.members.iter().find(|member| member.replica == self.leader);
        let mut members = self.members.to_vec();
        members.sort_by(|a, b| (&a.node, a.replica).cmp(&(&b.node, b.replica)));
        let desired = self.desired_voters();
        let eligible = || self.members.iter().filter(|member| can_lead(member));
        let best = eligible().map(|member| self.rank(member, &desired)).max();
        let may_lead = eligible().filter(|member| Some(self.rank(member, &desired)) == best);
        let should_not = |leader: &&Member| !self.has_keys || !desired.contains(&leader.node);
        let leads = leader.filter(should_not).map(|leader| Blocked::StillLeader(leader.node.clone()));
        let blocked_reason = match self.plan() {
            // There are enough other voters, but none of them can lead.
            Plan::Blocked(Blocked::NoCandidate(node)) if leads == Some(Blocked::StillLeader(node.clone())) => leads,
            Plan::Blocked(blocked) => Some(blocked),
            // The transfer repeats forever if no voter accepts, and is never planned if none has the keys.
            Plan::Settled | Plan::Do(Step::TransferLeadership(_)) => leads,
            Plan::Do(_) => None,
        };
        ShardStatus {
            version: self.registry.version,
            leader: leader.map(|member| member.node.clone()).unwrap_or_default(),
            members,
            may_lead: may_lead.map(|member| member.node.clone()).collect(),
            desired_voters: desired,
            blocked_reason: blocked_reason.map(|blocked| blocked.to_string()).unwrap_or_default(),
        }
    }

    /// Names of the nodes that should vote.
    pub fn desired_voters(&self) -> Vec<String> {
        // A leader without the region's keys cannot verify proofs, so unreachable members are replaced without delay.
        let is_dead = |member: &Member| member.is_dead || (!self.has_keys && !member.is_reachable);
        let mut sites = BTreeMap::new();
        for member in self.members {
            // An unregistered node counts as Active, because all nodes of a new cluster start that way.
            let may_vote = matches!(self.registry.state(&member.node), None | Some(NodeState::Active));
            let all_dead = self.replicas_on(&member.node).all(is_dead);
            if may_vote && !all_dead {
                sites.insert(member.node.clone(), self.site(member));
            }
        }
        let placed = self.registry.placed.get(&self.shard).map_or(&[][..], Vec::as_slice);
        let policy = self.registry.policy(self.home);
        let mut ranked = voters(&sites, (self.shard, self.home), Policy { voters: u8::MAX, ..policy }, placed);
        // A sole vote stays where it is, so that a node that has only just joined can fail without harm.
        if policy.voters == 1 {
            let has = |node: &str, property: fn(&Member) -> bool| self.replicas_on(node).any(property);
            let is_placed = |node: &str| placed.iter().any(|wanted| wanted == node);
            ranked.sort_by_key(|node| {
                (!is_placed(node), has(node, |it| it.lacks_keys), !has(node, |it| it.is_voter && it.is_reachable))
            });
        }
        // Other members stand in for assigned voters that have not joined yet or are dead.
        if let Some(assignment) = self.registry.assignments.get(&self.shard) {
            let is_assigned = |node: &str| assignment.voters.iter().any(|voter| voter == node);
            ranked.sort_by_key(|node| (!is_assigned(node), !self.replicas_on(node).any(|member| member.is_voter)));
        }
        ranked.into_iter().take(usize::from(policy.voters)).map(str::to_owned).collect()
    }

    fn site(&self, member: &Member) -> Site {
        let known = self.registry.nodes.get(&member.node).map(|known| known.node.site.clone());
        known.unwrap_or(Site { region: member.region, zone: String::new() })
    }

    fn replicas_on<'s>(&'s self, node: &'s str) -> impl Iterator<Item = &'s Member> {
        self.members.iter().filter(move |member| member.node == node)
    }

    fn current_voters(&self) -> BTreeSet<u64> {
        self.members.iter().filter(|member| member.is_voter).map(|member| member.replica).collect()
    }

    pub fn plan(&self) -> Plan {
        let desired = self.desired_voters();
        let voting = match self.replacement().or_else(|| self.removal(&desired)) {
            Some(step) => Plan::Do(step),
            None => self.plan_voters(&desired),
        };
        match (voting, self.leadership(&desired)) {
            (Plan::Do(step), _) | (_, Some(step)) => Plan::Do(step),
            (voting, None) => voting,
        }
    }

    /// The next step in adding a replica that asked to join. It replaces any replica that its node had before.
    fn replacement(&self) -> Option<Step> {
        let may_join =
            |node: &str| self.registry.may_have_replicas(node) && self.registry.is_assigned(self.shard, node);
        for (node, replica) in self.join_requests.iter().filter(|(node, _)| may_join(node)) {
            let Some(new) = self.replicas_on(node).find(|member| member.replica == *replica) else {
                return Some(Step::AddLearner { node: node.clone(), replica: *replica });
            };
            let old: Vec<_> = self.replicas_on(node).filter(|member| member.replica != *replica).collect();
            if old.is_empty() || !new.is_reachable {
                continue;
            }
            let ids: BTreeSet<_> = old.iter().map(|member| member.replica).collect();
            if !old.iter().any(|member| member.is_voter) {
                return Some(Step::RemoveLearners(ids));
            }
            if new.lag <= VOTER_LAG_MAX {
                let voters = self.current_voters().difference(&ids).copied().chain([*replica]).collect();
                return Some(Step::SetVoters { voters, retain: false });
            }
        }
        None
    }

    /// Removes the learners of decommissioned nodes, and those that the assigned nodes have replaced. The leader can be
    /// one, if it committed its own demotion; it transfers leadership first.
    fn removal(&self, desired: &[String]) -> Option<Step> {
        let is_surplus = |member: &Member| {
            let may_stay = self.registry.may_have_replicas(&member.node);
            let Some(assignment) = self.registry.assignments.get(&self.shard) else {
                // A leaving node needs the metadata for as long as it has other shards.
                let has_shards = self.registry.assignments.values().any(|other| other.has(&member.node));
                return !(may_stay || (has_shards && member.is_reachable));
            };
            let has_joined = |node: &String| {
                let was_filled = !assignment.joining.contains(node);
                self.replicas_on(node).any(|member| self.is_ready(member) || (member.is_dead && was_filled))
            };
            let is_replaced = member.is_dead || assignment.nodes().all(has_joined);
            (!may_stay && !member.is_reachable)
                || (is_replaced && !assignment.has(&member.node) && !desired.contains(&member.node))
        };
        let is_leaving = |member: &&Member| !member.is_voter && member.replica != self.leader && is_surplus(member);
        let gone: BTreeSet<_> = self.members.iter().filter(is_leaving).map(|member| member.replica).collect();
        (!gone.is_empty()).then_some(Step::RemoveLearners(gone))
    }

    /// Plans to add, remove or swap one voter. A lone voter may add two; see [`Self::grow_single_voter`].
    fn plan_voters(&self, desired: &[String]) -> Plan {
        let voting: Vec<_> = self.members.iter().filter(|member| member.is_voter).collect();
        let count = usize::from(self.registry.policy(self.home).voters);
        let missing = desired.iter().filter(|node| !voting.iter().any(|member| member.node == **node));
        let missing: Vec<_> = missing.filter_map(|node| self.replicas_on(node).last()).collect();
        let surplus: Vec<_> = voting.iter().filter(|member| !desired.contains(&member.node)).copied().collect();
        let unreachable_voter = voting.iter().find(|member| !member.is_reachable);
        // The leader transfers leadership before it is demoted. No reachable voter is demoted while another is down.
        let may_demote =
            |old: &&&Member| old.replica != self.leader && (!old.is_reachable || unreachable_voter.is_none());
        let outgoing =
            surplus.iter().filter(may_demote).min_by_key(|member| (member.is_reachable, member.replica)).copied();
        let incoming = missing.iter().find(|member| self.is_ready(member)).copied();
        if let Some(next) = (voting.len() == 1).then(|| self.grow_single_voter(&missing)).flatten() {
            return next;
        }
        let has_excess = missing.is_empty() && voting.len() > count;
        // The new voter may be the only other node with the region's keys, so it joins the leader and then takes over.
        let is_led_by_surplus = voting.len() <= count && surplus.iter().any(|old| old.replica == self.leader);
        mutant!(let has_excess = has_excess || crate::mutants::demotes_early(voting.len(), missing.is_empty()));
        match (incoming, outgoing) {
            (Some(_), _) if voting.len() < count => self.change_voters(incoming, None),
            (_, Some(_)) if has_excess => self.change_voters(None, outgoing),
            (Some(_), Some(_)) => self.change_voters(incoming, outgoing),
            (Some(_), None) if is_led_by_surplus => self.change_voters(incoming, None),
            _ => self.explain_block(missing.first().copied(), surplus.first().copied(), unreachable_voter.copied()),
        }
    }

    /// A single voter adds two voters at once, because a group of two tolerates no failure. It adds just one if there
    /// is no third candidate (two copies are better than one), or if it lacks the keys and must hand over to serve.
    fn grow_single_voter(&self, missing: &[&Member]) -> Option<Plan> {
        let (ready, pending): (Vec<&Member>, Vec<&Member>) = missing.iter().partition(|member| self.is_ready(member));
        match (ready.as_slice(), pending.first()) {
            ([second, third, ..], _) => Some(self.change_voters([*second, *third], None)),
            ([_], Some(pending)) if self.has_keys => Some(self.explain_block(Some(pending), None, None)),
            _ => None,
        }
    }

    fn change_voters<'s>(&'s self, incoming: impl IntoIterator<Item = &'s Member>, outgoing: Option<&Member>) -> Plan {
        let stay = self.members.iter().filter(|member| member.is_voter && outgoing.is_none_or(|old| old != *member));
        let voters = stay.chain(incoming).map(|member| member.replica).collect();
        Plan::Do(Step::SetVoters { voters, retain: true })
    }

    /// Why a pending promotion or demotion cannot proceed.
    fn explain_block(
        &self,
        pending: Option<&Member>,
        old: Option<&Member>,
        unreachable_voter: Option<&Member>,
    ) -> Plan {
        match (pending.filter(|pending| !self.is_ready(pending)).or(old.and(unreachable_voter)), old) {
            (Some(pending), _) => {
                let reachable = self.replicas_on(&pending.node).find(|member| member.is_reachable);
                let node = pending.node.clone();
                Plan::Blocked(match reachable {
                    Some(member) => Blocked::CatchingUp { node, lag: member.lag },
                    None => Blocked::Unreachable(node),
                })
            }
            (None, Some(old)) => Plan::Blocked(Blocked::NoCandidate(old.node.clone())),
            (None, None) => Plan::Settled,
        }
    }

    /// Whether `member` can be promoted: it is reachable, caught up and its node's only replica.
    fn is_ready(&self, member: &Member) -> bool {
        member.is_reachable && member.lag <= VOTER_LAG_MAX && self.replicas_on(&member.node).count() == 1
    }

    /// Leadership preference, higher is better: node is Active, should remain a voter, is in the home region.
    fn rank(&self, member: &Member, desired: &[String]) -> (bool, bool, bool) {
        let is_active = matches!(self.registry.state(&member.node), None | Some(NodeState::Active));
        (is_active, desired.contains(&member.node), self.home == Some(self.site(member).region))
    }

    /// Transfers leadership if any voter ranks above the leader.
    fn leadership(&self, desired: &[String]) -> Option<Step> {
        let rank = |member: &Member| self.rank(member, desired);
        let leader = self.members.iter().find(|member| member.replica == self.leader)?;
        let is_better = |member: &&Member| {
            can_lead(member) && member.replica != self.leader && (!self.has_keys || rank(member) > rank(leader))
        };
        let mut better: Vec<_> = self.members.iter().filter(is_better).collect();
        better.sort_by_key(|member| (std::cmp::Reverse(rank(member)), member.lag, member.replica));
        (!better.is_empty())
            .then(|| Step::TransferLeadership(better.into_iter().map(|member| member.replica).collect()))
    }
}

fn can_lead(member: &Member) -> bool {
    member.is_voter && member.is_reachable && member.lag <= LEADER_LAG_MAX && !member.lacks_keys
}

#[cfg(test)]
mod tests;
