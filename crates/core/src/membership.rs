//! Plans a shard's Raft membership changes, one safe step at a time. The next step depends only on the current members
//! and the registry, so a new leader continues where the last one stopped.
//!
//! ```text
//!   a replica asks to join ─► learner ─ caught up ─► replaces its node's previous replica
//!   a learner that should vote, caught up ─► swaps with a voter that should not, which becomes a learner
//!   a single voter (after a recovery) ─ two learners caught up ─► three voters
//!   a decommissioned node loses its vote, then its replica
//! ```
//!
//! **Invariant:** a reachable voter is demoted only if a reachable, caught-up replica replaces it, or if there are more
//! voters than the policy requires.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{RegionIndex, ShardId};
use crate::placement::voters;
use crate::registry::{NodeState, Registry, Site};

/// Largest lag, in entries, at which a learner may be promoted.
pub const VOTER_BEHIND_MAX: u64 = 64;
/// Largest lag, in entries, at which a voter may receive leadership.
pub const LEADER_BEHIND_MAX: u64 = 16;

/// A replica of a shard, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub replica: u64,
    pub node: String,
    /// The node's region when it joined. The registry takes precedence.
    pub region: RegionIndex,
    pub votes: bool,
    /// It responded recently.
    pub is_heard: bool,
    /// It has been unreachable for so long that its vote should move.
    pub is_lost: bool,
    /// Replication lag, in entries.
    pub behind: u64,
    /// Its node reported that it lacks the region's keys. It could not admit proofs, so it should not lead.
    pub lacks_keys: bool,
}

/// Input of the planner: a shard as its leader sees it.
#[derive(Clone, Debug)]
pub struct Picture<'a> {
    pub shard: ShardId,
    /// `None` for a directory shard.
    pub home: Option<RegionIndex>,
    pub registry: &'a Registry,
    pub members: &'a [Member],
    /// Replica id of the leader.
    pub leader: u64,
    /// Whether the leader has the region's keys. If not, any voter that has them is a better leader.
    pub has_keys: bool,
    /// Replicas that have asked to join, by node name.
    pub asking: &'a BTreeMap<String, u64>,
}

/// An action for the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    TakeIn {
        node: String,
        replica: u64,
    },
    Vote {
        /// The complete new set.
        voters: BTreeSet<u64>,
        /// Whether demoted voters stay as learners instead of being removed.
        keeps: bool,
    },
    Remove(BTreeSet<u64>),
    /// Transfers leadership to the first of these voters that accepts.
    HandOver(Vec<u64>),
}

/// Why a needed membership change cannot proceed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    Unheard(String),
    Filling {
        node: String,
        behind: u64,
    },
    /// No other node can take over this node's vote.
    Nobody(String),
    /// This node should not lead, but no voter has taken over yet.
    Leads(String),
}

/// The planner's decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Membership and leadership are as desired.
    Settled,
    Do(Step),
    Wait(Wait),
}

/// A shard's membership status, as reported by its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The registry version that it is based on.
    pub version: u64,
    /// Node name.
    pub leader: String,
    /// Sorted by node.
    pub members: Vec<Member>,
    /// Names of the nodes that should vote.
    pub wanted: Vec<String>,
    /// Names of the best eligible leaders: caught-up voters that have the region's keys.
    pub may_lead: Vec<String>,
    /// One-line reason why the next change is blocked; empty if it is not.
    pub waits: String,
}

impl std::fmt::Display for Wait {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unheard(node) => write!(f, "{node} is unreachable"),
            Self::Filling { node, behind } => write!(f, "{node} is catching up and lags by {behind} entries"),
            Self::Nobody(node) => write!(f, "no other node can take over the vote of {node}"),
            Self::Leads(node) => write!(f, "{node} leads until a voter that has the region's keys takes over"),
        }
    }
}

