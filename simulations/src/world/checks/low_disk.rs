//! A node that is low on disk space stops leading if another voter has room.

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_store::engine::Engine as _;

use crate::world::World;

/// The documented threshold.
const LOW_BYTES: u64 = 256 << 20;
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(8);

/// Since when each shard has had a leader that should hand over.
#[derive(Default)]
pub(super) struct LowDiskLeaders(BTreeMap<ShardId, Duration>);

impl World {
    pub(super) fn check_low_disk_leaders(&mut self) {
        let before = std::mem::take(&mut self.checks.low_disk.0);
        for node in self.members() {
            let Some(replicas) = self.replicas(node).filter(|_| self.is_low_on_disk(node)) else { continue };
            let name = self.setup.name(node);
            for status in replicas.status().into_iter().filter(|status| status.leader.as_ref() == Some(&name)) {
                let has_room = |other: &usize| {
                    status.voters.contains(&self.setup.name(*other))
                        && !self.is_low_on_disk(*other)
                        && self.is_ready(*other)
                };
                let Some(successor) = self.members.iter().copied().find(has_room) else { continue };
                let since = before.get(&status.shard).copied().unwrap_or(self.elapsed());
                self.checks.low_disk.0.insert(status.shard, since);
                if self.is_overdue("low_disk_leader", since, HANDOVER_TIMEOUT) {
                    let shard = status.shard;
                    let successor = self.setup.name(successor);
                    let text = format!("{name} is low on disk but still leads shard {shard}; {successor} has room");
                    self.report("low_disk_leader", text);
                }
            }
        }
    }

    pub(super) fn is_low_on_disk(&self, node: usize) -> bool {
        matches!(self.nodes[node].disk().free_bytes(), Ok(Some(free)) if free < LOW_BYTES)
    }
}
