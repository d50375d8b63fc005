//! What this node knows to be wrong with itself and its peers.

use std::collections::BTreeSet;
use std::time::Duration;

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::limits::ARCHIVE_LAG_MS_MAX;
use kindred_health::facts::{Fact, FactKind};
use kindred_health::steps::Journey;
use kindred_wire::shards::Shards;

const WRITE_TIME_MAX: Duration = Duration::from_secs(2);

/// `None` until this node belongs to a cluster.
pub(crate) fn observe(shards: &dyn Shards) -> Option<Vec<Fact>> {
    let view = shards.local_view();
    let node = shards.node_name();
    let own = view.nodes.get(&node).filter(|_| !view.registry.nodes.is_empty())?;
    let peers = shards.health_peers().into_iter();
    let down: Vec<_> =
        peers.filter(|(name, is_up)| !is_up && view.registry.nodes.contains_key(name)).map(|it| it.0).collect();
    let mut facts: Vec<_> = down.iter().map(|name| Fact::new(FactKind::NodeDown, name, "")).collect();

    let map = shards.map();
    let is_leaderless = |shard, _| shards.leader(shard).is_none();
    let detail = if down.is_empty() { String::new() } else { format!("no answer from {}", down.join(", ")) };
    let lacks_directory =
        map.shards().into_iter().any(|(shard, region)| region.is_none() && shards.leader(shard).is_none());
    let no_quorum = of_shards(&map, Fact::new(FactKind::NoQuorum, "", &detail), is_leaderless);
    facts.extend(no_quorum.or(lacks_directory.then(|| Fact::new(FactKind::NoDirectoryQuorum, "", &detail))));

    let own_fact = |kind, detail: &str| Fact::new(kind, &node, detail);
    let lacks_keys = |shard, region| shards.is_leader(shard) && shards.ticket_keys(region).active().is_none();
    facts.extend(of_shards(&map, own_fact(FactKind::LeaderLacksKeys, ""), lacks_keys));
    if own.is_short_of_disk {
        let full = of_shards(&map, own_fact(FactKind::DiskFull, ""), |shard, _| shards.is_leader(shard));
        facts.push(full.unwrap_or_else(|| own_fact(FactKind::DiskLow, "")));
    }
    if view.log_write_time >= WRITE_TIME_MAX {
        let stalled = Fact { lasted_ms: view.log_write_time.as_millis() as u64, ..own_fact(FactKind::DiskStalled, "") };
        let as_leader = of_shards(&map, stalled.clone(), |shard, _| shards.is_leader(shard));
        facts.push(as_leader.unwrap_or(Fact { kind: FactKind::FollowerDiskStalled, journeys: Vec::new(), ..stalled }));
    }
    if own.has_wrong_keys {
        facts.push(own_fact(FactKind::KeyRefused, ""));
    } else if shards.cluster().is_none() {
        let refused =
            own_fact(FactKind::NodeRefused, "its settings differ from the cluster's, or its region is not ready");
        let is_alone = view.registry.nodes.len() == 1;
        facts.push(if is_alone { Fact { journeys: Journey::ALL.into(), total_at: 1, ..refused } } else { refused });
    }
    if own.archive.lag_ms > ARCHIVE_LAG_MS_MAX && !own.archive.problem.is_empty() {
        facts.push(own_fact(FactKind::ArchiveLagging, &own.archive.problem));
    }
    Some(facts)
}

/// Limits `fact` to the regions of the shards that it `affects`. `None` if there are none.
fn of_shards(map: &ShardMap, fact: Fact, affects: impl Fn(ShardId, RegionIndex) -> bool) -> Option<Fact> {
    let regional: Vec<_> = map.shards().into_iter().filter_map(|(shard, region)| Some((shard, region?))).collect();
    let affected: Vec<_> = regional.iter().filter(|(shard, region)| affects(*shard, *region)).collect();
    let regions = affected.iter().filter_map(|(_, region)| map.regions.get(usize::from(region.0)));
    let regions = Vec::from_iter(regions.map(|region| region.name.clone()).collect::<BTreeSet<_>>());
    (!affected.is_empty()).then(|| Fact { regions, total_at: (2 * affected.len() > regional.len()).into(), ..fact })
}
