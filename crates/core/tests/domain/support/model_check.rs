//! Checks the entries of a test's shard against the reference model.

use kindred_model::conformance::{Conformance, Position, RealShard};

use super::{Command, Entry, Memory, REGION, ShardId};

#[derive(Clone, Default)]
pub struct ModelCheck(Conformance);

impl ModelCheck {
    pub fn check(&mut self, before: &Memory, entry: &Entry, log_index: u64) {
        let at = Position { shard: ShardId(100), log_index, at_us: log_index };
        // A test may have changed the records directly.
        if self.0.shard(at.shard).is_none_or(|known| known.memory != *before) {
            self.0.load(at, RealShard { region: REGION, memory: before.clone() });
        }
        // The model can follow a migration only if it sees both shards.
        if !entry.commands.iter().any(|it| matches!(it.command, Command::Move(_) | Command::Transfer(_))) {
            self.0.commit(at, REGION, entry).unwrap_or_else(|mismatch| panic!("{mismatch}"));
        }
    }
}
