//! Faults that leave every record intact, so that only a node's peers can tell: a disk restored from an older copy, and
//! a lost state record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_core::limits::RESULT_TTL_MS;
use kindred_core::state::{Key, Timer};
use kindred_store::engine::{Column, Durability, Engine as _, Read as _, Write};
use kindred_store::keys;
use kindred_store::simulated::SimEngine;
use rand::seq::IteratorRandom as _;

use crate::SimError;
use crate::faults::Fault;
use crate::world::World;
use crate::world::checks::{Divergence, RestoredReplica};
use crate::world::final_state::position;
use crate::world::raft_logs::last_log_id;

/// Calm time after which all peers are sure to have received a node's report of its log positions.
const REPORTED_WITHIN: Duration = Duration::from_secs(5);

/// A copy of a node's disk that waits to be restored.
pub(super) struct DiskCopy {
    disk: Arc<SimEngine>,
    restore_at: Duration,
    down_ms: u64,
    /// Since when the node has been past the copy's last entry, by shard.
    outdated_since: BTreeMap<ShardId, Duration>,
}

impl DiskCopy {
    fn last_index(&self, shard: ShardId) -> u64 {
        let applied = position(self.disk.as_ref(), shard).map_or(0, |(_, applied)| applied);
        applied.max(last_log_id(self.disk.as_ref(), shard).map_or(0, |id| id.index))
    }
}

impl World {
    /// Takes a volume snapshot of the node's disk, to be restored after `age_ms` or as soon as that is safe.
    pub(super) fn copy_disk(&mut self, node: usize, age_ms: u64, down_ms: u64) -> Result<(), SimError> {
        // A copy from the bootstrap of a shard would bootstrap it again.
        let is_healthy = self.is_ready(node) && !self.impaired.contains(&node);
        if !is_healthy || self.map.bootstrapping().is_some() || self.disk_copies.contains_key(&node) {
            return Err("the disk cannot be copied now".into());
        }
        let disk = SimEngine::new();
        for column in Column::ALL {
            let pairs =
                self.node(node)?.disk().durable(|durable| durable.scan(column, &[], &[0xFF; 64], usize::MAX))?;
            let batch = pairs.into_iter().map(|(key, value)| Write::Put(column, key, value)).collect();
            disk.commit(batch, Durability::Synced)?;
        }
        let restore_at = self.elapsed() + Duration::from_millis(age_ms);
        self.disk_copies.insert(node, DiskCopy { disk, restore_at, down_ms, outdated_since: BTreeMap::new() });
        Ok(())
    }

    pub(super) fn track_disk_copies(&mut self) {
        let now = self.elapsed();
        for (node, copy) in &mut self.disk_copies {
            let disk = self.nodes[*node].disk();
            for (shard, _) in self.map.hosted() {
                if position(disk.as_ref(), shard).is_some_and(|(_, applied)| applied > copy.last_index(shard)) {
                    copy.outdated_since.entry(shard).or_insert(now);
                }
            }
        }
    }

