//! Chooses a shard's voters. The choice is a pure function of the topology, so every leader reaches the same one.
//!
//! Rendezvous hashing on names and the shard id orders the regions, the zones of a region and the nodes of a zone.
//! Votes are assigned round-robin: one per region, then to zones that have none, then to the zones that have fewest.
//! Adding or removing a node therefore moves at most one vote per shard, and load is even.

use std::collections::BTreeMap;

use crate::cluster::registry::{Policy, Site, Survival};
use crate::crypto::canonical::sha256;
use crate::id::{RegionIndex, ShardId};

/// Sort key of a candidate; the lowest ranks vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The node is not among the voters that an operator chose.
    is_unlisted: bool,
    /// The node's region gets votes only if the home region has too few nodes.
    is_last_resort: bool,
    /// Another node of the same region ranks before this one.
    is_another_of_region: bool,
    /// Position within its zone.
    in_zone: usize,
    /// Position within its region.
    in_region: usize,
    /// Outside the home region.
    is_remote: bool,
    /// Rendezvous hash of the region, as the tie-break.
    region: u64,
}

/// The voters of `shard`, best first: as many as `policy` requires, or all nodes if there are fewer. Nodes in `placed`
/// are preferred; names that are not in `sites` are ignored.
pub fn voters<'a>(
    sites: &'a BTreeMap<String, Site>,
    (shard, home): (ShardId, Option<RegionIndex>),
    policy: Policy,
    placed: &[String],
) -> Vec<&'a str> {
    let mut zones: BTreeMap<&Site, Vec<(u64, &str)>> = BTreeMap::new();
    for (name, site) in sites {
        zones.entry(site).or_default().push((weight(shard, "node", name.as_bytes()), name));
    }
    let mut regions: BTreeMap<RegionIndex, Vec<(usize, u64, &str)>> = BTreeMap::new();
    for (site, mut nodes) in zones {
        nodes.sort_unstable();
        let zone = weight(shard, "zone", site.zone.as_bytes());
        let ranked = nodes.into_iter().enumerate().map(|(in_zone, (_, name))| (in_zone, zone, name));
        regions.entry(site.region).or_default().extend(ranked);
    }
    let mut ranks = Vec::with_capacity(sites.len());
    for (region, mut nodes) in regions {
        nodes.sort_unstable();
        let is_remote = home != Some(region);
        for (in_region, (in_zone, _, name)) in nodes.into_iter().enumerate() {
            let rank = Rank {
                is_unlisted: !placed.iter().any(|wanted| wanted == name),
                is_last_resort: policy.survives == Survival::Zone && is_remote,
                is_another_of_region: in_region > 0,
                in_zone,
                in_region,
                is_remote,
                region: weight(shard, "region", &region.0.to_be_bytes()),
            };
            ranks.push((rank, name));
        }
    }
    ranks.sort_unstable();
    ranks.into_iter().map(|(_, name)| name).take(usize::from(policy.voters)).collect()
}

