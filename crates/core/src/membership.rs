//! How a shard's members come to be those that it should have: one step at a time, each of which leaves it whole. What is next follows
//! from who is a member now and from what is registered, so the next leader goes on where the last one stopped.
//!
//! ```text
//!   a node asks for its place ─► learner ─ filled ─► it has the place of what its node had before
//!   a learner that should vote, filled ─► votes instead of one that should not, which stays a learner
//!   a lone voter, as a recovery leaves it ─ two learners filled ─► three vote
//!   a node that leaves: its vote goes first, its replica after it
//! ```
//!
//! **Invariant:** a voter that is heard of goes only when another one that is heard of, and lacks nothing much, comes in its place,
//! or when there are more than the policy asks for.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{RegionIndex, ShardId};
use crate::placement::voters;
use crate::registry::{NodeState, Registry, Site};

/// A replica that lacks at most so many entries may get a vote.
pub const VOTER_BEHIND_MAX: u64 = 64;
/// A voter that lacks at most so many entries may be given leadership.
pub const LEADER_BEHIND_MAX: u64 = 16;

/// A replica of a shard, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub replica: u64,
    /// Name of its node.
    pub node: String,
    /// Region of its node when it became a member; what is registered counts more.
    pub region: RegionIndex,
    /// False for a learner.
    pub votes: bool,
    /// It answered a moment ago.
    pub is_heard: bool,
    /// Nothing was heard of it for so long that others are to vote.
    pub is_lost: bool,
    /// Entries that it lacks.
    pub behind: u64,
    /// Its node has said that it lacks the keys of the shard's region: it could take no proof, so it is not to lead.
    pub lacks_keys: bool,
}

/// A shard, as its leader sees it.
#[derive(Clone, Debug)]
pub struct Picture<'a> {
    /// The shard.
    pub shard: ShardId,
    /// Its home; none for the directory.
    pub home: Option<RegionIndex>,
    /// The nodes.
    pub registry: &'a Registry,
    /// All members.
    pub members: &'a [Member],
    /// The replica that leads.
    pub leader: u64,
    /// False if it lacks the keys of the shard's region: it can take no proof, so whoever has them leads better.
    pub has_keys: bool,
    /// Replicas that ask for the place of their nodes, by node.
    pub asking: &'a BTreeMap<String, u64>,
}

/// Something for the leader to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// This replica, which asks, becomes a learner.
    TakeIn {
        /// Its node.
        node: String,
        /// Its id.
        replica: u64,
    },
    /// These are the voters from now on.
    Vote {
        /// All of them.
        voters: BTreeSet<u64>,
        /// Who votes no more stays as a learner; else it is no member any more.
        keeps: bool,
    },
    /// These learners are no members any more.
    Remove(BTreeSet<u64>),
    /// One of these voters is to lead, the first that will.
    HandOver(Vec<u64>),
}

/// Why a shard is not as it should be, and nothing is to be done just now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Nothing is heard of this node.
    Unheard(String),
    /// This node's replica is being filled.
    Filling {
        /// The node.
        node: String,
        /// Entries that it lacks.
        behind: u64,
    },
    /// No other node can take the vote of this one.
    Nobody(String),
    /// This node leads, though it should not, and no voter has taken that from it yet.
    Leads(String),
}

/// What is next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Nothing: it is as it should be.
    Settled,
    /// This.
    Do(Step),
    /// Time has to pass, or something has to come back.
    Wait(Wait),
}

/// How a shard stands, for whoever asks its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Version of the registry that this follows from.
    pub version: u64,
    /// Name of the node that leads.
    pub leader: String,
    /// All members, by node.
    pub members: Vec<Member>,
    /// Names of the nodes that should vote.
    pub wanted: Vec<String>,
    /// Names of the nodes that may lead: they have the region's keys, and none that votes and has them would be better.
    pub may_lead: Vec<String>,
    /// What the next move waits for, one line of English; empty if nothing does.
    pub waits: String,
}