    pub(super) fn restore_due_copies(&mut self) -> Result<(), SimError> {
        let is_due = |(node, copy): &(&usize, &DiskCopy)| copy.restore_at <= self.elapsed() && self.may_restore(**node);
        let Some(node) = self.disk_copies.iter().find(is_due).map(|(node, _)| *node) else { return Ok(()) };
        let Some(copy) = self.disk_copies.remove(&node) else { return Ok(()) };
        let shards: Vec<_> = self.map.hosted().into_iter().map(|(shard, _)| shard).collect();
        let copied_id = |shard| super::observer::read_replica_id(copy.disk.as_ref(), shard);
        // A replica that was replaced in the meantime is no longer a member, so its copy tests nothing. With partial
        // placement, the copy may bring back replicas that have moved away, and lack those that have arrived.
        let is_kept = |shard: &ShardId| copied_id(*shard) == self.replica_id(node, *shard);
        if !shards.iter().all(|shard| is_kept(shard) || self.registry().assignments.contains_key(shard)) {
            return Ok(());
        }
        let is_reported = |shard| copy.outdated_since.get(shard).is_some_and(|at| self.calm_for(*at) > REPORTED_WITHIN);
        let restored = shards.iter().filter(|shard| is_kept(shard) && is_reported(*shard)).filter_map(|shard| {
            let replica = copied_id(*shard)?;
            let log_index = copy.last_index(*shard);
            Some(RestoredReplica { node, shard: *shard, replica, log_index, since: self.elapsed() })
        });
        let restored: Vec<_> = restored.collect();
        self.kill(node, "older_copy", 0, false)?;
        self.replace_disk(node, copy.disk.clone())?;
        shards.iter().for_each(|shard| self.expect_rebuild(node, *shard));
        self.checks.repairs.restored.extend(restored);
        self.fault_counts.add(Fault::OlderCopy);
        self.restart_after(node, copy.down_ms);
        Ok(())
    }

    /// Whether the rest of the cluster is healthy and has every entry that the node is about to forget. Otherwise a
    /// restore can undo an acknowledged write, which is why the manual forbids it.
    fn may_restore(&self, node: usize) -> bool {
        let is_replicated = |(shard, _)| {
            let own = last_log_id(self.nodes[node].disk().as_ref(), shard);
            let mut others = self.holders(shard).into_iter().filter(|other| *other != node);
            others.all(|other| self.nodes[other].disk().durable(|durable| last_log_id(durable, shard)) >= own)
        };
        self.impaired.is_empty()
            && self.members.contains(&node)
            && self.members.iter().all(|member| self.is_ready(*member))
            && self.map.hosted().into_iter().all(is_replicated)
            && !self.lacks_voters()
    }

    /// Whether [`Self::drop_state_record`] has deleted this record on some replica, whose snapshots then lack it too.
    pub fn was_dropped(&self, shard: ShardId, key: &Key) -> bool {
        self.checks.repairs.dropped.contains(&(shard, key.clone()))
    }

    /// Deletes a timer that would remove expired records long after the end of the run. No client can notice that.
    pub(super) fn drop_state_record(&mut self, node: usize) -> Result<(), SimError> {
        let disk = self.node(node)?.disk();
        let mut shared = Vec::new();
        let mut single = Vec::new();
        for (shard, _) in self.map.shards() {
            // A snapshot can copy the first loss to a second replica. Another loss would then leave three different
            // states, which only an operator can repair.
            if self.checks.repairs.has_diverged(shard) {
                continue;
            }
            let Some((generation, log_index)) = position(disk.as_ref(), shard) else { continue };
            let (from, to) = keys::state_range(shard, generation);
            for (stored, _) in disk.scan(Column::State, &from, &to, usize::MAX)? {
                let Ok((_, _, key)) = keys::parse_state(&stored) else { continue };
                let found = match key {
                    Key::Timer(RESULT_TTL_MS.., Timer::Removals(_)) => &mut shared,
                    Key::Timer(RESULT_TTL_MS.., Timer::TicketRemoval(_)) => &mut single,
                    _ => continue,
                };
                found.push((stored, Divergence { node, shard, key, log_index, since: Some(self.elapsed()) }));
            }
        }
        // Under light load, no entry may have scheduled more than one removal yet.
        let timers = if shared.is_empty() { single } else { shared };
        let (stored, divergence) = timers.into_iter().choose(&mut self.rng).ok_or("no record to drop")?;
        disk.commit(vec![Write::Delete(Column::State, stored)], Durability::Buffered)?;
        self.expect_rebuild(node, divergence.shard);
        self.checks.repairs.dropped.insert((divergence.shard, divergence.key.clone()));
        self.checks.repairs.divergences.push(divergence);
        self.impaired.insert(node);
        Ok(())
    }
}