impl Picture<'_> {
    pub fn standing(&self) -> Standing {
        let leader = self.members.iter().find(|member| member.replica == self.leader);
        let mut members = self.members.to_vec();
        members.sort_by(|a, b| (&a.node, a.replica).cmp(&(&b.node, b.replica)));
        let wanted = self.wanted();
        let fit = || self.members.iter().filter(|member| is_fit(member));
        let best = fit().map(|member| self.rank(member, &wanted)).max();
        let may_lead = fit().filter(|member| Some(self.rank(member, &wanted)) == best);
        let should_not = |leader: &&Member| !self.has_keys || !wanted.contains(&leader.node);
        let leads = leader.filter(should_not).map(|leader| Wait::Leads(leader.node.clone()));
        let waits = match self.next() {
            // There are enough other voters, but none of them can lead.
            Next::Wait(Wait::Nobody(node)) if leads == Some(Wait::Leads(node.clone())) => leads,
            Next::Wait(wait) => Some(wait),
            // The transfer repeats forever if no voter accepts, and is never planned if none has the keys.
            Next::Settled | Next::Do(Step::HandOver(_)) => leads,
            Next::Do(_) => None,
        };
        Standing {
            version: self.registry.version,
            leader: leader.map(|member| member.node.clone()).unwrap_or_default(),
            members,
            may_lead: may_lead.map(|member| member.node.clone()).collect(),
            wanted,
            waits: waits.map(|wait| wait.to_string()).unwrap_or_default(),
        }
    }

    /// Names of the nodes that should vote.
    pub fn wanted(&self) -> Vec<String> {
        // A leader without the region's keys cannot admit proofs, so unreachable members are replaced without delay.
        let is_lost = |member: &Member| member.is_lost || (!self.has_keys && !member.is_heard);
        let mut sites = BTreeMap::new();
        for member in self.members {
            // An unregistered node counts as Active, because all nodes of a new cluster start that way.
            let may_vote = matches!(self.registry.state(&member.node), None | Some(NodeState::Active));
            let all_lost = self.of(&member.node).all(is_lost);
            if may_vote && !all_lost {
                sites.insert(member.node.clone(), self.site(member));
            }
        }
        let placed = self.registry.placed.get(&self.shard).map_or(&[][..], Vec::as_slice);
        let chosen = voters(&sites, (self.shard, self.home), self.registry.policy(self.home), placed);
        chosen.into_iter().map(str::to_owned).collect()
    }

    fn site(&self, member: &Member) -> Site {
        let known = self.registry.nodes.get(&member.node).map(|known| known.node.site.clone());
        known.unwrap_or(Site { region: member.region, zone: String::new() })
    }

    fn of<'s>(&'s self, node: &'s str) -> impl Iterator<Item = &'s Member> {
        self.members.iter().filter(move |member| member.node == node)
    }

    fn voting(&self) -> BTreeSet<u64> {
        self.members.iter().filter(|member| member.votes).map(|member| member.replica).collect()
    }

    pub fn next(&self) -> Next {
        let wanted = self.wanted();
        let voting = match self.replacement().or_else(|| self.removal()) {
            Some(step) => Next::Do(step),
            None => self.votes(&wanted),
        };
        match (voting, self.leadership(&wanted)) {
            (Next::Do(step), _) | (_, Some(step)) => Next::Do(step),
            (voting, None) => voting,
        }
    }

    /// Each node has one replica per shard: a joining replica replaces any that its node had before.
    fn replacement(&self) -> Option<Step> {
        for (node, replica) in self.asking.iter().filter(|(node, _)| self.registry.may_have_replicas(node)) {
            let Some(new) = self.of(node).find(|member| member.replica == *replica) else {
                return Some(Step::TakeIn { node: node.clone(), replica: *replica });
            };
            let old: Vec<_> = self.of(node).filter(|member| member.replica != *replica).collect();
            if old.is_empty() || !new.is_heard {
                continue;
            }
            let ids: BTreeSet<_> = old.iter().map(|member| member.replica).collect();
            if !old.iter().any(|member| member.votes) {
                return Some(Step::Remove(ids));
            }
            if new.behind <= VOTER_BEHIND_MAX {
                let voters = self.voting().difference(&ids).copied().chain([*replica]).collect();
                return Some(Step::Vote { voters, keeps: false });
            }
        }
        None
    }

    /// Removes the learners of decommissioned nodes. The leader can be one, if it committed its own demotion; it
    /// transfers leadership first.
    fn removal(&self) -> Option<Step> {
        let leaves = |member: &&Member| {
            !member.votes && member.replica != self.leader && !self.registry.may_have_replicas(&member.node)
        };
        let gone: BTreeSet<_> = self.members.iter().filter(leaves).map(|member| member.replica).collect();
        (!gone.is_empty()).then_some(Step::Remove(gone))
    }

    /// Adds, removes or moves one vote. [`Self::grow_single_voter`] is the exception.
    fn votes(&self, wanted: &[String]) -> Next {
        let voting: Vec<_> = self.members.iter().filter(|member| member.votes).collect();
        let count = usize::from(self.registry.policy(self.home).voters);
        let missing = wanted.iter().filter(|node| !voting.iter().any(|member| member.node == **node));
        let missing: Vec<_> = missing.filter_map(|node| self.of(node).last()).collect();
        let surplus: Vec<_> = voting.iter().filter(|member| !wanted.contains(&member.node)).copied().collect();
        let away = voting.iter().find(|member| !member.is_heard);
        // The leader transfers leadership before it is demoted. No reachable voter is demoted while another is down.
        let may_go = |old: &&&Member| old.replica != self.leader && (!old.is_heard || away.is_none());
        let goes = surplus.iter().filter(may_go).min_by_key(|member| (member.is_heard, member.replica)).copied();
        let comes = missing.iter().find(|member| self.is_ready(member)).copied();
        if let Some(next) = (voting.len() == 1).then(|| self.first_votes(&missing)).flatten() {
            return next;
        }
        let is_over = missing.is_empty() && voting.len() > count;
        // The new voter may be the only other node with the region's keys, so it joins the leader and then takes over.
        let is_led_by_surplus = voting.len() <= count && surplus.iter().any(|old| old.replica == self.leader);
        #[cfg(kindred_mutants)]
        let is_over = is_over
            || (crate::mutants::is("vote-goes-first") && voting.len() > 1)
            || (crate::mutants::is("drained-below-the-count") && missing.is_empty());
        match (comes, goes) {
            (Some(_), _) if voting.len() < count => self.vote(comes, None),
            (_, Some(_)) if is_over => self.vote(None, goes),
            (Some(_), Some(_)) => self.vote(comes, goes),
            (Some(_), None) if is_led_by_surplus => self.vote(comes, None),
            _ => self.why_not((missing.first().copied(), surplus.first().copied()), away.copied()),
        }
    }

    /// A single voter adds two voters at once, because a group of two tolerates no failure. It adds just one if there
    /// is no third candidate (two copies are better than one), or if it lacks the keys and must hand over to serve.
    fn first_votes(&self, missing: &[&Member]) -> Option<Next> {
        let (ready, late): (Vec<&Member>, Vec<&Member>) = missing.iter().partition(|member| self.is_ready(member));
        match (ready.as_slice(), late.first()) {
            ([second, third, ..], _) => Some(self.vote([*second, *third], None)),
            ([_], Some(late)) if self.has_keys => Some(self.why_not((Some(late), None), None)),
            _ => None,
        }
    }

    fn vote<'s>(&'s self, comes: impl IntoIterator<Item = &'s Member>, goes: Option<&Member>) -> Next {
        let stay = self.members.iter().filter(|member| member.votes && goes.is_none_or(|old| old != *member));
        let voters = stay.chain(comes).map(|member| member.replica).collect();
        Next::Do(Step::Vote { voters, keeps: true })
    }

    /// Why a pending promotion or demotion cannot proceed.
    fn why_not(&self, (late, old): (Option<&Member>, Option<&Member>), away: Option<&Member>) -> Next {
        match (late.filter(|late| !self.is_ready(late)).or(old.and(away)), old) {
            (Some(late), _) => {
                let filled = self.of(&late.node).find(|member| member.is_heard);
                let node = late.node.clone();
                Next::Wait(match filled {
                    Some(member) => Wait::Filling { node, behind: member.behind },
                    None => Wait::Unheard(node),
                })
            }
            (None, Some(old)) => Next::Wait(Wait::Nobody(old.node.clone())),
            (None, None) => Next::Settled,
        }
    }

    /// Whether it is reachable, caught up and its node's only replica.
    fn is_ready(&self, member: &Member) -> bool {
        member.is_heard && member.behind <= VOTER_BEHIND_MAX && self.of(&member.node).count() == 1
    }

    /// Leadership preference, higher is better: node is Active, should remain a voter, is in the home region.
    fn rank(&self, member: &Member, wanted: &[String]) -> (bool, bool, bool) {
        let takes_part = matches!(self.registry.state(&member.node), None | Some(NodeState::Active));
        (takes_part, wanted.contains(&member.node), self.home == Some(self.site(member).region))
    }

    /// Transfers leadership if any voter ranks above the leader.
    fn leadership(&self, wanted: &[String]) -> Option<Step> {
        let rank = |member: &Member| self.rank(member, wanted);
        let leader = self.members.iter().find(|member| member.replica == self.leader)?;
        let is_better = |member: &&Member| {
            is_fit(member) && member.replica != self.leader && (!self.has_keys || rank(member) > rank(leader))
        };
        let mut better: Vec<_> = self.members.iter().filter(is_better).collect();
        better.sort_by_key(|member| (std::cmp::Reverse(rank(member)), member.behind, member.replica));
        (!better.is_empty()).then(|| Step::HandOver(better.into_iter().map(|member| member.replica).collect()))
    }
}

fn is_fit(member: &Member) -> bool {
    member.votes && member.is_heard && member.behind <= LEADER_BEHIND_MAX && !member.lacks_keys
}

#[cfg(test)]
#[path = "membership_tests.rs"]
mod tests;