fn weight(shard: ShardId, level: &str, name: &[u8]) -> u64 {
    let digest = sha256(&[&shard.0.to_be_bytes(), level.as_bytes(), &[0], name]);
    digest.0.first_chunk().map_or(0, |head| u64::from_be_bytes(*head))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const HOME: RegionIndex = RegionIndex(0);
    const SHARDS: std::ops::Range<u32> = 100..104;

    type Sites = BTreeMap<String, Site>;

    fn policies() -> [Policy; 4] {
        [Survival::Region, Survival::Zone]
            .map(|survives| [3, 5].map(|voters| Policy { survives, voters }))
            .concat()
            .try_into()
            .unwrap()
    }

    fn site(zone_index: usize) -> Site {
        Site { region: RegionIndex(u16::try_from(zone_index / 2).unwrap()), zone: ["a", "b"][zone_index % 2].into() }
    }

    /// Every topology of up to six nodes in three regions of two zones, ignoring node order.
    fn clusters() -> Vec<Sites> {
        let mut all = vec![vec![]];
        let mut last: Vec<Vec<usize>> = vec![vec![]];
        for _ in 0..6 {
            let more = |zone_indexes: &Vec<usize>| {
                let least = zone_indexes.last().copied().unwrap_or(0);
                (least..6).map(|zone_index| [zone_indexes.as_slice(), &[zone_index]].concat()).collect::<Vec<_>>()
            };
            last = last.iter().flat_map(more).collect();
            all.extend(last.clone());
        }
        let named = |zone_indexes: Vec<usize>| {
            zone_indexes
                .into_iter()
                .enumerate()
                .map(|(number, zone_index)| (format!("n{number}"), site(zone_index)))
                .collect()
        };
        all.into_iter().map(named).collect()
    }

    fn chosen(sites: &Sites, shard: u32, policy: Policy) -> BTreeSet<String> {
        voters(sites, (ShardId(shard), Some(HOME)), policy, &[]).into_iter().map(str::to_owned).collect()
    }

    fn count<T: Ord>(sites: &Sites, chosen: &BTreeSet<String>, of: impl Fn(&Site) -> T) -> usize {
        chosen.iter().map(|name| of(&sites[name])).collect::<BTreeSet<_>>().len()
    }

    #[test]
    fn three_nodes_in_three_regions_all_vote() {
        let sites: Sites = (0..3).map(|n| (format!("n{n}"), site(2 * n))).collect();
        for shard in SHARDS {
            for home in [None, Some(RegionIndex(0)), Some(RegionIndex(2))] {
                let mut all = voters(&sites, (ShardId(shard), home), Policy::default(), &[]);
                all.sort_unstable();
                assert_eq!(all, ["n0", "n1", "n2"]);
            }
        }
    }

    #[test]
    fn voters_span_the_most_failure_domains() {
        for sites in clusters() {
            let mut regions = BTreeSet::new();
            let mut zones = BTreeSet::new();
            for site in sites.values() {
                regions.insert(site.region);
                zones.insert(site.clone());
            }
            let home_sites: Sites = sites.clone().into_iter().filter(|(_, site)| site.region == HOME).collect();
            for policy in policies() {
                let most = usize::from(policy.voters);
                let chosen = chosen(&sites, 100, policy);
                assert_eq!(chosen.len(), sites.len().min(most), "{sites:?}");
                let here = chosen.iter().filter(|name| home_sites.contains_key(*name)).count();
                let zones_of_home = home_sites.values().collect::<BTreeSet<_>>().len();
                match policy.survives {
                    Survival::Region => {
                        assert_eq!(count(&sites, &chosen, |site| site.region), regions.len().min(most), "{sites:?}");
                        assert_eq!(count(&sites, &chosen, Site::clone), zones.len().min(most), "{sites:?}");
                        assert!(here > 0 || home_sites.is_empty(), "{sites:?}");
                    }
                    Survival::Zone => {
                        assert_eq!(here, home_sites.len().min(most), "{sites:?}");
                        let of_home = chosen.into_iter().filter(|name| home_sites.contains_key(name)).collect();
                        assert_eq!(count(&sites, &of_home, Site::clone), zones_of_home.min(most), "{sites:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn adding_a_node_moves_at_most_one_vote() {
        for sites in clusters() {
            for (zone_index, policy) in (0..6).flat_map(|zone_index| policies().map(|policy| (zone_index, policy))) {
                let mut more = sites.clone();
                more.insert("new".into(), site(zone_index));
                for shard in SHARDS {
                    let before = chosen(&sites, shard, policy);
                    let after = chosen(&more, shard, policy);
                    let added: Vec<_> = after.difference(&before).collect();
                    assert!(added.is_empty() || added == ["new"], "{sites:?} and {zone_index}: {before:?}, {after:?}");
                }
            }
        }
    }

    #[test]
    fn votes_are_balanced_across_nodes() {
        let mut sites: Sites = (0..6).map(|n| (format!("n{n}"), site(0))).collect();
        let shares = |sites: &Sites| {
            let mut shares = BTreeMap::<String, usize>::new();
            for shard in 0..1_000 {
                chosen(sites, shard, Policy::default())
                    .into_iter()
                    .for_each(|name| *shares.entry(name).or_default() += 1);
            }
            shares
        };
        // 3,000 votes.
        assert!(shares(&sites).values().all(|share| (420..580).contains(share)), "{:?}", shares(&sites));
        sites.insert("new".into(), site(0));
        assert!((350..510).contains(&shares(&sites)["new"]));
    }

    #[test]
    fn placed_nodes_vote_and_others_fill_the_rest() {
        let sites: Sites = (0..6).map(|n| (format!("n{n}"), site(n))).collect();
        let placed = ["n5".to_owned(), "n4".into(), "nobody".into()];
        let chosen = voters(&sites, (ShardId(100), Some(HOME)), Policy::default(), &placed);
        assert_eq!(chosen.len(), 3);
        assert!(chosen.contains(&"n4") && chosen.contains(&"n5") && !chosen.contains(&"nobody"));
    }
}
