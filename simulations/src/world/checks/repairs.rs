//! A replica whose state has diverged (I14), or whose log has gone backwards (I26), is replaced in time.

use std::collections::BTreeSet;
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_core::state::Key;
use kindred_store::engine::{Column, Read as _};
use kindred_store::keys;

use crate::world::World;
use crate::world::final_state::position;

/// Calm time for two rounds of checksums on an idle shard, and a rebuild.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(40);
/// Calm time for a handshake and a rebuild.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub struct Repairs {
    pub divergences: Vec<Divergence>,
    /// Every record that a divergence has ever concerned.
    pub dropped: BTreeSet<(ShardId, Key)>,
    pub restored: Vec<RestoredReplica>,
}

/// A record that one replica has lost.
pub struct Divergence {
    pub node: usize,
    pub shard: ShardId,
    pub key: Key,
    /// Every intact replica that has applied this entry has the record.
    pub log_index: u64,
    /// Since when the replicas have differed, if they do. A snapshot in transit can make them differ again.
    pub since: Option<Duration>,
}

/// A replica from an older copy, whose peers have seen its log longer.
pub struct RestoredReplica {
    pub node: usize,
    pub shard: ShardId,
    pub replica: u64,
    /// The last entry in the copy.
    pub log_index: u64,
    pub since: Duration,
}

impl Repairs {
    /// Peers keep log positions in memory, so one that restarts may accept a restored replica.
    pub fn on_start(&mut self, node: usize) {
        self.restored.retain(|restored| restored.node == node);
    }

    pub fn has_diverged(&self, shard: ShardId) -> bool {
        self.divergences.iter().any(|divergence| divergence.shard == shard && divergence.since.is_some())
    }

    pub fn is_pending(&self, node: usize) -> bool {
        self.divergences.iter().any(|divergence| divergence.node == node && divergence.since.is_some())
            || self.restored.iter().any(|restored| restored.node == node)
    }
}

impl World {
    pub(super) fn check_repairs(&mut self) {
        let Repairs { mut divergences, mut restored, dropped } = std::mem::take(&mut self.checks.repairs);
        divergences.iter_mut().for_each(|divergence| divergence.since = self.check_divergence(divergence));
        restored.retain(|restored| self.check_restored(restored));
        self.checks.repairs = Repairs { divergences, restored, dropped };
    }

    /// Returns since when the replicas have disagreed about the record, if they do.
    fn check_divergence(&mut self, divergence: &Divergence) -> Option<Duration> {
        let Divergence { node, shard, ref key, log_index, since } = *divergence;
        let has_record = |member: usize| {
            let disk = self.disk(member)?;
            let (generation, _) = position(disk.as_ref(), shard).filter(|(_, applied)| *applied >= log_index)?;
            Some(disk.get(Column::State, &keys::state(shard, generation, key)).ok()?.is_some())
        };
        let found: Vec<_> = self.members.iter().filter_map(|member| Some((*member, has_record(*member)?))).collect();
        if found.iter().all(|(_, has_record)| *has_record == found[0].1) {
            return None;
        }
        // A snapshot can spread the divergence. The majority then wins, even against the only intact replica.
        let has_spread = found.iter().any(|(member, has_record)| *member != node && !has_record);
        for (member, has_record) in found {
            if has_spread || !has_record {
                self.expect_rebuild(member, shard);
            }
        }
        self.impaired.extend(self.members.get(&node));
        let since = since.unwrap_or(self.elapsed());
        if self.is_overdue("divergence_undetected", since, DIVERGENCE_TIMEOUT) {
            let name = self.setup.name(node);
            let seconds = DIVERGENCE_TIMEOUT.as_secs();
            let text = format!("{name} lost a record of shard {shard}; the replicas still differ after {seconds} s");
            self.report("divergence_undetected", text);
        }
        Some(since)
    }

    /// Returns whether the replica still has its old id.
    fn check_restored(&mut self, restored: &RestoredReplica) -> bool {
        let RestoredReplica { node, shard, replica, log_index, since } = *restored;
        if !self.members.contains(&node) || self.replica_id(node, shard) != Some(replica) {
            self.judges("older_copy_serves", false);
            return false;
        }
        let applied = position(self.nodes[node].disk().as_ref(), shard).map_or(0, |(_, applied)| applied);
        if applied > log_index || self.is_overdue("older_copy_serves", since, RESTORE_TIMEOUT) {
            let text = format!(
                "the log of shard {shard} on {} went back to entry {log_index}, but the replica has kept its id and \
                 is at entry {applied}",
                self.setup.name(node)
            );
            self.report("older_copy_serves", text);
        }
        true
    }
}
