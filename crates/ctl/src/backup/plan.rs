//! Lets the nodes of a restore onto several agree, through the markers beside the backups.
//!
//! Every node computes the same placement. The first records a plan with its id and the new incarnation, and the others
//! join that plan.
//!
//! **Invariant:** a node is restored at most once in a plan, and a second plan begins only after the first has finished
//! or the operator has abandoned it.

use std::collections::BTreeMap;

use kindred_backup::{Listing, Name, RestorePlan};
use kindred_core::id::RegionIndex;
use kindred_core::limits::{NODE_NAME_BYTES_MAX, NODES_MAX};
use kindred_process::output::Exit;

/// Parses `--nodes`. `regions` are the cluster's.
pub(super) fn parse_nodes(entries: &[String], regions: &[String]) -> Result<BTreeMap<String, RegionIndex>, String> {
    if entries.len() > NODES_MAX {
        return Err(format!("a cluster has at most {NODES_MAX} nodes"));
    }
    let mut nodes = BTreeMap::new();
    for entry in entries.iter().map(|entry| entry.trim()) {
        let (name, region) = match (entry.split_once('='), regions) {
            (Some(pair), _) => pair,
            (None, [only]) => (entry, only.as_str()),
            (None, _) => return Err(format!("{entry:?} needs its region, as NAME=REGION")),
        };
        if !(1..=NODE_NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_whitespace) {
            return Err(format!("{name:?} is not a node name; separate the names with commas"));
        }
        let Some((index, _)) = (0..).zip(regions).find(|(_, known)| *known == region) else {
            return Err(format!("{region:?} is not in cluster.regions, which has {}", regions.join(", ")));
        };
        if nodes.insert(name.to_owned(), RegionIndex(index)).is_some() {
            return Err(format!("{name} is listed twice"));
        }
    }
    Ok(nodes)
}

/// One node of a plan. Nodes are numbered in the order of their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) nodes: usize,
    pub(super) number: usize,
}

impl Member {
    pub(super) fn plan(self, backup: Name, incarnation: u64) -> RestorePlan {
        RestorePlan { incarnation, backup, id: self.id, nodes: self.nodes }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    NewIncarnation,
    /// Another node has begun this plan, in this incarnation.
    Join(u64),
    /// This node has finished its part of this plan before, in this incarnation.
    AlreadyRestored(u64),
}

/// The plans that have neither finished nor been abandoned, each with the number of its nodes that have finished.
pub(super) fn unfinished(listing: &Listing) -> impl Iterator<Item = (RestorePlan, usize)> {
    listing.plans.iter().map(|(plan, finished)| (*plan, finished.len())).filter(|(plan, finished)| {
        *finished < plan.nodes && plan.incarnation == listing.latest_incarnation(plan.backup.cluster)
    })
}

/// Decides how a restore of `backup` relates to the cluster's latest plan. A restore onto one node is no `member`.
pub(super) fn next(listing: &Listing, backup: Name, member: Option<Member>, after: u64) -> anyhow::Result<Next> {
    let latest = listing.latest_incarnation(backup.cluster);
    let mut next = Next::NewIncarnation;
    for (plan, finished) in &listing.plans {
        if plan.backup.cluster != backup.cluster || plan.incarnation != latest || latest <= after {
            continue;
        }
        match member.filter(|member| member.plan(backup, latest) == *plan) {
            Some(member) if finished.contains(&member.number) => next = Next::AlreadyRestored(latest),
            Some(_) => next = Next::Join(latest),
            None if finished.len() == plan.nodes => {}
            None => {
                let difference = if plan.backup == backup { "other --nodes" } else { "another backup" };
                return Err(Exit::refused(format!(
                    "a restore with {difference} is unfinished: {} of its {} nodes have restored {}. Give every node \
                     the same --name and --nodes. To abandon that restore, empty the data directories of its nodes, \
                     and pass --after-incarnation {latest}",
                    finished.len(),
                    plan.nodes,
                    plan.backup
                )));
            }
        }
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use kindred_core::id::ClusterId;

    use super::*;

    #[test]
    fn nodes_need_known_regions_and_distinct_names() {
        let parse = |text: &str, regions: &str| {
            let split = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
            parse_nodes(&split(text), &split(regions))
        };
        let expected = BTreeMap::from([("a".to_owned(), RegionIndex(0)), ("b".to_owned(), RegionIndex(1))]);
        assert_eq!(parse("b=us, a=eu", "eu,us"), Ok(expected));
        assert_eq!(parse("a,b", "eu").unwrap().len(), 2);
        for (text, regions, problem) in [
            ("a", "eu,us", "needs its region"),
            ("a=ap", "eu,us", "not in cluster.regions"),
            ("a,a=eu", "eu", "listed twice"),
            ("a,", "eu", "not a node name"),
            ("a b", "eu", "with commas"),
        ] {
            assert!(parse(text, regions).unwrap_err().contains(problem), "{text}");
        }
    }

    #[test]
    fn an_abandoned_plan_is_not_unfinished() {
        let backup = Name { time_ms: 1, cluster: ClusterId([7; 16]), incarnation: 0 };
        let plans = [16, 32].map(|incarnation| RestorePlan { incarnation, backup, id: 5, nodes: 2 });
        let mut listing = Listing::default();
        listing.plans.extend(plans.map(|plan| (plan, [0].into())));
        assert_eq!(unfinished(&listing).collect::<Vec<_>>(), [(plans[1], 1)]);
    }

    #[test]
    fn an_unfinished_plan_admits_only_its_own_nodes_and_each_once() {
        let backup = Name { time_ms: 1, cluster: ClusterId([7; 16]), incarnation: 0 };
        let [first, second] = [0, 1].map(|number| Member { id: 5, nodes: 2, number });
        let decide = |finished: &[usize], backup_now, member, after| {
            let mut listing = Listing::default();
            listing.plans.insert(first.plan(backup, 16), finished.iter().copied().collect());
            next(&listing, backup_now, member, after).map_err(|error| error.to_string())
        };
        assert_eq!(decide(&[0], backup, Some(second), 0), Ok(Next::Join(16)));
        assert_eq!(decide(&[0], backup, Some(first), 0), Ok(Next::AlreadyRestored(16)));
        assert_eq!(decide(&[0], backup, Some(first), 16), Ok(Next::NewIncarnation));
        let newer = Name { time_ms: 2, ..backup };
        let other = Member { id: 6, ..second };
        for (backup, member, problem) in
            [(backup, Some(other), "other --nodes"), (backup, None, "other --nodes"), (newer, Some(second), "another")]
        {
            assert!(decide(&[0], backup, member, 0).unwrap_err().contains(problem));
            assert_eq!(decide(&[0, 1], backup, member, 0), Ok(Next::NewIncarnation));
        }
    }
}