impl std::fmt::Display for Wait {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unheard(node) => write!(f, "nothing is heard of {node}"),
            Self::Filling { node, behind } => write!(f, "{node} is being filled, and lacks {behind} entries"),
            Self::Nobody(node) => write!(f, "no other node can take the vote of {node}"),
            Self::Leads(node) => write!(f, "{node} leads until a voter that has the region's keys takes over"),
        }
    }
}

impl Picture<'_> {
    /// For whoever asks.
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
            // Others have votes enough; none of them can lead.
            Next::Wait(Wait::Nobody(node)) if leads == Some(Wait::Leads(node.clone())) => leads,
            Next::Wait(wait) => Some(wait),
            // If nobody is willing, this is next for ever; if nobody has the keys, nothing is.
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
        // While a leader without the region's keys stands in, nobody there can prove anything: who is silent is not waited for.
        let is_lost = |member: &Member| member.is_lost || (!self.has_keys && !member.is_heard);
        let mut sites = BTreeMap::new();
        for member in self.members {
            // A node that has not announced itself yet counts as one that has: a new cluster begins so.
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

    /// What is next.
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

    /// One replica for each node: who asks takes the place of whatever its node had before.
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

    /// Learners of nodes that leave. One may lead, if a change of the voters was finished by one that was to go: it hands over first.
    fn removal(&self) -> Option<Step> {
        let leaves = |member: &&Member| {
            !member.votes && member.replica != self.leader && !self.registry.may_have_replicas(&member.node)
        };
        let gone: BTreeSet<_> = self.members.iter().filter(leaves).map(|member| member.replica).collect();
        (!gone.is_empty()).then_some(Step::Remove(gone))
    }

    /// One vote comes, goes or moves; but see [`Self::first_votes`].
    fn votes(&self, wanted: &[String]) -> Next {
        let voting: Vec<_> = self.members.iter().filter(|member| member.votes).collect();
        let count = usize::from(self.registry.policy(self.home).voters);
        let missing = wanted.iter().filter(|node| !voting.iter().any(|member| member.node == **node));
        let missing: Vec<_> = missing.filter_map(|node| self.of(node).last()).collect();
        let surplus: Vec<_> = voting.iter().filter(|member| !wanted.contains(&member.node)).copied().collect();
        let away = voting.iter().find(|member| !member.is_heard);
        // The leader first hands over. And while another voter is away, one that is there is not for moving.
        let may_go = |old: &&&Member| old.replica != self.leader && (!old.is_heard || away.is_none());
        let goes = surplus.iter().filter(may_go).min_by_key(|member| (member.is_heard, member.replica)).copied();
        let comes = missing.iter().find(|member| self.is_ready(member)).copied();
        if let Some(next) = (voting.len() == 1).then(|| self.first_votes(&missing)).flatten() {
            return next;
        }
        let is_over = missing.is_empty() && voting.len() > count;
        // Who comes may be the only other one with the region's keys. So it votes beside the leader, and then takes over.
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

    /// A lone voter is joined by two at once, for of two voters neither may be lost. It takes a single one if no third is in sight, since
    /// two disks are better than one, or if it lacks the keys and can serve nobody before it has handed over.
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

    /// What a vote that is to come, or one that is to go, waits for.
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

    /// It can vote at once, and is all that its node has.
    fn is_ready(&self, member: &Member) -> bool {
        member.is_heard && member.behind <= VOTER_BEHIND_MAX && self.of(&member.node).count() == 1
    }

    /// The greater, the better it is that this one leads: its node takes part, it is to go on voting, it is at home.
    fn rank(&self, member: &Member, wanted: &[String]) -> (bool, bool, bool) {
        let takes_part = matches!(self.registry.state(&member.node), None | Some(NodeState::Active));
        (takes_part, wanted.contains(&member.node), self.home == Some(self.site(member).region))
    }

    /// Better voters to lead than the one that does.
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

/// It could lead at once.
fn is_fit(member: &Member) -> bool {
    member.votes && member.is_heard && member.behind <= LEADER_BEHIND_MAX && !member.lacks_keys
}

#[cfg(test)]
#[path = "membership_tests.rs"]
mod tests;
