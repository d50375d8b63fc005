//! Free disk space, which decides whether this node leads and which commands it accepts as a leader.

use std::sync::atomic::{AtomicBool, Ordering};

use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::properties::Urgency;

/// Below this much free space a node avoids leading, and as a leader it accepts only commands that may use the reserve.
const LOW_BYTES: u64 = 256 << 20;
/// A node that was low on space is back to normal above this, so that leadership does not move back and forth.
const RECOVERED_BYTES: u64 = 320 << 20;
/// Below this the reserve is used up. The rest is left for votes, ticks and compaction.
const EXHAUSTED_BYTES: u64 = 64 << 20;

#[derive(Debug, Default)]
pub struct DiskSpace {
    is_low: AtomicBool,
    is_exhausted: AtomicBool,
}

impl DiskSpace {
    /// Records a measurement and logs each change of level.
    pub(crate) fn update(&self, free_bytes: u64) {
        metrics::gauge!(crate::metrics::DISK_FREE_BYTES).set(free_bytes as f64);
        let is_low = free_bytes < if self.is_low() { RECOVERED_BYTES } else { LOW_BYTES };
        let is_exhausted = free_bytes < EXHAUSTED_BYTES;
        let free_mib = free_bytes >> 20;
        match (self.is_low.swap(is_low, Ordering::Relaxed), is_low) {
            (false, true) => tracing::warn!(free_mib, "low on disk space: handing leadership to other nodes"),
            (true, false) => tracing::info!(free_mib, "enough disk space is free again"),
            _ => {}
        }
        if !self.is_exhausted.swap(is_exhausted, Ordering::Relaxed) && is_exhausted {
            tracing::error!(free_mib, "out of disk space: shards that this node leads also refuse sign-outs");
        }
    }

    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Whether a leader has room for `command`.
    pub(crate) fn has_room_for(&self, command: &Command) -> bool {
        match command.properties().urgency {
            Urgency::Heartbeat => true,
            Urgency::Urgent | Urgency::SignOut => !self.is_low() || !self.is_exhausted.load(Ordering::Relaxed),
            Urgency::Routine => !self.is_low(),
        }
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::cluster::shard_map::{ShardMap, Stage};
    use kindred_core::id::{AccountId, SessionId, ShardId};
    use kindred_core::migration::slots::SlotMigrationStep;

    use super::*;

    #[test]
    fn low_disk_lets_a_slot_migration_end_but_not_advance() {
        let source = ShardId(100);
        let destination = ShardId(10_000);
        let disk = DiskSpace::default();
        disk.update(200 << 20);
        let requested = ShardMap::initial(&["north".to_owned()], 1).split(source).unwrap();
        let moving = requested.with_stage(Stage::Moving);
        let accepts = |step| disk.has_room_for(&Command::Transfer(step));
        let learns = |shard, map: &ShardMap| accepts(SlotMigrationStep::Learn { shard, map: Box::new(map.clone()) });
        assert!(!learns(destination, &moving));
        assert!(learns(source, &moving) && learns(destination, &moving.aborted().unwrap()));
        assert!(accepts(SlotMigrationStep::Decide(Box::new(requested.aborted().unwrap()))));
        assert!(!accepts(SlotMigrationStep::Decide(Box::new(requested))));
    }

    #[test]
    fn reserve_is_kept_for_sign_outs() {
        let account = AccountId::new(b"alice").unwrap();
        let unlink = Command::Unlink { account: account.clone(), session: SessionId([1; 16]) };
        let other = Command::SetLimit { account, limit: 5 };
        let disk = DiskSpace::default();
        for (free_mib, expected) in
            [(300, [true, true]), (255, [true, false]), (63, [false, false]), (300, [true, false]), (320, [true, true])]
        {
            disk.update(free_mib << 20);
            assert!(disk.has_room_for(&Command::ReportHandoffs(Vec::new())));
            assert_eq!([disk.has_room_for(&unlink), disk.has_room_for(&other)], expected, "{free_mib} MiB");
        }
    }
}
