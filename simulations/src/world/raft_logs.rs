//! Reads the durable part of each replica's Raft log, for [`kindred_check::raft`].

use std::collections::BTreeSet;

use kindred_check::raft::{Entry, ReplicaLog};
use kindred_core::id::ShardId;
use kindred_replica::raft::codec::Compact as _;
use kindred_replica::raft::types::{LogEntry, LogId};
use kindred_replica::state::{decode_position, decode_voters};
use kindred_store::codec::{self, Kind};
use kindred_store::engine::{Column, Read};
use kindred_store::keys::{self, MetaKey};
use openraft::EntryPayload;

use crate::world::World;
use crate::world::fault_injection::VOTERS;
use crate::world::node::SimNode;
use crate::world::observer::read_replica_id;

/// How many entries the periodic comparison of Raft logs reads from the end of each log. It ignores older entries.
const TAIL_ENTRIES: u64 = 64;

pub struct ShardLogs {
    pub shard: u32,
    /// The voters according to the most advanced replica. `None` while any node is impaired, because data loss voids
    /// the guarantees about majorities.
    pub voters: Option<Vec<u64>>,
    /// One log per readable replica.
    pub replicas: Vec<ReplicaLog>,
}

impl World {
    pub fn logs(&self) -> Vec<ShardLogs> {
        let is_intact = self.impaired().next().is_none();
        let shards = self.map.shards();
        let logs = shards.into_iter().map(|(shard, _)| {
            let intact = self.member_nodes().filter(move |sim_node| !self.is_corrupt(sim_node.index, shard));
            ShardLogs {
                shard: shard.0,
                voters: self.voters(shard).and_then(|mut sets| sets.pop()).map(Vec::from_iter).filter(|_| is_intact),
                replicas: intact.filter_map(|sim_node| log(sim_node, shard)).collect(),
            }
        });
        logs.collect()
    }

    /// The voters according to the most advanced replica.
    fn voters(&self, shard: ShardId) -> Option<Vec<BTreeSet<u64>>> {
        let intact = self.member_nodes().filter(|sim_node| !self.is_corrupt(sim_node.index, shard));
        intact.filter_map(|sim_node| voters(sim_node, shard)).max_by_key(|(applied, _)| *applied).map(|(_, sets)| sets)
    }

    /// Whether any shard has fewer voters than its target, as after a recovery.
    pub(super) fn lacks_voters(&self) -> bool {
        let mut sets = self.map.shards().into_iter().filter_map(|(shard, _)| self.voters(shard)).flatten();
        sets.any(|voters| voters.len() < VOTERS)
    }

    /// Whether any assignment or any replica, in memory or on disk, lists this node as a voter.
    pub(super) fn is_voter(&self, node: usize) -> bool {
        let name = self.setup.name(node);
        let running = self.member_nodes().filter_map(|sim_node| sim_node.replicas());
        let is_recorded = |(shard, _)| {
            let mut ids =
                self.member_nodes().filter_map(|sim_node| voters(sim_node, shard)).flat_map(|(_, sets)| sets).flatten();
            self.replica_id(node, shard).is_some_and(|own| ids.any(|id| id == own))
        };
        running.flat_map(|replicas| replicas.status()).any(|status| status.voters.contains(&name))
            || self.map.hosted().into_iter().any(is_recorded)
            || self.registry().assignments.values().any(|assignment| assignment.voters.contains(&name))
    }
}

/// The replica's applied index and its voters there. A joint configuration has two sets, the new one last.
fn voters(sim_node: &SimNode, shard: ShardId) -> Option<(u64, Vec<BTreeSet<u64>>)> {
    let record = sim_node.disk().get(Column::Meta, &keys::meta(shard, MetaKey::Applied)).ok()??;
    let voters = decode_voters(&record)?;
    Some((decode_position(&record)?.1.map_or(0, |id| id.index), voters))
}

fn log(sim_node: &SimNode, shard: ShardId) -> Option<ReplicaLog> {
    let disk = sim_node.disk();
    let replica = read_replica_id(disk.as_ref(), shard)?;
    // Applied entries are committed, even if they are not durable here.
    let applied = disk.get(Column::Meta, &keys::meta(shard, MetaKey::Applied)).ok()?;
    let committed = applied.and_then(|record| decode_position(&record)?.1).map_or(0, |id| id.index);
    let (first, entries) = disk.durable(|durable| entries(durable, shard))?;
    Some(ReplicaLog { node: sim_node.name.clone(), replica, first, entries, committed })
}

fn entries(durable: &dyn Read, shard: ShardId) -> Option<(u64, Vec<Entry>)> {
    let end = keys::log_end(shard);
    let Some((last, _)) = durable.last(Column::Log, &keys::log(shard, 0), &end).ok()? else {
        return Some((purged(durable, shard).map_or(0, |id| id.index + 1), Vec::new()));
    };
    let (_, last) = keys::parse_log(&last).ok()?;
    let from = keys::log(shard, (last + 1).saturating_sub(TAIL_ENTRIES));
    let pairs = durable.scan(Column::Log, &from, &end, usize::MAX).ok()?;
    let entries: Vec<Entry> = pairs.iter().map(|(_, record)| entry(record)).collect::<Option<_>>()?;
    Some((entries.first().map_or(0, |first| first.index), entries))
}

fn purged(disk: &dyn Read, shard: ShardId) -> Option<LogId> {
    let record = disk.get(Column::Meta, &keys::meta(shard, MetaKey::Purged)).ok()??;
    LogId::decode(codec::unwrap_record(Kind::Purged, &record).ok()?).ok()
}

/// The id of the last entry in the log, which may have been purged.
pub(super) fn last_log_id(disk: &dyn Read, shard: ShardId) -> Option<LogId> {
    let last = disk.last(Column::Log, &keys::log(shard, 0), &keys::log_end(shard)).ok()?;
    let last = last.and_then(|(_, record)| LogEntry::decode(codec::unwrap_record(Kind::Entry, &record).ok()?).ok());
    last.map(|entry| entry.log_id).max(purged(disk, shard))
}

fn entry(record: &bytes::Bytes) -> Option<Entry> {
    let LogEntry { log_id, payload } = LogEntry::decode(codec::unwrap_record(Kind::Entry, record).ok()?).ok()?;
    // The stored checksum covers the whole record.
    let digest = record.last_chunk::<4>().map(|sum| format!("{:08x}", u32::from_be_bytes(*sum)))?;
    let configurations = match &payload {
        EntryPayload::Membership(membership) => membership.get_joint_config().as_slice(),
        _ => &[],
    };
    let voters = configurations.first_chunk().map(|[before, after]| (before.len(), after.len()));
    Some(Entry { index: log_id.index, term: log_id.leader_id.term, digest, voters })
}
