//! Destroys all disks except enough for one replica of each shard, and recovers the cluster onto one survivor. The
//! expected data loss is computed from the logs beforehand, so that the checkers detect a recovery that loses more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kindred_check::RecoveredAccount;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{AccountId, ShardId};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::apply::apply;
use kindred_model::conformance::RealShard;
use kindred_replica::disaster_recovery;
use kindred_replica::raft::codec::Compact as _;
use kindred_replica::raft::types::{LogEntry, LogId};
use kindred_store::codec::{self, Kind};
use kindred_store::engine::{Column, Engine, Read};
use kindred_store::keys;
use kindred_store::simulated::SimEngine;
use openraft::EntryPayload;

use crate::world::applied::{self, Recovery, Shards};
use crate::world::final_state::{position, state};
use crate::world::node::SimNode;
use crate::world::{EventKind, Milestone, World};
use crate::{SimError, trace};

/// The first random stream used by recoveries.
const RECOVERY_RNG_STREAM: u64 = 300;
/// Number of random streams for recoveries. The restart count selects one, so that recoveries do not share a stream.
const RECOVERY_RNG_STREAMS: u64 = 600;

impl World {
    /// Recovers from the survivor's disk, and from another for each shard that it lacks, as `kindred recover` does.
    /// Then heals all faults, which starts every other node with an empty disk. Returns the ids that the recovery
    /// reports to have no account.
    pub fn recover(&mut self, survivor: usize) -> Result<Vec<AccountId>, SimError> {
        let mut missing = Vec::new();
        self.record_recovery(|world| world.rebuild(survivor, &mut missing))?;
        self.heal()?;
        Ok(missing)
    }

    fn rebuild(&mut self, survivor: usize, missing: &mut Vec<AccountId>) -> Result<Recovery, SimError> {
        let sim_node = self.node(survivor)?;
        let sources = self.sources(survivor);
        sources.iter().try_for_each(|node| self.crash(*node))?;
        sim_node.kill_switch.disarm();
        sim_node.disk().set_free_bytes(None);
        let disks: Vec<_> = sources.iter().map(|node| self.nodes[*node].disk()).collect();
        let engines: Vec<&dyn Engine> = disks.iter().map(|disk| disk.as_ref() as &dyn Engine).collect();
        let map = disaster_recovery::latest_map(&engines, &self.setup.map())?;
        let shards: Vec<_> = map.shards().into_iter().map(|(shard, _)| shard).collect();
        let kept = shards.iter().map(|shard| (*shard, self.surviving_prefix(&sources, *shard))).collect();
        let survivors =
            shards.iter().filter_map(|shard| Some((*shard, surviving_state(&disks, &map, *shard)?))).collect();
        for node in self.members().into_iter().filter(|node| *node != survivor) {
            match sources.contains(&node) {
                true => self.replace_disk(node, SimEngine::new())?,
                false => self.wipe(node)?,
            }
        }
        let env = self.env(RECOVERY_RNG_STREAM + self.restarts % RECOVERY_RNG_STREAMS);
        let report = disaster_recovery::recover(&engines, &map, &env, &mut |_| {})?;
        trace::line(format_args!("recovered {} accounts in incarnation {}", report.accounts, report.incarnation));
        *missing = report.missing_sample;
        if sources.len() > 1 {
            self.reach(Milestone::RecoveredFromSeveralNodes);
        }
        self.continue_from(survivor, &map, kept, survivors)
    }

    /// Makes the disk of `survivor`, which has just been rebuilt from the logs up to `kept`, the cluster's state.
    pub(super) fn continue_from(
        &mut self,
        survivor: usize,
        map: &ShardMap,
        kept: BTreeMap<ShardId, u64>,
        survivors: Shards,
    ) -> Result<Recovery, SimError> {
        let sim_node = self.node(survivor)?;
        self.map = disaster_recovery::latest_map(&[sim_node.disk().as_ref()], map)?.into();
        for (&shard, &log_index) in &kept {
            let accounts = accounts(&sim_node, shard);
            self.emit(EventKind::Recovered { shard: shard.0, node: survivor, log_index, accounts });
        }
        self.survivor = Some(survivor);
        self.observer.take_deletions();
        self.checks.failures.on_new_data(survivor);
        self.checks.versions.on_recovery();
        // The recovery uses the current release, and so do the nodes that replace the lost ones.
        self.members().into_iter().try_for_each(|node| self.set_old_release(node, false))?;
        let read = |(shard, _)| Some((shard, applied::records(sim_node.disk().as_ref(), shard)?));
        let recovered = self.map.shards().into_iter().filter_map(read).collect();
        Ok(Recovery { incarnations: 1, kept, survivors, recovered, map: ShardMap::clone(&self.map) })
    }

