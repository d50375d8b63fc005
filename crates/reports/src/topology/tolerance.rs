//! The failures that a shard can survive right now, judged by where its healthy voters are.

use kindred_core::cluster::membership::VOTER_LAG_MAX;
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeStanding, ShardStanding};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tolerance {
    /// Whether a leader has a majority of the voters.
    pub quorum: bool,
    /// How many more nodes may fail.
    pub nodes: usize,
    /// Whether any one zone may fail. The nodes of a region that name no zone count as one zone.
    pub(super) zone: bool,
    /// Whether any one region may fail.
    pub(super) region: bool,
}

impl Tolerance {
    pub fn of(shard: &ShardStanding, topology: &GetTopologyReply) -> Self {
        let voters = || shard.members.iter().filter(|member| member.votes);
        let healthy = voters().filter(|member| member.is_heard && member.behind <= VOTER_LAG_MAX);
        let node = |name: &str| topology.nodes.iter().find(|node| node.name == name).cloned().unwrap_or_default();
        let healthy: Vec<_> = healthy.map(|member| (node(&member.node), !member.lacks_keys)).collect();
        let quorum = !shard.leader.is_empty();
        let majority = voters().count() / 2 + 1;
        // Besides a majority, a voter that has the region's keys must remain to lead.
        let may_lead = healthy.iter().filter(|(_, has_keys)| *has_keys).count();
        let spare = if quorum { healthy.len().saturating_sub(majority).min(may_lead.saturating_sub(1)) } else { 0 };
        let survives = |is_same: fn(&NodeStanding, &NodeStanding) -> bool| {
            let survives_without = |(lost, _): &(NodeStanding, bool)| {
                let left = || healthy.iter().filter(|(node, _)| !is_same(node, lost));
                left().count() >= majority && left().any(|(_, has_keys)| *has_keys)
            };
            spare > 0 && healthy.iter().all(survives_without)
        };
        let zone = survives(|a, b| a.region == b.region && a.zone == b.zone);
        Self { quorum, nodes: spare, zone, region: survives(|a, b| a.region == b.region) }
    }

    /// What both shards survive.
    pub fn and(self, other: Self) -> Self {
        Self {
            quorum: self.quorum && other.quorum,
            nodes: self.nodes.min(other.nodes),
            zone: self.zone && other.zone,
            region: self.region && other.region,
        }
    }
}

/// Completes "survives the loss of".
impl std::fmt::Display for Tolerance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let domain = match (self.region, self.zone) {
            (true, _) => " or a region",
            (_, true) => " or a zone",
            _ => "",
        };
        match self.nodes {
            0 if !self.quorum => f.write_str("nothing (no quorum)"),
            0 => f.write_str("nothing"),
            1 => write!(f, "1 node{domain}"),
            nodes => write!(f, "{nodes} nodes{domain}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use kindred_wire::pb::admin::v1::MemberStanding;

    use super::*;

    /// Each voter is two letters, its region and its zone. An uppercase one is unreachable; zone x has no keys.
    fn tolerance(leader: &str, voters: &str) -> String {
        let (nodes, members) = (0..)
            .zip(voters.split(' '))
            .map(|(n, site)| {
                let name = format!("n{n}");
                let is_heard = site == site.to_lowercase();
                let (region, zone) = site.split_at(1);
                let node =
                    NodeStanding { name: name.clone(), region: region.into(), zone: zone.into(), ..Default::default() };
                (
                    node,
                    MemberStanding { node: name, votes: true, is_heard, lacks_keys: zone == "x", ..Default::default() },
                )
            })
            .unzip();
        let shard = ShardStanding { leader: leader.into(), members, ..Default::default() };
        Tolerance::of(&shard, &GetTopologyReply { nodes, ..Default::default() }).to_string()
    }

    #[test]
    fn tolerance_follows_the_healthy_voters() {
        for (voters, expected) in [
            ("ea ua aa", "1 node or a region"),
            ("ea eb ec", "1 node or a zone"),
            ("ea ea ua", "1 node"),
            ("ea ua AA", "nothing"),
            ("ea", "nothing"),
            ("ea ux ax", "nothing"),
            ("ea eb ux ax ax", "1 node or a zone"),
            ("ea eb ua ub aa", "2 nodes or a region"),
            ("ea eb ua ub AA", "1 node or a zone"),
        ] {
            assert_eq!(tolerance("n0", voters), expected, "{voters}");
        }
        assert_eq!(tolerance("", "ea UA AA"), "nothing (no quorum)");
    }
}
