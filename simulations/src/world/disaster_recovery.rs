//! Destroys all nodes except one and recovers the cluster from the survivor. The expected data loss is computed from
//! the logs beforehand, so that the checkers detect a recovery that loses more.

use std::collections::{BTreeMap, BTreeSet};

use kindred_check::RecoveredAccount;
use kindred_core::id::ShardId;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::state::{Key, Record};
use kindred_replica::raft::codec::Compact as _;
use kindred_replica::raft::types::{LogEntry, LogId};
use kindred_replica::recovery;
use kindred_store::codec::{self, Kind};
use kindred_store::engine::{Column, Read};
use kindred_store::keys;
use openraft::EntryPayload;

use crate::world::final_state::state;
use crate::world::node::SimNode;
use crate::world::{EventKind, World};
use crate::{SimError, trace};

/// The first random stream used by recoveries.
const RECOVERY_RNG_STREAM: u64 = 300;
/// Number of random streams for recoveries. The restart count selects one, so that recoveries do not share a stream.
const RECOVERY_RNG_STREAMS: u64 = 600;

impl World {
    /// Wipes every other node and recovers from the survivor's disk, as `kindred recover` does. Then heals all faults,
    /// which starts the other nodes with empty disks.
    pub fn recover(&mut self, survivor: usize) -> Result<(), SimError> {
        self.crash(survivor)?;
        let sim_node = self.node(survivor)?;
        sim_node.disk().set_free_bytes(None);
        let map = recovery::latest_map(&[&*sim_node.disk()], &self.setup.map())?;
        let shards: Vec<_> = map.shards().into_iter().map(|(shard, _)| shard).collect();
        let prefixes: Vec<_> = shards.iter().map(|shard| self.surviving_prefix(&sim_node, *shard)).collect();
        for node in self.members().into_iter().filter(|node| *node != survivor) {
            self.wipe(node)?;
        }
        let (disk, env) = (sim_node.disk(), self.env(RECOVERY_RNG_STREAM + self.restarts % RECOVERY_RNG_STREAMS));
        let report = recovery::recover(&[&*disk], &map, &env, &mut |_| {})?;
        self.map = recovery::latest_map(&[&*disk], &map)?.into();
        trace::line(format_args!("recovered {} accounts in incarnation {}", report.accounts, report.incarnation));
        for (shard, (log_index, tickets)) in shards.into_iter().zip(prefixes) {
            let accounts = accounts(&sim_node, shard);
            self.emit(EventKind::Recovered { shard: shard.0, node: survivor, log_index, accounts, tickets });
        }
        self.survivor = Some(survivor);
        self.checks.failures.on_new_data(survivor);
        self.checks.versions.on_recovery();
        // The recovery uses the current release, and so do the nodes that replace the lost ones.
        self.members().into_iter().try_for_each(|node| self.set_first_release(node, false))?;
        self.heal()
    }

    /// A ready node that has every entry that any replica has applied. `None` while any node is impaired.
    pub fn up_to_date_node(&self) -> Option<usize> {
        let applied = |shard| {
            self.member_nodes().filter_map(move |sim_node| state(sim_node, shard)).map(|((_, index), _)| index).max()
        };
        let has_all = |sim_node: &SimNode| {
            self.map
                .hosted()
                .into_iter()
                .all(|(shard, _)| Some(self.surviving_prefix(sim_node, shard).0) >= applied(shard))
        };
        self.member_nodes()
            .find(|sim_node| self.impaired.is_empty() && self.is_ready(sim_node.index) && has_all(sim_node))
            .map(|sim_node| sim_node.index)
    }

    /// The index of the last committed entry that the survivor has, and the tickets that later entries opened.
    fn surviving_prefix(&self, survivor: &SimNode, shard: ShardId) -> (u64, Vec<String>) {
        let logs: BTreeMap<usize, Vec<LogEntry>> =
            self.member_nodes().map(|sim_node| (sim_node.index, log(sim_node.disk().as_ref(), shard))).collect();
        let own: BTreeSet<LogId> = logs.get(&survivor.index).into_iter().flatten().map(|entry| entry.log_id).collect();
        // The most up-to-date log has every committed entry. Two logs are identical up to their last common entry.
        let latest = logs.into_values().max_by_key(|log| log.last().map(|entry| entry.log_id)).unwrap_or_default();
        let shared = latest.iter().rfind(|entry| own.contains(&entry.log_id)).map_or(0, |entry| entry.log_id.index);
        let applied = state(survivor, shard).map_or(0, |((_, log_index), _)| log_index);
        let log_index = shared.max(applied);
        (log_index, latest.iter().filter(|entry| entry.log_id.index > log_index).flat_map(opened_tickets).collect())
    }
}

fn log(disk: &dyn Read, shard: ShardId) -> Vec<LogEntry> {
    let pairs = disk.scan(Column::Log, &keys::log(shard, 0), &keys::log_end(shard), usize::MAX).unwrap_or_default();
    let entries =
        pairs.iter().filter_map(|(_, record)| LogEntry::decode(codec::unwrap_record(Kind::Entry, record).ok()?).ok());
    entries.collect()
}

fn opened_tickets(entry: &LogEntry) -> Vec<String> {
    let EntryPayload::Normal(data) = &entry.payload else { return Vec::new() };
    let commands = codec::decode_entry(&data.0).map(|entry| entry.commands).unwrap_or_default();
    let tickets = commands.iter().filter_map(|envelope| match &envelope.command {
        Command::Open { ticket, .. } => Some(ticket.to_string()),
        _ => None,
    });
    tickets.collect()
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