    /// A ready node from which a recovery loses no entry that any replica has applied. `None` while any node is
    /// impaired.
    pub fn up_to_date_node(&self) -> Option<usize> {
        let has_all = |node: usize| {
            let sources = self.sources(node);
            let mut shards = self.map.hosted().into_iter();
            shards.all(|(shard, _)| {
                let applied = self.members.iter().filter_map(|node| self.applied_index(*node, shard)).max();
                Some(self.surviving_prefix(&sources, shard)) >= applied
            })
        };
        self.members().into_iter().find(|node| self.impaired.is_empty() && self.is_ready(*node) && has_all(*node))
    }

    /// Whether a disk that the recovery needs has a corrupt record. A recovery that reads one refuses to continue.
    pub fn would_recover_from_corruption(&self, survivor: usize) -> bool {
        let sources = self.sources(survivor);
        self.corrupt_replicas.keys().any(|(node, _)| sources.contains(node))
            || sources.iter().any(|node| self.nodes[*node].is_damaged())
    }

    /// The nodes whose disks survive: the survivor, then the most advanced holder of each shard that is still missing.
    fn sources(&self, survivor: usize) -> Vec<usize> {
        let mut sources = vec![survivor];
        for (shard, _) in self.map.hosted() {
            let holders = self.holders(shard);
            let has_shard = |node: &usize| holders.contains(node) && self.applied_index(*node, shard).is_some();
            if self.registry().assignments.contains_key(&shard) && !sources.iter().any(has_shard) {
                let best = holders.iter().copied().max_by_key(|node| self.applied_index(*node, shard));
                sources.extend(best.filter(|node| !sources.contains(node)));
            }
        }
        sources
    }

    pub(super) fn applied_index(&self, node: usize, shard: ShardId) -> Option<u64> {
        position(self.nodes[node].disk().as_ref(), shard).map(|(_, log_index)| log_index)
    }

    /// The index of the last committed entry that any of the sources has.
    fn surviving_prefix(&self, sources: &[usize], shard: ShardId) -> u64 {
        let logs: BTreeMap<usize, Vec<LogEntry>> =
            self.member_nodes().map(|sim_node| (sim_node.index, log(sim_node.disk().as_ref(), shard))).collect();
        let own: BTreeSet<LogId> =
            sources.iter().filter_map(|node| logs.get(node)).flatten().map(|entry| entry.log_id).collect();
        // The most up-to-date log has every committed entry. Two logs are identical up to their last common entry.
        let latest = logs.into_values().max_by_key(|log| log.last().map(|entry| entry.log_id)).unwrap_or_default();
        let shared = latest.iter().rfind(|entry| own.contains(&entry.log_id)).map_or(0, |entry| entry.log_id.index);
        let applied = sources.iter().filter_map(|node| self.applied_index(*node, shard)).max().unwrap_or(0);
        shared.max(applied)
    }
}

fn log(disk: &dyn Read, shard: ShardId) -> Vec<LogEntry> {
    let pairs = disk.scan(Column::Log, &keys::log(shard, 0), &keys::log_end(shard), usize::MAX).unwrap_or_default();
    let entries =
        pairs.iter().filter_map(|(_, record)| LogEntry::decode(codec::unwrap_record(Kind::Entry, record).ok()?).ok());
    entries.collect()
}

/// The shard's state once the most up-to-date log on these disks is applied to its end.
fn surviving_state(disks: &[Arc<SimEngine>], map: &ShardMap, shard: ShardId) -> Option<RealShard> {
    let replicas =
        disks.iter().filter_map(|disk| Some((log(disk.as_ref(), shard), applied::records(disk.as_ref(), shard)?)));
    let (log, (applied, records)) =
        replicas.max_by_key(|(log, (applied, _))| (log.last().map(|it| it.log_id), *applied))?;
    let mut real = applied::decode(&records, map, shard);
    for LogEntry { log_id, payload } in log.into_iter().filter(|entry| entry.log_id.index > applied) {
        if let EntryPayload::Normal(data) = payload {
            let result = apply(&real.memory, &codec::decode_entry(&data.0).ok()?, log_id.index, real.region).ok()?;
            real.memory.write(&result.changes);
        }
    }
    Some(real)
}

fn accounts(sim_node: &SimNode, shard: ShardId) -> Vec<RecoveredAccount> {
    let pairs = state(sim_node, shard).map(|(_, pairs)| pairs).unwrap_or_default();
    let accounts = pairs.iter().filter_map(|(key, value)| {
        let (_, _, key @ Key::Account(_)) = keys::parse_state(key).ok()? else { return None };
        match codec::decode_record(&key, value).ok()? {
            Record::Account(account) => {
                Some(RecoveredAccount { account: account.id.to_string(), set_version: account.set_version })
            }
            _ => None,
        }
    });
    accounts.collect()
}
